"""Interfaces: the methods of a class, their parameters and types, and the decorators for them.

An interface is any class with annotated public methods: a `Protocol`, an ABC or a plain class.
`reflect` inspects the class once, when a stub or a server is made, and refuses methods that cannot
be called remotely, with `Class.method(parameter)` in the message. Client and server compare the
signatures as text (`TypeWriter`) during the handshake.
"""

import contextlib
import enum
import functools
import inspect
import typing
from collections import abc
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

import msgspec
import msgspec.inspect

from liferaft.errors import InterfaceError, InvalidArgument
from liferaft.rpc.schema.members import Method, methods_of, refusal_of
from liferaft.rpc.schema.reference_types import (
    CACHED_CLASSES_MAX,
    Marker,
    ReferenceTarget,
    Replace,
    Walk,
    replace_references,
    walk_of,
)
from liferaft.rpc.wire.arrays import ARRAY_NAME, is_array_type
from liferaft.rpc.wire.buffers import may_be_large
from liferaft.rpc.wire.codec import ArgumentsCodec, ResultCodec, encode, mark_as_call_error
from liferaft.rpc.wire.converters import UnsupportedType, unsupported_text
from liferaft.rpc.wire.exceptions import ExceptionCodec
from liferaft.rpc.wire.generics import class_name
from liferaft.rpc.wire.values import ENCODING_ERRORS, PublicTypes, ValueCodec, public_value

DecoratedT = TypeVar("DecoratedT", bound=Callable[..., Any] | type)
MethodT = TypeVar("MethodT", bound=Callable[..., Any])

ONEWAY = "__liferaft_oneway__"
RAISES = "__liferaft_raises__"
IDEMPOTENT = "__liferaft_idempotent__"
ROLES = "__liferaft_roles__"
_STREAMS: Mapping[Any, bool] = {
    abc.Iterator: False,
    abc.Iterable: False,
    abc.Generator: False,
    abc.AsyncIterator: True,
    abc.AsyncIterable: True,
    abc.AsyncGenerator: True,
}
"""Maps each type that declares a stream to whether that stream is async."""


def oneway(method: MethodT) -> MethodT:
    """Mark a method that returns None as one-way: sent once, never answered, possibly lost."""
    setattr(method, ONEWAY, True)
    return method


def idempotent(method: MethodT) -> MethodT:
    """Mark a method that may be executed twice, so that it is repeated if the server restarts.

    Without this decorator, a call that was in progress during the restart raises `OutcomeUnknown`.
    """
    setattr(method, IDEMPOTENT, True)
    return method


def role(*names: str) -> Callable[[DecoratedT], DecoratedT]:
    """Allow a method, or all methods of a class, only for clients with one of these roles.

    The roles of a method replace those of its class. A client's token determines its roles. A
    server without tokens allows every call.
    """

    def mark(decorated: DecoratedT) -> DecoratedT:
        setattr(decorated, ROLES, frozenset(names))
        return decorated

    return mark


def raises(*exceptions: type[BaseException]) -> Callable[[DecoratedT], DecoratedT]:
    """Declare the exceptions of a method, or of all methods of a class.

    The client raises these exceptions as instances of the declared classes, with their attributes,
    `args`, text, cause and notes; `__init__` is not called. `remote_traceback` has the server's
    traceback. If the method raises a subclass of a declared exception, the client gets the nearest
    declared base class. Python's built-in exceptions keep their exact class.
    """

    def mark(decorated: DecoratedT) -> DecoratedT:
        earlier: tuple[type[BaseException], ...] = vars(decorated).get(RAISES, ())
        setattr(decorated, RAISES, (*earlier, *exceptions))
        return decorated

    return mark


class StreamType(typing.NamedTuple):
    """An annotation such as `AsyncIterator[int]`."""

    item: Any
    is_async: bool

    @staticmethod
    def of(hint: Any) -> "StreamType | None":
        """Return the stream type of an annotation, or None for any other annotation."""
        origin = typing.get_origin(hint) or hint
        if origin not in _STREAMS:
            return None
        arguments = typing.get_args(hint)
        return StreamType(arguments[0] if arguments else Any, _STREAMS[origin])


