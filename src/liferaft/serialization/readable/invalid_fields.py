"""Lists each invalid field of a request, so that a form can mark them all at once.

A decoder stops at the first mistake. Only after that, `invalid_fields` reads the body again, and
converts it from the leaves upwards. So it visits each value once, and runs each validator once.
"""

import contextlib
import functools
import itertools
import sys
import typing
from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias

import msgspec

from liferaft.serialization.context import Source, decode_from
from liferaft.serialization.converters.base import Converter, reachable
from liferaft.serialization.converters.collections import (
    DictConverter,
    ItemsConverter,
    TupleConverter,
    has_length,
)
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.converters.unions import TaggedConverter, UnionConverter
from liferaft.serialization.errors import Mismatch, Place, call_user_code
from liferaft.serialization.formats.library_errors import (
    pydantic_entries,
    split_path,
    steps_of,
    without_quoted_input,
)
from liferaft.serialization.formats.nesting import check_json_depth
from liferaft.serialization.readable.hiding import MASK, is_secret
from liferaft.serialization.readable.notes import COPIED_NOTES, Notes
from liferaft.serialization.readable.open_models import OpenModelConverter
from liferaft.serialization.records.pydantic_models import EXTRA_FIELDS, is_model
from liferaft.serialization.types.constraints import checkable, constrained, merged

Location: TypeAlias = tuple[str | int, ...]

FIELDS_MAX: Final = 100
"""The number of invalid fields after which the search ends."""
TEXT_MAX: Final = 300
"""The characters of a message or a key. Each entry below a long key would repeat that key."""

# A number keeps its text, because a `Decimal` may have more digits than a `float`.
_parse: Final = msgspec.json.Decoder(float_hook=lambda text: msgspec.Raw(text.encode())).decode


class InvalidField(msgspec.Struct, frozen=True):
    """A mistake in a request. `loc` is the path to the value, as a list of keys and indexes."""

    loc: tuple[str | int, ...]
    msg: str
    type: str = "value_error"

    def __str__(self) -> str:
        path = "".join(f"[{each}]" if type(each) is int else f".{each}" for each in self.loc)
        return str(Mismatch(self.msg, path))


def invalid_fields(
    converter: Converter, documents: Iterable[tuple[Location, bytes]]
) -> list[InvalidField]:
    """Return the mistakes in some JSON documents. The list ends at one that cannot be parsed."""
    search = _Search()
    with contextlib.suppress(_Full, msgspec.DecodeError, RecursionError, UnicodeDecodeError):
        for at, document in documents:
            check_json_depth(document)
            convert = functools.partial(search.convert, converter, at=at)
            decode_from(Source.NEW, convert, _parse(document))
    return search.found


def refused_fields(place: Place | None) -> list[InvalidField]:
    """Return the mistakes that a server or a stub has found at one place of the arguments."""
    if place is None:
        return []
    at = (place.parameter, *steps_of(place.path))
    entries = itertools.islice(pydantic_entries(place.reason), FIELDS_MAX)
    found = [InvalidField(at + steps_of(path), text, kind) for path, text, kind in entries]
    return list(map(_shortened, found or [InvalidField(at, place.reason)]))


class _Full(Exception):
    """The list has `FIELDS_MAX` entries."""


