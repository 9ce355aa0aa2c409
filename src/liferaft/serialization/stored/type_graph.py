"""`TypeGraph`: a stored type as plain data, which a program can compare without the classes.

A graph says what a stored value can contain. The names of records and enums are not stored, so they
are not in it. This is the graph of `list[Line]`, where `Line` has the field `count: int | None`:

    0: list     `[]` -> 1
    1: record   `.count` -> 2
    2: None, int

All uses of a record share its node. So a graph stays small even if the records refer to each other.
"""

import enum
import typing
from collections.abc import Iterator
from types import NoneType
from typing import Final, TypeAlias

from msgspec import Struct

from liferaft.serialization.converters.base import Converter
from liferaft.serialization.converters.collections import (
    DictConverter,
    ItemsConverter,
    StandardContainerConverter,
    TupleConverter,
)
from liferaft.serialization.converters.custom import CustomConverter
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.converters.scalars import ScalarConverter
from liferaft.serialization.converters.unions import TaggedConverter, UnionConverter
from liferaft.serialization.converters.untyped import AnyConverter
from liferaft.serialization.stored.field_check import has_constant_default
from liferaft.serialization.types.standard_types import STANDARD_CODECS

NAMED: Final = " with the name of its class"
"""Follows the name of a kind that a union stores with a tag."""

HISTORY: Final = "a History"
"""The further kind of a list that an actor stores in pages."""

_WRAPPERS: Final = (TaggedConverter, CustomConverter)
"""These have the annotation of their value, but another encoding."""

_NO_NODE: Final = -1
"""The target of a part that contains nothing further, such as a member of an enum."""


class Kind(Struct, frozen=True, array_like=True):
    """One kind of value that a type allows, such as a list.

    `parts` has the node of each field, item or member, under a label such as ".count". It is None
    if the type says nothing about the contents, as for `int` or a bare `list`. A stored value must
    have the `required` parts.
    """

    parts: dict[str, int] | None = None
    required: tuple[str, ...] = ()


TypeGraph: TypeAlias = dict[int, dict[str, Kind]]
"""The kinds of each node, by their names. Node 0 is the whole type, and `Any` has no kinds."""


def graph_of(root: Converter) -> TypeGraph:
    """Return the graph of a type. Equal types give equal graphs in all processes."""
    nodes: dict[tuple[object, ...], int] = {}
    waiting: list[list[Converter]] = []

    def node_of(converter: Converter) -> int:
        members = list(_members_of(converter))
        # Each use of a scalar has its own converter, but all uses of `Line | None` share a node.
        key = tuple(each.name if isinstance(each, ScalarConverter) else each for each in members)
        if key not in nodes:
            nodes[key] = len(waiting)
            waiting.append(members)
        return nodes[key]

    node_of(root)
    graph: TypeGraph = {}
    for node, members in enumerate(waiting):  # The list grows meanwhile.
        kinds = graph[node] = {}
        for member in members:
            for name, kind in _kinds_of(member, list(map(node_of, member.children))):
                kinds[name] = _merged(kinds.get(name, kind), kind)
    return graph


def has_record_or_enum(graph: TypeGraph) -> bool:
    """Return whether any part of a type is a field of a record, or a member of an enum."""
    kinds = [kind for node in graph.values() for kind in node.values()]
    labels = [label for kind in kinds for label in kind.parts or ()]
    return any(label.rpartition(".")[2].isidentifier() for label in labels)


def annotation_of(converter: Converter) -> str:
    """Return a type as a user would write it, for messages."""
    children = list(map(annotation_of, _arguments_of(converter)))
    match converter:
        case UnionConverter():
            # The name of a sealed class alone would not show what has changed.
            children += {each.__name__ for each in converter.sealed_bases}.difference(children)
            return " | ".join(sorted(children, key=lambda each: (each == "None", each)))
        case TaggedConverter():
            return children[0]
        case ItemsConverter(name="tuple"):
            children.append("...")
    is_bare = set(children) <= {"Any", "..."}
    return converter.name if is_bare else f"{converter.name}[{', '.join(children)}]"


def _arguments_of(converter: Converter) -> typing.Sequence[Converter]:
    match converter:
        case StandardContainerConverter():
            return converter.children[0].children[: len(typing.get_args(converter.hint))]
        case (
            UnionConverter()
            | TaggedConverter()
            | ItemsConverter()
            | TupleConverter()
            | DictConverter()
        ):
            return converter.children
    return ()


def _members_of(converter: Converter) -> Iterator[Converter]:
    """Yield a converter, and the further ones that share its node, as the members of a union do."""
    if not isinstance(converter, UnionConverter):
        yield converter
    # In a model, the enums in a `Literal` have converters of their own.
    is_literal = typing.get_origin(converter.hint) is typing.Literal
    if isinstance(converter, UnionConverter) or (is_literal and type(converter) not in _WRAPPERS):
        for child in converter.children:
            yield from _members_of(child)


def _kinds_of(converter: Converter, children: list[int]) -> Iterator[tuple[str, Kind]]:
    """Yield the kinds of one member of a type. `children` are the nodes of its children."""
    hint = converter.hint
    match converter:
        case AnyConverter():
            return
        case TaggedConverter():
            yield converter.name + NAMED, Kind({"": children[0]})
        case RecordConverter():
            yield _record_kind(converter, children)
        case ItemsConverter() | DictConverter() if all(
            isinstance(each, AnyConverter) for each in converter.children
        ):
            yield converter.cls.__name__, Kind()
        case ItemsConverter():
            yield converter.cls.__name__, Kind({"[]": children[0]})
        case DictConverter():
            yield "dict", Kind({".keys()": children[0], "[]": children[1]})
        case TupleConverter():
            positions = {f"[{index}]": each for index, each in enumerate(children)}
            yield "tuple", Kind(positions, tuple(positions))
        case StandardContainerConverter():
            yield converter.name, Kind({"": children[0]})
        case CustomConverter():
            # A user may rename a class that has a codec.
            name = converter.name if hint in STANDARD_CODECS else "a class with a codec"
            yield name, Kind({"": children[0]})
        case _ if typing.get_origin(hint) is typing.Literal:
            yield from _literal_kinds(hint)
        case _ if isinstance(hint, enum.EnumType):
            yield "an enum", Kind({f".{name}": _NO_NODE for name in sorted(hint.__members__)})
        case _:
            yield converter.name, Kind()
            if converter.name == "float":
                yield "int", Kind()


def _record_kind(record: RecordConverter, children: list[int]) -> tuple[str, Kind]:
    config = record.struct.__struct_config__
    labels = [f".{name}" for name in record.struct.__struct_encode_fields__]
    if config.array_like:
        labels = [f"[{index}]{label}" for index, label in enumerate(labels)]
    fields = zip(labels, record.layout.fields, strict=True)
    required = tuple(label for label, field in fields if not has_constant_default(field))
    name = "dict" if record.layout.cls is dict else "a record"
    if config.tag is not None:
        name += f" with {config.tag_field}={config.tag!r}"
    return name, Kind(dict(zip(labels, children, strict=True)), required)


def _literal_kinds(hint: object) -> Iterator[tuple[str, Kind]]:
    for choice in sorted(typing.get_args(hint), key=repr):
        if isinstance(choice, NoneType):
            yield "None", Kind()
        elif not isinstance(choice, enum.Enum):
            yield type(choice).__name__, Kind({f" == {choice!r}": _NO_NODE})


def _merged(one: Kind, other: Kind) -> Kind:
    if one.parts is None or other.parts is None:
        return Kind()
    return Kind(one.parts | other.parts, one.required)
