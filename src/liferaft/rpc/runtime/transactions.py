"""Finds out whether a call that is about to pause has an open database transaction.

The calls of a serial object share its connections. A call that ran during the pause would join the
transaction, and a later rollback would undo writes that this call has acknowledged. So the pausing
call keeps the object instead; see `turns`.

Python has no list of open connections. This module follows the references of the object, of the
pausing code and of the application's modules, the nearest first. A wrong "yes" makes other calls
wait, but loses nothing. So a connection that cannot report its state counts as in a transaction.
"""

import enum
import functools
import gc
import inspect
import itertools
import sys
from collections import deque
from collections.abc import Iterable
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final

from liferaft.rpc.context.django import is_in_transaction
from liferaft.rpc.schema.reference_types import CACHED_CLASSES_MAX

REFERENCES_MAX: Final = 5_000
"""One search follows at most this many references, which takes about a millisecond."""

ENTRIES_MAX: Final = 100
"""A larger collection is taken for data, and is not searched."""

_PLAIN: Final = (str, bytes, int, float, type(None), FunctionType, FrameType)
_COLLECTIONS: Final = (dict, list, tuple, set, frozenset, deque)
_STATES: Final = ("in_transaction", "is_in_transaction")

_PACKAGES_NOT_SEARCHED: Final = ("liferaft", "asyncio", "logging", "typing", "django")
"""They lead to the connections of unrelated objects. `is_in_transaction` asks Django itself."""


class _Kind(enum.Enum):
    CONNECTION = enum.auto()
    COLLECTION = enum.auto()
    NAMESPACE = enum.auto()
    OTHER = enum.auto()


class Connections:
    """The database connections that one call of an object can reach."""

    def __init__(self, implementation: object) -> None:
        self._implementation = implementation
        cls = type(implementation)
        # Modules are large and rarely get a new connection, so they are searched only once.
        module = getattr(sys.modules.get(cls.__module__), "__dict__", {})
        self._global = self._reachable_from([*cls.__mro__, *module.values()], has_namespaces=True)

    def has_open_transaction(self, variables: Iterable[object]) -> bool:
        """Return whether code with these `variables` may be inside a transaction.

        A suspended generator stands for its own variables. Call this on the thread of the code,
        because some libraries have a transaction for each thread.
        """
        roots = [*variables, *gc.get_referents(self._implementation)]
        near = self._reachable_from(roots, has_namespaces=False)
        return is_in_transaction() or any(map(_reports_transaction, near + self._global))

    def _reachable_from(self, found: list[Any], *, has_namespaces: bool) -> list[Any]:
        connections = []
        seen = {id(self._implementation)}  # It may offer `commit` and `cursor` to its own clients.
        for each in itertools.islice(found, REFERENCES_MAX):  # The list grows meanwhile.
            cls: type = type(each)  # `isinstance` would evaluate a lazy proxy.
            kind = _kind_of(cls)
            if kind is None or id(each) in seen:
                continue
            seen.add(id(each))
            if kind is _Kind.NAMESPACE:
                if has_namespaces and _is_of_application(each):
                    found += vars(each).values()
            elif kind is not _Kind.COLLECTION or len(each) <= ENTRIES_MAX:
                found += gc.get_referents(each)
            if kind is _Kind.CONNECTION:
                connections.append(each)
        return connections


def variables_of_caller() -> list[object]:
    """Return the local variables of the application's code that has called into liferaft."""
    variables: list[object] = []
    frame = inspect.currentframe()
    while frame is not None and _is_own(frame):
        frame = frame.f_back
    while frame is not None and not _is_own(frame):
        variables += frame.f_locals.values()
        frame = frame.f_back
    return variables


def _is_own(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith(("liferaft.", "asyncio."))


def _is_of_application(namespace: type | ModuleType) -> bool:
    """Return whether a class or a module is neither Python's nor that of an installed library."""
    module = sys.modules.get(namespace.__module__) if isinstance(namespace, type) else namespace
    names = getattr(module, "__dict__", {})
    package = str(names.get("__name__")).partition(".")[0]
    is_library = "-packages" in str(names.get("__file__"))
    return not (is_library or package in sys.stdlib_module_names or package == "liferaft")


@functools.lru_cache(maxsize=16 * CACHED_CLASSES_MAX)
def _kind_of(cls: type) -> _Kind | None:
    if issubclass(cls, type | ModuleType):
        return _Kind.NAMESPACE
    if issubclass(cls, _PLAIN) or str(cls.__module__).partition(".")[0] in _PACKAGES_NOT_SEARCHED:
        return None
    if issubclass(cls, _COLLECTIONS):
        return _Kind.COLLECTION
    is_of_pep_249 = all(hasattr(cls, name) for name in ("cursor", "commit", "rollback"))
    is_other = hasattr(cls, "execute") and any(hasattr(cls, name) for name in _STATES)
    return _Kind.CONNECTION if is_of_pep_249 or is_other else _Kind.OTHER


def _reports_transaction(connection: Any) -> bool:
    cls = type(connection)
    try:
        for name in _STATES:
            if hasattr(cls, name):
                state = getattr(connection, name)
                return bool(state() if callable(state) else state)
        if cls.__module__.startswith("psycopg"):
            return not connection.closed and connection.info.transaction_status != 0
    except Exception:  # noqa: BLE001 - each driver has its own exception for a closed connection
        return False
    return True
