"""The limits on a new value, which keep a few bytes from costing much time or memory.

They apply only where a call is admitted. A log, a state, a mail or a job is decoded without them,
because a refusal there would lose data, or change the result of a replay.

A server decodes a new call inside `admit`. A node executes a command only after it is in the log,
so the leader decodes it once more beforehand, if a quick search of the bytes finds a reason. Of a
mail or a job the leader has no class, and `check_carried` reads only the bytes.
"""

import numbers
import re
from collections.abc import Callable, Collection, Iterable
from contextvars import ContextVar
from decimal import Decimal
from typing import Any, Final, TypeVar

import msgpack  # type: ignore[import-untyped]

from liferaft.serialization.errors import Mismatch
from liferaft.serialization.item_counts import check_item_counts
from liferaft.serialization.messagepack import TYPE_EXTENSION

DataT = TypeVar("DataT")
ValueT = TypeVar("ValueT")

CARRIES: Final = "_liferaft_carries"
"""The attribute of a method in which `carries` keeps its function."""

_is_admitting: Final = ContextVar("liferaft_is_admitting", default=False)
_limits_decimals: Final = ContextVar("liferaft_limits_decimals", default=False)

is_admitting: Final = _is_admitting.get
"""Returns whether the value that is being decoded is new, so that a converter may refuse it."""
limits_decimals: Final = _limits_decimals.get
"""Returns whether that value is also an argument of a replicated object."""

_PLAIN_NUMBERS: Final = frozenset({int, float, bool})
_NUMBER_NAMES: Final = [
    (TYPE_EXTENSION, name) for name in (b"Decimal", b"Fraction", b"complex", b"numpy")
]
_COUNTER_NAME: Final = (TYPE_EXTENSION, b"collections.Counter")
_COUNTER_BYTES: Final = bytes([TYPE_EXTENSION]) + _COUNTER_NAME[1]
_BAD_COUNTS: Final = "Expected numbers as the counts of a `Counter`: use a `dict` for other values"

# `Decimal` also reads underscores, and the digits of all scripts.
_EXPONENT: Final = re.compile(
    rb"e(?<=[\d._\x80-\xbf]e)[-+_]*+(?:(?:\d|[\xd9-\xf0][\x80-\xbf]++)_*+){3}"
)
_UUID: Final = re.compile(rb"\xd9\x24[\da-f]{8}(?:-[\da-f]{4}){4}[\da-f]{8}")
_IS_IN_NUMBER: Final = bytes(
    chr(each) in "0123456789._" or not chr(each).isascii() for each in range(256)
)
_LONG_NUMBER: Final = b"\x01" * 3900


class BeyondLimit(Mismatch):
    """A new value fits its annotation, but would cost too much."""


def admit(decode: Callable[[DataT], ValueT], data: DataT) -> ValueT:
    """Return `decode(data)`, during which the converters apply the limits on a new value."""
    token = _is_admitting.set(True)
    try:
        return decode(data)
    finally:
        _is_admitting.reset(token)


def admit_on_node(decode: Callable[[DataT], ValueT], data: DataT) -> ValueT:
    """Do the same as `admit`, and limit each `Decimal`: a huge one can halt all nodes."""
    token = _limits_decimals.set(True)
    try:
        return admit(decode, data)
    finally:
        _limits_decimals.reset(token)


def may_have_large_decimal(data: bytes) -> bool:
    """Return False if no string in MessagePack can be a `Decimal` beyond the limits."""
    if len(data) >= len(_LONG_NUMBER) and _LONG_NUMBER in data.translate(_IS_IN_NUMBER):
        return True
    data = data.lower()
    # Every third UUID has a part such as 4e123.
    return bool(_EXPONENT.search(data) and _EXPONENT.search(_UUID.sub(b"", data)))


def may_have_counter(data: bytes) -> bool:
    """Return False if MessagePack has no `Counter` under `Any`."""
    return _COUNTER_BYTES in data


def check_counts(counts: Collection[object]) -> None:
    """Refuse a new `Counter` that Python cannot print, or whose `==` doubles with each level."""
    if is_admitting() and not _PLAIN_NUMBERS.issuperset(map(type, counts)):
        for each in counts:
            if (type(each) is Decimal and each.is_nan()) or not isinstance(each, numbers.Number):
                raise BeyondLimit(_BAD_COUNTS)


def carries(values_in: Callable[..., Iterable[bytes]]) -> Callable[[ValueT], ValueT]:
    """Mark a recipe's method whose arguments contain encoded values, which `values_in` returns."""

    def mark(method: ValueT) -> ValueT:
        setattr(method, CARRIES, values_in)
        return method

    return mark


def check_carried(data: bytes) -> None:
    """Raise `Mismatch` for a new mail or job beyond the limits. This needs none of its classes."""
    check_item_counts(data)
    if not may_have_counter(data):
        return
    try:
        # Unlike msgspec, this parser accepts each key, so no key can hide the rest from the check.
        msgpack.unpackb(
            data,
            raw=True,
            strict_map_key=False,
            ext_hook=lambda *extension: extension,
            list_hook=_check_named,
            object_pairs_hook=_summarize_map,
        )
    except ValueError as error:
        raise Mismatch(str(error) or "the value is not valid MessagePack") from error


def _summarize_map(pairs: list[tuple[Any, Any]]) -> object:
    """Return `_PLAIN_NUMBERS` in place of a map whose values are numbers, and otherwise None."""
    return _PLAIN_NUMBERS if all(type(each) in _PLAIN_NUMBERS for _, each in pairs) else None


def _check_named(items: list[Any]) -> int | None:
    """Refuse an invalid `Counter`. Return 0 in place of a named number, and otherwise None."""
    if items and items[0] == _COUNTER_NAME and items[-1] is not _PLAIN_NUMBERS:
        raise BeyondLimit(_BAD_COUNTS)
    return 0 if items and items[0] in _NUMBER_NAMES else None
