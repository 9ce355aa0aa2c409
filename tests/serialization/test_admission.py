"""The limits on a new value, and that they do not apply to other data."""

import datetime as dt
from collections import Counter
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from typing import Any

import msgspec
import numpy as np
import pytest
from msgspec.msgpack import Ext

from liferaft.errors import InvalidArgument
from liferaft.rpc.wire.codec import ArgumentsCodec
from liferaft.serialization.admission import item_counts
from liferaft.serialization.admission.costs import check_carried
from liferaft.serialization.admission.item_counts import check_item_counts, check_json_item_counts
from liferaft.serialization.converters import untyped
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.readable.invalid_fields import invalid_fields
from liferaft.serialization.values import ValueCodec
from tests.support.json_codec import json_codec


def array_of(count: int, item: bytes) -> bytes:
    return b"\xdd" + count.to_bytes(4) + item * count


@pytest.mark.parametrize("hint", [Any, Counter])
@pytest.mark.parametrize("count", [Counter(a=1), "text", None, [1], np.zeros(2), dt.timedelta(1)])
def test_only_a_new_counter_needs_numbers_as_its_counts(hint: Any, count: object) -> None:
    codec = ArgumentsCodec("note", ["data"], [hint])
    data = codec.encode((Counter({"a": count}),))

    with pytest.raises(InvalidArgument, match=r"note\(data\): Expected numbers.*Nothing was exec"):
        codec.admit(data)
    with pytest.raises(InvalidArgument, match="Expected numbers"):
        codec.check_before_sending(data)
    assert type(codec.decode(data)[0]["a"]) is type(count)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *((b"Decimal", each) for each in ("NaN", "sN_AN", float("nan"))),
        *((b"numpy", each) for each in (np.arange(2), np.asarray(True))),
    ],
)
def test_the_name_of_a_number_does_not_make_a_count(name: bytes, value: object) -> None:
    data = encode([[Ext(2, b"collections.Counter"), {"a": [Ext(2, name), value]}]])

    with pytest.raises(InvalidArgument, match="Expected numbers"):
        ArgumentsCodec("note", ["data"], [Any]).admit(data)
    with pytest.raises(Mismatch, match="Expected numbers"):
        check_carried(data)


def test_the_list_of_invalid_fields_has_a_value_beyond_a_limit() -> None:
    (field,) = invalid_fields(json_codec(Counter).converter, [((), b'{"a": [1]}')])

    assert "Expected numbers" in field.msg


@pytest.mark.parametrize("count", [2, 0.5, True, Decimal("1.5"), Fraction(1, 3), np.int64(3)])
def test_each_kind_of_number_is_a_count(count: object) -> None:
    codec = ArgumentsCodec("note", ["data"], [Any])
    value = Counter({("a", dt.date(2020, 1, 1)): count})
    data = codec.encode((value,))

    check_carried(bytes(data))
    assert codec.admit(data) == (value,)


def test_a_key_that_msgspec_refuses_does_not_hide_a_counter() -> None:
    counter = encode([Ext(2, b"collections.Counter"), {"a": {}}])

    with pytest.raises(Mismatch, match="Expected numbers"):
        check_carried(b"\x81\x80" + counter)


@pytest.fixture
def low_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = {"ITEMS_MAX": 1000, "CONTAINERS_MAX": 200, "EMPTY_MAX": 70, "UNCOUNTED_BYTES_MAX": 70}
    for name, value in limits.items():
        monkeypatch.setattr(item_counts, name, value)


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize(
    ("item", "allowed", "text"),
    [
        (b"\x01", 1000, "1,000 items"),
        (encode(0.5), 1000, "1,000 items"),
        (encode(list(range(9))), 100, "1,000 items"),
        (encode([0.5] * 19), 50, "1,000 items"),
        (encode([0.5] + [[]] * 18), 10, "200 lists, dicts and records"),
        (encode({"a": 1}), 199, "200 lists, dicts and records"),
        (b"\x90", 199, "200 lists, dicts and records"),
        (b"\xde\0\0", 113, "113 empty dicts and records"),
        (b"\xdf\0\0\0\0", 188, "188 empty dicts and records"),
        (b"\x80", 80, "80 empty dicts and records"),
    ],
)
def test_the_limits_on_items_are_exact(item: bytes, allowed: int, text: str) -> None:
    check_item_counts(array_of(allowed, item))

    with pytest.raises(Mismatch, match=f"more than {text}"):
        check_item_counts(array_of(allowed + 1, item))


@pytest.mark.usefixtures("low_limits")
def test_bytes_and_strings_count_as_one_item() -> None:
    check_item_counts(encode([b"\x80" * 2000, "\x80" * 2000, Ext(1, b"\x90" * 2000)]))
    check_json_item_counts(msgspec.json.encode(['{},\\"' * 2000]))


@pytest.mark.usefixtures("low_limits")
def test_a_larger_frame_may_have_more_items(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(item_counts, "_FRAME_BYTES", 9000)

    check_item_counts(encode([0.5] * 5000))


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize(
    "body", [b"1," * 1001, b"1\n" * 1001, b"[]," * 201, b"{}," * 150, b"{ }," * 150]
)
def test_json_has_the_same_limits(body: bytes) -> None:
    with pytest.raises(Mismatch, match="more than"):
        check_json_item_counts(body)


@dataclass
class Box:
    content: Any


@dataclass
class Sealed:
    raw: msgspec.Raw
    content: Any


@pytest.mark.parametrize("wrap", [Box, lambda each: Box({"key": [each, Box(1)]})])
def test_a_value_is_decoded_once_however_many_records_surround_it(
    wrap: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    codec = ValueCodec(Any, [Box])
    value: Any = "x" * 10_000
    for _ in range(25):
        value = wrap(value)
    data = encode(codec.pack(value))
    sizes = []

    def counted(part: object) -> bytes:
        sizes.append(len(encode(part)))
        return encode(part)

    monkeypatch.setattr(untyped, "encode", counted)

    assert codec.decode(data) == value
    assert 10_000 < sum(sizes) < 2 * len(data)


def test_a_raw_field_keeps_the_bytes_of_a_named_value() -> None:
    codec = ValueCodec(Any, [Box, Sealed])
    value = Sealed(msgspec.Raw(encode(codec.pack(Box(1)))), Box(2))

    assert codec.decode(encode(codec.pack(value))) == value


def test_a_named_value_in_a_field_of_another_type_is_named_in_the_error() -> None:
    @dataclass
    class Count:
        number: int

    data = encode([Ext(2, b"Count"), {"number": [Ext(2, b"set"), []]}])

    with pytest.raises(Mismatch, match="got `array`"):
        ValueCodec(Any, [Count]).decode(data)
