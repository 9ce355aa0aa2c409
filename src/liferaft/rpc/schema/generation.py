"""Makes classes, or their Python source, from the description of an interface.

This module lets a client call an object without having its class: `interface_class` returns a
class, `python_source` the text of a module. Names from the network are checked and never evaluated.
"""

import builtins
import copy
import dataclasses
import enum
import inspect
import keyword
import re
import textwrap
import types as python_types
import typing
import unicodedata
from collections import abc
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec

from liferaft.errors import ProtocolError
from liferaft.rpc.schema.description import (
    PARAMETER_KINDS,
    ClassDescription,
    Description,
    EnumDescription,
    ExceptionDescription,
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
    parameter_list,
)
from liferaft.rpc.schema.interface import QUERY, idempotent, oneway, raises
from liferaft.rpc.schema.members import SETTER_MARK, SPECIAL_METHODS, declared_method
from liferaft.rpc.wire.array_types import MORE, ArrayType
from liferaft.rpc.wire.arrays import array_type

MODULE: Final = "liferaft.described"
"""`__module__` of the generated classes; there is no such module."""


def _by_name(*classes: Any) -> Mapping[str, Any]:
    return {each.__name__: each for each in classes}


_PLAIN: Final = {
    "None": type(None),
    **_by_name(Any, bool, int, float, str, bytes, bytearray, memoryview),
    **_by_name(datetime, time, date, timedelta, UUID, Decimal, msgspec.Raw, msgspec.msgpack.Ext),
}
_ITEMS: Final = _by_name(list, set, frozenset, abc.Collection)
_ENUMS: Final = _by_name(enum.Enum, enum.IntEnum, enum.StrEnum)


def interface_class(description: Description) -> type:
    """Return a class that declares the described interface, for `connect` or `aconnect`.

    Raises `ProtocolError` for an invalid description.
    """
    classes = Classes(description.classes)
    classes.make_all()
    made = _empty_interface(description.interface, description.doc)
    return _fill_interface(made, classes, description.methods)


def _empty_interface(name: str, doc: str) -> type:
    return type(_class_name(name), (), {"__module__": MODULE, "__doc__": doc or None})


def _fill_interface(made: type, classes: "Classes", methods: Sequence[MethodDescription]) -> type:
    """Add the methods to a class. The class is created first, as methods may refer to it."""
    for method in methods:
        name, function = _member_name(method), _method(classes, made.__name__, method)
        if name != method.name:
            setattr(made, name, property(getattr(vars(made).get(name), "fget", None), function))
        else:
            setattr(made, name, property(function) if method.is_property else function)
    return made


def _member_name(method: MethodDescription) -> str:
    """Check and return the name in the class; for a setter, this is the name of its property."""
    name = method.name.removesuffix(SETTER_MARK)
    return name if name in SPECIAL_METHODS else _identifier(name)