class ItemCodec:
    """The codec for the items of a stream parameter, or of the result if `parameter` is None."""

    def __init__(self, method: str, parameter: str | None, stream: StreamType) -> None:
        self.where = f"{method} -> return" if parameter is None else f"{method}({parameter})"
        self.is_async = stream.is_async
        self._method = method
        self._is_result = parameter is None
        self._codec = ValueCodec(stream.item)
        self.decode = self._codec.decode

    def encode(self, item: Any) -> msgspec.Raw:
        """Encode an item, unless it is encoded already; raises `TypeError` for an invalid one."""
        if type(item) is msgspec.Raw:
            return item
        try:
            return msgspec.Raw(encode(self._codec.pack(item)))
        except ENCODING_ERRORS as error:
            if self._is_result:
                text = f"{self._method} was executed, but yielded an invalid item: {error}"
                raise TypeError(text) from error
            text = f"{self.where}: an item: {error}; the method may have received earlier items"
            raise mark_as_call_error(InvalidArgument(text)) from error


class MethodSignature:
    """One method of an interface.

    `result_items` is set if the result is a stream. `argument_items` has the parameters that are
    streams, by position from 1. `result_walk` and `argument_walks` likewise identify the result and
    the parameters that contain references.
    """

    def __init__(
        self,
        *,
        name: str,
        text: str,
        signature: inspect.Signature,
        arguments: ArgumentsCodec,
        result: ResultCodec,
        is_async: bool,
        is_awaited: bool | None = None,
        function: Callable[..., Any],
        declared: Sequence[ExceptionCodec],
        result_items: ItemCodec | None = None,
        argument_items: Mapping[int, ItemCodec] | None = None,
        result_walk: Walk | None = None,
        argument_walks: Mapping[int, Walk] | None = None,
        roles: frozenset[str] = frozenset(),
        has_buffers: bool = False,
        returns_buffers: bool = False,
    ) -> None:
        self.result_walk = result_walk
        self.argument_walks = dict(argument_walks or {})
        self.has_references = bool(self.argument_walks) or result_walk is not None
        self.result_items = result_items
        self.argument_items = dict(argument_items or {})
        self.has_streams = bool(self.argument_items) or result_items is not None
        self.name = name
        self.text = text
        self.signature = signature
        self.arguments = arguments
        # Whether an argument may be a large buffer that is sent without a copy; see `wire.buffers`.
        self.has_buffers = has_buffers
        # Whether the result may be a large buffer.
        self.returns_buffers = returns_buffers
        self.result = result
        self.decode_result = result.decode
        self.is_async = is_async
        # Whether the call itself must be awaited. For a `def` method that returns an async
        # iterator, `is_async` is True but `is_awaited` is False.
        self.is_awaited = is_async if is_awaited is None else is_awaited
        self.is_oneway = hasattr(function, ONEWAY)
        self.is_idempotent = hasattr(function, IDEMPOTENT)
        self.roles: frozenset[str] = roles
        self.declared = tuple(declared)
        self.function = function
        parameters = tuple(signature.parameters.values())
        self.positional_count = sum(1 for p in parameters if p.kind is not p.KEYWORD_ONLY)
        self.keyword_only = tuple(p.name for p in parameters if p.kind is p.KEYWORD_ONLY)

    def flatten(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[Any, ...]:
        """Return the values of all parameters in order, including defaults.

        Raises `TypeError`, with Python's own message, if the arguments do not match the signature.
        """
        if not kwargs and not self.keyword_only and len(args) == self.positional_count:
            return args
        try:
            bound = self.signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self.name}() {error}") from None
        bound.apply_defaults()
        return tuple(bound.arguments.values())

    def walk_arguments(self, values: tuple[Any, ...], replace: Replace) -> tuple[Any, ...]:
        """Return the arguments with each reference replaced by the result of `replace`."""
        walked = list(values)
        for place, walk in self.argument_walks.items():
            walked[place - 1] = walk(values[place - 1], replace)
        return tuple(walked)

    def walk_result(self, value: Any, replace: Replace) -> Any:
        """Return the result with each reference replaced by the result of `replace`."""
        return value if self.result_walk is None else self.result_walk(value, replace)

    def prepare(self, method: Callable[..., Any], arguments: tuple[Any, ...]) -> Callable[[], Any]:
        """Return a function without parameters that calls `method` with these arguments."""
        if not self.keyword_only:
            return functools.partial(method, *arguments)
        names = self.keyword_only
        keywords = dict(zip(names, arguments[self.positional_count :], strict=True))
        return functools.partial(method, *arguments[: self.positional_count], **keywords)


