"""Random annotations and values: each arrives as docs/reference/types.md says, or is refused.

An example has its expected result for each mode. The results of the simple examples are written
down here, and a container or a record only combines the results of its items.
"""

import dataclasses
import datetime as dt
import enum
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Sequence
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePosixPath
from types import GenericAlias
from typing import Annotated, Any, Literal, NamedTuple, NewType, Union
from zoneinfo import ZoneInfo

import annotated_types
import attrs
import msgspec
import pydantic
import pytest
import typing_extensions
from hypothesis import given
from hypothesis import strategies as st

from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.values import ENCODING_ERRORS, ValueCodec
from tests.support.json_codec import json_codec
from tests.support.pydantic_versions import NEEDS_PYDANTIC_2_14

JSON_MODES = (Mode.JSON, Mode.STORED_JSON)
MODES: list[Mode] = [each for each in Mode if each not in (Mode.DESCRIPTION, Mode.RESPONSE)]
"""A default in a description and a response are never decoded by their modes."""
REFUSED = "(refused)"
SAME: Any = object()


class Example(NamedTuple):
    hint: Any
    sent: Any
    received: dict[Mode, Any]


def example(
    hint: Any, sent: Any, *, call: Any = SAME, state: Any = SAME, json: Any = SAME
) -> Example:
    """Return an example. `call` defaults to the sent value, and the other results to `call`."""
    call = sent if call is SAME else call
    received = dict.fromkeys(Mode, call)
    if state is not SAME:
        received[Mode.STATE] = state
    if json is not SAME:
        received |= dict.fromkeys(JSON_MODES, json)
    return Example(hint, sent, received)


class Color(enum.Enum):
    RED = "r"


class Right(enum.Flag):
    READ = 1
    WRITE = 2


class Text(str):
    __slots__ = ()


class Account(pydantic.BaseModel):
    balance: pydantic.NonNegativeInt


@dataclasses.dataclass
class Unrelated:
    """A member of unions that no value has."""


NOON = dt.datetime.fromisoformat("2026-01-02T12:00+01:00")
NOON_IN_ROME = NOON.replace(tzinfo=ZoneInfo("Europe/Rome"))
SHORT_LIST = Annotated[list[int], annotated_types.MaxLen(1)]
OVERDRAWN = Account.model_construct(balance=-1)

UNCHANGED = [
    example(int, 2**63),
    example(float, 0.5),
    example(str, "a"),
    example(bytes, b"a"),
    example(Decimal, Decimal("1.50")),
    example(PurePosixPath, PurePosixPath("a/b")),
    example(dt.datetime, NOON),
    example(Color, Color.RED),
    example(Right, Right.READ | Right.WRITE),
    example(Literal["a", 1], 1),
    example(frozenset[int], frozenset({1, 2})),
    example(Counter[str], Counter("aab")),
    example(pydantic.PositiveInt, 1),
    example(Account, Account(balance=1)),
    example(Any, {"a": [1, None]}),
]
CONVERTED = [
    example(int, True, json=1),
    example(float, 2, call=2.0),
    example(bytes, bytearray(b"a"), call=b"a"),
    example(dt.datetime, NOON_IN_ROME, json=NOON),
    example(Sequence[int], (1, 2), call=[1, 2]),
    example(list[str], {"a": 1}.keys(), call=["a"], state=REFUSED),
    example(dict[str, int], OrderedDict(a=1), call={"a": 1}, state=REFUSED),
    example(deque[int], deque([1], maxlen=2), json=deque([1])),
    example(Any, (1, Fraction(1, 3)), json=[1, "1/3"]),
]
BEYOND_A_LIMIT = [
    example(pydantic.PositiveInt, -5, call=REFUSED, state=-5),
    example(SHORT_LIST, [1, 2], call=REFUSED, state=[1, 2]),
    example(Account, OVERDRAWN, call=REFUSED, state=OVERDRAWN),
]
INVALID = [
    example(int, "1", call=REFUSED),
    example(str, Text("a"), call=REFUSED),
    example(float, 2**53 + 1, call=REFUSED),
    example(Color, "r", call=REFUSED),
    example(Literal["a", 1], True, call=REFUSED),
    example(list[int], (1,), call=REFUSED),
    example(defaultdict[str, int], {"a": 1}, call=REFUSED),
    example(Annotated[int, msgspec.Meta(ge=0)], -1, call=REFUSED),
]


def combined(hint: Any, make: Callable[..., Any], *items: Example) -> Example:
    """Return the example of a value that `make` builds from items. One refused item refuses it."""
    received = {}
    for mode in MODES:
        values = [item.received[mode] for item in items]
        received[mode] = REFUSED if any(each is REFUSED for each in values) else make(*values)
    return Example(hint, make(*(item.sent for item in items)), received)


