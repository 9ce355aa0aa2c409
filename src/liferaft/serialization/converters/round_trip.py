"""Compares a value with its decoded copy.

Decoding runs the user's code, such as validators and `__post_init__`, which may change a value. So
the sender of such a value decodes it too, and refuses it unless the copy is equal. A state is
always decoded and compared, by the stricter rules of `stored.encoding_check`.
"""

import contextlib
import datetime as dt
import functools
import numbers
import sys
from collections import abc
from collections.abc import Callable, Iterable
from decimal import Decimal
from itertools import chain
from typing import Any, Final

import msgspec

from liferaft.serialization.corrections import Correction
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.formats.nesting import is_deeper_than
from liferaft.serialization.long_lists.column_comparison import (
    _CONTAINERS,
    Column,
    Likeness,
    address_of,
    are_alike,
    has_columns,
)
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.packing import Packing
from liferaft.serialization.records.classes import attributes_of, field_names
from liferaft.serialization.records.pydantic_models import is_model
from liferaft.serialization.types import arrays
from liferaft.serialization.types.custom import codec_of
from liferaft.serialization.types.standard_types import BASIC, TEXTUAL

_EQ_LEVELS_MAX: Final = 6
"""The depth up to which it does not matter that pydantic's `==` may compare a part repeatedly."""

_VALIDATED_AGAIN: Final = (
    "\nThe receiver validates a model again, so each field must accept its own value: correct the"
    " value or the validator, use a plain type instead of `Json` or `Base64Bytes`, or register the"
    " model with liferaft.codec"
)

_WOULD_CHANGE: Final = (
    "the value would change when the receiver creates the object and runs its validators or"
    " `__post_init__`: keep it in a field that they leave unchanged, or register the class with"
    " liferaft.codec"
)

_NOT_VALIDATED: Final = (
    "the value would differ after loading, which runs `__post_init__` and `model_post_init`, but no"
    " validators: keep it in a field, or compute it in one of these methods"
)


def check_round_trip(
    value: Any,
    packed: Any,
    packing: Packing,
    decode: Callable[[bytes], Any],
    mode: Mode,
    classes: Iterable[type],
) -> None:
    """Raise `Mismatch` unless the packed value decodes unchanged, despite validators or hooks.

    `classes` are those of the value's annotation. They choose the advice in an error.
    """
    data = encode(packed)
    try:
        received = decode(data)
    except MemoryError:
        raise
    except Mismatch as error:
        if mode.validates and any(map(is_model, classes)):
            error.reason += _VALIDATED_AGAIN
        raise
    except Exception as error:  # a user's class may raise anything
        raise Mismatch(str(error)) from error
    may_double = packing.has_caching_model and is_deeper_than(memoryview(data), _EQ_LEVELS_MAX)
    comparison = _Comparison(mode, packing, is_eq_quick=not may_double)
    try:
        if not are_alike([value], [received], comparison.judge):
            comparison.compare(value, received, "")
    except Mismatch as error:
        if not mode.validates and any(map(is_model, classes)):
            error.reason = _NOT_VALIDATED
        raise


