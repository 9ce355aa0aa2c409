"""`Catalog`: reflects each record and enum once, for all signatures of an interface."""

import functools
from collections.abc import Hashable, Iterator
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import inspect as types

from liferaft.serialization.modes import Mode
from liferaft.serialization.types.generics import class_name
from liferaft.serialization.values import PublicTypes


class RecordName(types.Type):
    """Stands for a record class in a reflected type. `Catalog.entry` has its fields."""

    cls: Any


class Entry:
    """A record or an enum, as msgspec reflects it."""

    def __init__(self, cls: Any) -> None:
        self.name: Final = class_name(cls)
        self.info: Final = _reflect(cls, expands_record=True)
        self.named: Final = tuple(dict.fromkeys(_named_in(getattr(self.info, "fields", ()))))
        """The records and enums in its fields, in their order."""
        self.definitions: Final[dict[tuple[bool | str, ...], Any]] = {}
        """Its descriptions, by whether they are for a signature, and by the keys of the `named`
        classes. A key depends on the method if two classes have the same name."""


class Group(NamedTuple):
    """A class with all classes that it leads to: their keys, and the definition of each key."""

    keys: dict[Any, str]
    definitions: dict[str, Any]


class Catalog:
    """The public wire types of annotations, and the reflected classes in them."""

    def __init__(self) -> None:
        self.public: Final = PublicTypes(Mode.DESCRIPTION)
        self.entry: Final = functools.cache(Entry)
        self.clauses: Final[dict[Hashable, str]] = {}
        """The texts that `TypeDescriber.definitions` has made."""
        self._groups: Final[dict[Any, Group]] = {}
        self._distinct_groups: Final[dict[frozenset[Any], Group]] = {}
        self._first_named: Final[dict[str, Any]] = {}
        self._shared_names: Final[set[str]] = set()

    def note_name(self, name: str, cls: Any) -> None:
        """Remember the name of a class that is being described."""
        if self._first_named.setdefault(name, cls) != cls:
            self._shared_names.add(name)

    def note_group(self, cls: Any, keys: dict[Any, str], definitions: dict[str, Any]) -> None:
        """Remember the classes that a class leads to."""
        members = frozenset(keys)
        if members not in self._distinct_groups:
            self._distinct_groups[members] = Group(dict(keys), dict(definitions))
        self._groups[cls] = self._distinct_groups[members]

    def group_of(self, cls: Any) -> Group | None:
        """Return the noted group of a class, unless the key of a member depends on the method."""
        group = self._groups.get(cls)
        return group if group and group.definitions.keys().isdisjoint(self._shared_names) else None

    def reflect(self, hint: Any) -> types.Type:
        """Return the reflected wire type of an annotation, with a `RecordName` for each record."""
        public = self.public.of(hint)
        msgspec.msgpack.Decoder(public)  # It refuses a constraint on the wrong type, for example.
        return _reflect(public, expands_record=False)


class _NamesOfRecords:
    """Replaces the cache of msgspec's translator, and claims to have each record but the first."""

    def __init__(self, *, expands_record: bool) -> None:
        self._expands_record = expands_record

    def __contains__(self, _cls: object) -> bool:
        return not self._expands_record

    def __setitem__(self, _cls: object, _info: object) -> None:
        self._expands_record = False

    def __getitem__(self, cls: object) -> RecordName:
        return RecordName(cls)


def _reflect(hint: Any, *, expands_record: bool) -> types.Type:
    # The public `type_info` would reflect all records that the type leads to, in each call.
    translator: Any = types._Translator(())  # type: ignore[no-untyped-call]  # noqa: SLF001
    translator.cache = _NamesOfRecords(expands_record=expands_record)
    info: types.Type = translator.translate(hint)
    return info


def _named_in(part: object) -> Iterator[Any]:
    if isinstance(part, RecordName | types.EnumType):
        yield part.cls
    elif isinstance(part, types.Field):
        yield from _named_in(part.type)
    elif isinstance(part, types.Type | tuple):
        for each in part if isinstance(part, tuple) else msgspec.structs.astuple(part):
            yield from _named_in(each)