class Interface:
    """The methods that a client may call on an object."""

    def __init__(self, name: str, cls: type, methods: Mapping[str, MethodSignature]) -> None:
        self.name = name
        self.cls = cls
        self.methods = dict(methods)
        self.is_function = False
        # For each method, the last function whose parameters passed `check_implementation`.
        self._checked: dict[str, object] = {}
        self.signatures = {method.name: method.text for method in self.methods.values()}

    @staticmethod
    def of(declaring: Any) -> "Interface":
        """Return the interface that a class declares; generic classes need their arguments.

        Raises `InterfaceError` with the location of the error.
        """
        return reflect(declaring)

    @staticmethod
    def of_target(target: ReferenceTarget) -> "Interface":
        """Return the interface of a referenced object. A function has the one method `call`."""
        interface = Interface.of(target.interface_class)
        interface.is_function = target.is_function
        return interface

    def __repr__(self) -> str:
        return f"<Interface {self.name}: {', '.join(self.methods)}>"

    def check_implementation(self, implementation: object) -> None:
        """Raise `InterfaceError` unless `implementation` has all methods, with these parameters."""
        for method in self.methods.values():
            where = f"{type(implementation).__name__}.{method.name}"
            found = getattr(implementation, method.name, None)
            if not callable(found):
                raise InterfaceError(f"{where} is missing: {self.name} declares {method.text}")
            if (reason := refusal_of(found)) is not None:
                raise InterfaceError(f"{where} {reason}")
            function = found.__func__ if inspect.ismethod(found) else None
            if function is not None and function is self._checked.get(method.name):
                continue
            try:
                signature = inspect.signature(found)
            except ValueError:
                continue  # A compiled method may have no signature.
            placeholders = (None,) * len(method.signature.parameters)
            try:
                method.prepare(signature.bind, placeholders)()
            except TypeError as error:
                raise InterfaceError(f"{where}: {error}; {self.name} has {method.text}") from error
            self._checked[method.name] = function


RecordType = (
    msgspec.inspect.StructType
    | msgspec.inspect.DataclassType
    | msgspec.inspect.TypedDictType
    | msgspec.inspect.NamedTupleType
)

PLAIN_NAMES: dict[type[msgspec.inspect.Type], str] = {
    msgspec.inspect.AnyType: "Any",
    msgspec.inspect.NoneType: "None",
    msgspec.inspect.BoolType: "bool",
    msgspec.inspect.IntType: "int",
    msgspec.inspect.FloatType: "float",
    msgspec.inspect.StrType: "str",
    msgspec.inspect.BytesType: "bytes",
    msgspec.inspect.ByteArrayType: "bytearray",
    msgspec.inspect.MemoryViewType: "memoryview",
    msgspec.inspect.DateTimeType: "datetime",
    msgspec.inspect.TimeType: "time",
    msgspec.inspect.DateType: "date",
    msgspec.inspect.TimeDeltaType: "timedelta",
    msgspec.inspect.UUIDType: "UUID",
    msgspec.inspect.DecimalType: "Decimal",
    msgspec.inspect.RawType: "Raw",
    msgspec.inspect.ExtType: "Ext",
    msgspec.inspect.CollectionType: "Collection",
    msgspec.inspect.ListType: "list",
    msgspec.inspect.SetType: "set",
    msgspec.inspect.FrozenSetType: "frozenset",
}
CONSTRAINTS = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz")


