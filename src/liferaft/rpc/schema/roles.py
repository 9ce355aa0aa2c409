"""Finds the roles that a method requires, wherever `@liferaft.role` stands.

A role may stand on a method or a class, in an interface or its implementation, in a base class or a
mixin. Only the decorator of a method can replace a role. If several others apply to one method, a
client needs a role that all of them name. No roles mean that every client may call the method.
"""

import contextlib
import functools
import gc
import inspect
from collections.abc import Iterable
from types import FunctionType, ModuleType
from typing import Any, Final, cast

from liferaft.errors import InterfaceError
from liferaft.rpc.schema.members import (
    SETTER_MARK,
    Refusals,
    has_methods,
    is_public,
    layers_of,
    overloads_of,
)
from liferaft.rpc.schema.reference_types import CACHED_CLASSES_MAX

ROLES: Final = "__liferaft_roles__"

HELD_DEPTH_MAX: Final = 4
"""The objects and containers between two callables through which `_held_marks` looks. Without a
limit, a logger in a closure would lead to the roles of unrelated classes."""


class Roles(frozenset[str]):
    """The value of `ROLES`. It has its own class, so that `_held_marks` recognizes it anywhere."""


_WRITTEN: Final = "_abc_liferaft_roles"
"""The attribute of a class that lists the roles on the methods in its body, each with the names
that the body had defined before. With this prefix, `typing` does not count the attribute among the
members of a Protocol."""


def mark_roles(decorated: object, names: Iterable[str]) -> None:
    """Put roles on a function or a class."""
    roles = Roles(names)
    setattr(decorated, ROLES, roles)
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_flags & inspect.CO_OPTIMIZED:  # a function
        frame = frame.f_back
    if frame is not None and "__qualname__" in frame.f_locals and not inspect.isclass(decorated):
        written = frame.f_locals.setdefault(_WRITTEN, [])
        written.append((roles, frozenset(frame.f_locals)))


@functools.lru_cache(maxsize=16 * CACHED_CLASSES_MAX)
def roles_in(cls: type, name: str) -> frozenset[str]:
    """Return the roles that a class requires for a method; raises `InterfaceError`."""
    attribute = name.removesuffix(SETTER_MARK)
    defining = [each for each in cls.__mro__ if attribute in vars(each)]
    marks = {each: _mark_in(each, name) for each in defining}
    on_methods = {each: mark for each, mark in marks.items() if mark is not None}
    if defining and defining[0] in on_methods:
        return on_methods[defining[0]]
    # The role of a mixin is for its own methods, unless it has none, or no other role applies.
    marked = [each for each in cls.__mro__ if ROLES in vars(each)]
    related = [e for e in marked if not (set(e.__mro__).isdisjoint(defining) and has_methods(e))]
    classes = related if related or on_methods else marked
    found = [mark for each, mark in on_methods.items() if not _has_subclass(each, on_methods)]
    found += [
        vars(each)[ROLES]
        for each in classes
        if each not in on_methods and not _has_subclass(each, [*classes, *on_methods])
    ]
    # The role of a subclass cannot open a method of its base.
    bases = [base for base in cls.__bases__ if not set(base.__mro__).isdisjoint(defining)]
    inherited = [roles_in(base, name) for base in bases if not _has_subclass(base, bases)]
    found += [roles for roles in inherited if roles]
    if cls in defining:
        _refuse_lost_roles(cls)
        member = _member_in(cls, name)
        found += _hidden_marks(member)
        if not _is_defined_as(member, f"{cls.__qualname__}.{attribute}"):
            found += _held_marks(layers_of(member)[-1])
    if not found and name != attribute:
        return roles_in(cls, attribute)  # A client that may not read a property may not set it.
    return common_roles(f"{cls.__name__}.{attribute}", found)


def roles_on(function: object) -> frozenset[str]:
    """Return the roles that any callable requires; raises `InterfaceError`."""
    if (mark := _mark_of(function)) is not None:
        return mark
    found = _hidden_marks(function)
    for layer in layers_of(function):
        if inspect.ismethod(layer):
            cls = class_of(layer.__self__)
            # A decorator without `functools.wraps` changes the name of a method.
            names = [
                n for c in cls.__mro__ for n, each in vars(c).items() if each is layer.__func__
            ]
            found += [
                roles_in(cls, each)
                for each in filter(is_public, names or [getattr(layer, "__name__", "_")])
            ]
        elif not inspect.isroutine(layer):
            found.append(roles_in(class_of(layer), "__call__"))
    return common_roles(getattr(function, "__qualname__", "a function"), found)


def class_of(implementation: object) -> type:
    """Return the class that has the methods of an object, which may itself be a class."""
    cls: type = type(implementation)
    return cast("type", implementation) if issubclass(cls, type) else cls


def common_roles(where: str, required: Iterable[frozenset[str]]) -> frozenset[str]:
    """Return the roles that meet all requirements; raises `InterfaceError` if no role does."""
    limits = [each for each in dict.fromkeys(required) if each]
    common = frozenset.intersection(*limits) if limits else frozenset()
    if limits and not common:
        named = ", and also ".join(" or ".join(sorted(each)) for each in limits)
        raise InterfaceError(
            f"{where} needs the role {named}: give the method its own @liferaft.role, or let"
            " the decorators share a role"
        )
    return common


