"""The limits on a new value, which keep a few bytes from costing much time or memory.

They apply only where a call is admitted. A log, a state, a mail or a job is decoded without them,
because a refusal there would lose data, or change the result of a replay.

A server decodes a new call inside `admit`. A node executes a command only after it is in the log,
so the leader decodes it once more beforehand, if its annotations allow a costly value. Of a
mail or a job the leader has no class, and `check_carried` reads only the bytes.
"""

import dataclasses
import numbers
from collections import deque
from collections.abc import Callable, Collection, Iterable
from contextvars import ContextVar
from decimal import Decimal
from typing import Any, Final, TypeVar

import msgpack  # type: ignore[import-untyped]

from liferaft.serialization import arrays
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.item_counts import check_item_counts
from liferaft.serialization.messagepack import TYPE_EXTENSION
from liferaft.serialization.standard_types import BASIC

DataT = TypeVar("DataT")
ValueT = TypeVar("ValueT")

CARRIES: Final = "_liferaft_carries"
"""The attribute of a method in which `carries` keeps its function."""

_is_admitting: Final = ContextVar("liferaft_is_admitting", default=False)
_admitted_models: Final = ContextVar[list[Any] | None]("liferaft_admitted_models", default=None)

is_admitting: Final = _is_admitting.get
"""Returns whether the value that is being decoded is new, so that a converter may refuse it."""
limits_decimals: Final = _admitted_models.get
"""Returns None unless that value is an argument of a replicated object, and then its models."""

_EXPONENT_MAX: Final = 400
"""By how much the exponent of a `Decimal` in a model may exceed its length. In `int | Decimal`,
pydantic computes all digits of 1e999999999, and 1 MB of 1e3999 takes it 5 s. Each `float` fits."""
_DECIMAL_LENGTH_MAX: Final = 4000
"""The characters of such a `Decimal`. pydantic's time grows with the square of their number."""
_ZERO_EXPONENT_MAX: Final = 100_000
"""The exponent of a zero in a call of a replicated object. Formatting writes that many digits."""

_PLAIN_NUMBERS: Final = frozenset({int, float, bool})
_COUNTER_NAME: Final = (TYPE_EXTENSION, b"collections.Counter")
_COUNTER_BYTES: Final = bytes([TYPE_EXTENSION]) + _COUNTER_NAME[1]
_BAD_COUNTS: Final = "Expected numbers as the counts of a `Counter`: use a `dict` for other values"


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
    token = _admitted_models.set([None])  # It is never empty, so it is true.
    try:
        value = admit(decode, data)
        # pydantic builds some of them from text, without a converter: in extra fields, or a union.
        for part in parts_of(limits_decimals()):
            if isinstance(part, Decimal):
                check_decimal_size(part)
        return value
    finally:
        _admitted_models.reset(token)


def note_model(model: ValueT) -> ValueT:
    """Return a model that pydantic has just validated, and let `admit_on_node` search it."""
    if models := limits_decimals():
        models.append(model)
    return model


def parts_of(value: object) -> list[Any]:
    """Return a value, and all that its containers, models and dataclasses hold at any depth."""
    parts: list[Any] = [value]
    seen = set()
    for part in parts:
        if type(part) in BASIC or id(part) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, dict | list | tuple | set | frozenset | deque):
            parts += [*part, *part.values()] if isinstance(part, dict) else part
        elif hasattr(type(part), "__pydantic_root_model__"):
            parts += vars(part), part.model_extra
        elif dataclasses.is_dataclass(type(part)):
            parts += [getattr(part, each.name, None) for each in dataclasses.fields(part)]
    return parts


def check_decimal_size(value: Decimal) -> None:
    """Raise `Mismatch` for a number that would take pydantic long to check."""
    length = len(str(value))
    if length > _DECIMAL_LENGTH_MAX:
        raise Mismatch(f"Expected a `Decimal` of at most {_DECIMAL_LENGTH_MAX} characters")
    exponent_max = _EXPONENT_MAX + length
    if value.is_zero():
        # pydantic is quick with it, and multiplying lowers its exponent: interest makes it 0E-4052.
        if not limits_decimals():
            return
        exponent_max = _ZERO_EXPONENT_MAX
    if abs(value.adjusted()) > exponent_max:
        raise Mismatch(f"Expected a `Decimal` with an exponent of at most ±{exponent_max}")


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
    return 0 if items and _is_named_number(items[0], items[-1]) else None


def _is_named_number(name: object, value: Any) -> bool:
    if name == (TYPE_EXTENSION, b"Decimal"):
        # Only a NaN has this letter. `Decimal` also reads a float, and "N_aN".
        return b"a" not in (value if type(value) is bytes else str(value).encode()).lower()
    if name == (TYPE_EXTENSION, b"numpy"):
        return type(value) is tuple and arrays.is_one_number(value[-1])
    return name in ((TYPE_EXTENSION, b"Fraction"), (TYPE_EXTENSION, b"complex"))