class Classes:
    """The classes of a description, each created at its first use."""

    def __init__(self, described: Mapping[str, ClassDescription]) -> None:
        self._described = described
        self._made: dict[str, Any] = {}

    def make_all(self) -> None:
        """Create every class now, so that an invalid description raises `ProtocolError` early."""
        for key in self._described:
            self._named(key)

    def type_of(self, described: Type) -> Any:
        """Return the annotation for a described type."""
        match described:
            case Plain(name="ndarray"):
                return _array_annotation(described.constraints)
            case Plain():
                return _constrained(_look_up(_PLAIN, described.name), described.constraints)
            case Items(name="tuple"):
                item = self.type_of(described.item)
                return _constrained(_subscript(tuple, item, ...), described.constraints)
            case Items():
                made = _subscript(_look_up(_ITEMS, described.name), self.type_of(described.item))
                return _constrained(made, described.constraints)
            case Row():
                return _subscript(tuple, *(self.type_of(item) for item in described.items))
            case Mapped():
                key, value = self.type_of(described.key), self.type_of(described.value)
                return _constrained(_subscript(dict, key, value), described.constraints)
            case Union():
                return typing.Union[tuple(map(self.type_of, described.members))]  # noqa: UP007 - of any length
            case Literal():
                return typing.Literal[tuple(described.values)]
            case Named() | Reference():
                return self._named(described.key)
            case Function():
                return self._function(described)
            case Stream():
                iterator: Any = abc.AsyncIterator if described.is_async else abc.Iterator
                return _subscript(iterator, self.type_of(described.item))

    def _function(self, described: Function) -> Any:
        result = self.type_of(described.result)
        if described.is_async:
            result = _subscript(abc.Awaitable, result)
        parameters = [self.type_of(each) for each in described.parameters]
        generic: Any = abc.Callable
        return generic[parameters, result]

    def _named(self, key: str) -> Any:
        if key not in self._made:
            described = self._described.get(key)
            if described is None:
                raise ProtocolError(f"the description names {key!r}, which it does not describe")
            if isinstance(described, EnumDescription):
                self._made[key] = _make_enum(described)
            elif isinstance(described, InterfaceDescription):
                interface = self._made[key] = _empty_interface(described.name, described.doc)
                _fill_interface(interface, self, described.methods)
            else:
                hints: dict[str, Any] = {}
                made = self._made[key] = _make_fields(described, hints)
                # Resolve the fields only after storing the class, because it may contain itself.
                hints.update((f.name, self._field(described, f)) for f in described.fields)
                made.__annotations__.update(hints)
        return self._made[key]

    def _field(self, described: FieldsDescription, field: FieldDescription) -> Any:
        made = self.type_of(field.type)
        if described.kind == "typed_dict" and not field.is_required:
            return typing.NotRequired[made]
        return made


def _method(classes: Classes, interface: str, method: MethodDescription) -> Callable[..., Any]:
    parameters = []
    for described in method.parameters:
        kind = _look_up(PARAMETER_KINDS, described.kind)
        hint = classes.type_of(described.type)
        default = inspect.Parameter.empty
        if described.default is not msgspec.UNSET:
            default = default_of(described.default, hint)
        name = _identifier(described.name)
        parameters.append(inspect.Parameter(name, kind, default=default, annotation=hint))
    result = classes.type_of(method.result)
    try:
        function = declared_method(parameters, result, is_async=method.is_async)
    except ValueError as error:
        raise ProtocolError(
            f"{interface}.{method.name} has an invalid description: {error}"
        ) from error
    function.__name__ = method.name
    function.__qualname__ = f"{interface}.{method.name}"
    function.__module__ = MODULE
    function.__doc__ = method.doc or None
    if method.is_oneway:
        oneway(function)
    if method.is_idempotent:
        idempotent(function)
    if method.is_query:
        setattr(function, QUERY, True)
    return raises(*(_exception(classes, each) for each in method.raises))(function)


def _exception(classes: Classes, described: ExceptionDescription) -> type[Exception]:
    annotations = {_identifier(n): classes.type_of(t) for n, t in described.fields.items()}
    namespace = {
        "__module__": MODULE,
        "__doc__": described.doc or None,
        "__annotations__": annotations,
    }
    return type(_class_name(described.name), (Exception,), namespace)


def _make_enum(described: EnumDescription) -> type[enum.Enum]:
    members = [(_identifier(name), value) for name, value in described.members.items()]
    try:
        name = _class_name(described.name)
        made = _look_up(_ENUMS, described.kind)(name, members, module=MODULE)
    except (TypeError, ValueError) as error:
        raise ProtocolError(f"{described.name} has an invalid description: {error}") from error
    made.__doc__ = described.doc or None
    return typing.cast("type[enum.Enum]", made)