class _Search:
    def __init__(self) -> None:
        self.found: Final[list[InvalidField]] = []
        self._gaps: list[Location] = []
        """The places that have no value, because it is missing or invalid."""
        self._decoder = functools.cache(_decoder)

    def convert(self, converter: Converter, data: Any, at: Location) -> Any:
        """Return the value for parsed JSON, or note its mistakes and return None.

        A collection is also returned if it has invalid items, so that the model around it can check
        the other items.
        """
        if type(data) in converter.passthrough_types and not converter.needs_unpack:
            return data
        if isinstance(converter, UnionConverter):
            converter = next(
                (each for each in converter.children if _has_form(each, data)), converter
            )
        try:
            if not _has_form(converter, data):
                value = self._decoder(converter).decode(msgspec.json.encode(data))
                return call_user_code(converter.unpack, value)
            if isinstance(converter, RecordConverter):
                return self._record(converter, data, at)
            if isinstance(converter, TaggedConverter):
                value = self.convert(converter.children[0], data["value"], (*at, "value"))
                if self._gaps[-1:] == [(*at, "value")]:
                    self._gaps.append(at)  # pydantic's places have no step for the tag.
                return value
            return self._collection(converter, data, at)
        except (msgspec.ValidationError, Mismatch) as error:
            # The message for an enum or a class with a codec may quote the value.
            is_quiet = not _has_form(converter, data) and _has_secret(converter)
            self._add(_fields_of(error, at, is_quiet=is_quiet))
            self._gaps.append(at)
            return None

    def _collection(self, converter: Any, data: Any, at: Location) -> Any:
        if isinstance(converter, DictConverter):
            keys, items = converter.children
            value: Any = {}
            is_masked = _has_secret(keys)
            for key, item in data.items():
                place = (*at, MASK if is_masked else key)
                gaps = len(self._gaps)
                entry = {self._key(keys, key, place): self.convert(items, item, place)}
                if len(self._gaps) == gaps:
                    value |= entry
        else:
            pairs = zip(itertools.cycle(converter.children), data)
            value = [self.convert(*pair, (*at, index)) for index, pair in enumerate(pairs)]
        if limits := getattr(converter.hint, "__metadata__", ()):
            msgspec.convert(data, constrained(type(data), limits))
        return call_user_code(getattr(converter, "cls", tuple), value)

    def _key(self, converter: Converter, key: str, at: Location) -> Any:
        hint: Any = converter.wire_type()
        with contextlib.suppress(msgspec.ValidationError):
            # JSON has a key such as 1 as "1".
            (parsed,) = msgspec.convert({key: None}, dict[hint, None], str_keys=True)
            if type(parsed) in (int, float):
                return self.convert(converter, parsed, at)
        return self.convert(converter, key, at)

    def _record(self, converter: RecordConverter, data: dict[str, Any], at: Location) -> Any:
        if isinstance(converter, OpenModelConverter):
            data = converter.nested(data)
        layout = converter.layout
        config = converter.struct.__struct_config__
        keys = converter.struct.__struct_encode_fields__
        start = len(self._gaps)
        values = {}
        for field, key, child in zip(layout.fields, keys, converter.children, strict=True):
            if key == EXTRA_FIELDS and isinstance(converter, OpenModelConverter):
                values[field.name] = self.convert(child, data[key], at)  # They stand beside these.
            elif key in data:
                value = self.convert(child, data[key], (*at, key))
                if self._gaps[-1:] != [(*at, key)]:
                    values[field.name] = value
                    if notes := getattr(layout.cls, COPIED_NOTES, {}).get(field.name):
                        self._add(_beyond_limits(value, notes, (*at, key)))
            elif field.is_required:
                self._add([InvalidField((*at, key), "Field required", "missing")])
                self._gaps.append((*at, key))
        unknown = (key for key in data if key not in keys and key != config.tag_field)
        self._add(InvalidField((*at, key), "Unknown field", "extra_forbidden") for key in unknown)
        gaps = self._gaps[start:]
        # A model can check its other fields. The hook of another record needs all of them.
        if not gaps or is_model(layout.cls):
            try:
                record = call_user_code(layout.create, values)
                if not gaps:
                    return record
            except Mismatch as error:
                is_root = getattr(layout.cls, "__pydantic_root_model__", False)
                found = _fields_of(error, (*at, "root") if is_root else at)
                # A gap causes further errors, at its place and in the values around it.
                self._add(f for f in found if not any(_overlap(f.loc, gap) for gap in gaps))
        self._gaps.append(at)
        return None

    def _add(self, fields: Iterable[InvalidField]) -> None:
        for each in fields:
            self.found.append(_shortened(each))
            if len(self.found) == FIELDS_MAX:
                raise _Full


def _decoder(converter: Converter) -> msgspec.json.Decoder[Any]:
    return msgspec.json.Decoder(converter.wire_type())


def _has_secret(converter: Converter) -> bool:
    return any(is_secret(typing.get_origin(e.hint) or e.hint) for e in reachable([converter]))


def _has_form(converter: Converter, data: Any) -> bool:
    """Return whether JSON has the outer form of a record, a collection or a tagged value."""
    if isinstance(converter, TaggedConverter):
        is_pair = type(data) is dict and data.keys() == {"type", "value"}
        return is_pair and data["type"] == converter.wire_type().__struct_config__.tag
    if isinstance(converter, RecordConverter):
        config = converter.struct.__struct_config__
        is_object = type(data) is dict and not config.array_like
        return is_object and data.get(config.tag_field) == config.tag
    if isinstance(converter, TupleConverter):
        return type(data) is list and len(data) == len(converter.children)
    return isinstance(converter, ItemsConverter | DictConverter) and (
        type(data) is converter.erased_type
    )


def _beyond_limits(value: Any, notes: Notes, at: Location) -> Iterator[InvalidField]:
    """Check the limits in the description of a model, whose class only the server has."""
    cls = type(value)
    if limits := checkable(notes.limits, cls, has_length=has_length(cls)):
        try:
            msgspec.convert(value, constrained(cls, merged([], limits)))
        except msgspec.ValidationError as error:
            yield InvalidField(at, str(error))
    for inner in notes.arguments if cls is list else ():
        for index, item in enumerate(value):
            yield from _beyond_limits(item, inner, (*at, index))


def _overlap(one: Location, other: Location) -> bool:
    """Return whether one place contains the other. pydantic has the key 1 where JSON has "1"."""
    return all(str(a) == str(b) for a, b in zip(one, other, strict=False))


def _fields_of(error: Exception, at: Location, *, is_quiet: bool = False) -> Iterator[InvalidField]:
    """Yield the entries of pydantic's error if that is the cause, and otherwise one entry."""
    reason, path = (
        (error.reason, error.path) if isinstance(error, Mismatch) else split_path(str(error))
    )
    if is_quiet:
        reason, path = "Invalid value", ""
    inner = steps_of(path)
    cause = error.__cause__
    if not isinstance(cause, getattr(sys.modules.get("pydantic_core"), "ValidationError", ())):
        yield InvalidField(at + inner, reason)
        return
    for each in typing.cast("Any", cause).errors(include_input=False, include_url=False):
        yield InvalidField(at + inner + each["loc"], each["msg"], each["type"])


def _shortened(field: InvalidField) -> InvalidField:
    loc = tuple(each[:TEXT_MAX] if isinstance(each, str) else each for each in field.loc)
    return InvalidField(loc, without_quoted_input(field.msg)[:TEXT_MAX], field.type)