def row(*items: Example) -> Example:
    hint = GenericAlias(tuple, tuple(item.hint for item in items))
    return combined(hint, lambda *values: values, *items)


def in_collection(item: Example) -> st.SearchStrategy[Example]:
    hint = item.hint
    return st.sampled_from(
        [
            combined(GenericAlias(list, hint), list),
            combined(GenericAlias(list, hint), lambda *values: list(values), item, item),
            combined(GenericAlias(tuple, (hint, ...)), lambda value: (value,), item),
            combined(GenericAlias(deque, hint), lambda value: deque([value]), item),
            combined(GenericAlias(dict, (str, hint)), lambda value: {"key": value}, item),
            combined(GenericAlias(OrderedDict, (int, hint)), lambda v: OrderedDict({1: v}), item),
        ]
    )


def in_wrapper(item: Example) -> st.SearchStrategy[Example]:
    """Return the same value with another annotation. Some of the unions need tags."""
    union: Any = Union
    new_type: Any = NewType
    hints = [union[item.hint, other] for other in (None, Fraction, Unrelated)]
    hints += [Annotated[item.hint, "a note"], new_type("Wrapped", item.hint)]
    return st.sampled_from([item._replace(hint=each) for each in hints])


RECORD_KINDS: list[Any] = [
    dataclasses.make_dataclass,
    NamedTuple,
    msgspec.defstruct,
    lambda name, fields: attrs.make_class(name, {n: attrs.field(type=hint) for n, hint in fields}),
    lambda name, fields: typing_extensions.TypedDict(name, dict(fields)),  # type: ignore[operator] # made at run time
]


def as_record(kind: Any, item: Example) -> Example:
    cls = kind("Record", [("field", item.hint)])
    return combined(cls, lambda value: cls(field=value), item)


def in_record(item: Example) -> st.SearchStrategy[Example]:
    return st.sampled_from(RECORD_KINDS).map(lambda kind: as_record(kind, item))


def in_model(dataclass: type, *records: Example) -> Example:
    """Return a model with a list of records of a dataclass, which pydantic leaves as they are."""
    config = pydantic.ConfigDict(arbitrary_types_allowed=True)
    field: Any = (GenericAlias(list, dataclass), ...)
    cls = pydantic.create_model("Model", __config__=config, records=field)
    return combined(cls, lambda *values: cls(records=list(values)), *records)


def nested(items: st.SearchStrategy[Example]) -> st.SearchStrategy[Example]:
    return st.one_of(
        items.flatmap(in_collection),
        items.flatmap(in_wrapper),
        items.flatmap(in_record),
        st.builds(row, items, items),
    )


GROUPS = (UNCHANGED, CONVERTED, BEYOND_A_LIMIT, INVALID)
VALID = st.recursive(st.sampled_from(UNCHANGED + CONVERTED), nested, max_leaves=3)
EXAMPLES = st.recursive(st.one_of(*map(st.sampled_from, GROUPS)), nested, max_leaves=2)


@st.composite
def parameter_lists(draw: st.DrawFn) -> list[Example]:
    """Return three parameters. The first and a model, which is the second, share a dataclass."""
    record = as_record(dataclasses.make_dataclass, draw(EXAMPLES))
    # Only one of the two has the value, so that a refusal of one cannot hide a fault of the other.
    if draw(st.booleans()):
        outside = draw(st.just(record) | in_collection(record) | in_wrapper(record))
        return [outside, in_model(record.hint), draw(VALID)]
    empty_list = combined(GenericAlias(list, record.hint), list)
    return [empty_list, in_model(record.hint, record), draw(VALID)]


def transferred(hint: Any, value: object, mode: Mode) -> object:
    try:
        if mode in JSON_MODES:
            as_json = json_codec(hint, mode=mode)
            return as_json.decode(as_json.encode(value))
        codec = ValueCodec(hint, mode=mode)
        return codec.decode(encode(codec.pack(value)))
    except ENCODING_ERRORS:
        return REFUSED


@pytest.mark.slow
@pytest.mark.sample
@NEEDS_PYDANTIC_2_14
@given(st.lists(EXAMPLES, min_size=1, max_size=2) | parameter_lists())
def test_a_value_arrives_as_documented_or_is_refused_in_any_order(
    parameters: list[Example],
) -> None:
    for order in (parameters, parameters[::-1]):
        arguments = row(*order)
        for mode in MODES:
            received = transferred(arguments.hint, arguments.sent, mode)

            # `repr` also compares the classes, which `==` does not: 2 equals 2.0.
            assert repr(arguments.received[mode]) == repr(received), mode
