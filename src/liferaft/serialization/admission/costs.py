"""The limits on the cost of a new value, so that a few bytes cannot take much time or memory.

They apply only to a new value (`context.Source`). A log or a state is decoded without them, because
a refusal there would lose data, or change the result of a replay.

A server decodes a new call as `Source.NEW`. A node executes a command only after it is in the log,
so the leader decodes it once more beforehand, if its annotations allow a costly value. Of a
mail or a job the leader has no class, and `check_carried` reads only the bytes.
"""

import contextlib
import functools
from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Any, Final, TypeVar

import msgpack  # type: ignore[import-untyped]

from liferaft.serialization.admission.item_counts import check_item_counts
from liferaft.serialization.compiler import converter_of
from liferaft.serialization.context import Source, decode_from, validated_models
from liferaft.serialization.converters.decimals import check_decimal_size
from liferaft.serialization.errors import BeyondLimit, Mismatch, call_user_code
from liferaft.serialization.messagepack import TYPE_EXTENSION
from liferaft.serialization.modes import Mode
from liferaft.serialization.records.import_strings import parts_of
from liferaft.serialization.types import arrays
from liferaft.serialization.types.custom import CODECS
from liferaft.serialization.types.standard_containers import BAD_COUNTS, PLAIN_NUMBERS

ValueT = TypeVar("ValueT")

CARRIES: Final = "_liferaft_carries"
"""The attribute of a method in which `carries` keeps its function."""

_COUNTER_NAME: Final = (TYPE_EXTENSION, b"collections.Counter")
_COUNTER_BYTES: Final = bytes([TYPE_EXTENSION]) + _COUNTER_NAME[1]


def admit_on_node(decode: Callable[..., ValueT], data: object) -> ValueT:
    """Return what a codec's `decode` makes of the arguments of a new command or query."""
    models: list[Any] = []
    token = validated_models.set(models)
    try:
        value = decode(data, source=Source.NEW_ON_NODE)
    finally:
        validated_models.reset(token)
    if models:
        decode_from(Source.NEW_ON_NODE, _check_decimals_in, models)
    return value


def _check_decimals_in(models: list[Any]) -> None:
    # pydantic builds some of them from text, without a converter: in extra fields, or a union.
    for part in parts_of(models):
        if isinstance(part, Decimal):
            check_decimal_size(part)


def has_limited_codec() -> bool:
    """Return whether `Any` allows a class whose codec needs admission."""
    return _needs_admission(tuple(CODECS))


@functools.lru_cache(maxsize=1)
def _needs_admission(classes: tuple[type, ...]) -> bool:
    for cls in classes:
        with contextlib.suppress(Mismatch):  # The receiver cannot decode such a class either.
            if call_user_code(converter_of, cls, Mode.CALL).reach.needs_admission:
                return True
    return False


def may_have_counter(data: bytes) -> bool:
    """Return False if MessagePack has no `Counter` under `Any`."""
    return _COUNTER_BYTES in data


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
    """Return `PLAIN_NUMBERS` in place of a map whose values are numbers, and otherwise None."""
    return PLAIN_NUMBERS if all(type(each) in PLAIN_NUMBERS for _, each in pairs) else None


def _check_named(items: list[Any]) -> int | None:
    """Refuse an invalid `Counter`. Return 0 in place of a named number, and otherwise None."""
    if items and items[0] == _COUNTER_NAME and items[-1] is not PLAIN_NUMBERS:
        raise BeyondLimit(BAD_COUNTS)
    return 0 if items and _is_named_number(items[0], items[-1]) else None


def _is_named_number(name: object, value: Any) -> bool:
    if name == (TYPE_EXTENSION, b"Decimal"):
        # Only a NaN has this letter. `Decimal` also reads a float, and "N_aN".
        return b"a" not in (value if type(value) is bytes else str(value).encode()).lower()
    if name == (TYPE_EXTENSION, b"numpy"):
        return type(value) is tuple and arrays.is_one_number(value[-1])
    return name in ((TYPE_EXTENSION, b"Fraction"), (TYPE_EXTENSION, b"complex"))
