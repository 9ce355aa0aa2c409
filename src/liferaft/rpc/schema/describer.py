"""`TypeDescriber`: turns annotations into the types of a `Description`, with their classes."""

import contextlib
import datetime as dt
import functools
import inspect
import typing
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec
from msgspec import inspect as types

from liferaft.errors import InterfaceError
from liferaft.rpc.schema.catalog import Catalog, Entry, RecordName
from liferaft.rpc.schema.description import (
    PARAMETER_KINDS,
    PLAIN_NAMES,
    UNCHECKED,
    ClassDescription,
    EnumDescription,
    FieldDescription,
    FieldsDescription,
    Function,
    InterfaceDescription,
    Items,
    Literal,
    Mapped,
    MethodDescription,
    Named,
    ParameterDescription,
    Plain,
    Reference,
    Row,
    Stream,
    Type,
    Union,
    members_of,
)
from liferaft.rpc.schema.members import has_methods, left_out_of
from liferaft.rpc.schema.parameters import as_sent
from liferaft.rpc.schema.reference_types import Marker, ReferenceTarget, replace_references
from liferaft.rpc.schema.signatures import class_text, type_text
from liferaft.rpc.schema.stream_types import StreamType
from liferaft.serialization.advice import is_file, needs_model, unsupported_text
from liferaft.serialization.context import shared
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.modes import Mode
from liferaft.serialization.readable.hiding import (
    Hidden,
    has_secret,
    has_serializer,
    is_excluded,
    mask_of,
)
from liferaft.serialization.readable.notes import notes_of
from liferaft.serialization.records.classes import is_record_or_enum, layout_of
from liferaft.serialization.records.layout import STAND_IN, Field
from liferaft.serialization.records.pydantic_models import COPIED_DEFAULTS, is_model
from liferaft.serialization.types import standard_containers
from liferaft.serialization.types.arrays import ARRAY_NAME, is_array_type
from liferaft.serialization.types.constraints import CONSTRAINTS, is_field_info
from liferaft.serialization.types.generics import class_name
from liferaft.serialization.values import ENCODING_ERRORS, PublicTypes

NESTED_REFUSALS_MAX: Final = 20
"""The refusals of a reference's class that an error lists. `DataFrame` would have hundreds."""

_NO_REFERENCE: Final = (
    ". A class is passed by reference only if one of its methods annotates its result, and it does"
    " not define `==`"
)
_REPLACED_DATETIME: Final = (
    ". A library such as freezegun has replaced the class datetime, so dates and times cannot be"
    " sent. Freeze the clock with the package time-machine instead"
)
_KIND_NAMES: Final = {kind: name for name, kind in PARAMETER_KINDS.items()}
_BUFFERS: Final = (bytes, bytearray, memoryview)
_RECORD_KINDS: Final[Mapping[type, str]] = {
    types.StructType: "struct",
    types.TypedDictType: "typed_dict",
    types.NamedTupleType: "named_tuple",
    types.DataclassType: "dataclass",
}


class _Definition:
    """The description of a class, with its texts. The signatures of many methods have them."""

    def __init__(self, description: ClassDescription) -> None:
        self.description: Final = description

    @functools.cached_property
    def text(self) -> str:
        return class_text(self.description)

    @functools.cached_property
    def text_without_defaults(self) -> str:
        return class_text(_without_defaults(self.description))


