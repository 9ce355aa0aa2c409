"""The short form of a result that is a long list of rows under `Any`.

Under `Any`, each tuple and each date carries the name of its type, and each dict its keys. A
*table* names these once, and each of its columns is a list that msgspec converts by itself:

    [the name of a table, the keys or nil, the name of each column's type or nil, column, ...]

Only the whole result of a served method can be a table, and only for a client that asks for it.
So a table is never stored, and never a new value to which the limits of `admission` apply.
"""

import functools
import re
from collections.abc import Callable, Iterable
from types import GenericAlias, NoneType
from typing import Any, Final

import msgspec
from msgspec.msgpack import Ext

from liferaft.serialization.converters.base import Converter
from liferaft.serialization.converters.collections import DictConverter, ItemsConverter
from liferaft.serialization.converters.untyped import AnyConverter, are_plain, is_standard
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.long_lists import columns
from liferaft.serialization.messagepack import TYPE_EXTENSION, encode
from liferaft.serialization.types.standard_types import TEXTUAL

_NAME: Final = encode(Ext(TYPE_EXTENSION, b"liferaft.table"))
_CLASSES: Final[dict[str | None, Any]] = {None: Any} | {c.__name__: c | None for c in TEXTUAL}

# These limit how much a table grows: each row becomes an object, and repeats the keys when it is
# encoded again. A cell of one byte then takes up to 67 bytes, so a receiver must ask for tables.
_KEY_LENGTH_MAX: Final = 64  # in bytes of UTF-8
_ROW_BYTES_MIN: Final = 4

TABLE_BYTES_MIN: Final = columns.ROWS_MIN * _ROW_BYTES_MIN
"""Smaller data is no table."""

is_table: Final[Callable[[Any], object]] = re.compile(
    rb"(?:[\x90-\x9f]|\xdc..|\xdd....)(?:\xc7|\xc8\0|\xc9\0\0\0)" + re.escape(_NAME[1:]), re.DOTALL
).match
"""Tells whether data begins with an array and the name of a table, with headers of any width."""

_decode_parts: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_keys: Final = msgspec.msgpack.Decoder(list[str] | None).decode
_decode_names: Final = msgspec.msgpack.Decoder(list[str | None]).decode


def row_classes(converter: Converter) -> tuple[type, ...]:
    """Return the classes of the rows that a table may have for this annotation, if any."""
    if type(converter) is AnyConverter:
        return tuple, dict
    if type(converter) is not ItemsConverter or not converter.is_list:
        return ()
    (row,) = converter.children
    if converter.reach.needs_round_trip_check:
        return ()  # It has a limit.
    if type(row) is AnyConverter:
        return tuple, dict
    if isinstance(row, ItemsConverter | DictConverter) and row.cls in (tuple, dict):
        *keys, cell = row.children
        if type(cell) is AnyConverter and all(each.hint in (str, Any) for each in keys):
            return (row.cls,)
    return ()


class TableCodec:
    """Packs and decodes the tables whose rows have one of these classes.

    `make_codec` returns the `ValueCodec` of an annotation.
    """

    def __init__(self, classes: tuple[type, ...], make_codec: Callable[[Any], Any]) -> None:
        self._classes = classes
        self._codec_of = functools.cache(
            lambda name: make_codec(GenericAlias(list, _CLASSES[name]))
        )

    def pack(self, rows: list[Any]) -> list[Any] | None:
        """Return the table of at least `columns.ROWS_MIN` rows for `encode`, or None."""
        return columns.attempt(self._pack, rows)

    def _pack(self, rows: list[Any]) -> list[Any] | None:
        # msgspec is faster with dicts that need no conversion.
        if type(rows[0]) not in self._classes or are_plain(rows[: columns.ROWS_MIN]):
            return None
        found = columns.split(rows, tuple)
        if found is None or not _are_valid(found.keys or ()):
            return None
        names: list[str | None] = []
        for cells in found.cells:
            classes = set(map(type, cells)) - {NoneType}
            if not is_standard(classes, cells):
                return None
            is_typed = len(classes) == 1 and classes.issubset(TEXTUAL)
            names.append(classes.pop().__name__ if is_typed else None)
        encoded = [
            encode(self._codec_of(name).pack(cells))
            for name, cells in zip(names, found.cells, strict=True)
        ]
        if sum(map(len, encoded)) < _ROW_BYTES_MIN * len(rows):
            return None
        return [msgspec.Raw(_NAME), found.keys, names, *map(msgspec.Raw, encoded)]

    def read(self, data: msgspec.Raw | bytes) -> list[Any] | None:
        """Return the rows, or None if this is no table; raises `DecodeError` or `Mismatch`."""
        if len(data) < TABLE_BYTES_MIN or not is_table(data):
            return None
        parts = _decode_parts(data)
        if len(parts) < 4:
            raise Mismatch("Expected a table with a column")
        keys, names, encoded = _decode_keys(parts[1]), _decode_names(parts[2]), parts[3:]
        if len(names) != len(encoded) or not _CLASSES.keys() >= set(names):
            raise Mismatch("Expected a known type for each column of a table")
        if (tuple if keys is None else dict) not in self._classes:
            raise Mismatch(f"Expected a table whose rows are of type `{self._classes[0].__name__}`")
        if keys is not None and not (
            len(set(keys)) == len(keys) == len(names) and _are_valid(keys)
        ):
            raise Mismatch("Expected a different short key for each column of a table")
        cells = []
        for place, name, column in zip(keys or range(len(names)), names, encoded, strict=True):
            try:
                cells.append(self._codec_of(name).decode(column))
            except Mismatch as error:
                error.path = error.path.replace("]", f"][{place!r}]", 1)
                raise
        if len(set(map(len, cells))) > 1 or len(data) < _ROW_BYTES_MIN * len(cells[0]):
            raise Mismatch(f"Expected columns of one length, and {_ROW_BYTES_MIN} bytes for a row")
        return list(columns.join(keys, cells))


def _are_valid(keys: Iterable[str]) -> bool:
    return all(key.isprintable() and len(key.encode()) <= _KEY_LENGTH_MAX for key in keys)
