"""Describes interfaces as data: names, types and docstrings.

`describe` makes a `Description` of an `Interface`. A client that does not have the class rebuilds
the class from the description with `liferaft.rpc.schema.generation`. A description contains no
code, and no names to import.
"""

import enum
import inspect
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec import inspect as types

from liferaft.errors import InterfaceError
from liferaft.rpc.schema.interface import (
    CONSTRAINTS,
    PLAIN_NAMES,
    Interface,
    MethodSignature,
    RecordType,
    StreamType,
)
from liferaft.rpc.schema.reference_types import Marker, ReferenceTarget, replace_references
from liferaft.rpc.wire.arrays import ARRAY_NAME, is_array_type
from liferaft.rpc.wire.converters import STAND_IN
from liferaft.rpc.wire.generics import class_name
from liferaft.rpc.wire.values import PublicTypes, public_value


class Plain(msgspec.Struct, frozen=True, tag="plain"):
    """A type without type arguments, identified by a name such as "int", "datetime" or "Any"."""

    name: str
    constraints: dict[str, Any] = {}


class Items(msgspec.Struct, frozen=True, tag="items"):
    """A collection: "list", "set", "frozenset", "Collection", or "tuple" of any length."""

    name: str
    item: "Type"
    constraints: dict[str, Any] = {}


class Row(msgspec.Struct, frozen=True, tag="row"):
    """A tuple with a type for each position."""

    items: list["Type"]


class Mapped(msgspec.Struct, frozen=True, tag="dict"):
    """A dictionary."""

    key: "Type"
    value: "Type"
    constraints: dict[str, Any] = {}


class Union(msgspec.Struct, frozen=True, tag="union"):
    """Any one of several types."""

    members: list["Type"]


class Literal(msgspec.Struct, frozen=True, tag="literal"):
    """A `typing.Literal` type, which allows only the listed values."""

    values: list[bool | int | str | None]


class Named(msgspec.Struct, frozen=True, tag="named"):
    """A class that the description defines, by its key in `Description.classes`."""

    key: str


class Reference(msgspec.Struct, frozen=True, tag="reference"):
    """An object passed by reference; `key` identifies its interface in `Description.classes`."""

    key: str


class Function(msgspec.Struct, frozen=True, tag="function"):
    """A function passed by reference: the types of its parameters and its result."""

    parameters: list["Type"]
    result: "Type"
    is_async: bool


class Stream(msgspec.Struct, frozen=True, tag="stream"):
    """A stream type: `AsyncIterator[item]` if `is_async`, otherwise `Iterator[item]`."""

    item: "Type"
    is_async: bool


Type = Plain | Items | Row | Mapped | Union | Literal | Named | Reference | Function | Stream


class FieldDescription(msgspec.Struct, frozen=True):
    """A field of a class. `default` is set only if the field has a constant default."""

    name: str
    encode_name: str
    type: Type
    is_required: bool
    default: Any = msgspec.UNSET


class FieldsDescription(msgspec.Struct, frozen=True, tag="fields"):
    """A class with fields. `kind` is "dataclass", "struct", "typed_dict" or "named_tuple".

    An instance is encoded as a map, or as an array if `is_array`. `tag` distinguishes the class
    from the other members of a union.
    """

    name: str
    doc: str
    kind: str
    fields: list[FieldDescription]
    is_array: bool = False
    tag_field: str | None = None
    tag: int | str | None = None
    forbids_unknown: bool = False


class EnumDescription(msgspec.Struct, frozen=True, tag="enum"):
    """An enumeration. `kind` is "Enum", "IntEnum" or "StrEnum"."""

    name: str
    doc: str
    kind: str
    members: dict[str, int | str]


class ParameterDescription(msgspec.Struct, frozen=True):
    """A parameter. `kind` is "positional", "any" or "keyword"; `default` may be unset."""

    name: str
    kind: str
    type: Type
    default: Any = msgspec.UNSET


class ExceptionDescription(msgspec.Struct, frozen=True):
    """An exception that a method declares, with its annotated attributes."""

    name: str
    doc: str
    fields: dict[str, Type]