def _make_fields(described: FieldsDescription, hints: Mapping[str, Any]) -> Any:
    """Create a class with fields of type `Any`. The calling code sets the real types later."""
    for field in described.fields:
        _identifier(field.name)
    name = _class_name(described.name)
    try:
        made = _look_up(_MAKERS, described.kind)(name, described, hints)
    except (TypeError, ValueError) as error:
        raise ProtocolError(f"{described.name} has an invalid description: {error}") from error
    made.__doc__ = described.doc or None
    return made


def _make_dataclass(name: str, described: FieldsDescription, hints: Mapping[str, Any]) -> Any:
    fields = [
        (field.name, Any, dataclasses.field(default_factory=_factory(field, hints)))
        if not field.is_required
        else (field.name, Any)
        for field in described.fields
    ]
    kw_only = any(not field.is_required for field in described.fields[:-1])
    made = dataclasses.make_dataclass(name, fields, kw_only=kw_only and _needs_keywords(described))
    made.__module__ = MODULE
    return made


def _make_struct(name: str, described: FieldsDescription, hints: Mapping[str, Any]) -> Any:
    fields: list[Any] = [
        (field.name, Any)
        if field.is_required
        else (field.name, Any, msgspec.field(default_factory=_factory(field, hints)))
        for field in described.fields
    ]
    return msgspec.defstruct(
        name,
        fields,
        module=MODULE,
        rename={field.name: field.encode_name for field in described.fields},
        tag=described.tag,
        tag_field=described.tag_field,
        array_like=described.is_array,
        forbid_unknown_fields=described.forbids_unknown,
        kw_only=_needs_keywords(described) and not described.is_array,
    )


def _make_typed_dict(name: str, described: FieldsDescription, _hints: Mapping[str, Any]) -> Any:
    annotations: dict[str, Any] = {
        field.name: Any if field.is_required else typing.NotRequired[Any]
        for field in described.fields
    }
    namespace = {"__annotations__": annotations, "__module__": MODULE}
    return python_types.new_class(name, (typing.TypedDict,), {}, lambda new: new.update(namespace))


def _make_named_tuple(name: str, described: FieldsDescription, hints: Mapping[str, Any]) -> Any:
    namespace: dict[str, Any] = {
        "__annotations__": {field.name: Any for field in described.fields},
        "__module__": MODULE,
    }
    for field in described.fields:
        if not field.is_required:
            namespace[field.name] = _factory(field, hints)()
    return python_types.new_class(name, (typing.NamedTuple,), {}, lambda new: new.update(namespace))


_MAKERS: Final[Mapping[str, Callable[[str, FieldsDescription, Mapping[str, Any]], Any]]] = {
    "dataclass": _make_dataclass,
    "struct": _make_struct,
    "typed_dict": _make_typed_dict,
    "named_tuple": _make_named_tuple,
}


def _needs_keywords(described: FieldsDescription) -> bool:
    """Return whether a field without a default follows one with a default."""
    required = [field.is_required for field in described.fields]
    return required != sorted(required, reverse=True)


def _factory(field: FieldDescription, hints: Mapping[str, Any]) -> Callable[[], Any]:
    """Return a function that creates the default value.

    If the description has no default, the value is `UNSET`, so the field is not sent and the server
    fills it in.
    """

    def make() -> Any:
        if field.default is msgspec.UNSET:
            return msgspec.UNSET
        return default_of(copy.deepcopy(field.default), hints.get(field.name, Any))

    vars(make)["described"] = field.default
    return make


def default_of(value: Any, hint: Any) -> Any:
    """Return a default value, converted to its annotation if possible.

    A default that does not match is returned unchanged, because None is a common default for any
    type.
    """
    try:
        return msgspec.convert(value, type=hint)
    except (msgspec.ValidationError, TypeError):
        return value


def _constrained(made: Any, constraints: Mapping[str, Any]) -> Any:
    if not constraints:
        return made
    try:
        return typing.Annotated[made, msgspec.Meta(**constraints)]
    except (TypeError, ValueError) as error:
        raise ProtocolError(f"a type has an invalid description: {error}") from error


