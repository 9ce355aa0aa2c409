"""The decorators that declare how a method is called, and the marks that they leave on it."""

from collections.abc import Callable
from typing import Any, TypeVar

from liferaft.errors import InterfaceError
from liferaft.rpc.schema.members import ONEWAY, layers_of
from liferaft.rpc.schema.roles import ROLES, mark_roles

DecoratedT = TypeVar("DecoratedT", bound=Callable[..., Any] | type)
MethodT = TypeVar("MethodT", bound=Callable[..., Any])

RAISES = "__liferaft_raises__"
IDEMPOTENT = "__liferaft_idempotent__"
QUERY = "__liferaft_query__"


def oneway(method: MethodT) -> MethodT:
    """Mark a method that returns None as one-way: sent once, never answered, possibly lost."""
    setattr(method, ONEWAY, True)
    return method


def idempotent(method: MethodT) -> MethodT:
    """Mark a method that may be executed twice, so that it is repeated if the server restarts.

    Without this decorator, a call that was in progress during the restart raises `OutcomeUnknown`.
    With it, a command raises that error only if it may have run and its repetition is refused.
    """
    setattr(method, IDEMPOTENT, True)
    return method


def role(*names: str) -> Callable[[DecoratedT], DecoratedT]:
    """Allow a method, or all methods of a class, only for clients with one of these roles.

    The decorator may stand in the interface or in its implementation. The roles of a method replace
    those of its class, and an override inherits them. A client's token and certificate determine
    its roles. A server that checks neither allows every call, and must listen on a local address.

    In a class whose methods have roles, each other decorator must use `functools.wraps`, or stand
    below this one. A function outside of a class cannot have a role.
    """
    if not all(isinstance(each, str) for each in names):
        raise InterfaceError('role takes the names of roles: write @liferaft.role("a", "b")')

    def mark(decorated: DecoratedT) -> DecoratedT:
        if isinstance(decorated, property):
            raise InterfaceError("a property cannot have a role: put @liferaft.role below it")
        if getattr(decorated, "__module__", "") == "typing":  # One function stands for all.
            raise InterfaceError("@overload would lose the role: put @liferaft.role below it")
        if ROLES in vars(decorated) and not hasattr(decorated, "__wrapped__"):
            raise InterfaceError(f"{decorated!r} has roles already: name all in one decorator")
        mark_roles(decorated, names)
        return decorated

    return mark


def raises(*exceptions: type[BaseException]) -> Callable[[DecoratedT], DecoratedT]:
    """Declare the exceptions of a method, or of all methods of a class.

    The client raises these exceptions as instances of the declared classes, with their attributes,
    `args`, text, cause and notes; `__init__` is not called. `remote_traceback` has the server's
    traceback. If the server authenticates its clients, only the roles `admin` and `peer` get the
    cause and the traceback. Python's built-in exceptions keep their exact class.

    A subclass of a declared exception keeps its class if the client has loaded it, and it is in the
    top-level package of the interface or of the declared class, or the interface's module imports
    it. Otherwise the client gets its nearest base class. Nothing is imported.

    Any other exception of the method arrives as a `RemoteError`, which is usually also an instance
    of its own class, or else of its nearest built-in class. The server logs it.

    Args:
        *exceptions: the exception classes. If you use the decorator several times, the exceptions
            of all uses are declared.

    Returns:
        A decorator for a method or a class.
    """

    def mark(decorated: DecoratedT) -> DecoratedT:
        earlier: tuple[type[BaseException], ...] = vars(decorated).get(RAISES, ())
        setattr(decorated, RAISES, (*earlier, *exceptions))
        return decorated

    return mark


def is_marked_as_query(function: object) -> bool:
    """Return whether `@liferaft.query` is among the decorators of a function."""
    return any(hasattr(layer, QUERY) for layer in layers_of(function))