class TypeWriter:
    """Writes the types of one signature as text, and collects the classes in them.

    `write_target` writes the type of a reference: the methods of an interface, or the parameters
    and result of a function.
    """

    def __init__(self, write_target: "Callable[[TypeWriter, ReferenceTarget], str]") -> None:
        self._write_target = write_target
        self._public = PublicTypes()
        self._names: dict[Any, str] = {}
        self._definitions: dict[str, str] = {}

    def write(self, annotation: object) -> str:
        """Return `annotation` as text; raises `UnsupportedType` if it cannot be sent."""
        try:
            annotation = self._public.of(annotation)
            known = msgspec.inspect.type_info(annotation)
            # Build a decoder only to validate the annotation. It finds errors that `type_info`
            # misses, such as a constraint on a type that does not support it.
            msgspec.msgpack.Decoder(annotation)
        except (TypeError, ValueError, NameError, RecursionError) as error:
            raise UnsupportedType(str(error)) from error
        return self._text(known)

    def definitions(self) -> str:
        """Return the signature's ` where ...` clause, which defines its classes; "" if none."""
        if not self._definitions:
            return ""
        parts = [f"{name} = {body}" for name, body in sorted(self._definitions.items())]
        return " where " + ", ".join(parts)

    def _text(self, known: msgspec.inspect.Type) -> str:
        if isinstance(known, msgspec.inspect.Metadata):
            return self._text(known.type)
        if isinstance(known, msgspec.inspect.CustomType) and issubclass(known.cls, Marker):
            return self._reference(known.cls.target)
        if isinstance(known, msgspec.inspect.CustomType) and is_array_type(known.cls):
            return ARRAY_NAME
        for kind, write in _WRITERS:
            if isinstance(known, kind):
                return write(self, known) + _constraints(known)
        raise UnsupportedType(f"{known} cannot be sent")

    def _reference(self, target: ReferenceTarget) -> str:
        if target.is_function:
            return self._write_target(self, target)
        cls = target.interface_class
        try:
            return f"Ref[{self._named(cls, lambda: self._write_target(self, target))}]"
        except InterfaceError as error:
            reason = str(error).partition("\n")[0]
            text = f"{unsupported_text(cls)}. It cannot be passed by reference either: {reason}"
            raise UnsupportedType(text) from error

    def _plain(self, known: Any) -> str:
        name = PLAIN_NAMES[type(known)]
        if not isinstance(known, msgspec.inspect.CollectionType):
            return name
        return f"{name}[{self._text(known.item_type)}]"

    def _tuple(self, known: Any) -> str:
        items = ", ".join(self._text(item) for item in known.item_types)
        return f"tuple[{items or '()'}]"

    def _any_tuple(self, known: Any) -> str:
        return f"tuple[{self._text(known.item_type)}, ...]"

    def _dict(self, known: Any) -> str:
        return f"dict[{self._text(known.key_type)}, {self._text(known.value_type)}]"

    def _union(self, known: Any) -> str:
        # Sorted, so that `int | None` and `None | int` have the same text.
        return " | ".join(sorted(self._text(member) for member in known.types))

    def _literal(self, known: Any) -> str:
        return f"Literal[{', '.join(sorted(map(repr, known.values)))}]"

    def _enum(self, known: Any) -> str:
        members: list[enum.Enum] = list(known.cls)
        values = ", ".join(f"{member.name}={member.value!r}" for member in members)
        return self._named(known.cls, lambda: f"{{{values}}}")

    def _record(self, known: Any) -> str:
        return self._named(known.cls, lambda: self._fields(known))

    def _fields(self, known: Any) -> str:
        fields = [
            f"{field.encode_name}: {self._text(field.type)}" + ("" if field.required else " = ...")
            for field in known.fields
        ]
        if getattr(known, "tag", None) is not None:
            fields.insert(0, f"{known.tag_field}: {known.tag!r}")
        if isinstance(known, msgspec.inspect.NamedTupleType) or getattr(known, "array_like", False):
            return f"({', '.join(fields)})"
        return f"{{{', '.join(fields)}}}"

    def _named(self, cls: Any, write_body: Callable[[], str]) -> str:
        if cls in self._names:
            return self._names[cls]
        name = class_name(cls)
        taken = sum(1 for other in self._names.values() if other.partition("~")[0] == name)
        if taken:
            name = f"{name}~{taken + 1}"
        # Store the name before writing the fields, because a field may refer to its own class.
        self._names[cls] = name
        self._definitions[name] = write_body()
        return name


def _constraints(known: msgspec.inspect.Type) -> str:
    found = [
        f"{name}={value!r}"
        for name in CONSTRAINTS
        if (value := getattr(known, name, None)) is not None
    ]
    return f"({', '.join(found)})" if found else ""


