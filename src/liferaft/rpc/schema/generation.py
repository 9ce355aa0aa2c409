"""Makes classes, or their Python source, from the description of an interface.

This module lets a client call an object without having its class: `interface_class` returns a
class, `python_source` the text of a module.

A description comes from the network. Its names must be identifiers, and its other texts become only
literals. No name can take the place of a type in the source; see `_Names`.
"""

import builtins
import contextlib
import copy
import dataclasses
import enum
import inspect
import itertools
import keyword
import math
import re
import textwrap
import types as python_types
import typing
import unicodedata
from collections import Counter, abc, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Final
from uuid import UUID

import msgspec

from liferaft.errors import InterfaceError, ProtocolError, UsageError
from liferaft.rpc.schema.description import (
    PARAMETER_KINDS,
    UNCHECKED,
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
    declared_type,
    is_variable,
    parameter_list,
)
from liferaft.rpc.schema.interface import QUERY, Interface, describe, idempotent, oneway, raises
from liferaft.rpc.schema.members import (
    LEFT_OUT_REASONS,
    SETTER_MARK,
    SPECIAL_METHODS,
    SPECIAL_NAMES,
    LeftOut,
    Refusals,
    declared_method,
    methods_of,
)
from liferaft.rpc.wire import containers
from liferaft.rpc.wire.array_types import MORE, ArrayType
from liferaft.rpc.wire.arrays import array_type
from liferaft.rpc.wire.constraints import CONSTRAINTS
from liferaft.rpc.wire.converters import UnsupportedType
from liferaft.rpc.wire.generics import class_name
from liferaft.rpc.wire.records import attributes_of, is_record_or_enum, layout_of
from liferaft.rpc.wire.values import ValueCodec

MODULE: Final = "liferaft.described"
"""`__module__` of the generated classes; there is no such module."""

DEFAULTS_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size of all defaults of a description when they are expanded. Each counts 100 bytes more.

A default may leave out fields that have defaults, so 40 small classes could describe 2**40 values.
"""


def _by_name(*classes: Any) -> Mapping[str, Any]:
    return {each.__name__: each for each in classes}


_PLAIN: Final = {
    "None": type(None),
    **_by_name(Any, bool, int, float, str, bytes, bytearray, memoryview),
    **_by_name(datetime, time, date, timedelta, UUID, Decimal, msgspec.Raw, msgspec.msgpack.Ext),
}
_ITEMS: Final = _by_name(list, set, frozenset, deque, abc.Collection)
_DICTS: Final = _by_name(dict, *containers.DICT_KINDS)
_ENUMS: Final = _by_name(enum.Enum, enum.IntEnum, enum.StrEnum)
_BUILT_IN_EXCEPTIONS: Final = _by_name(
    *(
        each
        for each in vars(builtins).values()
        if isinstance(each, type) and issubclass(each, Exception)
    )
)


def interface_class(description: Description, *, types: Iterable[Any] = ()) -> type:
    """Return a class that declares the described interface, for `connect` or `aconnect`.

    Args:
        description: a result of `describe`.
        types: the program's own enums, records and exceptions. Each replaces the described class
            of its name, and so do the classes of its fields. Other items are ignored.

    Returns:
        The interface. It has a copy of each described class that is not in `types`. A value of a
        copy raises `UsageError` when `==` compares it with one of another class of that name.

    Raises:
        InterfaceError: if a class in `types` cannot be sent, or two have the same name.
        ProtocolError: for an invalid description.
    """
    own = _own_classes(types, description)
    with _reading_description():
        classes = Classes(description.classes, own)
        classes.make_all()
        made = _empty_interface(description.interface, description.doc)
        _fill_interface(made, classes, description)
        # Reflect the class and its references now, or `connect` would blame the user's code.
        describe("", Interface.of(made))
        classes.defaults_left = math.inf  # The application may use each default many times.
        return made


def _own_classes(given: Iterable[Any], description: Description) -> dict[str, Any]:
    """Return the program's classes by name; raises `InterfaceError`."""
    names = Counter(each.name for each in description.classes.values())
    found = []
    for each in given:
        cls = typing.get_origin(each) or each
        if isinstance(cls, type) and issubclass(cls, Exception):
            found.append(cls)
        elif isinstance(cls, type) and is_record_or_enum(cls) and class_name(each) in names:
            try:
                found += [each, *filter(is_record_or_enum, ValueCodec(each).classes)]
            except UnsupportedType as error:
                raise InterfaceError(f"{class_name(each)} in `types`: {error}") from error
    own = {class_name(each): each for each in found}
    for each in found:
        if own[name := class_name(each)] != each or names[name] > 1:
            raise InterfaceError(f"two classes are named {name}, so `types` cannot replace one")
    return own


