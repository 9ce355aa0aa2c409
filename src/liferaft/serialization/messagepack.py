"""The MessagePack encoder and decoders, and the extensions for types that MessagePack lacks."""

import enum
from collections.abc import Callable
from typing import Any, Final

import msgspec
from msgspec.msgpack import Ext

from liferaft.serialization.types import arrays
from liferaft.serialization.types.standard_types import STANDARD_CODECS, TEXTUAL

TYPE_EXTENSION: Final = 2
"""The MessagePack extension that names the type of a value whose annotation is `Any`."""

ZONED_TIME_EXTENSION: Final = 3
"""The MessagePack extension for a time with a named time zone or `fold=1`, as text (RFC 9557)."""

encode: Final = msgspec.msgpack.Encoder(enc_hook=arrays.encode_array).encode

NAMED_TYPES: Final = (*TEXTUAL, bytearray, memoryview, *STANDARD_CODECS)
"""The standard types that are sent with their name where the annotation is `Any`."""

StandardName: Final[Any] = enum.Enum(  # type: ignore[misc] # the members are computed
    "StandardName",
    {cls.__name__: Ext(TYPE_EXTENSION, cls.__name__.encode()) for cls in (*NAMED_TYPES, tuple)},
)
"""The extensions that name standard types. msgspec encodes a member as its `Ext`, but unlike an
`Ext`, a member is hashable. So the pair of a name and a value can be a dictionary key."""

_STANDARD_NAMES: Final = {each.value.data: each for each in StandardName}


def make_extension(code: int, data: bytes | memoryview) -> Any:
    """Return an `Ext`, or the member of `StandardName` that stands for it."""
    member = _STANDARD_NAMES.get(bytes(data)) if code == TYPE_EXTENSION else None
    return member or Ext(code, data)


def make_decoder(
    wire_type: Any, ext_hook: Callable[[int, memoryview], Any] = make_extension
) -> msgspec.msgpack.Decoder[Any]:
    """Return a decoder for a wire type."""
    return msgspec.msgpack.Decoder(wire_type, dec_hook=arrays.decode_array, ext_hook=ext_hook)


def copy_extension(code: int, data: memoryview) -> Any:
    """Do the same as `make_extension`, but without a view, which would keep all data in memory."""
    return make_extension(code, bytes(data))