_WRITERS: tuple[tuple[Any, Callable[[TypeWriter, Any], str]], ...] = (
    (RecordType, TypeWriter._record),  # noqa: SLF001 - the class's own table
    (msgspec.inspect.EnumType, TypeWriter._enum),  # noqa: SLF001
    (msgspec.inspect.UnionType, TypeWriter._union),  # noqa: SLF001
    (msgspec.inspect.LiteralType, TypeWriter._literal),  # noqa: SLF001
    (msgspec.inspect.TupleType, TypeWriter._tuple),  # noqa: SLF001
    (msgspec.inspect.VarTupleType, TypeWriter._any_tuple),  # noqa: SLF001
    (msgspec.inspect.DictType, TypeWriter._dict),  # noqa: SLF001
    (tuple(PLAIN_NAMES), TypeWriter._plain),  # noqa: SLF001
)


def reflect(declaring: Any) -> Interface:
    """Return the interface that a class, or a generic class with arguments, declares."""
    origin = typing.get_origin(declaring)
    if isinstance(origin, type):
        return _reflect(origin, typing.get_args(declaring))
    if not isinstance(declaring, type):
        raise InterfaceError(f"{declaring!r} is not a class: pass a class as the interface")
    return _reflect(declaring, ())


@functools.lru_cache(maxsize=CACHED_CLASSES_MAX)
def _reflect(cls: type, arguments: tuple[Any, ...]) -> Interface:
    methods = {
        name: reflect_method(cls, name, found) for name, found in methods_of(cls, arguments).items()
    }
    if not methods:
        raise InterfaceError(f"{cls.__name__} has no public methods: an interface needs one")
    return Interface(cls.__name__, cls, methods)


def reflect_method(cls: type, name: str, found: Method) -> MethodSignature:
    """Return the signature and the codecs of one method; raises `InterfaceError`."""
    where, function = f"{cls.__name__}.{name}", found.function
    hints = found.hints
    parameters = _parameters(where, function, hints)
    if "return" not in hints:
        raise InterfaceError(f"{where}: the return type is not annotated")
    # Build the signature text before the codecs. Both steps reject unsupported types, but only this
    # step names the parameter in its error.
    writer = TypeWriter(_write_target)
    text = _method_text(where, name, parameters, hints["return"], writer) + writer.definitions()
    result_items, argument_items = _streams(where, parameters, hints["return"])
    result_walk, argument_walks = _references(parameters, hints["return"])
    is_async = found.is_async
    _check_streams(where, function, result_items, argument_items, is_async=is_async)
    if (result_items or argument_items) and (result_walk or argument_walks):
        raise InterfaceError(f"{where} has both a stream and a reference: use two methods")
    is_oneway = hasattr(function, ONEWAY)
    if is_oneway and (argument_items or argument_walks or hints["return"] is not type(None)):
        result = _write(f"{where} -> return", TypeWriter(_write_target), hints["return"])
        raise InterfaceError(
            f"{where} is one-way: it must return None, not {result}, and take no stream or"
            " reference"
        )
    hints_sent = [
        type(None) if place in argument_items else replace_references(hint, _as_number)
        for place, (_, hint) in enumerate(parameters, 1)
    ]
    arguments = ArgumentsCodec(where, [p.name for p, _ in parameters], hints_sent)
    returned = ResultCodec(
        where, None if result_items else replace_references(hints["return"], _as_number)
    )
    return MethodSignature(
        name=name,
        text=f"oneway {text}" if is_oneway else text,
        signature=inspect.Signature(
            [parameter.replace(annotation=hint) for parameter, hint in parameters],
            return_annotation=hints["return"],
        ),
        arguments=arguments,
        result=returned,
        is_async=is_async or (result_items is not None and result_items.is_async),
        is_awaited=is_async,
        function=function,
        declared=_declared(cls, where, function, [*arguments.classes, *returned.classes]),
        result_items=result_items,
        argument_items=argument_items,
        result_walk=result_walk,
        argument_walks=argument_walks,
        roles=_roles(cls, function),
        has_buffers=any(map(may_be_large, hints_sent)),
        returns_buffers=may_be_large(hints["return"]),
    )


def _roles(cls: type, function: Callable[..., Any]) -> frozenset[str]:
    """Return the roles that a method requires, falling back to its class and base classes."""
    for owner in (function, *cls.__mro__):
        found: frozenset[str] | None = vars(owner).get(ROLES)
        if found is not None:
            return found
    return frozenset()