def _array_annotation(constraints: Mapping[str, Any]) -> Any:
    try:
        allowed = msgspec.convert(constraints, ArrayType)
        return allowed.annotation(array_type())
    except ImportError as error:
        raise ProtocolError("the interface uses arrays: pip install numpy") from error
    except msgspec.ValidationError as error:
        raise ProtocolError(f"a type has an invalid description: {error}") from error


def _subscript(generic: Any, *arguments: Any) -> Any:
    return generic.__class_getitem__(arguments[0] if len(arguments) == 1 else arguments)


def _look_up(table: Mapping[str, Any], name: str) -> Any:
    if name not in table:
        raise ProtocolError(f"the description has {name!r}, which this version does not know")
    return table[name]


def _identifier(name: str) -> str:
    if not name.isidentifier() or keyword.iskeyword(name) or name.startswith("__"):
        raise ProtocolError(f"the description has {name!r} where an identifier is required")
    return name


def _class_name(name: str) -> str:
    """Check and return the name of a class, which may be generic: `Page[int]`."""
    _identifier(name.partition("[")[0])
    return name


_MODULES: Final[Mapping[str, str]] = {
    **dict.fromkeys(
        ("AsyncIterator", "Awaitable", "Callable", "Collection", "Iterator"), "collections.abc"
    ),
    **dict.fromkeys(("dataclass", "field"), "dataclasses"),
    **dict.fromkeys(("date", "datetime", "time", "timedelta"), "datetime"),
    **dict.fromkeys(("Enum", "IntEnum", "StrEnum"), "enum"),
    **dict.fromkeys(
        ("Annotated", "Any", "Literal", "NamedTuple", "NotRequired", "Protocol", "TypedDict"),
        "typing",
    ),
    "Decimal": "decimal",
    "UUID": "uuid",
}
"""For each name that generated source may use, the module from which it is imported."""

_QUALIFIED: Final = {"Raw": "msgspec.Raw", "Ext": "msgspec.msgpack.Ext", "ndarray": "numpy.ndarray"}

_HEADS: Final[Mapping[str, str]] = {
    "dataclass": "",
    "struct": "msgspec.Struct",
    "typed_dict": "TypedDict",
    "named_tuple": "NamedTuple",
}


def python_source(description: Description) -> str:
    """Return the source of a module that declares the interface and its classes.

    Raises `ProtocolError` for an invalid description. A server cannot insert code into the source.
    """
    interface_class(description)
    return _Writer(description).module()