class MethodDescription(msgspec.Struct, frozen=True):
    """One method. Client and server compare the text `signature` during the handshake."""

    name: str
    doc: str
    signature: str
    parameters: list[ParameterDescription]
    result: Type
    raises: list[ExceptionDescription]
    is_async: bool
    is_oneway: bool
    is_idempotent: bool


class InterfaceDescription(msgspec.Struct, frozen=True, tag="interface"):
    """The interface of objects that are passed by reference."""

    name: str
    doc: str
    methods: list[MethodDescription]


ClassDescription = FieldsDescription | EnumDescription | InterfaceDescription


class Description(msgspec.Struct, frozen=True):
    """An object of a server: its name and its interface.

    `classes` has every class in the signatures, under a unique key.
    """

    object: str
    interface: str
    doc: str
    methods: list[MethodDescription]
    classes: dict[str, ClassDescription]


PARAMETER_KINDS: Final[Mapping[str, Any]] = {
    "positional": inspect.Parameter.POSITIONAL_ONLY,
    "any": inspect.Parameter.POSITIONAL_OR_KEYWORD,
    "keyword": inspect.Parameter.KEYWORD_ONLY,
}
_KIND_NAMES: Final = {kind: name for name, kind in PARAMETER_KINDS.items()}
_RECORD_KINDS: Final[Sequence[tuple[type, str]]] = (
    (types.StructType, "struct"),
    (types.TypedDictType, "typed_dict"),
    (types.NamedTupleType, "named_tuple"),
    (types.DataclassType, "dataclass"),
)


def describe(name: str, interface: Interface) -> Description:
    """Return the description of the object that is served under `name`."""
    writer = _TypeDescriber()
    methods = [_describe_method(writer, method) for method in interface.methods.values()]
    return Description(
        object=name,
        interface=interface.name,
        doc=_doc(interface.cls),
        methods=methods,
        classes=writer.classes,
    )


def _describe_method(writer: "_TypeDescriber", method: MethodSignature) -> MethodDescription:
    return MethodDescription(
        name=method.name,
        doc=_doc(method.function),
        signature=method.text,
        parameters=[
            ParameterDescription(
                parameter.name,
                _KIND_NAMES[parameter.kind],
                writer.annotation(parameter.annotation),
                msgspec.UNSET
                if parameter.default is parameter.empty
                else _plain(public_value(parameter.default, parameter.annotation)),
            )
            for parameter in method.signature.parameters.values()
        ],
        result=writer.annotation(method.signature.return_annotation),
        raises=[
            ExceptionDescription(
                codec.name,
                _doc(codec.cls),
                {name: writer.annotation(hint) for name, hint in codec.fields.items()},
            )
            for codec in method.declared
        ],
        is_async=method.is_awaited,
        is_oneway=method.is_oneway,
        is_idempotent=method.is_idempotent,
    )


