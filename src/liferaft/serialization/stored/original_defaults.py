"""Detects that a changed default value would alter the old items of a history.

Pages are never rewritten. An item that was stored before a field was added gets that field's
default each time it is read, so a new default would silently change the item. The worker refuses
such a page instead. `actors.state.field_defaults` uses the same paths to refuse a whole class.

A field is identified by its path in the encoded data, because the names of record classes can
change and need not be unique.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from types import UnionType
from typing import Annotated, Any, Final, NamedTuple, Union, get_args, get_origin

import msgspec
from msgspec import UNSET, Struct

from liferaft.serialization.compiler import Compiler, converter_of
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.messagepack import encode, make_decoder
from liferaft.serialization.modes import Mode
from liferaft.serialization.records.layout import Layout
from liferaft.serialization.stored.field_check import encoded_defaults

_PATHS_PER_RECORD_MAX: Final = 16
"""A recursive record type has infinitely many paths. Only this many of the shortest are checked."""


class StoredField(NamedTuple):
    """A field of a stored record."""

    record: RecordConverter
    position: int

    @property
    def name(self) -> str:
        """The name in the class."""
        return self.record.layout.fields[self.position].name

    @property
    def default(self) -> bytes:
        """The encoded constant default, or `b""` if the field has none."""
        return (*encoded_defaults(*self), b"")[0]

    def has_default(self, encoded: bytes) -> bool:
        """Return whether the default is one that an earlier version of the class has encoded."""
        # Different bytes can still mean the same default, if the default is a record whose class
        # has gained a field. So encode the earlier one with the current class, and compare that.
        converter = self.record.children[self.position]
        earlier = converter.unpack(make_decoder(converter.wire_type()).decode(encoded))
        return encode(converter.pack(earlier)) in encoded_defaults(*self)


class _Place(NamedTuple):
    path: str
    slot: str
    record: RecordConverter
    position: int


def defaults_by_path(hint: Any) -> dict[str, bytes]:
    """Return the encoded constant default of each field in a type, or `b""` if it has none."""
    compiler = Compiler(Mode.STATE)
    return {
        each.path: StoredField(each.record, each.position).default
        for each in _places(compiler.compile(hint).wire_type(), compiler)
    }


def fields_by_record(hint: Any) -> dict[str, dict[str, StoredField]]:
    """Return the fields of each record in a type, by the record's path and their stored keys."""
    converter = converter_of(hint, Mode.STATE)
    return {
        path: {
            key: StoredField(record, position)
            for position, key in enumerate(record.struct.__struct_encode_fields__)
        }
        for path, record in _records(converter.wire_type(), converter.reach.records)
    }


def make_default_check(hint: Any, changed: Mapping[str, bytes]) -> msgspec.msgpack.Decoder[Any]:
    """Return a decoder that refuses a record if it lacks a field whose default has changed.

    `changed` maps the path of each field to check to the field's first default, in encoded form.
    """

    @cache
    def has_same_value(path: str) -> bool:
        place = places[path]
        return StoredField(place.record, place.position).has_default(changed[path])

    def check(record: object) -> None:
        for path, slot, owner, position in places.values():
            is_missing = type(record) is owner.struct and getattr(record, slot) is UNSET
            if is_missing and not has_same_value(path):
                field = owner.layout.fields[position]
                raise ValueError(
                    f"{owner.name}.{field.name} is missing, and its default has changed:"
                    f" restore the default {msgspec.msgpack.decode(changed[path])!r:.80}"
                )

    def adapt(struct: Any, _layout: Layout) -> Any:
        fields = [(slot, Any, UNSET) for slot in struct.__struct_fields__]
        namespace = {"__post_init__": check}
        return msgspec.defstruct(
            struct.__name__, fields, bases=(struct,), namespace=namespace, kw_only=True
        )

    compiler = Compiler(Mode.STATE, adapt=adapt)
    wire_type = compiler.compile(hint).wire_type()
    places = {each.path: each for each in _places(wire_type, compiler) if each.path in changed}
    return make_decoder(wire_type)


def _places(wire_type: Any, compiler: Compiler) -> Iterator[_Place]:
    for path, record in _records(wire_type, compiler.records.values()):
        for index, slot in enumerate(record.struct.__struct_fields__):
            yield _Place(f"{path}.{_key_of(record.struct, index)}", slot, record, index)


def _key_of(struct: Any, index: int) -> object:
    return index if struct.__struct_config__.array_like else struct.__struct_encode_fields__[index]


def _records(
    wire_type: Any, known: Iterable[RecordConverter]
) -> Iterator[tuple[str, RecordConverter]]:
    records = {each.struct: each for each in known}
    visits = Counter[type]()
    found = [("", wire_type)]
    for path, hint in found:
        if not (isinstance(hint, type) and issubclass(hint, Struct)):
            is_container = get_origin(hint) not in (Union, UnionType, Annotated)
            found += [
                (f"{path}[{index}]" if is_container else path, each)
                for index, each in enumerate(get_args(hint))
            ]
        elif visits[hint] < _PATHS_PER_RECORD_MAX:
            visits[hint] += 1
            config = hint.__struct_config__
            prefix = path if config.tag is None else f"{path}<{config.tag}>"
            for index, slot in enumerate(hint.__struct_fields__):
                found += [(f"{prefix}.{_key_of(hint, index)}", hint.__annotations__[slot])]
            if hint in records:
                yield prefix, records[hint]
