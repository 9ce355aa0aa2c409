"""Refuses frames in which containers are nested too deeply.

The decoder recurses once for each level of nesting. Its depth is limited by the recursion limit of
1,000 up to Python 3.11, by a separate limit of 1,500 or 10,000 in 3.12 and 3.13, and by the size of
the thread's stack from 3.14. A frame that one node can just decode might be too deep for another
node, or for the same node when its call stack is a little deeper. In the log, such a frame would
stop every node that applies it. So a frame must be readable with many levels to spare, and more
than `_READABLE_MAX` levels are refused with every version of Python. With Python 3.12 and 3.13, the
limit moves by a few levels for each call through C code on the stack; both bounds hold while the
stacks of two checks differ by at most 20 such calls.

Every sent and received frame above a minimum size is checked, so the check must be fast: it never
decodes the frame, and reads a long frame to its end only if it has many values.
"""

import functools
import sys
from itertools import repeat
from typing import Final

import msgspec

NESTING_MAX: Final = 256
"""Frames with at most this many levels are always accepted; deeper ones may be refused."""

_READABLE_MAX: Final = 600
"""Frames with more levels than this are always refused. Python 3.11 can decode this many levels
even if 400 function calls are already on the stack."""

UNCHECKED_BYTES_MAX: Final = 512
"""Frames up to this size need no check. Each level of nesting takes at least one byte, so they
cannot be too deep for the decoder."""

_SPARE_LEVELS: Final = 400
_HAS_ONE_STACK: Final = sys.version_info < (3, 12)
"""Whether Python calls and recursion in C extensions count towards the same recursion limit."""
_HAS_FIXED_LIMIT: Final = sys.version_info < (3, 14)
"""Whether the decoder's recursion limit is the same in every thread."""

_CONTAINERS: Final = bytes((*range(0x80, 0xA0), *range(0xDC, 0xE0)))
_OTHERS: Final = bytes(sorted(set(range(256)) - set(_CONTAINERS)))
_QUICKLY_COUNTED_BYTES_MAX: Final = 2 * 1024
_COUNTED_BYTES_MAX: Final = 16 * 1024
"""Up to this size, counting the bytes that may start a container is the fastest check."""

_COPIED_BYTES_MAX: Final = 1024 * 1024
"""The check parses a frame at an artificially increased depth, to leave a safety margin. For frames
above this size, it adds the depth with recursive calls (`_skip_at_depth`). That is faster than
copying the frame to wrap it in nested arrays (`_spare`)."""

_VALUES_MAX: Final = 48
"""Maximum number of values that `_has_few_values` examines.

Examining this many values takes about as long as letting msgspec skip over the frame. A typical
call with one long argument has half as many values.
"""

_ROUNDS_MAX: Final = 8
"""How many full scans `_is_deep_by_rows` may spend before it checks value by value."""

_skip: Final = msgspec.msgpack.Decoder(msgspec.Raw).decode
_rows: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def is_nested_too_deep(data: bytes) -> bool:
    """Return whether decoding `data` might exceed the stack, here or on another node.

    Always False up to `NESTING_MAX` levels. Takes a few microseconds, and returns at once for short
    data.
    """
    if len(data) <= UNCHECKED_BYTES_MAX:
        return False
    if len(data) > _QUICKLY_COUNTED_BYTES_MAX and _has_few_values(data):
        return False
    if len(data) <= _COUNTED_BYTES_MAX and len(data.translate(None, _OTHERS)) <= NESTING_MAX:
        return False
    if not _HAS_FIXED_LIMIT:
        return _is_deep_by_rows(data)
    return _is_deep_by_the_limit(data)


def is_deeper_than(data: memoryview, levels: int) -> bool:
    """Return whether `data` has more than `levels` levels. Exact, but slow for many values."""
    return len(data) > levels and _is_deep(data, levels)


def _is_deep_by_the_limit(data: bytes) -> bool:
    """Return whether parsing `data` comes within a safety margin of the recursion limit."""
    try:
        if len(data) > _COPIED_BYTES_MAX and _HAS_ONE_STACK:
            _skip_at_depth(data, _SPARE_LEVELS)
        else:
            _skip(_spare() + data)
    except RecursionError:
        return True
    except msgspec.DecodeError:
        return False  # invalid data; the decoder reports it
    return False


