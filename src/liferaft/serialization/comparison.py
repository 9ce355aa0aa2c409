"""Compares a value with its decoded copy.

Decoding runs the user's code, such as validators and `__post_init__`, which may change a value. So
the sender of such a value decodes it too, and refuses it unless the copy is equal.
"""

import contextlib
import numbers
from collections import abc
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from liferaft.serialization import arrays
from liferaft.serialization.custom import codec_of
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.records.classes import attributes_of, field_names
from liferaft.serialization.records.pydantic_models import is_model

_VALIDATED_AGAIN: Final = (
    "\nThe receiver validates a model again, so each field must accept its own value: correct the"
    " value or the validator, use a plain type instead of `Json` or `Base64Bytes`, or register the"
    " model with liferaft.codec"
)

_NOT_VALIDATED: Final = (
    "the value would differ after loading, which runs `__post_init__` and `model_post_init`, but no"
    " validators: keep it in a field, or compute it in one of these methods"
)


def with_round_trip(
    pack: Callable[[Any], Any], decode: Callable[[bytes], Any], mode: Mode, hints: Iterable[Any]
) -> Callable[[Any], Any]:
    """Return a `pack` that also raises `Mismatch` for a value that `decode` would change or refuse.

    `hints` are the annotations of the value and of its parts. They choose the advice in an error.
    """
    has_model = any(map(is_model, hints))

    def checked_pack(value: Any) -> Any:
        packed = pack(value)
        data = encode(packed)
        try:
            received = decode(data)
        except MemoryError:
            raise
        except Mismatch as error:
            if has_model and mode.validates:
                error.reason += _VALIDATED_AGAIN
            raise
        except Exception as error:  # a user's class may raise anything
            raise Mismatch(str(error)) from error
        try:
            _compare(value, received, "")
        except Mismatch as error:
            if has_model and not mode.validates:
                error.reason = _NOT_VALIDATED
            raise
        return packed

    return checked_pack


def _compare(sent: Any, received: Any, path: str) -> None:
    """Raise `Mismatch` at the first difference. `pack` has checked the classes of containers."""
    cls = type(sent)
    if sent is received or (cls in (str, int, float) and sent == received):
        return
    if arrays.is_array(sent) or (cls is type(received) and codec_of(cls) is not None):
        # Do not compare arrays or values with a custom codec, which may not support `==`.
        return
    # Try pydantic's `==` first, because it is faster. It raises `ValueError` if a field is an
    # array; then compare field by field.
    with contextlib.suppress(ValueError):
        if is_model(cls) and sent == received:
            return
    parts = _parts_of(sent)
    received_parts = _parts_of(received)
    if parts is not None and received_parts is not None:
        for step in parts | received_parts:
            missing = msgspec.UNSET
            # The receiver fills in the default of a field that is `UNSET`.
            if parts.get(step) is not missing:
                _compare(parts.get(step, missing), received_parts.get(step, missing), path + step)
    elif sent != received and not _are_both_nan(sent, received):
        raise Mismatch(
            "the value would change when the receiver creates the object and runs its validators or"
            " `__post_init__`: keep it in a field that they leave unchanged, or register the class"
            " with liferaft.codec",
            path,
        )


def _are_both_nan(*values: Any) -> bool:
    return all(isinstance(each, numbers.Number) and each != each for each in values)  # noqa: PLR0124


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
