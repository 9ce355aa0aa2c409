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
from collections.abc import Iterable, Iterator, Mapping
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final, cast

from liferaft.rpc.context.django import is_in_transaction
from liferaft.rpc.schema.reference_types import CACHED_CLASSES_MAX

REFERENCES_MAX: Final = 5_000
"""One search follows at most this many references."""

ENTRIES_MAX: Final = 200
"""A larger collection is taken for data, and is not searched."""

_PLAIN: Final = (str, bytes, int, float, type(None), FunctionType, FrameType)
_COLLECTIONS: Final = (dict, list, tuple, set, frozenset, deque)
_STATES: Final = ("in_transaction", "is_in_transaction")
_OTHER_DRIVERS: Final = ("asyncpg", "apsw")  # They lack the `apilevel` of PEP 249.

_PACKAGES_NOT_SEARCHED: Final = ("liferaft", "asyncio", "logging", "typing", "django")
"""They lead to the connections of unrelated objects. `is_in_transaction` asks Django itself."""


class _Kind(enum.Enum):
    CONNECTION = enum.auto()
    COLLECTION = enum.auto()
    NAMESPACE = enum.auto()
    OTHER = enum.auto()


def has_open_transaction(implementation: object, variables: Iterable[object]) -> bool:
    """Return whether an object, or its code with these `variables`, may be inside a transaction.

    A suspended generator stands for its own variables. Call this on the thread of the code, because
    some libraries have a transaction for each thread.
    """
    if not _is_driver_loaded(len(sys.modules)):
        return False
    cls = type(implementation)
    attributes = gc.get_referents(implementation)
    # Each search has its own limit, so that the object's data cannot hide a global connection, and
    # large modules cannot hide the object's own.
    near = _connections(implementation, [*variables, *attributes], enters_namespaces=False)
    namespaces = [*cls.__mro__, sys.modules.get(cls.__module__)]
    far = _connections(implementation, [*namespaces, *attributes], enters_namespaces=True)
    return is_in_transaction() or any(map(_reports_transaction, itertools.chain(near, far)))


def _connections(
    implementation: object, found: list[Any], *, enters_namespaces: bool
) -> Iterator[Any]:
    """Yield the connections that can be reached from `found`."""
    own_package = type(implementation).__module__.partition(".")[0]
    seen = {id(implementation)}  # It may offer `commit` and `cursor` to its own clients.
    for each in itertools.islice(found, REFERENCES_MAX):  # The list grows meanwhile.
        cls: type = type(each)  # `isinstance` would evaluate a lazy proxy.
        kind = _kind_of(cls)
        if kind is None or id(each) in seen:
            continue
        seen.add(id(each))
        if kind is _Kind.CONNECTION:
            yield each
        if len(found) >= REFERENCES_MAX:
            continue
        if kind is _Kind.NAMESPACE:
            if enters_namespaces and _is_of_application(each, own_package):
                found += _names_in(each).values()
        elif kind is not _Kind.COLLECTION or _length_of(each) <= ENTRIES_MAX:
            found += gc.get_referents(each)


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


@functools.lru_cache(maxsize=1)
def _is_driver_loaded(module_count: int) -> bool:
    """Return whether the program can have a connection at all. Most need no search."""
    del module_count  # It only ends the cache after an import.
    modules = sys.modules.copy()
    for names in map(_names_in, modules.values()):
        # A module that another thread is importing may yet define `apilevel`, as PEP 249 requires.
        if "apilevel" in names or getattr(names.get("__spec__"), "_initializing", False):
            return True
    return not modules.keys().isdisjoint(_OTHER_DRIVERS)


def _names_in(namespace: object) -> Mapping[str, Any]:
    """Return the `__dict__` of a class or a module. `vars` would execute a lazy module."""
    if issubclass(type(namespace), ModuleType):
        return cast("dict[str, Any]", object.__getattribute__(namespace, "__dict__"))
    return vars(namespace) if issubclass(type(namespace), type) else {}


def _module_of(cls: type) -> str:
    return str(getattr(cls, "__module__", ""))  # A class from `eval` may have none.


def _length_of(collection: Any) -> int:
    base = next(each for each in _COLLECTIONS if issubclass(type(collection), each))
    return base.__len__(collection)


def _is_of_application(namespace: Any, own_package: str) -> bool:
    """Return whether a class or a module is neither Python's nor that of another library."""
    is_class = issubclass(type(namespace), type)
    names = _names_in(sys.modules.get(_module_of(namespace)) if is_class else namespace)
    package = str(names.get("__name__")).partition(".")[0]
    if package in sys.stdlib_module_names or package == "liferaft":
        return False
    return package == own_package or "-packages" not in str(names.get("__file__"))


@functools.lru_cache(maxsize=16 * CACHED_CLASSES_MAX)
def _kind_of(cls: type) -> _Kind | None:
    if issubclass(cls, type | ModuleType):
        return _Kind.NAMESPACE
    if issubclass(cls, _PLAIN) or _module_of(cls).partition(".")[0] in _PACKAGES_NOT_SEARCHED:
        return None
    if issubclass(cls, _COLLECTIONS):
        return _Kind.COLLECTION
    names = {name for base in cls.__mro__ for name in vars(base)}
    if "execute" in names and not names.isdisjoint(_STATES):
        return _Kind.CONNECTION
    # SQLAlchemy's adapters cannot report their state, but its connections and sessions do.
    is_of_pep_249 = {"cursor", "commit", "rollback"} <= names
    is_adapter = _module_of(cls).startswith("sqlalchemy.")
    return _Kind.CONNECTION if is_of_pep_249 and not is_adapter else _Kind.OTHER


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
