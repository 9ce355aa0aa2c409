"""Finds the methods of an interface class, and refuses public members that cannot be served.

A method need not be a plain function. A method may be decorated, cached, compiled, or made by
`functools.partial`. `methods_of` returns the same kind of `Method` for all of them. A property is
one method, or two if it has a setter.
"""

import contextlib
import functools
import inspect
import types
import typing
from collections import abc
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from liferaft.errors import InterfaceError
from liferaft.rpc.wire.generics import (
    Bindings,
    annotations_of,
    bindings_by_class,
    hints_of,
    is_alias,
    signature_of,
    substitute,
)

SPECIAL_METHODS: Final = frozenset(
    f"__{name}__"
    for name in (
        "call",
        "bool",
        "len",
        "contains",
        "getitem",
        "setitem",
        "delitem",
        "iter",
        "aiter",
    )
)
"""The special ("dunder") methods that clients can call, despite their leading underscores."""

UPGRADE_METHOD: Final = "liferaft_upgrade"
"""The name of the method that a node calls when a replicated class is upgraded to a higher version.
Clients cannot call this method."""

METRICS_METHOD: Final = "liferaft_metrics"
"""The name of the method that returns the gauges of a replicated class. Clients cannot call it."""

SETTER_MARK: Final = "="
"""The setter of the property `size` is the method "size=" on the wire."""

SELF: Final = inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)
AWAITABLES: Final = (abc.Awaitable, abc.Coroutine)

_LEAVE_OUT: Final = "or use a Protocol without it as the interface"
_NO_BLOCKS: Final = (
    "the server could not end the block of a client that has crashed. Do the work of the block in"
    f" one method, {_LEAVE_OUT}"
)
_BINARY: Final = "add sub mul matmul truediv floordiv mod divmod pow lshift rshift and or xor"
_UNARY: Final = "neg pos abs invert int float complex index round trunc floor ceil bytes reversed"
_REFUSED_NAMES: Final = {
    **dict.fromkeys(
        [f"__{prefix}{name}__" for name in _BINARY.split() for prefix in ("", "r", "i")]
        + [f"__{name}__" for name in _UNARY.split()],
        f"is an operator, which cannot be served: write a method with a name, {_LEAVE_OUT}",
    ),
    **dict.fromkeys(
        ("__enter__", "__exit__", "__aenter__", "__aexit__"),
        f"makes the class a context manager, which cannot be served: {_NO_BLOCKS}",
    ),
    **dict.fromkeys(
        ("__next__", "__anext__"),
        f"cannot be served: write a method that returns an iterator, {_LEAVE_OUT}",
    ),
    "__await__": f"cannot be served: write an `async def` method, {_LEAVE_OUT}",
}
_NOT_INTERFACES: Final = (object, typing.Protocol, typing.Generic)
_OWNER: Final = "__liferaft_owner__"
_PARTIALS: Final = (functools.partial, functools.partialmethod)


class Method(NamedTuple):
    """A method of an interface class."""

    function: Callable[..., Any]
    """A function with the method's signature (including `self`), its docstring, and the attributes
    that decorators such as `idempotent` have set."""
    hints: dict[str, Any]
    """The resolved annotations. For an awaitable result, "return" is the awaited type."""
    is_async: bool
    is_property: bool = False


def _public_members(cls: type) -> dict[str, type]:
    """Return the class that defines each public name; the names of base classes come first."""
    return {
        name: owner
        for owner in reversed(cls.__mro__)
        if owner not in _NOT_INTERFACES
        for name in vars(owner)
        if not name.startswith("_") or name in SPECIAL_METHODS or name in _REFUSED_NAMES
    }


def is_public(name: str) -> bool:
    """Return whether an interface can have a method with this name."""
    is_private = name.startswith("_") and name not in SPECIAL_METHODS
    return not is_private and name not in (UPGRADE_METHOD, METRICS_METHOD)


def has_methods(cls: type) -> bool:
    """Return whether a class has a public method with an annotated result."""
    members = (vars(owner)[name] for name, owner in _public_members(cls).items())
    return any(
        _has_result(member.fget if isinstance(member, property) else member)
        for member in members
        if not isinstance(member, staticmethod | classmethod)
    )


def _has_result(function: object) -> bool:
    return "return" in annotations_of(layers_of(function)[-1])


