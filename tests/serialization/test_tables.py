"""The tables that a receiver refuses, and the rows that a sender leaves as a list."""

import datetime as dt
from decimal import Decimal
from typing import Annotated, Any

import msgspec
import pytest
from msgspec.msgpack import Ext

from liferaft.errors import InvalidArgument
from liferaft.rpc.wire.codec import ArgumentsCodec, ResultCodec
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode

NAME = Ext(2, b"liferaft.table")
PRICES = ["1.50"] * 20
TABLE = [NAME, ["price"], ["Decimal"], PRICES]


def decode(table, hint=Any, mode=Mode.CALL):
    codec = ResultCodec("method", hint, mode=mode)
    return codec.decode(encode(table), read_table=codec.tables and codec.tables.read)


def test_a_table_has_the_documented_form():
    codec = ResultCodec("method", Any)
    rows = [{"price": Decimal("1.50")}] * 20

    assert encode(TABLE) == encode(codec.tables.pack(rows))
    assert rows == decode(TABLE)


def test_a_table_may_have_many_columns():
    codec = ResultCodec("method", Any)
    rows = [tuple(range(40))] * 20

    assert rows == decode(codec.tables.pack(rows))


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ([NAME, ["a" * 64], []], "with a column"),
        ([NAME, None, ["Path"], PRICES], "a known type"),
        ([NAME, None, [None, None], PRICES], "a known type"),
        ([NAME, ["a", "a"], [None, None], PRICES, PRICES], "a different short key"),
        ([NAME, [], [None], PRICES], "a different short key"),
        ([NAME, ["a" * 65], [None], PRICES], "a different short key"),
        ([NAME, ["é" * 33], [None], PRICES], "a different short key"),
        ([NAME, ["\0"], [None], PRICES], "a different short key"),
        ([NAME, None, [None, None], PRICES, PRICES[1:]], "of one length"),
        ([NAME, ["a"], [None], [None] * 1000], "4 bytes for a row"),
        ([NAME, ["a"], [None], [*PRICES, Ext(9, b"")]], r"at `\$\[20\]\['a'\]`"),
        ([NAME, None, [None], [TABLE]], "liferaft.table|Expected"),
    ],
)
def test_an_invalid_table_is_refused(table, reason):
    with pytest.raises(Mismatch, match=reason):
        decode(table)


def test_the_rows_of_a_table_must_fit_the_annotation():
    with pytest.raises(Mismatch, match="rows are of type `tuple`"):
        decode(TABLE, list[tuple])


@pytest.mark.parametrize(
    "row", [(None,), {"a" * 65: dt.date.min}, {"a\n": dt.date.min}, {1: dt.date.min}, {"a": 1000}]
)
def test_rows_stay_a_list_if_a_table_would_be_refused_or_slower(row):
    assert ResultCodec("method", Any).tables.pack([row] * 100) is None


@pytest.mark.parametrize(
    "hint",
    [
        Annotated[list[Any], msgspec.Meta(max_length=3)],
        list[Annotated[dict[str, Any], msgspec.Meta(max_length=3)]],
        list[dict[str, int]],
        list[dict[int, Any]],
        tuple[Any, ...],
    ],
)
def test_a_table_cannot_bypass_the_checks_of_an_annotation(hint):
    assert ResultCodec("method", hint).tables is None


def test_an_argument_cannot_be_a_table():
    with pytest.raises(InvalidArgument, match=r"liferaft\.table"):
        ArgumentsCodec("method", ["rows"], [Any]).admit(encode([TABLE]))


def test_a_stored_result_cannot_be_a_table():
    with pytest.raises(Mismatch, match=r"liferaft\.table"):
        decode(TABLE, mode=Mode.STORED_CALL)


def test_a_result_cannot_be_a_table_unless_its_receiver_has_asked():
    with pytest.raises(Mismatch, match=r"liferaft\.table"):
        ResultCodec("method", Any).decode(encode(TABLE))