class TypeDescriber:
    """Describes types, and collects the classes in them.

    `methods_of` describes the methods of a reference, with this describer. A describer that
    `is_for_signature` takes whole groups of classes from earlier ones, and leaves them out of
    `classes`. It also leaves out the masks and notes of fields.
    """

    def __init__(
        self,
        methods_of: "Callable[[TypeDescriber, ReferenceTarget], list[MethodDescription]]",
        *,
        is_for_signature: bool = False,
    ) -> None:
        self._is_for_signature = is_for_signature
        self.classes: dict[str, ClassDescription] = {}
        self._methods_of = methods_of
        self._catalog = shared().get(Catalog, Catalog)
        self._public = self._catalog.public
        self._keys: dict[Any, str] = {}
        self._definitions: dict[str, _Definition | None] = {}
        """Each key that is taken. It has None while its class is being described."""

    def annotation(self, where: str, hint: Any) -> Type:
        """Describe an annotation; raises `InterfaceError` with `where` if it cannot be sent."""
        if isinstance(hint, typing.TypeVar) or getattr(hint, "__parameters__", None):
            raise InterfaceError(
                f"{where}: {hint} has an unbound type variable: give the interface its type"
                " arguments, as in Store[int]"
            )
        stream = StreamType.of(hint)
        try:
            info = self._catalog.reflect(
                stream.item if stream else replace_references(hint, lambda target: target.marker)
            )
            return self.known(info) if stream is None else Stream(self.known(info), stream.is_async)
        except (UnsupportedType, TypeError, ValueError, NameError, RecursionError) as error:
            is_object = isinstance(hint, type) and not is_record_or_enum(hint) and has_methods(hint)
            lacks_results = is_object and ReferenceTarget.of(hint) is None and not is_file(hint)
            advice = _NO_REFERENCE if lacks_results and not needs_model(hint) else ""
            # With a replaced class, the error depends on which modules were imported before.
            if dt.datetime.__module__ != "datetime":
                advice = _REPLACED_DATETIME
            raise InterfaceError(f"{where}: {error}{advice}") from error

    def parameter(self, method: str, parameter: inspect.Parameter) -> ParameterDescription:
        """Describe a parameter whose annotation is resolved; raises `InterfaceError`."""
        kind = _KIND_NAMES[parameter.kind]
        sent = as_sent(parameter)
        where = f"{method}({sent.name})"
        hint = sent.annotation
        default = msgspec.UNSET
        described = self.annotation(where, hint)
        if sent.default is ... and hint is Any:
            return ParameterDescription(sent.name, kind, described, None, has_own_default=True)
        if sent.default is not sent.empty:
            try:
                default = _plain(sent.default, hint, self._public)
            except ENCODING_ERRORS as error:
                advice = "Use None as the default, or remove the annotation"
                if is_field_info(sent.default):
                    advice = "Move it into the annotation, as in `Annotated[int, Field(gt=0)] = 1`"
                raise InterfaceError(
                    f"{where}: the default cannot be sent: {error}. {advice}"
                ) from error
        return ParameterDescription(sent.name, kind, described, default)

    def definitions(self, *, has_defaults: bool = True) -> str:
        """Return a signature's ` where ...` clause, which defines the classes; "" if none."""
        # The methods of linked records all define the same classes.
        clauses = self._catalog.clauses
        members = has_defaults, frozenset(self._definitions.items())
        if members not in clauses:
            parts = [
                f"{key} = {each.text if has_defaults else each.text_without_defaults}"
                for key in sorted(self._definitions)
                if (each := self._definitions[key])
            ]
            clauses[members] = f" where {', '.join(parts)}" if parts else ""
        return clauses[members]

    def _reference(self, target: ReferenceTarget) -> Type:
        if target.choices:
            return Union([self._reference(each) for each in target.choices])
        if target.is_function:
            (call,) = self._methods_of(self, target)
            parameter_types = [parameter.type for parameter in call.parameters]
            return Function(parameter_types, call.result, call.is_async, call.signature)
        try:
            return Reference(self._interface_key(target))
        except InterfaceError as error:
            reasons = str(error).splitlines()
            if len(reasons) > NESTED_REFUSALS_MAX:
                reasons[NESTED_REFUSALS_MAX:] = [f"and {len(reasons) - NESTED_REFUSALS_MAX} more"]
            as_value = unsupported_text(target.interface_class, Mode.CALL)
            text = f"{as_value}. It cannot be passed by reference"
            raise UnsupportedType("\n  ".join([f"{text} either:", *reasons])) from error

    def _interface_key(self, target: ReferenceTarget) -> str:
        cls = target.interface_class
        if cls not in self._keys:
            name = class_name(cls)
            self._take_key(cls, name)
            methods = self._methods_of(self, target)
            described = InterfaceDescription(name, doc_of(cls), methods, kinds_left_out(cls))
            self._define(cls, _Definition(described))
        return self._keys[cls]

    def known(self, info: types.Type) -> Type:
        """Return the description of a type that msgspec has reflected."""
        match info:
            case types.Metadata(extra=extra) if extra and ARRAY_NAME in extra:
                return Plain(ARRAY_NAME, extra[ARRAY_NAME].constraints)
            case types.Metadata(extra=extra) if extra and UNCHECKED in extra:
                return Plain("str", _constraints(info.type) | {"pattern": extra[UNCHECKED]})
            case types.Metadata(extra=extra) if extra and standard_containers.NAME_KEY in extra:
                name = extra[standard_containers.NAME_KEY]
                return msgspec.structs.replace(self.known(info.type), name=name)
            case types.Metadata():
                return self.known(info.type)
            case types.CustomType(cls=cls) if is_array_type(cls):
                return Plain(ARRAY_NAME)
            case types.CustomType(cls=marker) if issubclass(marker, Marker):
                return self._reference(marker.target)
            case types.EnumType() | RecordName():
                return Named(self._key(info.cls))
            case types.UnionType():
                return Union([part for each in info.types for part in members_of(self.known(each))])
            case types.LiteralType():
                return Literal(list(info.values))
            case types.TupleType():
                return Row([self.known(item) for item in info.item_types])
            case types.VarTupleType():
                return Items("tuple", self.known(info.item_type), _constraints(info))
            case types.DictType():
                key = self.known(info.key_type)
                value = self.known(info.value_type)
                return Mapped(key, value, _constraints(info))
            case types.CollectionType():
                name = PLAIN_NAMES[type(info)]
                return Items(name, self.known(info.item_type), _constraints(info))
            case _ if type(info) in PLAIN_NAMES:
                return Plain(PLAIN_NAMES[type(info)], _constraints(info))
        raise UnsupportedType(f"{info} cannot be sent")

    def _key(self, first: Any) -> str:
        """Return the key of a record or an enum, and describe the new classes that it leads to.

        Classes of the same name are numbered depth first, and signatures depend on these numbers.
        The walk does not recurse, because a path can lead through hundreds of records.
        """
        keys = self._keys
        path: list[tuple[Any, Entry, Iterator[Any]]] = []
        waiting = iter([first])
        is_first = not keys
        while True:
            for cls in waiting:
                if cls not in keys and not self._take_group(cls):
                    entry = self._catalog.entry(cls)
                    self._take_key(cls, entry.name)
                    path.append((cls, entry, waiting))
                    waiting = iter(entry.named)
                    break
            else:
                if not path:
                    if is_first and self._is_for_signature:
                        self._catalog.note_group(first, keys, self._definitions)
                    return keys[first]
                cls, entry, waiting = path.pop()
                variant: tuple[bool | str, ...]
                variant = self._is_for_signature, *map(keys.__getitem__, entry.named)
                if variant not in entry.definitions:
                    describe = self._enum if type(entry.info) is types.EnumType else self._fields
                    entry.definitions[variant] = _Definition(describe(entry.name, entry.info))
                self._define(cls, entry.definitions[variant])

    def _take_group(self, cls: Any) -> bool:
        """Add all classes that a class leads to at once, if their keys are the same everywhere."""
        group = self._catalog.group_of(cls) if self._is_for_signature else None
        if group is not None:
            self._keys.update(group.keys)
            self._definitions.update(group.definitions)
        return group is not None

    def _take_key(self, cls: Any, name: str) -> None:
        self._catalog.note_name(name, cls)
        key = name
        number = 1
        while key in self._definitions:
            number += 1
            key = f"{name}~{number}"
        self._keys[cls] = key
        self._definitions[key] = None

    def _define(self, cls: Any, definition: _Definition) -> None:
        key = self._keys[cls]
        self._definitions[key] = definition
        self.classes[key] = definition.description

    def _enum(self, name: str, info: Any) -> EnumDescription:
        kind = "Enum"
        if issubclass(info.cls, int):
            kind = "IntEnum"
        elif issubclass(info.cls, str):
            kind = "StrEnum"
        return EnumDescription(
            name, doc_of(info.cls), kind, {each.name: each.value for each in info.cls}
        )

    def _fields(self, name: str, info: Any) -> FieldsDescription:
        kind = _RECORD_KINDS[type(info)]
        layout: Any = getattr(info.cls, STAND_IN, None) or layout_of(info.cls)
        declared = {each.name: each for each in layout.fields} if layout else {}
        cls = layout.cls if layout else None
        # Finding the masks and notes of fields is slow, and a signature has neither.
        detailed = {} if self._is_for_signature else declared
        return FieldsDescription(
            name=name,
            doc=doc_of(info.cls),
            kind=kind,
            fields=[
                FieldDescription(
                    field.name,
                    field.encode_name,
                    self.known(field.type),
                    field.required,
                    _field_default(declared.get(field.name), self._public),
                    _hidden(cls, detailed.get(field.name)),
                    notes_of(cls, detailed.get(field.name)),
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
            is_model=is_model(cls) or hasattr(cls, COPIED_DEFAULTS) or msgspec.UNSET,
        )


def kinds_left_out(cls: type) -> dict[str, str]:
    """Return `Description.left_out` for a class."""
    return {name: member.kind for name, member in left_out_of(cls).items()}


def _field_default(field: Field | None, public: PublicTypes) -> Any:
    """Return the default of a field, or `UNSET` if it has no constant default that can be sent.

    A default factory is called only if it is a built-in container type, such as `list`.
    """
    if field is None or field.is_required:
        return msgspec.UNSET
    if field.factory in (list, dict, set, tuple, frozenset):
        return {} if field.factory is dict else []
    with contextlib.suppress(*ENCODING_ERRORS):
        if field.factory is None and field.default is not msgspec.UNSET:
            return _plain(field.default, field.hint, public)
    # The factories of a class that was made from a description have their described value.
    return getattr(field.factory, "described", msgspec.UNSET)


def _hidden(cls: Any, field: Field | None) -> Hidden | msgspec.UnsetType:
    if field is None:
        return msgspec.UNSET
    if is_excluded(cls, field):
        return Hidden(exclude=True)
    if has_serializer(cls, field) and not has_secret(field.hint):
        return Hidden(needs_class=True)
    return mask_of(field.hint) or msgspec.UNSET


def _without_defaults(cls: ClassDescription) -> ClassDescription:
    """Return a description that is the same for all values of the fields' defaults."""
    if not isinstance(cls, FieldsDescription):
        return cls
    fields = []
    for each in cls.fields:
        # A default of None adds None to the type of its field.
        members = [kind for kind in members_of(each.type) if type_text(kind) != "None"]
        fields.append(msgspec.structs.replace(each, type=Union(members), default=msgspec.UNSET))
    return msgspec.structs.replace(cls, fields=fields)


def _plain(value: object, hint: Any, public: PublicTypes) -> Any:
    if standard_containers.setting_of(value) is not None:
        raise ValueError("a description cannot hold its `maxlen` or its factory")
    return msgspec.to_builtins(
        public.value_of(value, hint),
        builtin_types=_BUFFERS,
        order=None if type(value) is OrderedDict else "deterministic",
    )


def _constraints(info: types.Type) -> dict[str, Any]:
    found = {name: getattr(info, name, None) for name in CONSTRAINTS}
    return {name: value for name, value in found.items() if value is not None}


def doc_of(described: Any) -> str:
    """Return the docstring, unless it is inherited or generated."""
    text = vars(described).get("__doc__") if isinstance(described, type) else described.__doc__
    # Since Python 3.15, a dataclass without a docstring has a descriptor here, which generates one.
    if not isinstance(text, str):
        return ""
    is_generated = isinstance(described, type) and text.startswith(f"{described.__name__}(")
    return "" if is_generated else inspect.cleandoc(text)
