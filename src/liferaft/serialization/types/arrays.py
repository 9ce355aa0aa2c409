"""NumPy arrays as arguments and results.

An array is sent as a MessagePack extension: the length of its description, the description (element
type and shape, as MessagePack), padding, and the data. The decoder returns an extension without
copying it, and the padding aligns the data for the processor.

NumPy is imported only when an array is used. Elements can be numbers, dates and strings of fixed
length, but not Python objects.
"""

import math
import re
import sys
import typing
from collections.abc import Sequence
from struct import Struct
from typing import Any, Final

import msgspec

from liferaft.serialization.types.array_types import array_type_of

ARRAY_NAME: Final = "ndarray"

EXTENSION: Final = 1
"""The code of the MessagePack extension type for arrays."""

ALIGNMENT: Final = 16
"""The alignment of array data, in bytes.

This alignment suffices for every element type. Received frames start at memory addresses with the
same alignment.
"""

_EXT_32: Final = 0xC9
_HEAD: Final = Struct(">BIBH")
_LENGTH_BYTES: Final = 2
_NOT_A_TIME: Final = -(2**63)
_decode_description: Final = msgspec.msgpack.Decoder(tuple[str, list[int]]).decode
# NumPy divides by the number in a unit such as [15m]. If that is 0, or overflows to 0, a comparison
# ends the process with SIGFPE.
_ELEMENT: Final = re.compile(
    r"[<>|=]?(b1|[iu][1248]|f[248]|c(8|16)|[Mm]8(\[([1-9]\d{0,5})?[a-zA-Zμ]+\])?|[SU]\d+)"
)


def is_array_type(cls: object) -> bool:
    """Return whether a class is NumPy's array."""
    return isinstance(cls, type) and cls.__name__ == ARRAY_NAME and cls.__module__ == "numpy"


def contains_array_type(hint: Any) -> bool:
    """Return whether an annotation is an array type or contains one."""
    if is_array_type(typing.get_origin(hint) or hint):
        return True
    return any(
        contains_array_type(part) for part in typing.get_args(hint) if not isinstance(part, list)
    )


def array_type() -> Any:
    """Return NumPy's array type; raises `ImportError` if NumPy is not installed."""
    import numpy as np  # noqa: PLC0415 - NumPy is optional

    return np.ndarray


def flat_bytes(array: Any) -> memoryview:
    """Return the bytes of an array, in row-major order. Copies only if the layout differs.

    Raises `TypeError` unless the elements are numbers, dates or strings of fixed length.
    """
    if not _ELEMENT.fullmatch(array.dtype.str):
        raise TypeError(
            f"an array of {array.dtype} cannot be sent: its elements must be numbers, dates or"
            " strings of fixed length"
        )
    if not array.size:
        return memoryview(bytes(_filler_bytes(array.shape)))
    import numpy as np  # noqa: PLC0415 - NumPy is optional

    data: memoryview = np.ascontiguousarray(array).reshape(-1).view("u1").data
    return data


def _filler_bytes(shape: Sequence[int]) -> int:
    """Return the size of the data of an array without elements: one byte for each empty row.

    Otherwise a few bytes with the shape (N, 0) would make any loop over the array build N objects.
    """
    rows = shape[: shape.index(0)] if 0 in shape else ()
    return math.prod(rows) if rows else 0


def array_head(array: Any, offset: int) -> bytes:
    """Return the bytes before the data: extension header, element type and shape, and padding.

    If the head starts `offset` bytes after the start of the frame, the data starts at a multiple of
    `ALIGNMENT`.
    """
    description = msgspec.msgpack.encode((array.dtype.str, array.shape))
    fixed_bytes = _HEAD.size + len(description)
    padding = -(offset + fixed_bytes) % ALIGNMENT
    data_bytes = array.nbytes or _filler_bytes(array.shape)
    size_bytes = _LENGTH_BYTES + len(description) + padding + data_bytes
    return (
        _HEAD.pack(_EXT_32, size_bytes, EXTENSION, len(description)) + description + bytes(padding)
    )