@functools.cache
def _spare() -> bytes:
    """Return nested array headers to prepend to a frame, to use up the spare recursion depth."""
    if _HAS_ONE_STACK:
        return b"\x91" * _SPARE_LEVELS
    readable, unreadable = 0, 1 << 20
    while unreadable - readable > 1:
        levels = (readable + unreadable) // 2
        try:
            _skip(b"\x91" * levels + b"\xc0")
            readable = levels
        except RecursionError:
            unreadable = levels
    # Later calls have another depth of the C stack than this one, so aim between the two limits.
    return b"\x91" * (readable - (NESTING_MAX + _READABLE_MAX) // 2)


def _is_deep_by_rows(data: bytes) -> bool:
    """Return whether `data` is nested too deeply, for Pythons without a fixed limit.

    Arrays are split level by level: long data mostly consists of arrays of short values, which
    cannot be deep. Maps, and data that would be scanned too often, are checked value by value.
    """
    parts: list[bytes | msgspec.Raw] = [data]
    bytes_left = _ROUNDS_MAX * len(data)
    for level in range(NESTING_MAX):
        bytes_left -= sum(map(len, parts))
        if bytes_left < 0:
            return _is_deep(data, _READABLE_MAX)
        longer: list[bytes | msgspec.Raw] = []
        for part in parts:
            try:
                longer += [each for each in _rows(part) if len(each) > NESTING_MAX]
            except (RecursionError, msgspec.DecodeError):
                if _is_deep(bytes(part), _READABLE_MAX - level):
                    return True
        if not longer:
            return False
        parts = longer
    return True


def _is_deep(data: bytes | memoryview, levels: int) -> bool:
    """Return whether `data` has more than `levels` levels, by checking every value."""
    sizes = _SIZES_OF_SCALARS
    offset = 0
    open_containers = [repeat(None, 1)]
    try:
        while open_containers:
            for _ in open_containers[-1]:
                first = data[offset]
                if size := sizes[first]:
                    offset += size
                elif first in _LENGTHS:
                    offset += _size_of_long_value(data, offset)
                else:
                    head, count = _head_of_container(data, offset)
                    offset += head
                    open_containers.append(repeat(None, count))
                    break
            else:
                open_containers.pop()
            if len(open_containers) > levels + 1:
                return True
    except IndexError:
        return False  # truncated data; the decoder reports it
    return False


def _skip_at_depth(data: bytes, levels: int) -> None:
    """Parse `data` from `levels` calls deeper in the stack; unlike `_spare`, this needs no copy."""
    if levels:
        _skip_at_depth(data, levels - 1)
    else:
        _skip(data)


def _has_few_values(data: bytes) -> bool:
    """Return whether `data` has at most `_VALUES_MAX` values, ignoring a short tail.

    The last `NESTING_MAX - _VALUES_MAX` bytes are not examined. Each container takes at least one
    byte, so such data cannot be nested deeper than `NESTING_MAX`.
    """
    sizes = _SIZES
    enough = len(data) - (NESTING_MAX - _VALUES_MAX)
    offset = 0
    for _ in range(_VALUES_MAX):
        first = data[offset]
        offset += sizes[first] or _size_of_long_value(data, offset)
        if offset >= enough:
            return True
    return False


def _size_of_long_value(data: bytes | memoryview, offset: int) -> int:
    """Return the size of a bin, ext or str value that has a length field."""
    width, extra = _LENGTHS[data[offset]]
    start = offset + 1
    return 1 + width + extra + int.from_bytes(data[start : start + width], "big")


def _head_of_container(data: bytes | memoryview, offset: int) -> tuple[int, int]:
    """Return the size of the head of an array or map, and its number of values."""
    first = data[offset]
    if first < 0xA0:
        return 1, first - 0x90 if first >= 0x90 else 2 * (first - 0x80)
    size = _SIZES[first]
    count = int.from_bytes(data[offset + 1 : offset + size], "big")
    return size, count if first < 0xDE else 2 * count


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
_SIZES: Final = tuple(map(_size_of_value, range(256)))
_SIZES_OF_SCALARS: Final = tuple(0 if n in _CONTAINERS else _SIZES[n] for n in range(256))