def _as_number(_: ReferenceTarget) -> Any:
    """Return the type of a reference on the wire."""
    return int


def _as_marker(target: ReferenceTarget) -> Any:
    return target.marker


def _references(
    parameters: Sequence[tuple[inspect.Parameter, Any]], result: Any
) -> tuple[Walk | None, dict[int, Walk]]:
    """Return functions that find the references in the result and in the parameters."""
    argument_walks = {
        place: walk
        for place, (_, hint) in enumerate(parameters, 1)
        if (walk := walk_of(hint)) is not None
    }
    return walk_of(result), argument_walks


def _write_target(writer: TypeWriter, target: ReferenceTarget) -> str:
    """Return the methods of a referenced interface, or the signature of a function, as text."""
    texts = []
    for name, found in methods_of(target.interface_class).items():
        where, function = f"{target.name}.{name}", found.function
        hints = found.hints
        parameters = _parameters(where, function, hints)
        if "return" not in hints:
            raise InterfaceError(f"{where}: the return type is not annotated")
        text = _method_text(where, name, parameters, hints["return"], writer)
        texts.append(f"oneway {text}" if hasattr(function, ONEWAY) else text)
    if target.is_function:
        return f"Callable{texts[0].removeprefix('call')}"
    return f"{{{'; '.join(texts)}}}"


def _method_text(
    where: str,
    name: str,
    parameters: Sequence[tuple[inspect.Parameter, Any]],
    result: Any,
    writer: TypeWriter,
) -> str:
    written = []
    for parameter, hint in parameters:
        location, default = f"{where}({parameter.name})", parameter.default
        annotation = _Text(_write(location, writer, hint))
        if default is not parameter.empty:
            default = _Text(_default_text(location, public_value(default, hint)))
        written.append(parameter.replace(annotation=annotation, default=default))
    return f"{name}{inspect.Signature(written)} -> {_write(f'{where} -> return', writer, result)}"


def _streams(
    where: str, parameters: Sequence[tuple[inspect.Parameter, Any]], result: Any
) -> tuple[ItemCodec | None, dict[int, ItemCodec]]:
    """Return the codecs of the result and of the parameters that are streams."""
    returned = StreamType.of(result)
    argument_items = {
        place: ItemCodec(where, parameter.name, stream)
        for place, (parameter, hint) in enumerate(parameters, 1)
        if (stream := StreamType.of(hint)) is not None
    }
    return returned and ItemCodec(where, None, returned), argument_items


def _check_streams(
    where: str,
    function: Callable[..., Any],
    result_items: ItemCodec | None,
    argument_items: Mapping[int, ItemCodec],
    *,
    is_async: bool,
) -> None:
    """Raise `InterfaceError` if a method mixes blocking and async iterators."""
    is_generator = inspect.isasyncgenfunction(function) or inspect.isgeneratorfunction(function)
    if is_generator and result_items is None:
        raise InterfaceError(f"{where} is a generator: annotate its result as an iterator")
    is_nonblocking = is_async or (result_items is not None and result_items.is_async)
    for items in (*argument_items.values(), *((result_items,) if result_items else ())):
        if items.is_async != is_nonblocking:
            how, wanted = (
                ("is awaited", "AsyncIterator") if is_nonblocking else ("blocks", "Iterator")
            )
            raise InterfaceError(f"{items.where}: this method {how}: annotate it {wanted}[...]")


def _parameters(
    where: str, function: Callable[..., Any], hints: Mapping[str, Any]
) -> list[tuple[inspect.Parameter, Any]]:
    """Return the parameters without `self`, each with its resolved annotation."""
    found = list(inspect.signature(function).parameters.values())
    if not found or found[0].kind in (found[0].VAR_KEYWORD, found[0].KEYWORD_ONLY):
        raise InterfaceError(f"{where} has no self parameter")
    if found[0].kind is found[0].VAR_POSITIONAL:
        raise InterfaceError(
            f"{where}(*{found[0].name}): declare each parameter by name; if a decorator hides"
            " them, it must use functools.wraps"
        )
    for parameter in found[1:]:
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            stars = "*" if parameter.kind is parameter.VAR_POSITIONAL else "**"
            raise InterfaceError(
                f"{where}({stars}{parameter.name}): variable arguments are not supported: use a"
                " list or a dictionary"
            )
        if parameter.name not in hints:
            raise InterfaceError(f"{where}({parameter.name}): the parameter is not annotated")
    return [(parameter, hints[parameter.name]) for parameter in found[1:]]