@contextlib.contextmanager
def _reading_description() -> Iterator[None]:
    """Report a description that Python, msgspec or reflection refuses as a `ProtocolError`."""
    try:
        yield
    except ProtocolError:
        raise
    except Exception as error:  # Their exceptions for a wrong class are many, and undocumented.
        raise ProtocolError(f"received an invalid description: {error!r:.500}") from error


def _check_members(described: Iterable[str], made: Iterable[str]) -> None:
    """Refuse names that occur twice, or that mean something else in a class, like `_order_`."""
    if lost := Counter(list(described)) - Counter(list(made)):
        raise ProtocolError(f"the description has {min(lost)!r}, which cannot be a member")


def _empty_interface(name: str, doc: str) -> type:
    return type(_class_name(name), (), {"__module__": MODULE, "__doc__": doc or None})


def _fill_interface(
    made: type, classes: "Classes", described: Description | InterfaceDescription
) -> None:
    """Add the methods to a class. The class is created first, as methods may refer to it."""
    for name, kind in _left_out(described).items():
        setattr(made, name, LeftOut(kind, f"{made.__name__}.{name}"))
    for method in described.methods:
        name = _member_name(method)
        function = _method(classes, made.__name__, method)
        if name != method.name:
            setattr(made, name, property(getattr(vars(made).get(name), "fget", None), function))
        else:
            setattr(made, name, property(function) if method.is_property else function)
    _check_members((each.name for each in described.methods), methods_of(made, (), Refusals()))


def _left_out(described: Description | InterfaceDescription) -> dict[str, str]:
    """Check and return the members that are left out, without kinds that only the server knows."""
    return {
        name if name in SPECIAL_NAMES else _identifier(name): kind
        for name, kind in described.left_out.items()
        if kind in LEFT_OUT_REASONS
    }


def _member_name(method: MethodDescription) -> str:
    """Check and return the name in the class; for a setter, this is the name of its property."""
    name = method.name.removesuffix(SETTER_MARK)
    return name if name in SPECIAL_METHODS else _identifier(name)