def methods_of(cls: type, arguments: tuple[Any, ...] = ()) -> dict[str, Method]:
    """Return the public methods of `cls[arguments]`; raises `InterfaceError`."""
    _refuse_protocol_attributes(cls)
    bindings = bindings_by_class(cls, arguments)
    methods: dict[str, Method] = {}
    refusals: list[str] = []
    for name, owner in _public_members(cls).items():
        where, member = f"{cls.__name__}.{name}", vars(owner)[name]
        if _is_data(member) or name in (UPGRADE_METHOD, METRICS_METHOD):
            continue
        if isinstance(member, property):
            methods |= _read_property(where, name, member, owner, bindings.get(owner, {}))
        elif (reason := _REFUSED_NAMES.get(name) or refusal_of(member)) is not None:
            refusals.append(f"{where} {reason}")
        elif not refusals:
            member = first_overload(owner, name, member)
            methods[name] = _read_method(where, member, owner, bindings.get(owner, {}))
    if refusals:
        raise InterfaceError("\n".join(refusals))
    return methods


def method_of(cls: type, name: str) -> Method:
    """Return one method of `cls`, which may be private; raises `InterfaceError`."""
    where = f"{cls.__name__}.{name}"
    owner = next((each for each in cls.__mro__ if name in vars(each)), None)
    if owner is None or not callable(vars(owner)[name]):
        raise InterfaceError(f"there is no method {where}")
    return _read_method(where, vars(owner)[name], owner, bindings_by_class(cls, ()).get(owner, {}))


def declared_method(
    parameters: Sequence[inspect.Parameter], result: Any, *, is_async: bool
) -> Callable[..., Any]:
    """Return a method that has only a signature; raises `ValueError` for invalid parameters."""

    def blocking(self: object, /, *_args: object, **_kwargs: object) -> Any:
        name = type(self).__name__
        raise NotImplementedError(
            f"{name} is an interface: connect to a server to call its methods"
        )

    async def awaited(self: object, /, *_args: object, **_kwargs: object) -> Any:
        blocking(self)

    function = awaited if is_async else blocking
    vars(function)["__signature__"] = inspect.Signature(
        [SELF, *parameters], return_annotation=result
    )
    function.__annotations__ = {each.name: each.annotation for each in parameters} | {
        "return": result
    }
    return function


def _is_data(member: object) -> bool:
    """Return whether a member is a constant, a nested class, a type alias or a slot."""
    if isinstance(member, type | types.MemberDescriptorType | typing.NewType):
        return True
    is_type = is_alias(member) or typing.get_origin(member) is not None
    return is_type or not (callable(member) or hasattr(type(member), "__get__"))


def _refuse_protocol_attributes(cls: type) -> None:
    # The attributes of an ordinary class are its internal state and can be ignored. A Protocol
    # promises its attributes to clients, and a stub cannot provide them.
    if typing.Protocol not in typing.cast("tuple[object, ...]", cls.__bases__):
        return
    for owner in cls.__mro__:
        for name in annotations_of(owner):
            if not name.startswith("_"):
                raise InterfaceError(
                    f"{cls.__name__}.{name} is an attribute, which a stub cannot have: declare it"
                    " as a property"
                )


def refusal_of(member: object) -> str | None:
    """Return why a member of a class cannot be served, or None if it can."""
    is_callable = callable(member) or isinstance(member, functools.partialmethod)
    if not is_callable or isinstance(member, staticmethod):
        return (
            f"is a {type(member).__name__}, and a stub has only instance methods and"
            f" properties: write a plain method, {_LEAVE_OUT}"
        )
    for layer in layers_of(member):
        # Detect `@contextmanager` and `@asynccontextmanager`. They keep the generator's `Iterator`
        # annotation, so the method would be mistaken for a stream.
        code = getattr(layer, "__code__", None)
        is_of_contextlib = getattr(layer, "__globals__", None) is vars(contextlib)
        if is_of_contextlib and code is not None and "contextmanager." in code.co_qualname:
            return f"is a context manager, which cannot be served: {_NO_BLOCKS}"
    return None


def layers_of(member: Any) -> list[Any]:
    """Return a callable and the callables that it wraps, from the outside in."""
    layers = [member]
    while True:
        last = layers[-1]
        inner = last.func if isinstance(last, _PARTIALS) else getattr(last, "__wrapped__", None)
        if inner is None or any(inner is layer for layer in layers):
            return layers
        layers.append(inner)


def first_overload(owner: type, name: str, member: Any) -> Any:
    """Return the first overload of a method, or the method itself if it has none."""
    return overloads_of(owner, name, member)[0]