@functools.lru_cache(maxsize=CACHED_CLASSES_MAX)
def refuse_private_roles(cls: type) -> None:
    """Raise `InterfaceError` if a method that no client can call has a role."""
    members = [(owner, *each) for owner in cls.__mro__ for each in vars(owner).items()]
    public = {id(member) for _, name, member in members if is_public(name)}
    refusals = Refusals()
    for owner, name, member in members:
        is_method = hasattr(type(member), "__get__")
        if is_method and id(member) not in public and _mark_in(owner, name):
            refusals.lines.append(
                f"{owner.__name__}.{name} has a role, but only the calls of clients are"
                " checked: move @liferaft.role to the public methods that use this one"
            )
    refusals.raise_if_any()


def _has_subclass(cls: type, others: Iterable[type]) -> bool:
    # `issubclass` refuses a Protocol.
    return any(cls in each.__mro__[1:] for each in others)


def _member_in(owner: type, name: str) -> Any:
    member = vars(owner)[name.removesuffix(SETTER_MARK)]
    if isinstance(member, property):
        return member.fset if name.endswith(SETTER_MARK) else member.fget
    return member


def _mark_in(owner: type, name: str) -> frozenset[str] | None:
    """Return the roles on a method that `owner` itself defines, None without the decorator."""
    member = _member_in(owner, name)
    forms = [member, *overloads_of(owner, name, member)]
    marks = [mark for mark in map(_mark_of, forms) if mark is not None]
    return common_roles(f"{owner.__name__}.{name}", marks) if marks else None


def _mark_of(member: object) -> frozenset[str] | None:
    """Return the outermost roles of a function and of those that it wraps."""
    for layer in layers_of(member):
        if ROLES in (attributes := getattr(layer, "__dict__", {})):
            return frozenset(attributes[ROLES])
    return None


def _hidden_marks(member: object) -> list[frozenset[str]]:
    """Return the roles of the functions that the decorators of a function hold.

    That is the function itself if they do not use `functools.wraps`, but it may also be a helper.
    So its roles never replace others.
    """
    marks: list[frozenset[str]] = []
    layers = layers_of(member)
    for layer in layers:  # The list grows meanwhile.
        attributes: dict[str, Any] = getattr(layer, "__dict__", {})
        if ROLES in attributes:
            marks.append(attributes[ROLES])
            continue
        held = list(attributes.values())
        for cell in layer.__closure__ or () if inspect.isfunction(layer) else ():
            with contextlib.suppress(ValueError):  # The variable has no value yet.
                held.append(cell.cell_contents)
        # `isinstance` would evaluate a lazy proxy, such as Django's settings.
        layers += [each for each in held if type(each) is FunctionType and each not in layers]
    return marks


def _is_defined_as(member: object, qualified_name: str) -> bool:
    """Return whether a member shows the function of its `def`, as `functools.wraps` does."""
    # Read the name from the code, because some decorators copy only the names.
    innermost = layers_of(member)[-1]
    return type(innermost) is FunctionType and innermost.__code__.co_qualname == qualified_name


@functools.lru_cache(maxsize=CACHED_CLASSES_MAX)
def _refuse_lost_roles(owner: type) -> None:
    """Raise `InterfaceError` if a method does not show the role that stands above its `def`."""
    for roles, earlier in vars(owner).get(_WRITTEN, ()):
        name = next((each for each in vars(owner) if each not in earlier), "")
        forms = [vars(owner).get(name)]
        # A setter and an overload repeat a name.
        for other, member in vars(owner).items():
            if issubclass(type(member), property) and (other in earlier or other == name):
                forms += [member.fget, member.fset, member.fdel]
            elif len(overloads := overloads_of(owner, other, member)) > 1:
                forms += [member, *overloads]
        shown = [mark for each in forms for mark in _hidden_marks(each) + _held_marks(each)]
        if roles and not any(mark is roles for mark in shown):
            raise InterfaceError(
                f"a method of {owner.__name__} has lost the role {' or '.join(sorted(roles))},"
                " because it was replaced, or a decorator hides it: put @liferaft.role above that"
                " decorator, or let the decorator use functools.wraps"
            )


def _held_marks(wrapper: object) -> list[frozenset[str]]:
    """Like `_hidden_marks`, but also look into the objects and containers that a wrapper holds.

    A wrapper that takes `*args` can be served, so a role that it hides in any way must still apply.
    """
    seen = {id(wrapper)}
    found: list[tuple[Any, int]] = [(wrapper, 0)]
    for each, depth in found:  # The list grows meanwhile.
        if type(each) is FunctionType:
            cells = gc.get_referents(*each.__closure__ or ())
            held = [*cells, each.__defaults__, each.__kwdefaults__, vars(each)]
        else:
            held = gc.get_referents(each) if depth <= HELD_DEPTH_MAX else []
        for part in held:
            is_global = issubclass(type(part), type | ModuleType) or (
                type(part) is dict and "__builtins__" in part
            )
            if not is_global and id(part) not in seen:
                seen.add(id(part))
                found.append((part, 0 if callable(part) else depth + 1))
    return [each for each, _ in found if type(each) is Roles]
