"""Refuses a new value with too many items, before any of them is decoded.

One byte can stand for a record with all its defaults, so the size of a frame does not bound the
memory of its value. A string, `bytes` or an array counts as one item.

The parsers in C cannot count items without creating them, which is the cost to avoid. So a loop in
Python counts them, but only if the number of certain bytes does not show that they are few enough.
"""

from typing import Final

import msgspec

from liferaft.serialization.errors import Mismatch
from liferaft.serialization.formats.nesting import NOT_CONTAINERS, SIZES, size_of_long_value

ITEMS_MAX: Final = 12_000_000
"""The items of all lists, dicts and records. A full frame of floats has 7.5 million."""
CONTAINERS_MAX: Final = 2_000_000
"""The lists, dicts and records. A record with 20 fields takes 200 bytes of memory or more."""
EMPTY_MAX: Final = 250_000
"""The empty dicts and records. One more is allowed for each `_BYTES_PER_EMPTY` of the data."""
UNCOUNTED_BYTES_MAX: Final = EMPTY_MAX
"""Data up to this size cannot exceed a limit."""

_BYTES_PER_EMPTY: Final = 8
_FRAME_BYTES: Final = 64 * 1024 * 1024
"""If a server allows larger frames, they may have more items and containers in proportion."""

_EMPTY_MAPS: Final = (b"\x80", b"\xde\0\0", b"\xdf\0\0\0\0")
_FLOAT: Final = b"\xcb"
_FLOAT_BYTES: Final = 9
_FLOATS_MIN: Final = 16
_IS_CONTAINER: Final = tuple(first not in NOT_CONTAINERS for first in range(256))
_BYTES_PER_QUICK_STEP: Final = 4096
"""One step of the loop for this many bytes costs less than a search of all bytes."""


def check_item_counts(data: msgspec.Raw | bytes) -> None:
    """Raise `Mismatch` if MessagePack has too many items."""
    size_bytes = len(data)
    if size_bytes <= UNCOUNTED_BYTES_MAX:
        return
    view = memoryview(data)
    if _count(view, steps=size_bytes // _BYTES_PER_QUICK_STEP):
        return
    if size_bytes <= ITEMS_MAX:
        copy = bytes(view)
        containers = len(copy.translate(None, NOT_CONTAINERS)) if size_bytes > CONTAINERS_MAX else 0
        if _excess(size_bytes, 0, containers, sum(map(copy.count, _EMPTY_MAPS))) is None:
            return
    _count(view, steps=size_bytes)


def check_json_item_counts(data: bytes) -> None:
    """Raise `Mismatch` if JSON, or JSON with one value on each line, has too many items."""
    if len(data) <= UNCOUNTED_BYTES_MAX or not _json_excess(len(data), data):
        return
    # The characters in strings were counted too.
    if excess := _json_excess(len(data), _without_strings(data)):
        raise excess


def _without_strings(data: bytes) -> bytes:
    """Return JSON without its strings. In one piece, millions of them would take GiB to remove."""
    data = data.replace(b"\\\\", b"").replace(b'\\"', b"")
    pieces = []
    quotes = 0
    for start in range(0, len(data), UNCOUNTED_BYTES_MAX):
        parts = data[start : start + UNCOUNTED_BYTES_MAX].split(b'"')
        pieces.append(b"".join(parts[quotes % 2 :: 2]))
        quotes += len(parts) - 1
    return b"".join(pieces)


def _json_excess(size_bytes: int, text: bytes) -> Mismatch | None:
    items = max(text.count(b","), text.count(b"\n"), text.count(b"\r"))
    maps = text.count(b"{")
    # With fewer maps, the copy without spaces could not change the result.
    empty = text.translate(None, b" \t\r\n").count(b"{}") if maps > EMPTY_MAX else 0
    return _excess(size_bytes, items, text.count(b"[") + maps, empty)


def _count(view: memoryview, *, steps: int) -> bool:
    """Return whether so many steps reach the end; raises `Mismatch` if they find too many items."""
    size_bytes = len(view)
    offset = items = containers = empty = 0
    for _ in range(steps):
        first = view[offset]
        start = offset + 1
        offset += SIZES[first] or size_of_long_value(view, offset)
        if _IS_CONTAINER[first]:
            length = first & 0x0F if offset == start else int.from_bytes(view[start:offset])
            items += length
            containers += 1
            empty += not length and bytes(view[start - 1 : offset]) in _EMPTY_MAPS
            is_many = items > ITEMS_MAX or containers > CONTAINERS_MAX or empty > EMPTY_MAX
            if is_many and (excess := _excess(size_bytes, items, containers, empty)):
                raise excess
            if length >= _FLOATS_MIN and bytes(view[offset : offset + 1]) == _FLOAT:
                # Lists of floats are the most common large values, so skip them in one step.
                end = offset + length * _FLOAT_BYTES
                if bytes(view[offset:end])[::_FLOAT_BYTES] == _FLOAT * length:
                    offset = end
        if offset >= size_bytes:
            return True
    return False


def _excess(size_bytes: int, items: int, containers: int, empty: int) -> Mismatch | None:
    """Return the error for the first limit that these numbers exceed, or None."""
    scaled_bytes = max(size_bytes, _FRAME_BYTES)
    if items > (limit := ITEMS_MAX * scaled_bytes // _FRAME_BYTES):
        kind = "items"
    elif containers > (limit := CONTAINERS_MAX * scaled_bytes // _FRAME_BYTES):
        kind = "lists, dicts and records"
    elif empty > (limit := EMPTY_MAX + size_bytes // _BYTES_PER_EMPTY):
        kind = "empty dicts and records"
    else:
        return None
    return Mismatch(f"the data has more than {limit:,} {kind}: send it in parts")