def overloads_of(owner: type, name: str, member: Any) -> list[Any]:
    """Return the overloads of a method, or only the method itself if it has none."""
    # An overloaded method of a Protocol has no implementation to pass to `get_overloads`. That
    # function reads only `__module__` and `__qualname__`, so pass an object with these attributes.
    named: Any = types.SimpleNamespace(
        __module__=owner.__module__, __qualname__=f"{owner.__qualname__}.{name}"
    )
    overloads = typing.get_overloads(named)
    # `typing` also returns the overloads of earlier classes of this name. Recognize them by their
    # file (each cell of a notebook is a file), or because they were found for another class.
    last: Any = overloads[-1] if overloads and member.__module__ == "typing" else member
    own = [
        each
        for each in overloads
        if _file_of(each) == _file_of(last) and vars(each).setdefault(_OWNER, owner) is owner
    ]
    return own or [last]


def _file_of(function: object) -> str:
    return getattr(getattr(layers_of(function)[-1], "__code__", None), "co_filename", "")


def _read_property(
    where: str, name: str, member: property, owner: type, bindings: Bindings
) -> dict[str, Method]:
    if not _has_result(member.fget):
        raise InterfaceError(
            f"{where} is a property without a result type: annotate it, {_LEAVE_OUT}"
        )
    getter = _read_method(where, member.fget, owner, bindings)._replace(is_property=True)
    if member.fset is None:
        return {name: getter}
    setter = _read_method(where, member.fset, owner, bindings)
    # A setter needs no annotations, because it takes what the getter returns.
    hints = dict.fromkeys(signature_of(setter.function).parameters, getter.hints["return"])
    hints |= setter.hints | {"return": type(None)}
    return {name: getter, name + SETTER_MARK: setter._replace(hints=hints, is_property=True)}


def _read_method(where: str, member: Any, owner: type, bindings: Bindings) -> Method:
    layers = layers_of(member)
    if not hasattr(layers[-1], "__name__"):
        layers += layers_of(type(layers[-1]).__call__)
    annotated = next((e for e in layers if _has_annotations(e)), layers[-1])
    try:
        hints = hints_of(annotated, owner=owner)
    except (NameError, TypeError) as error:
        raise InterfaceError(f"{where}: an annotation cannot be resolved: {error}") from error
    hints = {name: substitute(hint, bindings) for name, hint in hints.items()}
    is_async = any(map(inspect.iscoroutinefunction, layers))
    if typing.get_origin(hints.get("return")) in AWAITABLES:
        result = typing.get_args(hints["return"])[-1]
        is_async, hints["return"] = True, type(None) if result is None else result
    function = member if inspect.isfunction(member) else _as_function(where, layers, annotated)
    return Method(function, hints, is_async)


def _has_annotations(layer: object) -> bool:
    # A layer without `__name__` is a callable instance. Its annotations describe its attributes,
    # not its parameters.
    return hasattr(layer, "__name__") and bool(annotations_of(layer))


def _as_function(where: str, layers: Sequence[Any], annotated: Any) -> Callable[..., Any]:
    """Represent any callable as a plain function with its signature and decorator attributes."""
    member = layers[0]
    # Compute the signature of the bound method. None is a placeholder for `self`.
    bound = member
    if isinstance(member, functools.partialmethod):
        bound = functools.partial(member.func, None, *member.args, **member.keywords)
    elif hasattr(type(member), "__get__") and not isinstance(
        member, functools.partial | types.MethodType
    ):
        bound = functools.partial(member, None)
    try:
        signature = signature_of(bound)
    except (TypeError, ValueError) as error:
        raise InterfaceError(
            f"{where} has no signature that Python can read: declare the method in a Protocol, and"
            " use that as the interface"
        ) from error

    def function(self: object, /, *args: Any, **kwargs: Any) -> Any:
        return getattr(self, where.rpartition(".")[2])(*args, **kwargs)

    for layer in reversed(layers):
        marks = getattr(layer, "__dict__", {}).items()
        vars(function).update({n: mark for n, mark in marks if n.startswith("__liferaft_")})
    if "self" in signature.parameters:
        raise InterfaceError(f"{where} does not receive `self`: use functools.partialmethod")
    parameters = [SELF, *signature.parameters.values()]
    vars(function)["__signature__"] = signature.replace(parameters=parameters)
    function.__doc__ = annotated.__doc__
    return function
