"""`StoredMethods`: the stricter reflection of classes whose calls are stored.

A served object executes a call at once. The calls of a replicated class or of an actor are stored
first, and another process, perhaps with newer code, executes them later. This module has the rules
that both kinds of classes share. Each kind adds its own, in `interface` and `actors.classes`.
"""

import functools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from liferaft.errors import InterfaceError
from liferaft.rpc.schema import members
from liferaft.rpc.schema.decorators import is_marked_as_query
from liferaft.rpc.schema.interface import Methods, MethodSignature
from liferaft.rpc.schema.members import LEFT_OUT_REASONS, VARIABLE_KINDS, Method, Refusals

_WHY_ANNOTATED: Final = (
    "A replicated class cannot undo a command, so it checks the arguments first. It needs all"
    " annotations for that, although a served class or an actor needs none."
)


@dataclass(frozen=True)
class StoredMethods:
    """Reflects the methods of a replicated class or of an actor, for `Interface.of`."""

    check: Callable[[type, MethodSignature], None]
    """Raises `InterfaceError` for a method that this kind of class cannot have."""
    needs_types: bool
    """Whether each parameter and result must be annotated."""
    adapt: Callable[[type, str, Method], Method] = lambda _cls, _name, method: method
    """Returns a method as clients call it, if that differs from how the class declares it."""

    def __call__(self, cls: type, arguments: tuple[Any, ...], refusals: Refusals) -> Methods:
        """Return the public methods. Each refusal begins with the method's file and line."""
        for member in members.left_out_of(cls).values():
            # A `cached_property` that a query fills would make the state of one replica differ.
            if member.kind == "descriptor":
                refusals.lines.append(f"{member.where} is {LEFT_OUT_REASONS[member.kind]}")
        methods = {}
        for name, found in members.methods_of(cls, arguments, refusals).items():
            find_place = functools.partial(members.place_of_method, cls, name)
            lines = _refusals(f"{cls.__name__}.{name}", found, needs_types=self.needs_types)
            refusals.lines += [find_place() + each for each in lines]
            if found.untyped and self.needs_types:
                refusals.advice.append(_WHY_ANNOTATED)
            with refusals.collecting(find_place):
                # Unlike a served method, this one does not know the classes that other methods
                # name. Otherwise the removal of one method would make the stored calls of another
                # unreadable.
                methods[name] = MethodSignature(cls, name, self.adapt(cls, name, found), known=())
                self.check(cls, methods[name])
                if not methods[name].is_query:
                    _refuse_overridden_query(cls, name)
        return methods


def timer_method(cls: type, name: str, *, needs_types: bool) -> MethodSignature:
    """Return a method for a timer, which may be private; raises `InterfaceError`."""
    found = members.method_of(cls, name)
    if lines := _refusals(f"{cls.__name__}.{name}", found, needs_types=needs_types):
        raise InterfaceError("\n".join(lines))
    return MethodSignature(cls, name, found, known=())


def _refuse_overridden_query(cls: type, command: str) -> None:
    """Raise `InterfaceError` if a command overrides a query, which usually is an oversight.

    The override cannot simply inherit the mark. If it did change the state, replicas would differ.
    """
    for base in (each for each in cls.__mro__ if command in vars(each)):
        member = vars(base)[command]
        forms = members.overloads_of(base, command, member)
        # Without an implementation, the member is a placeholder that all overloads share.
        if getattr(member, "__module__", "") != "typing":
            forms = [member, *forms]
        if any(map(is_marked_as_query, forms)):
            raise InterfaceError(
                f"{cls.__name__}.{command} would run as a command, although {base.__name__} marks"
                " it as a query: add @liferaft.query (with overloads, to the first one), or"
                " give it another name if it changes the state"
            )


def _refusals(where: str, method: Method, *, needs_types: bool) -> list[str]:
    """Return why the calls of a method cannot be stored."""
    found = []
    for each in members.parameters_of(where, method.function):
        if each.kind in VARIABLE_KINDS:
            stars = "*" if each.kind is each.VAR_POSITIONAL else "**"
            found.append(
                f"{where}({stars}{each.name}): variable arguments cannot be stored: use a list or a"
                " dictionary. If a decorator adds them, it must use functools.wraps"
            )
        elif needs_types and each.name in method.untyped:
            is_plain = type(each.default) in (bool, int, float, str, bytes)
            hint = type(each.default).__name__ if is_plain else "<type>"
            found.append(
                f"{where}({each.name}): the parameter is not annotated: write its type, as in"
                f" `{each.name}: {hint}`"
            )
        elif members.has_own_default(method, each) and (
            needs_types or type(each.default) is object
        ):
            found.append(f"{where}({each.name}): the default cannot be stored: use None")
    if needs_types and "return" in method.untyped:
        found.append(
            f"{where}: the return type is not annotated: write `-> <type>`, or `-> None` if the"
            " method returns nothing"
        )
    return found