class Classes:
    """The classes of a description, each created at its first use unless `own` has its name."""

    def __init__(
        self, described: Mapping[str, ClassDescription], own: Mapping[str, Any] | None = None
    ) -> None:
        self._described = described
        self.own: Final = own or {}
        self._made: dict[str, Any] = {
            key: self.own[each.name]
            for key, each in described.items()
            if not isinstance(each, InterfaceDescription)
            and _is_value_class(self.own.get(each.name))
        }
        # A default has the server's encoding, in which an enum may have other values than the
        # program's. So it is read with copies of the server's classes.
        self._copies = Classes(described) if self._made else self
        self.defaults_left: float = DEFAULTS_BYTES_MAX

    def make_all(self) -> None:
        """Create every class now, so that an invalid description raises `ProtocolError` early."""
        for key in self._described:
            self._named(key)
        for each in self._described.values():
            for field in _fields_of(each):
                self.default(field.default, field.type)

    def default(self, value: Any, kind: Type) -> Any:
        """Return a copy of a default value, converted to its type if possible.

        A default that does not match is returned unchanged, because None is a common default for
        any type.
        """
        if value is msgspec.UNSET:
            return value
        if isinstance(kind, Items | Mapped) and kind.name in containers.BY_NAME:
            base = list if isinstance(kind, Items) else dict
            items = self.default(value, msgspec.structs.replace(kind, name=base.__name__))
            cls = _look_up(_ITEMS if base is list else _DICTS, str(kind.name))
            return containers.build(cls, items, None) if type(items) is base else items
        self.defaults_left -= 100 + len(repr(value))
        if self.defaults_left < 0:
            raise ProtocolError("the defaults of the description are too large")
        value = copy.deepcopy(value)
        try:
            converted = msgspec.convert(value, type=self._copies.type_of(kind))
            return converted if self._copies is self else self._as_own(converted)
        except (msgspec.ValidationError, TypeError, KeyError):
            return value

    def _as_own(self, value: Any) -> Any:
        """Return a value of the classes in `_copies` as one of these classes, by name."""
        cls = type(value)
        if cls in (list, tuple, set, frozenset):
            return cls(map(self._as_own, value))
        if cls is dict:
            return dict(map(self._as_own, value.items()))
        key = next((k for k, each in self._copies._made.items() if each is cls), None)  # noqa: SLF001
        if key is None:
            return value
        if isinstance(value, enum.Enum):
            return self._named(key)[value.name]
        fields = value._asdict() if hasattr(value, "_asdict") else attributes_of(value)
        layout = layout_of(self._named(key), is_exact=False)
        assert layout is not None
        given = {n: each for n, each in fields.items() if each is not msgspec.UNSET}
        return layout.create(self._as_own(given))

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
                made = _look_up(_DICTS, described.name or "dict")
                if described.arguments:
                    made = _subscript(made, *map(self.type_of, described.arguments))
                return _constrained(made, described.constraints)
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
                self._made[key] = _guarded(_make_enum(described))
            elif isinstance(described, InterfaceDescription):
                interface = self._made[key] = _empty_interface(described.name, described.doc)
                _fill_interface(interface, self, described)
            else:
                kinds: dict[str, Type] = {}
                made = _guarded(_make_fields(described, partial(self._factory, kinds)))
                self._made[key] = made
                # Resolve the fields only after storing the class, because it may contain itself.
                hints = {each.name: self._field(described, each) for each in described.fields}
                made.__annotations__.update(hints)
                kinds.update((each.name, each.type) for each in described.fields)
        return self._made[key]

    def _field(self, described: FieldsDescription, field: FieldDescription) -> Any:
        made = self.type_of(field.type)
        if described.kind == "typed_dict" and not field.is_required:
            return typing.NotRequired[made]
        return made

    def _factory(self, kinds: Mapping[str, Type], field: FieldDescription) -> Callable[[], Any]:
        """Return a function that creates the default value.

        If the description has no default, the value is `UNSET`, so the field is not sent and the
        server fills it in.
        """

        def make() -> Any:
            return self.default(field.default, kinds.get(field.name, Plain("Any")))

        vars(make)["described"] = field.default
        return make


def _is_value_class(hint: Any) -> bool:
    return hint is not None and is_record_or_enum(typing.get_origin(hint) or hint)


def _guarded(made: Any) -> Any:
    """Make `==` raise where a copy of a class would silently differ from the program's own."""
    if issubclass(made, int | str | tuple | dict):
        return made  # These compare by value.
    name = made.__name__.partition("[")[0]
    equals = made.__eq__

    def compare(self: object, other: object) -> Any:
        if type(other) is not made and type(other).__name__ == name:
            raise UsageError(
                f"{self!r:.80} belongs to a copy of {name} that was made from a description, so it"
                f" equals no value of the other {name}: use"
                f" liferaft.interface_class(description, types=[{name}])"
            )
        return equals(self, other)

    made.__eq__ = compare
    made.__ne__ = object.__ne__  # A Struct has its own, which does not call `__eq__`.
    return made


def _fields_of(described: object) -> list[FieldDescription]:
    return described.fields if isinstance(described, FieldsDescription) else []


def _method(classes: Classes, interface: str, method: MethodDescription) -> Callable[..., Any]:
    parameters = []
    for described in method.parameters:
        kind = _look_up(PARAMETER_KINDS, described.kind)
        hint = classes.type_of(declared_type(described))
        default: Any = inspect.Parameter.empty
        if described.has_own_default:
            default = ...
        elif described.default is not msgspec.UNSET and not is_variable(described):
            default = classes.default(described.default, described.type)
        name = _identifier(described.name)
        parameters.append(inspect.Parameter(name, kind, default=default, annotation=hint))
    result = classes.type_of(method.result)
    function = declared_method(parameters, result, is_async=method.is_async)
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
    own = classes.own.get(described.name)
    if isinstance(own, type) and issubclass(own, Exception):
        return own
    if _is_built_in(described):
        return typing.cast("type[Exception]", _BUILT_IN_EXCEPTIONS[described.name])
    annotations = {_identifier(n): classes.type_of(t) for n, t in described.fields.items()}
    namespace = {
        "__module__": MODULE,
        "__doc__": described.doc or None,
        "__annotations__": annotations,
    }
    return type(_class_name(described.name), (Exception,), namespace)