class _TypeDescriber:
    """Describes types, and collects the classes in them."""

    def __init__(self) -> None:
        self.classes: dict[str, ClassDescription] = {}
        self._public = PublicTypes()
        self._keys: dict[Any, str] = {}

    def annotation(self, hint: Any) -> Type:
        """Return the description of an annotation."""
        stream = StreamType.of(hint)
        if stream is not None:
            return Stream(self.annotation(stream.item), stream.is_async)
        marked = replace_references(hint, lambda target: target.marker)
        return self.known(types.type_info(self._public.of(marked)))

    def _reference(self, target: ReferenceTarget) -> Type:
        interface = Interface.of_target(target)
        if target.is_function:
            call = _describe_method(self, interface.methods["call"])
            parameter_types = [parameter.type for parameter in call.parameters]
            return Function(parameter_types, call.result, call.is_async)
        return Reference(self._key(target.interface_class, self._interface, interface))

    def _interface(self, name: str, interface: Any) -> InterfaceDescription:
        methods = [_describe_method(self, method) for method in interface.methods.values()]
        return InterfaceDescription(name, _doc(interface.cls), methods)

    def known(self, info: types.Type) -> Type:
        """Return the description of a type that msgspec has reflected."""
        match info:
            case types.Metadata():
                return self.known(info.type)
            case types.CustomType(cls=cls) if is_array_type(cls):
                return Plain(ARRAY_NAME)
            case types.CustomType(cls=marker) if issubclass(marker, Marker):
                return self._reference(marker.target)
            case types.EnumType():
                return Named(self._key(info.cls, self._enum, info))
            case types.UnionType():
                return Union([self.known(member) for member in info.types])
            case types.LiteralType():
                return Literal(list(info.values))
            case types.TupleType():
                return Row([self.known(item) for item in info.item_types])
            case types.VarTupleType():
                return Items("tuple", self.known(info.item_type), _constraints(info))
            case types.DictType():
                key, value = self.known(info.key_type), self.known(info.value_type)
                return Mapped(key, value, _constraints(info))
            case types.CollectionType():
                name = PLAIN_NAMES[type(info)]
                return Items(name, self.known(info.item_type), _constraints(info))
            case _ if isinstance(info, RecordType):
                return Named(self._key(info.cls, self._fields, info))
            case _:
                return Plain(PLAIN_NAMES[type(info)], _constraints(info))

    def _key(self, cls: Any, describe_class: Any, info: Any) -> str:
        if cls in self._keys:
            return self._keys[cls]
        name = class_name(cls)
        key, number = name, 1
        while key in self._keys.values():
            number += 1
            key = f"{name}~{number}"
        # Store the key before describing the fields, because a field may refer to its own class.
        self._keys[cls] = key
        self.classes[key] = describe_class(name, info)
        return key

    def _enum(self, name: str, info: Any) -> EnumDescription:
        members: list[enum.Enum] = list(info.cls)
        kind = "Enum"
        if issubclass(info.cls, int):
            kind = "IntEnum"
        elif issubclass(info.cls, str):
            kind = "StrEnum"
        return EnumDescription(
            name, _doc(info.cls), kind, {member.name: member.value for member in members}
        )

    def _fields(self, name: str, info: Any) -> FieldsDescription:
        kind = next(kind for cls, kind in _RECORD_KINDS if isinstance(info, cls))
        return FieldsDescription(
            name=name,
            doc=_doc(info.cls),
            kind=kind,
            fields=[
                FieldDescription(
                    field.name,
                    field.encode_name,
                    self.known(field.type),
                    field.required,
                    _field_default(field),
                )
                for field in info.fields
            ],
            is_array=kind == "named_tuple" or getattr(info, "array_like", False),
            tag_field=getattr(info, "tag_field", None),
            tag=getattr(info, "tag", None),
            # A pydantic model is sent with an extra field, `_unset`, that the description omits. So
            # the generated class must accept unknown fields.
            forbids_unknown=getattr(info, "forbid_unknown_fields", False)
            and not hasattr(info.cls, STAND_IN),
        )


def _field_default(field: Any) -> Any:
    """Return the default of a field.

    A default factory is called only if it is a built-in container type, such as `list`.
    """
    if field.default_factory in (list, dict, set, tuple, frozenset):
        return _plain(field.default_factory())
    return msgspec.UNSET if field.default is msgspec.NODEFAULT else _plain(field.default)


def _plain(value: object) -> Any:
    try:
        return msgspec.to_builtins(value, builtin_types=(bytes, bytearray, memoryview))
    except (TypeError, ValueError, OverflowError) as error:
        raise InterfaceError(f"the default {value!r} cannot be sent: {error}") from error


def _constraints(info: types.Type) -> dict[str, Any]:
    found = {name: getattr(info, name, None) for name in CONSTRAINTS}
    return {name: value for name, value in found.items() if value is not None}


def _doc(described: Any) -> str:
    """Return the docstring, unless it is inherited or generated."""
    text = vars(described).get("__doc__") if isinstance(described, type) else described.__doc__
    if not text:
        return ""
    is_generated = isinstance(described, type) and text.startswith(f"{described.__name__}(")
    return "" if is_generated else inspect.cleandoc(text)
