"""A received `datetime` can be stored and sent again, also as the key of a dict."""

import dataclasses
import datetime as dt
from collections import Counter
from types import GenericAlias
from typing import Annotated, Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from msgspec.msgpack import Ext

from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.rules import ACTOR, REPLICATED, StateRules
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.values import ValueCodec
from tests.support.json_codec import json_codec

BERLIN = ZoneInfo("Europe/Berlin")
SUMMER = dt.datetime(2030, 7, 1, 9, tzinfo=BERLIN)
REPEATED = dt.datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN, fold=1)
INDIA = dt.timezone(dt.timedelta(hours=5.5))
AWARE_TIMES = [
    SUMMER,
    REPEATED,
    dt.datetime(2030, 3, 31, 2, 30, tzinfo=BERLIN, fold=1),  # This hour is skipped.
    dt.datetime(1880, 1, 1, tzinfo=BERLIN),  # Its UTC offset is 0:53:28.
    dt.datetime(2031, 1, 1, tzinfo=dt.UTC),
    dt.datetime(2032, 1, 1, tzinfo=INDIA),
]
NAIVE = SUMMER.replace(tzinfo=None)
TIMES = [*AWARE_TIMES, NAIVE, NAIVE.replace(year=2031, fold=1)]


class Slot(NamedTuple):
    room: str
    start: dt.datetime


@dataclasses.dataclass(frozen=True)
class Booking:
    start: dt.datetime


class Agenda(pydantic.BaseModel):
    topics: dict[pydantic.AwareDatetime, str]


def sent(hint: Any, value: object) -> Any:
    codec = ValueCodec(hint)
    return codec.decode(encode(codec.pack(value)))


def stored(hint: Any, value: object, rules: StateRules = REPLICATED) -> Any:
    codec = StateCodec(hint, rules)
    return codec.decode(codec.encode(value, "calendar", EncodingCheck()))


@pytest.mark.parametrize("offset", ["+01:00", "+07:00:07", ""])
def test_a_time_from_another_time_zone_database_keeps_its_local_time(offset: str) -> None:
    data = encode(Ext(3, f"2030-07-01T09:00:00{offset}[Europe/Berlin]".encode()))
    received = ValueCodec(dt.datetime).decode(data)

    assert repr(SUMMER) == repr(received)
    assert repr(SUMMER) == repr(stored(dt.datetime, received))


def test_the_offset_alone_selects_the_second_reading_of_a_repeated_hour() -> None:
    data = encode(Ext(3, b"2030-10-27T02:30:00+01:00[Europe/Berlin]"))

    assert repr(REPEATED) == repr(ValueCodec(dt.datetime).decode(data))


@pytest.mark.parametrize(
    "value",
    [
        REPEATED.replace(hour=0, minute=0),
        REPEATED.replace(tzinfo=dt.UTC),
        REPEATED.replace(tzinfo=INDIA),
        REPEATED.time(),
        REPEATED.replace(tzinfo=INDIA).timetz(),
    ],
)
def test_a_value_that_is_derived_from_a_repeated_hour_keeps_its_fold(value: object) -> None:
    cls = type(value)
    keys = GenericAlias(dict, (cls, int))

    assert repr(value) == repr(stored(cls, value))
    assert repr({value: 1}) == repr(stored(keys, {value: 1}))
    assert repr([value, {value: 1}]) == repr(stored(Any, [value, {value: 1}], ACTOR))
    assert repr(value) == repr(ValueCodec(Any).decode(encode(ValueCodec(cls).pack(value))))


@pytest.mark.parametrize(
    ("cls", "text", "reason"),
    [
        (dt.datetime, "2030-07-01T09:00:00+01:00:07[_fold=1]", "has seconds"),
        (dt.datetime, "2030-07-01T09:00:00+01:00:07", "has seconds"),
        (dt.time, "09:00:00[Europe/Berlin]", "cannot have a named time zone"),
    ],
)
def test_a_time_that_could_not_be_sent_again_is_refused(cls: type, text: str, reason: str) -> None:
    with pytest.raises(Mismatch, match=reason):
        ValueCodec(cls).decode(encode(Ext(3, text.encode())))


@pytest.mark.parametrize(
    ("hint", "calendar"),
    [
        (dict[dt.datetime, int], dict.fromkeys(TIMES, 1)),
        (Counter[dt.datetime], Counter(TIMES)),
        (dict[dt.datetime | None, int], dict.fromkeys([*TIMES, None], 1)),
        (dict[dt.datetime | dt.date, int], dict.fromkeys([*TIMES, SUMMER.date()], 1)),
        (dict[tuple[str, dt.datetime], int], {("hall", each): 1 for each in TIMES}),
        (dict[Slot, int], {Slot("hall", each): 1 for each in TIMES}),
        (dict[Booking, int], {Booking(each): 1 for each in TIMES}),
        (dict[dt.datetime, dt.datetime], {each: each for each in TIMES}),
        (Agenda, Agenda(topics=dict.fromkeys(AWARE_TIMES, "budget"))),
    ],
)
def test_a_key_keeps_its_time_zone(hint: Any, calendar: object) -> None:
    assert repr(calendar) == repr(sent(hint, calendar))
    assert repr(calendar) == repr(stored(hint, calendar))


@pytest.mark.parametrize(
    "calendar", [dict.fromkeys(TIMES, 1), {("hall", each): 1 for each in TIMES}]
)
@pytest.mark.parametrize("hint", [Any, dict, dict[Any, int]])
def test_a_key_without_an_annotation_keeps_its_time_zone(hint: Any, calendar: object) -> None:
    assert repr(calendar) == repr(sent(hint, calendar))
    assert repr(calendar) == repr(stored(hint, calendar, ACTOR))


def test_a_key_has_the_text_of_the_extension() -> None:
    data = encode(ValueCodec(dict[dt.datetime, int]).pack({SUMMER: 1}))

    assert {"2030-07-01T09:00:00+02:00[Europe/Berlin]": 1} == msgspec.msgpack.decode(data)


@pytest.mark.parametrize("hint", [dict[dt.datetime, int], dict, Any])
def test_a_key_in_json_has_only_its_offset(hint: Any) -> None:
    assert b'{"2030-07-01T09:00:00+02:00":1}' == json_codec(hint).encode({SUMMER: 1})


@pytest.mark.parametrize(
    ("hint", "key", "text"),
    [
        (dt.datetime, 7, "Expected `datetime`, got `int`"),
        (dt.datetime, "noon", "Invalid RFC3339"),
        (dt.datetime, "1880-01-01T00:00:00+00:53:28", "Invalid RFC3339"),
        (dt.datetime, "2030-07-01T09:00:00Z[../UTC]", "does not know the time zone"),
        (Annotated[dt.datetime, msgspec.Meta(tz=False)], AWARE_TIMES[4], "no timezone"),
        (Annotated[dt.datetime, msgspec.Meta(tz=False)], "2030-07-01T09:00Z[UTC]", "no timezone"),
        (dt.datetime | tuple[int, int], ("a", "b"), "got `str`"),
    ],
)
def test_an_invalid_key_is_refused(hint: Any, key: object, text: str) -> None:
    with pytest.raises((Mismatch, msgspec.ValidationError), match=text):
        ValueCodec(dict[hint, int]).decode(encode({key: 1}))


def test_a_zone_in_a_union_with_another_kind_of_key_is_refused_by_the_sender() -> None:
    with pytest.raises(Mismatch, match="this `datetime` cannot be a key"):
        ValueCodec(dict[dt.datetime | int, int]).pack({SUMMER: 1})