def _is_built_in(described: ExceptionDescription) -> bool:
    return described.is_built_in and described.name in _BUILT_IN_EXCEPTIONS


def _make_enum(described: EnumDescription) -> type[enum.Enum]:
    members = [(_identifier(name), value) for name, value in described.members.items()]
    made = _look_up(_ENUMS, described.kind)(_class_name(described.name), members, module=MODULE)
    _check_members(described.members, made.__members__)
    made.__doc__ = described.doc or None
    return typing.cast("type[enum.Enum]", made)


_Factory = Callable[[FieldDescription], Callable[[], Any]]
"""Returns the default factory of a field."""


def _make_fields(described: FieldsDescription, factory: _Factory) -> Any:
    """Create a class with fields of type `Any`. The calling code sets the real types later."""
    names = [_identifier(field.name) for field in described.fields]
    _check_members(names, dict.fromkeys(names))
    made = _look_up(_MAKERS, described.kind)(_class_name(described.name), described, factory)
    made.__doc__ = described.doc or None
    return made


def _make_dataclass(name: str, described: FieldsDescription, factory: _Factory) -> Any:
    fields = [
        (field.name, Any, dataclasses.field(default_factory=factory(field)))
        if not field.is_required
        else (field.name, Any)
        for field in described.fields
    ]
    kw_only = any(not field.is_required for field in described.fields[:-1])
    made = dataclasses.make_dataclass(name, fields, kw_only=kw_only and _needs_keywords(described))
    made.__module__ = MODULE
    return made