class _Comparison(msgspec.Struct):
    """Compares one value that is sent with its copy.

    A hook may put a part of a record into a second attribute too. Comparing it in both places would
    double the time at each level, so equal pairs are remembered. pydantic's `==` does not do that:
    unless `is_eq_quick`, it is asked only after a difference was found.
    """

    mode: Mode
    packing: Packing
    is_eq_quick: bool
    is_unequal: bool = False
    """Whether the `==` of a model has confirmed a difference."""
    equal: dict[tuple[int, int], object] = {}
    """The equal pairs by their addresses, which stay in use for as long as they are here."""

    def judge(self, cls: type, sent: Column, received: Column) -> Likeness:
        """Do for a column what `compare` does for a value."""
        is_flat = cls in (list, tuple) and BASIC.issuperset(map(type, chain.from_iterable(sent)))
        if is_flat or cls in BASIC or cls in TEXTUAL or is_model(cls):
            with contextlib.suppress(ValueError):  # A model may contain an array.
                if (self.is_eq_quick or not is_model(cls)) and sent == received:
                    return Likeness.EQUAL
        # A hook may add the same global object to each record, and that object may be large.
        elif has_columns(cls) and codec_of(cls) is None and sent[0] is not received[0]:
            return Likeness.AS_THEIR_PARTS
        for one, other in zip(sent, received, strict=True):
            self.compare(one, other, "")
        return Likeness.EQUAL

    def compare(self, sent: Any, received: Any, path: str) -> None:
        """Raise `Mismatch` at the first difference. `pack` has checked the containers' classes."""
        cls = type(sent)
        if sent is received or (cls in (str, int, float) and sent == received):
            return
        if cls is type(received) and codec_of(cls) is not None:
            return  # A value with a custom codec may not support `==`.
        if arrays.is_array(sent):
            # A state keeps its stored fields, whatever a hook does.
            is_checked = self.mode is not Mode.STATE and self.packing.applies(
                Correction.EQUAL_ARRAYS
            )
            if is_checked and not _are_equal_arrays(sent, received):
                raise Mismatch(_WOULD_CHANGE, path)
            return
        key = address_of(sent), address_of(received)
        is_deferred = not self.is_eq_quick and is_model(cls) and _has_pydantics_eq(cls)
        if key in self.equal or (not is_deferred and _are_equal_models(sent, received)):
            return
        parts = _parts_of(sent)
        received_parts = _parts_of(received)
        if parts is None or received_parts is None:
            if _differ(sent, received):
                raise Mismatch(_WOULD_CHANGE, path)
            return
        try:
            for step in parts | received_parts:
                missing = msgspec.UNSET
                # The receiver fills in the default of a field that is `UNSET`.
                if parts.get(step) is not missing:
                    other = received_parts.get(step, missing)
                    self.compare(parts.get(step, missing), other, path + step)
        except (ValueError, RecursionError):
            # A dataclass may ignore a difference or a cycle, and so may the models around it. But
            # after `==` has said no for one model, it would do so for those directly around it.
            self.is_unequal &= is_deferred or cls in _CONTAINERS
            if not is_deferred or self.is_unequal:
                raise
            self.is_unequal = True
            if not _are_equal_models(sent, received):
                raise
            self.is_unequal = False
        self.equal[key] = sent, received


def _has_pydantics_eq(model: type) -> bool:
    return model.__eq__.__module__.startswith("pydantic.")


def _are_equal_models(sent: Any, received: Any) -> bool:
    """Return whether pydantic's `==` says yes, which is faster than a comparison of the fields."""
    # It raises an exception if a field is an array or a signalling NaN.
    with contextlib.suppress(ValueError, ArithmeticError):
        return is_model(type(sent)) and bool(sent == received)
    return False


def _are_equal_arrays(sent: Any, received: Any) -> bool:
    if not arrays.is_array(received) or sent.dtype != received.dtype:
        return False
    equal = functools.partial(sys.modules["numpy"].array_equal, sent, received)
    # Looking for NaN takes several times as long, and fails for strings.
    return bool(equal() or (sent.dtype.kind in "fcmM" and equal(equal_nan=True)))


def _differ(sent: Any, received: Any) -> bool:
    """Return whether two values without parts differ by more than a documented conversion."""
    if _is_nan(sent) or _is_nan(received):
        return not (_is_nan(sent) and _is_nan(received))
    if isinstance(sent, abc.Set) and type(received) is list:  # It was sent as a `Collection`.
        return len(sent) != len(received) or sent != set(received)
    if type(sent) is dt.datetime and type(received) is dt.datetime and sent != received:
        # In the hour that repeats in autumn, a time never equals one with another `tzinfo`.
        return sent.isoformat() != received.isoformat()
    return bool(sent != received)


def _is_nan(value: Any) -> bool:
    """Return whether a number, or one of NumPy's times, is unequal to itself."""
    if isinstance(value, Decimal):
        return value.is_nan()  # `!=` raises an exception for a signalling NaN.
    return (isinstance(value, numbers.Number) or arrays.is_scalar(value)) and value != value  # noqa: PLR0124


def _parts_of(value: Any) -> dict[str, Any] | None:
    """Return a value's items or fields by path; None if the value is compared with `==`."""
    cls: Any = type(value)
    if isinstance(value, str | bytes | bytearray | memoryview | msgspec.UnsetType | None):
        return None
    if isinstance(value, abc.Mapping):
        return {f"[{index}]": pair for index, pair in enumerate(value.items())}
    if isinstance(value, abc.Sequence | abc.KeysView | abc.ValuesView | abc.ItemsView):
        return {f"[{index}]": item for index, item in enumerate(value)}
    if field_names(cls) or cls.__eq__ is object.__eq__:
        return {"": cls.__name__} | {f".{n}": each for n, each in attributes_of(value).items()}
    return None
