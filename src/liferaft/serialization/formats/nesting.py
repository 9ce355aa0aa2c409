"""Refuses frames in which arrays and maps are nested more than `NESTING_MAX` deep.

The decoder recurses once for each level of nesting, and how far it gets depends on the version of
Python and on the call stack. A frame that one node can just decode might be too deep for another
node, and in the log it would stop every node that applies it. So the limit is far below that of any
decoder, and the result of the check depends only on the bytes.

msgspec does not limit the depth. The parser of the package msgpack does, and it skips values
without recursion and without creating objects. A loop in Python needs 40 times as long for 10,000
small records, and 80 times as long for a hostile frame.
"""

import re
import sys
from itertools import accumulate
from typing import Final

import msgpack  # type: ignore[import-untyped]

# Without this extension, `msgpack.Unpacker` would silently be a parser that recurses in Python.
from msgpack._cmsgpack import Unpacker  # type: ignore[import-untyped]

NESTING_MAX: Final = 256
"""The maximum number of levels, including the frame's own array."""

UNCHECKED_BYTES_MAX: Final = NESTING_MAX
"""Frames up to this size need no check, because each level takes at least one byte."""

_PARSER_LEVELS: Final = 1024
"""msgpack raises `StackError` for data with more levels than this."""

_CONTAINERS: Final = bytes((*range(0x80, 0xA0), *range(0xDC, 0xE0)))
NOT_CONTAINERS: Final = bytes(sorted(set(range(256)) - set(_CONTAINERS)))
_COUNTED_BYTES_MAX: Final = 2 * 1024
"""Up to this size, counting the bytes that may start a container is the fastest check."""

_SAFE_RECURSION_LIMIT: Final = 10_000
"""Up to this limit, Python refuses deep JSON itself. Python 3.11 has crashed at 30,000 levels."""

_JSON_STRING: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
_BRACKET_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NOT_BRACKETS: Final = bytes(sorted(set(range(256)) - set(b"[{]}")))

_VALUES_MAX: Final = 48
"""Maximum number of values that `_has_few_values` examines.

Examining this many values takes about as long as starting the parser. A typical call with one long
argument has half as many values.
"""


def is_nested_too_deep(data: bytes) -> bool:
    """Return whether `data` has more than `NESTING_MAX` levels."""
    # The parser copies the data. These two checks avoid that for nearly all frames.
    if len(data) <= _COUNTED_BYTES_MAX:
        if len(data.translate(None, NOT_CONTAINERS)) <= NESTING_MAX:
            return False
    elif _has_few_values(data):
        return False
    return is_deeper_than(memoryview(data), NESTING_MAX)


def is_deeper_than(data: memoryview, levels: int) -> bool:
    """Return whether `data` has more than `levels` levels. An empty container is a level too."""
    if len(data) <= levels:
        return False
    # Arrays with one element use up all levels of the parser except the allowed ones.
    outer_arrays = b"\x91" * (_PARSER_LEVELS - levels)
    size_bytes = len(outer_arrays) + len(data)
    parser = Unpacker(read_size=size_bytes, max_buffer_size=size_bytes)
    parser.feed(outer_arrays)
    parser.feed(data)
    try:
        parser.skip()
    except msgpack.StackError:
        return True
    except (msgpack.OutOfData, msgpack.FormatError):
        return False  # the decoder reports invalid data, and stops at the same byte
    return False


def check_json_depth(data: bytes) -> None:
    """Raise `RecursionError` for JSON that could overflow the stack with a high recursion limit."""
    if min(len(data), sys.getrecursionlimit()) <= _SAFE_RECURSION_LIMIT:
        return
    # Each bracket outside of the strings becomes the signed byte 1 or -1.
    steps = _JSON_STRING.sub(b"", data).translate(_BRACKET_STEPS, _NOT_BRACKETS)
    if max(accumulate(memoryview(steps).cast("b")), default=0) > NESTING_MAX:
        raise RecursionError(f"it is nested more than {NESTING_MAX} deep")


def _has_few_values(data: bytes) -> bool:
    """Return whether `data` has at most `_VALUES_MAX` values, ignoring a short tail.

    The last `NESTING_MAX - _VALUES_MAX` bytes are not examined. Each container takes at least one
    byte, so such data cannot be nested deeper than `NESTING_MAX`.
    """
    sizes = SIZES
    enough = len(data) - (NESTING_MAX - _VALUES_MAX)
    offset = 0
    for _ in range(_VALUES_MAX):
        first = data[offset]
        offset += sizes[first] or size_of_long_value(data, offset)
        if offset >= enough:
            return True
    return False


def size_of_long_value(data: bytes | memoryview, offset: int) -> int:
    """Return the size of a bin, ext or str value that has a length field."""
    width, extra = _LENGTHS[data[offset]]
    start = offset + 1
    return 1 + width + extra + int.from_bytes(data[start : start + width], "big")


def _size_of_value(first: int) -> int:
    """Return the size of a value whose first byte is `first`; 0 if it has a length field.

    For an array or map, return only the size of its header. The sizes come from the section
    "Formats" of the MessagePack specification.
    """
    if 0xA0 <= first < 0xC0:
        return 1 + first - 0xA0
    if first in _LENGTHS:
        return 0
    sizes = {
        **dict(zip(range(0xCA, 0xD4), (5, 9, 2, 3, 5, 9, 2, 3, 5, 9), strict=True)),
        **dict(zip(range(0xD4, 0xD9), (3, 4, 6, 10, 18), strict=True)),
        **dict(zip(range(0xDC, 0xE0), (3, 5, 3, 5), strict=True)),
    }
    return sizes.get(first, 1)


_LENGTHS: Final = {
    **dict(zip(range(0xC4, 0xC7), ((1, 0), (2, 0), (4, 0)), strict=True)),
    **dict(zip(range(0xC7, 0xCA), ((1, 1), (2, 1), (4, 1)), strict=True)),
    **dict(zip(range(0xD9, 0xDC), ((1, 0), (2, 0), (4, 0)), strict=True)),
}
"""For bin, ext and str: the size of their length field, and of other bytes before the data."""
SIZES: Final = tuple(map(_size_of_value, range(256)))