def _make_struct(name: str, described: FieldsDescription, factory: _Factory) -> Any:
    fields: list[Any] = [
        (field.name, Any)
        if field.is_required
        else (field.name, Any, msgspec.field(default_factory=factory(field)))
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


def _make_typed_dict(name: str, described: FieldsDescription, _factory: _Factory) -> Any:
    annotations: dict[str, Any] = {
        field.name: Any if field.is_required else typing.NotRequired[Any]
        for field in described.fields
    }
    namespace = {"__annotations__": annotations, "__module__": MODULE}
    return python_types.new_class(name, (typing.TypedDict,), {}, lambda new: new.update(namespace))


def _make_named_tuple(name: str, described: FieldsDescription, factory: _Factory) -> Any:
    namespace: dict[str, Any] = {
        "__annotations__": {field.name: Any for field in described.fields},
        "__module__": MODULE,
    }
    for field in described.fields:
        if not field.is_required:
            namespace[field.name] = factory(field)()
    return python_types.new_class(name, (typing.NamedTuple,), {}, lambda new: new.update(namespace))


_MAKERS: Final[Mapping[str, Callable[[str, FieldsDescription, _Factory], Any]]] = {
    "dataclass": _make_dataclass,
    "struct": _make_struct,
    "typed_dict": _make_typed_dict,
    "named_tuple": _make_named_tuple,
}


def _needs_keywords(described: FieldsDescription) -> bool:
    """Return whether a field without a default follows one with a default."""
    required = [field.is_required for field in described.fields]
    return required != sorted(required, reverse=True)


def _constrained(made: Any, constraints: Mapping[str, Any]) -> Any:
    if unknown := constraints.keys() - CONSTRAINTS:
        raise ProtocolError(f"the description has the unknown constraint {min(unknown)!r}")
    given = dict(constraints)
    if made is str and "pattern" in given:
        # A pattern is a program that may never end, so only the server runs it.
        pattern = re.compile(given.pop("pattern")).pattern
        given |= {"extra": {UNCHECKED: pattern}, "extra_json_schema": {"pattern": pattern}}
    return typing.Annotated[made, msgspec.Meta(**given)] if given else made


def _array_annotation(constraints: Mapping[str, Any]) -> Any:
    try:
        return msgspec.convert(constraints, ArrayType).annotation(array_type())
    except ImportError as error:
        raise ProtocolError("the interface uses arrays: pip install numpy") from error


def _subscript(generic: Any, *arguments: Any) -> Any:
    return generic.__class_getitem__(arguments[0] if len(arguments) == 1 else arguments)


def _look_up(table: Mapping[str, Any], name: str) -> Any:
    if name not in table:
        raise ProtocolError(f"the description has {name!r}, which this version does not know")
    return table[name]


def _identifier(name: str) -> str:
    # Python normalizes the identifiers of a source, which could turn this name into another one.
    is_identifier = name.isidentifier() and unicodedata.is_normalized("NFKC", name)
    if not is_identifier or keyword.iskeyword(name) or name.startswith("__"):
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
    **dict.fromkeys(containers.BY_NAME, "collections"),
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

_PACKAGES: Final = ("liferaft", "msgspec", "numpy")
"""The packages that generated source imports as a whole. All other names are built in."""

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
    return module_source([description])


def module_source(descriptions: Sequence[Description]) -> str:
    """Like `python_source`, but for one module with the interfaces of several objects."""
    for each in descriptions:
        interface_class(each)
    with _reading_description():
        names = _Names(descriptions)
        blocks: list[str] = []
        for each in descriptions:
            if len(descriptions) > 1:
                blocks.append(f"# The object {each.object!r}.")
            blocks += _Writer(each, names).blocks()
        # The imports come first: a comment in the first two lines could declare an encoding.
        source = "\n\n\n".join([names.imports(), *dict.fromkeys(blocks)]) + "\n"
        compile(source, MODULE, "exec")  # This only checks the syntax.
        return source


_Definition = ClassDescription | ExceptionDescription
"""A class in the source. Its `name` is the identifier that the source defines."""


def _classes_of(description: Description) -> dict[str, ClassDescription]:
    return {key: _renamed(each, key) for key, each in description.classes.items()}


def _renamed(described: Any, name: str) -> Any:
    return msgspec.structs.replace(described, name=_python_name(name))


def _interfaces_and_exceptions(description: Description) -> list[_Definition]:
    """Return the exceptions, then the interfaces of the references, and last that of the object."""
    own = InterfaceDescription(
        _python_name(description.interface),
        description.doc,
        description.methods,
        description.left_out,
    )
    classes = [*_classes_of(description).values(), own]
    interfaces = [each for each in classes if isinstance(each, InterfaceDescription)]
    raised = [error for each in interfaces for method in each.methods for error in method.raises]
    return [*(_renamed(each, each.name) for each in raised if not _is_built_in(each)), *interfaces]


class _Names:
    """The names by which a module refers to its classes, its imports and the built-ins.

    In a class, a member hides a global name: after `int: str = "CODE"`, the annotation `int` is a
    text that Python evaluates. So if a name has a second meaning anywhere in the module, the module
    refers to it only by an alias that has none, such as `int_`.
    """

    def __init__(self, descriptions: Sequence[Description]) -> None:
        defined: dict[str, _Definition] = {}
        for each in descriptions:
            for cls in (*_classes_of(each).values(), *_interfaces_and_exceptions(each)):
                defined[repr(cls)] = cls  # Equal descriptions are one class.
        members = {name for cls in defined.values() for name in _members_of(cls)}
        self._numbers = itertools.count(2)
        self._meanings = Counter([*members, *(cls.name for cls in defined.values())])
        self._classes = {
            text: cls.name if self._meanings[cls.name] == 1 else self._alias(cls.name)
            for text, cls in defined.items()
        }
        self._imported: dict[str, str] = {}

    def _alias(self, name: str) -> str:
        alias = f"{name}_"
        while alias in self._meanings:
            alias = f"{name}_{next(self._numbers)}"
        self._meanings[alias] = 1
        return alias

    def of(self, cls: _Definition) -> str:
        """Return the name for a class that the module defines."""
        return self._classes[repr(cls)]

    def use(self, name: str) -> str:
        """Return the name for a built-in or an import, such as `int` or `msgspec.Raw`."""
        first, dot, rest = name.partition(".")
        if first not in self._imported:
            self._imported[first] = self._alias(first) if first in self._meanings else first
        return f"{self._imported[first]}{dot}{rest}"

    def imports(self) -> str:
        """Return the statements that import the names of `use`."""
        by_module: dict[str, list[str]] = {}
        others = []
        for name, alias in sorted(self._imported.items()):
            text = name if alias == name else f"{name} as {alias}"
            if name in _PACKAGES:
                others.append(f"import {text}")
            elif name in _MODULES or alias != name:
                by_module.setdefault(_MODULES.get(name, "builtins"), []).append(text)
        froms = [
            f"from {module} import {', '.join(names)}"
            for module, names in sorted(by_module.items())
        ]
        return "\n\n".join("\n".join(part) for part in (froms, others) if part)


def _members_of(cls: _Definition) -> Iterable[str]:
    """Return the names that can hide a global one. The body of an enum uses no global name."""
    if isinstance(cls, InterfaceDescription):
        return map(_member_name, cls.methods)
    if isinstance(cls, ExceptionDescription):
        return cls.fields
    return (field.name for field in _fields_of(cls))


class _Writer:
    """Writes the classes of one description."""

    def __init__(self, description: Description, names: _Names) -> None:
        self._description = description
        self._names = names
        self._use = names.use
        self._described = _classes_of(description)
        self._name_by_key = {key: names.of(each) for key, each in self._described.items()}
        # A default value appears as a call of its class, so the class needs the module's name.
        self._classes = Classes(
            {
                key: msgspec.structs.replace(each, name=self._name_by_key[key])
                for key, each in self._described.items()
            }
        )

    def blocks(self) -> Iterator[str]:
        """Yield the definition of each class, and of its alias. A block may occur twice."""
        values = [self._described[key] for key in self._in_order()]
        values = [each for each in values if not isinstance(each, InterfaceDescription)]
        for each in (*values, *_interfaces_and_exceptions(self._description)):
            # A class keeps its own name: users import it, and an exception is sent by its name.
            alias = self._names.of(each)
            yield self._class(each) + ("" if alias == each.name else f"\n\n\n{alias} = {each.name}")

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

    def _class(self, described: _Definition) -> str:
        name = described.name
        if isinstance(described, ExceptionDescription):
            lines = [f"{field}: {self._type(kind)}" for field, kind in described.fields.items()]
            return self._body(f"class {name}({self._use('Exception')}):", described.doc, lines)
        if isinstance(described, EnumDescription):
            lines = [f"{member} = {value!r}" for member, value in described.members.items()]
            return self._body(f"class {name}({self._use(described.kind)}):", described.doc, lines)
        if isinstance(described, InterfaceDescription):
            return self._protocol(described)
        head = self._head(name, described)
        lines = [self._field(described, field) for field in described.fields]
        return self._body(head, described.doc, lines)

    def _head(self, name: str, described: FieldsDescription) -> str:
        keyword_only = "kw_only=True" if _needs_keywords(described) else ""
        if described.kind == "dataclass":
            options = f"({keyword_only})" if keyword_only else ""
            return f"@{self._use('dataclass')}{options}\nclass {name}:"
        base = self._use(_HEADS[described.kind])
        if described.kind != "struct":
            return f"class {name}({base}):"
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
            unset = self._use("msgspec.UNSET")
            return f"{field.name}: {hint} = {unset}  # the server sets it if it is omitted"
        return f"{field.name}: {hint} = {self._field_default(described, field)}"

    def _field_default(self, described: FieldsDescription, field: FieldDescription) -> str:
        value = self._classes.default(field.default, field.type)
        text = self._value(value)
        is_mutable = not isinstance(value, (type(None), int, float, str, bytes, tuple, enum.Enum))
        if not is_mutable or described.kind == "named_tuple":
            return text
        is_empty = value in ([], {}, set())
        if described.kind == "struct" and is_empty:
            return text
        function = self._use("msgspec.field" if described.kind == "struct" else "field")
        factory = self._use(type(value).__name__) if is_empty else f"lambda: {text}"
        return f"{function}(default_factory={factory})"

    # Interfaces.

    def _protocol(self, described: InterfaceDescription) -> str:
        parts = [_docstring(described.doc)] if described.doc else []
        parts += [self._method(method) for method in described.methods]
        if left_out := _left_out(described):
            names = ", ".join(f"{name} ({kind})" for name, kind in left_out.items())
            lines = textwrap.wrap(f"Not served: {names}.", break_long_words=False, width=94)
            parts.append("\n".join(f"# {line}" for line in lines))
        head = f"class {described.name}({self._use('Protocol')}):"
        return "\n".join([head, textwrap.indent("\n\n".join(parts), "    ")])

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
        return self._value(self._classes.default(parameter.default, parameter.type))

    def _marks(self, method: MethodDescription) -> Iterable[str]:
        if method.name.endswith(SETTER_MARK):
            yield f"{_member_name(method)}.setter"
        elif method.is_property:
            yield self._use("property")
        raised = ", ".join(map(self._exception_name, method.raises))
        for mark, applies in {
            "query": method.is_query and not method.is_property,
            "oneway": method.is_oneway,
            "idempotent": method.is_idempotent,
            f"raises({raised})": raised,
        }.items():
            if applies:
                yield f"{self._use('liferaft')}.{mark}"

    def _exception_name(self, described: ExceptionDescription) -> str:
        if _is_built_in(described):
            return self._use(described.name)
        return self._names.of(_renamed(described, described.name))

    # Types and values.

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
        use = self._use

        def size(each: object) -> str:
            if each in (None, MORE):
                return use("int") if each is None else f"*{any_shape}"
            return f"{use('Literal')}[{each}]"

        any_shape = f"{use('tuple')}[{use('int')}, ...]"
        shapes = [self._row(map(size, each)) for each in allowed.shapes]
        shape = " | ".join(shapes) or any_shape
        element = " | ".join(use(f"numpy.{each}") for each in allowed.dtypes) or use("Any")
        return f"{use('numpy.ndarray')}[{shape}, {use('numpy.dtype')}[{element}]]"

    def _row(self, items: Iterable[str]) -> str:
        return f"{self._use('tuple')}[{', '.join(items) or '()'}]"

    def _unquoted(self, described: Type) -> str:
        match described:
            case Plain(name="ndarray") if described.constraints:
                return self._array(msgspec.convert(described.constraints, ArrayType))
            case Plain():
                name = _QUALIFIED.get(described.name, described.name)
                return self._annotated(self._use(name), described.constraints)
            case Items(name="tuple"):
                text = self._row([self._unquoted(described.item), "..."])
                return self._annotated(text, described.constraints)
            case Items():
                text = f"{self._use(described.name)}[{self._unquoted(described.item)}]"
                return self._annotated(text, described.constraints)
            case Row():
                return self._row(map(self._unquoted, described.items))
            case Mapped():
                text = self._use(described.name or "dict")
                if described.arguments:
                    text += f"[{', '.join(map(self._unquoted, described.arguments))}]"
                return self._annotated(text, described.constraints)
            case Union():
                return " | ".join(map(self._unquoted, described.members))
            case Literal():
                return f"{self._use('Literal')}[{', '.join(map(repr, described.values))}]"
            case Named() | Reference():
                return self._name_by_key[described.key]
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
        values = ", ".join(f"{name}={self._value(value)}" for name, value in constraints.items())
        return f"{self._use('Annotated')}[{text}, {self._use('msgspec.Meta')}({values})]"

    def _value(self, value: Any) -> str:
        """Return an expression that creates a value. Only a literal is written by `repr`."""
        name = type(value).__name__
        if isinstance(value, enum.Enum):
            return f"{name}.{value.name}"
        if type(value).__module__ == MODULE:
            known = ((each, getattr(value, each)) for each in type(value).__annotations__)
            given = [f"{n}={self._value(v)}" for n, v in known if v is not msgspec.UNSET]
            return f"{name}({', '.join(given)})"
        match value:
            case _ if containers.is_container(type(value)):
                factory = "None, " if name == "defaultdict" else ""
                text = f"{self._use(name)}({factory}{self._value(containers.items_of(value))})"
            case float() if not math.isfinite(value):
                text = f"{self._use(name)}('{value}')"
            case None | int() | float() | str() | bytes():
                text = repr(value)
            case bytearray() | memoryview():
                text = f"{self._use(name)}({bytes(value)!r})"
            case Decimal() | UUID():
                text = f"{self._use(name)}({str(value)!r})"
            case date() | time():
                text = f"{self._use(name)}.fromisoformat({value.isoformat()!r})"
            case timedelta():
                text = f"{self._use(name)}({repr(value).partition('(')[2]}"
            case list():
                text = f"[{', '.join(map(self._value, value))}]"
            case tuple():
                text = f"({', '.join(map(self._value, value))}{',' if len(value) == 1 else ''})"
            case set() | frozenset():
                items = ", ".join(sorted(map(self._value, value)))
                text = f"{self._use(name)}({f'[{items}]' if items else ''})"
            case dict():
                pairs = (f"{self._value(k)}: {self._value(v)}" for k, v in value.items())
                text = f"{{{', '.join(pairs)}}}"
            case _:
                raise ProtocolError(f"the description has a {name} where a constant is required")
        return text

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
    return _identifier(f"{name}_" if keyword.iskeyword(name) or is_builtin else name)


def _has_tag_field(described: FieldsDescription) -> bool:
    return described.tag is not None and described.tag_field != "type"