def is_array(value: object) -> bool:
    """Return whether a value is a NumPy array."""
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, numpy.ndarray)


def is_scalar(value: object) -> bool:
    """Return whether a value is a NumPy scalar, such as the result of `array.sum()`."""
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, numpy.generic)


def is_basic_scalar(value: Any) -> bool:
    """Return whether a value is a NumPy scalar that equals a Python `bool`, `int` or `float`."""
    return is_scalar(value) and value.dtype.kind in "biuf" and value.dtype.char != "g"


def encode_array(value: object) -> object:
    """Encode an array; msgspec's `enc_hook`. Raises `TypeError` for any other value."""
    if is_array(value):
        data = flat_bytes(value)
        return msgspec.Raw(array_head(value, 0) + data)
    # Use the message that msgspec raises when it has no hook.
    raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")


def decode_array(hint: Any, value: object) -> Any:
    """Decode an array where the annotation has one; msgspec's `dec_hook`."""
    if not is_array_type(typing.get_origin(hint) or hint):
        raise NotImplementedError(f"the type {hint} cannot be decoded")
    array = read_array(value)
    array_type_of(hint).check(array)
    return array


def is_one_number(data: bytes) -> bool:
    """Return whether the data of an array's extension has no dimensions, and holds a number."""
    element, shape, _ = _read_head(memoryview(data))
    return not shape and element.lstrip("<>|=")[0] in "iufcm"


def read_array(value: object) -> Any:
    """Decode an array from a MessagePack extension.

    The array is read-only, because it shares the frame's memory.

    The data is copied only if it is not aligned. Raises `ValueError`.
    """
    if not isinstance(value, msgspec.msgpack.Ext) or value.code != EXTENSION:
        raise ValueError("Expected an array, encoded as extension 1")
    element, shape, rest = _read_head(memoryview(value.data))
    import numpy as np  # noqa: PLC0415 - NumPy is optional

    dtype = np.dtype(element)
    size_bytes = math.prod(shape) * dtype.itemsize
    padding = len(rest) - (size_bytes or _filler_bytes(shape))
    if not 0 <= padding < ALIGNMENT:
        raise ValueError(f"an array of shape {tuple(shape)} does not have {len(rest)} bytes")
    array = np.frombuffer(rest[padding : padding + size_bytes], dtype).reshape(shape)
    if not array.flags.aligned:
        array = array.copy()
        array.flags.writeable = False
    _check_elements(array)
    return array


def _check_elements(array: Any) -> None:
    """Raise `ValueError` for elements on which NumPy fails when it prints or compares them."""
    dtype = array.dtype
    if dtype.kind == "U":
        code_points = array.reshape(-1).view(f"{dtype.byteorder}u4")
        if code_points.max(initial=0) > sys.maxunicode:
            raise ValueError("an array of strings has a character that does not exist in Unicode")
    elif dtype.kind == "M" and sys.modules["numpy"].datetime_data(dtype)[0] == "generic":
        # Only "not a time" needs no unit. `numpy.isnat` would ignore the byte order here.
        ticks = array.reshape(-1).view(f"{dtype.byteorder}i8")
        if (ticks != _NOT_A_TIME).any():
            raise ValueError("an array of dates has no unit")


def _read_head(data: memoryview) -> tuple[str, list[int], memoryview]:
    """Return the element type, the shape, and the rest of the data."""
    description_bytes = int.from_bytes(data[:_LENGTH_BYTES], "big")
    try:
        element, shape = _decode_description(
            data[_LENGTH_BYTES : _LENGTH_BYTES + description_bytes]
        )
    except msgspec.DecodeError as error:
        raise ValueError("Expected an array's element type and its shape") from error
    if not _ELEMENT.fullmatch(element):
        raise ValueError(f"{element[:20]!r} is not a supported element type")
    if any(size < 0 for size in shape):
        raise ValueError("the shape of an array has a negative size")
    return element, shape, data[_LENGTH_BYTES + description_bytes :]