class _Writer:
    """Writes one module, and collects its imports."""

    def __init__(self, description: Description) -> None:
        self._description = description
        # Rename each class to the name that the generated module defines for it. Default values
        # appear in the source as constructor calls, so a class name chosen by a malicious server
        # could otherwise call any function.
        self._classes = Classes(
            {
                key: msgspec.structs.replace(each, name=_python_name(key))
                for key, each in description.classes.items()
            }
        )
        self._imported: dict[str, None] = {}
        self._modules: dict[str, None] = {}

    def module(self) -> str:
        described = self._description
        blocks = [self._class(key) for key in self._in_order()]
        exceptions = {each.name: each for method in described.methods for each in method.raises}
        blocks += [self._exception(each) for each in exceptions.values()]
        blocks.append(self._interface())
        return "\n\n\n".join([self._imports(), *blocks]) + "\n"

    def _imports(self) -> str:
        by_module: dict[str, list[str]] = {}
        for name in self._imported:
            by_module.setdefault(_MODULES[name], []).append(name)
        froms = [
            f"from {module} import {', '.join(sorted(names))}"
            for module, names in sorted(by_module.items())
        ]
        others = [f"import {module}" for module in sorted(self._modules)]
        return "\n\n".join("\n".join(part) for part in (froms, others) if part)

    def _in_order(self) -> list[str]:
        """Return the class keys in dependency order, because defaults may use other classes."""
        order: dict[str, None] = {}

        def visit(key: str, within: tuple[str, ...]) -> None:
            described = self._description.classes[key]
            if isinstance(described, FieldsDescription):
                for field in described.fields:
                    for used, _ in _names_in(field.type):
                        if used not in order and used not in within:
                            visit(used, (*within, used))
            order[key] = None

        for key in self._description.classes:
            if key not in order:
                visit(key, (key,))
        return list(order)

    # Classes.

    def _class(self, key: str) -> str:
        described = self._description.classes[key]
        name = _python_name(key)
        if isinstance(described, EnumDescription):
            lines = [f"{member} = {value!r}" for member, value in described.members.items()]
            return self._body(f"class {name}({self._use(described.kind)}):", described.doc, lines)
        if isinstance(described, InterfaceDescription):
            return self._protocol(name, described.doc, described.methods)
        head = self._head(name, described)
        lines = [self._field(described, field) for field in described.fields]
        return self._body(head, described.doc, lines)

    def _head(self, name: str, described: FieldsDescription) -> str:
        keyword_only = "kw_only=True" if _needs_keywords(described) else ""
        if described.kind == "dataclass":
            options = f"({keyword_only})" if keyword_only else ""
            return f"@{self._use('dataclass')}{options}\nclass {name}:"
        base = _HEADS[described.kind]
        if described.kind != "struct":
            return f"class {name}({self._use(base)}):"
        self._modules["msgspec"] = None
        rename = {f.name: f.encode_name for f in described.fields if f.name != f.encode_name}
        given = [
            *(["array_like=True"] if described.is_array else []),
            *([f"tag={described.tag!r}"] if described.tag is not None else []),
            *([f"tag_field={described.tag_field!r}"] if _has_tag_field(described) else []),
            *([f"rename={rename!r}"] if rename else []),
            *(["forbid_unknown_fields=True"] if described.forbids_unknown else []),
            *([keyword_only] if keyword_only and not described.is_array else []),
        ]
        return f"class {name}({', '.join([base, *given])}):"

    def _field(self, described: FieldsDescription, field: FieldDescription) -> str:
        hint = self._type(field.type, is_quoted=True)
        if field.is_required:
            return f"{field.name}: {hint}"
        if described.kind == "typed_dict":
            return f"{field.name}: {self._use('NotRequired')}[{hint}]"
        if field.default is msgspec.UNSET:
            self._modules["msgspec"] = None
            return f"{field.name}: {hint} = msgspec.UNSET  # the server sets it if it is omitted"
        return f"{field.name}: {hint} = {self._field_default(described, field)}"

    def _field_default(self, described: FieldsDescription, field: FieldDescription) -> str:
        value = default_of(field.default, self._classes.type_of(field.type))
        text = self._value(value)
        is_mutable = not isinstance(value, (type(None), int, float, str, bytes, tuple, enum.Enum))
        if not is_mutable or described.kind == "named_tuple":
            return text
        if described.kind == "struct":
            if text in ("[]", "{}", "set()"):
                return text
            return f"msgspec.field(default_factory=lambda: {text})"
        factory = type(value).__name__ if value in ([], {}, set()) else f"lambda: {text}"
        return f"{self._use('field')}(default_factory={factory})"

    def _exception(self, described: ExceptionDescription) -> str:
        lines = [f"{name}: {self._type(kind)}" for name, kind in described.fields.items()]
        return self._body(f"class {_python_name(described.name)}(Exception):", described.doc, lines)

    # The interface.

    def _interface(self) -> str:
        described = self._description
        return self._protocol(_python_name(described.interface), described.doc, described.methods)

    def _protocol(self, name: str, doc_text: str, described: list[MethodDescription]) -> str:
        methods = [self._method(method) for method in described]
        head = f"class {name}({self._use('Protocol')}):"
        doc = [_docstring(doc_text)] if doc_text else []
        return "\n".join([head, textwrap.indent("\n\n".join([*doc, *methods]), "    ")])

    def _method(self, method: MethodDescription) -> str:
        marks = [f"@{mark}" for mark in self._marks(method)]
        start = "async def" if method.is_async else "def"
        listed = parameter_list(method.parameters, self._type, self._parameter_default)
        parameters = ", ".join(["self", *listed])
        head = f"{start} {_member_name(method)}({parameters}) -> {self._type(method.result)}:"
        if method.doc:
            return "\n".join([*marks, head, textwrap.indent(_docstring(method.doc), "    ")])
        return "\n".join([*marks, f"{head} ..."])

    def _parameter_default(self, parameter: ParameterDescription) -> str:
        return self._value(default_of(parameter.default, self._classes.type_of(parameter.type)))

    def _marks(self, method: MethodDescription) -> Iterable[str]:
        if method.is_property:
            yield "property" if method.is_query else f"{_member_name(method)}.setter"
        raised = ", ".join(_python_name(each.name) for each in method.raises)
        for mark, applies in {
            "query": method.is_query and not method.is_property,
            "oneway": method.is_oneway,
            "idempotent": method.is_idempotent,
            f"raises({raised})": raised,
        }.items():
            if applies:
                self._modules["liferaft"] = None
                yield f"liferaft.{mark}"

    # Types and values.

    def _use(self, name: str) -> str:
        """Return `name`, and add its import to the generated module if it needs one."""
        if name in _MODULES:
            self._imported[name] = None
        return name

    def _type(self, described: Type, *, is_quoted: bool = False) -> str:
        """Return an annotation, quoted if it may name a class that is defined later."""
        text = self._unquoted(described)
        is_forward = any(is_reference or is_quoted for _, is_reference in _names_in(described))
        if not is_forward:
            return text
        # The values of a `Literal` come from the server. Escape their quotes and backslashes, so
        # that they cannot end the quoted annotation and inject code.
        return repr(text) if '"' in text or "\\" in text else f'"{text}"'

    def _array(self, allowed: ArrayType) -> str:
        def size(each: object) -> str:
            if each in (None, MORE):
                return "int" if each is None else "*tuple[int, ...]"
            return f"{self._use('Literal')}[{each}]"

        self._modules["numpy"] = None
        shapes = [f"tuple[{', '.join(map(size, each)) or '()'}]" for each in allowed.shapes]
        shape = " | ".join(shapes) or "tuple[int, ...]"
        element = " | ".join(f"numpy.{each}" for each in allowed.dtypes) or self._use("Any")
        return f"numpy.ndarray[{shape}, numpy.dtype[{element}]]"

    def _unquoted(self, described: Type) -> str:
        match described:
            case Plain(name="ndarray") if described.constraints:
                return self._array(msgspec.convert(described.constraints, ArrayType))
            case Plain(name=name) if name in _QUALIFIED:
                self._modules[_QUALIFIED[name].partition(".")[0]] = None
                return _QUALIFIED[name]
            case Plain():
                return self._annotated(self._use(described.name), described.constraints)
            case Items(name="tuple"):
                text = f"tuple[{self._unquoted(described.item)}, ...]"
                return self._annotated(text, described.constraints)
            case Items():
                text = f"{self._use(described.name)}[{self._unquoted(described.item)}]"
                return self._annotated(text, described.constraints)
            case Row():
                return f"tuple[{', '.join(map(self._unquoted, described.items)) or '()'}]"
            case Mapped():
                key, value = self._unquoted(described.key), self._unquoted(described.value)
                return self._annotated(f"dict[{key}, {value}]", described.constraints)
            case Union():
                return " | ".join(map(self._unquoted, described.members))
            case Literal():
                return f"{self._use('Literal')}[{', '.join(map(repr, described.values))}]"
            case Named() | Reference():
                return _python_name(described.key)
            case Function():
                parameters = ", ".join(map(self._unquoted, described.parameters))
                result = self._unquoted(described.result)
                if described.is_async:
                    result = f"{self._use('Awaitable')}[{result}]"
                return f"{self._use('Callable')}[[{parameters}], {result}]"
            case Stream():
                iterator = self._use("AsyncIterator" if described.is_async else "Iterator")
                return f"{iterator}[{self._unquoted(described.item)}]"

    def _annotated(self, text: str, constraints: Mapping[str, Any]) -> str:
        if not constraints:
            return text
        self._modules["msgspec"] = None
        values = ", ".join(f"{name}={value!r}" for name, value in constraints.items())
        return f"{self._use('Annotated')}[{text}, msgspec.Meta({values})]"

    def _value(self, value: Any) -> str:
        """Return an expression that creates a default value."""
        if isinstance(value, enum.Enum):
            return f"{_python_name(type(value).__name__)}.{value.name}"
        if isinstance(value, (date, time)):
            return f"{self._use(type(value).__name__)}.fromisoformat({value.isoformat()!r})"
        if isinstance(value, list):
            return f"[{', '.join(map(self._value, value))}]"
        if isinstance(value, dict):
            return f"{{{', '.join(f'{k!r}: {self._value(v)}' for k, v in value.items())}}}"
        if dataclasses.is_dataclass(value) and not isinstance(value, type):
            names = [field.name for field in dataclasses.fields(value)]
        elif isinstance(value, msgspec.Struct):
            names = list(value.__struct_fields__)
        else:
            self._use(type(value).__name__)
            return repr(value)
        known = ((name, getattr(value, name)) for name in names)
        given = [f"{n}={self._value(v)}" for n, v in known if v is not msgspec.UNSET]
        return f"{_python_name(type(value).__name__)}({', '.join(given)})"

    def _body(self, head: str, doc: str, lines: list[str]) -> str:
        doc_lines = [_docstring(doc)] if doc else []
        if doc and lines:
            doc_lines.append("")
        body = "\n".join([*doc_lines, *lines] or ["pass"])
        return f"{head}\n{textwrap.indent(body, '    ')}"