def _write(where: str, writer: TypeWriter, hint: Any) -> str:
    if isinstance(hint, TypeVar) or getattr(hint, "__parameters__", None):
        raise InterfaceError(
            f"{where}: {hint} has an unbound type variable: give the interface its type arguments,"
            " as in Store[int]"
        )
    stream = StreamType.of(hint)
    try:
        if stream is not None:
            return f"Iterator[{writer.write(stream.item)}]"
        return writer.write(replace_references(hint, _as_marker))
    except (UnsupportedType, TypeError) as error:
        raise InterfaceError(f"{where}: {error}") from error


class _Text:
    """Text that `inspect.Signature` prints without quotes."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text


def _default_text(where: str, default: object) -> str:
    """Return a default value as text.

    Avoids the repr of objects, which may contain a memory address.
    """
    if type(default) in (type(None), bool, int, float, str, bytes):
        return repr(default)
    try:
        return msgspec.json.encode(default, order="deterministic").decode()
    except (TypeError, ValueError, OverflowError) as error:
        raise InterfaceError(f"{where}: the default cannot be sent: {error}") from error


def _declared(
    cls: type, where: str, function: Callable[..., Any], known: Sequence[type]
) -> list[ExceptionCodec]:
    """Return codecs for the exceptions declared on the method, its class or a base class."""
    found: list[type[BaseException]] = list(vars(function).get(RAISES, ()))
    for owner in cls.__mro__:
        found += vars(owner).get(RAISES, ())
    codecs: dict[str, ExceptionCodec] = {}
    for exception in dict.fromkeys(found):
        if exception.__name__ in codecs:
            raise InterfaceError(f"{where} declares two exceptions named {exception.__name__}")
        fields = _exception_fields(where, exception)
        classes = [*known, *_constructor_classes(exception)]
        codecs[exception.__name__] = ExceptionCodec(exception, fields, classes)
    return list(codecs.values())


def _constructor_classes(exception: type[BaseException]) -> list[type]:
    """Return the supported classes in the annotations of an exception's `__init__` methods.

    Most exceptions store these parameters in attributes that are not annotated.
    """
    found: list[type] = []
    for owner in exception.__mro__:
        # Ignore annotations that cannot be resolved or sent. If an attribute later has such a
        # value, the client gets a substitute value, and a note on the exception explains that.
        with contextlib.suppress(NameError, TypeError):
            for hint in typing.get_type_hints(vars(owner).get("__init__")).values():
                with contextlib.suppress(UnsupportedType):
                    found += ValueCodec(hint).classes
    return found


def _exception_fields(where: str, exception: Any) -> dict[str, Any]:
    if not (isinstance(exception, type) and issubclass(exception, Exception)):
        raise InterfaceError(
            f"{where} declares {exception!r}, which is not a subclass of Exception"
        )
    hints: dict[str, Any] = {}
    for owner in reversed(exception.__mro__):
        for name, hint in getattr(owner, "__annotations__", {}).items():
            single = type("Single", (), {"__annotations__": {name: hint}})
            names = {**vars(owner), **getattr(inspect.getmodule(owner), "__dict__", {})}
            # The annotation may use a name that is imported only under `TYPE_CHECKING`. In that
            # case, treat the attribute as unannotated.
            with contextlib.suppress(NameError, AttributeError, TypeError):
                hints |= typing.get_type_hints(single, names, include_extras=True)
    fields = {
        name: hint
        for name, hint in hints.items()
        if not name.startswith("_") and typing.get_origin(hint) is not typing.ClassVar
    }
    for name, hint in fields.items():
        if walk_of(hint) is not None:
            raise InterfaceError(
                f"{where} raises {exception.__name__}.{name}: an exception cannot contain a"
                " reference"
            )
        _write(f"{where} raises {exception.__name__}.{name}", TypeWriter(_write_target), hint)
    return fields