def _names_in(described: object) -> Iterable[tuple[str, bool]]:
    """Yield the keys of the classes in a type, and whether each is a reference."""
    if isinstance(described, Named | Reference):
        yield described.key, isinstance(described, Reference)
    elif isinstance(described, msgspec.Struct):
        yield from _names_in(list(msgspec.structs.astuple(described)))
    elif isinstance(described, list):
        for part in described:
            yield from _names_in(part)


def _docstring(text: str) -> str:
    """Return the text as a string literal with triple quotes, with special characters escaped."""
    # Escape quotes that could close the literal early: three in a row, or at the end of the text.
    escaped = re.sub(r'"(?=""|"?\Z)', r'\\"', text.replace("\\", "\\\\"))
    # Unprintable characters are escaped, because some of them end a line or a file.
    pieces = (each if each == "\n" or each.isprintable() else _escaped(each) for each in escaped)
    escaped = "".join(pieces)
    return f'"""{escaped}\n"""' if "\n" in escaped else f'"""{escaped}"""'


def _escaped(character: str) -> str:
    return character.encode("unicode_escape").decode()


def _python_name(key: str) -> str:
    """Convert a class key to an identifier; for example, `Page[int]` becomes `Page_int`."""
    name = re.sub(r"\W+", "_", unicodedata.normalize("NFKC", key)).strip("_")
    # Rename a class that is named like a built-in function, such as `open`. Otherwise a default
    # value that uses the class before its definition would call the built-in.
    is_builtin = name.islower() and hasattr(builtins, name)
    return f"{name}_" if keyword.iskeyword(name) or is_builtin else name


def _has_tag_field(described: FieldsDescription) -> bool:
    return described.tag is not None and described.tag_field != "type"
