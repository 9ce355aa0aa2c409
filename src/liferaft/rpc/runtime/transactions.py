"""Finds out whether a call that has paused has an open database transaction.

The calls of a serial object share its connections. A call that ran during the pause would join the
transaction, and a later rollback would undo writes that this call has acknowledged. So no other
call runs during such a pause; see `turns`.

Python has no list of open connections. This module follows the references of the paused code, of
the object and of the application's modules. The search has no limit, because data could then hide
a connection. A wrong "yes" makes other calls wait, but loses nothing. So a connection that cannot
report its state counts as in a transaction.
"""

import contextvars
import enum
import functools
import gc
import inspect
import sys
from collections import deque
from collections.abc import Mapping
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final, cast

from liferaft.rpc.context.django import is_in_transaction
from liferaft.rpc.schema.reference_types import CACHED_CLASSES_MAX

ENTRIES_MAX: Final = 200
"""A larger collection is searched only once for each call."""

_PLAIN: Final = (str, bytes, int, float, type(None), FrameType)
_COLLECTIONS: Final = (dict, list, tuple, set, frozenset, deque)
_NO_NAMES: Final[Mapping[str, Any]] = {}
_STATES: Final = ("in_transaction", "is_in_transaction")
_OTHER_DRIVERS: Final = ("asyncpg", "apsw")  # They lack the `apilevel` of PEP 249.

_PACKAGES_NOT_SEARCHED: Final = ("liferaft", "asyncio", "logging", "typing", "django")
"""They lead to the connections of unrelated objects. `is_in_transaction` asks Django itself."""


class _Kind(enum.Enum):
    CONNECTION = enum.auto()
    COLLECTION = enum.auto()
    CODE = enum.auto()
    OTHER = enum.auto()


class PausedCode:
    """A method or a stream at the moment when it waits.

    Create it on the code's thread, because Django has a transaction for each thread. A suspended
    generator in `variables` stands for its own variables.
    """

    def __init__(self, variables: list[object]) -> None:
        self.variables: Final = [*variables, contextvars.copy_context()]
        self.is_in_transaction: bool | None = is_in_transaction() or None
        """None until it is known."""


class TransactionSearch:
    """The searches for one call of an object, one for each pause. Any thread may make them.

    A stream pauses often, and an object can hold much data. So each large collection is searched
    only once. Later searches ask the connections that it has led to.
    """

    def __init__(self, implementation: object) -> None:
        self._implementation = implementation
        self._own_package = type(implementation).__module__.partition(".")[0]
        self._connections: list[object] = []
        self._large: dict[int, object] = {}  # It keeps each id in use.

    def has_open_transaction(self, code: PausedCode) -> bool:
        """Return whether the code may be inside a transaction."""
        if code.is_in_transaction is None:
            code.is_in_transaction = _is_driver_loaded(len(sys.modules)) and (
                any(map(_reports_transaction, self._connections))
                or any(map(_reports_transaction, self._search(code.variables)))
            )
        return code.is_in_transaction

    def _search(self, variables: list[object]) -> list[object]:
        """Return the connections that can be reached, and those of earlier searches."""
        found: list[Any] = [*variables, *self._connections, type(self._implementation)]
        found += gc.get_referents(self._implementation)
        seen = {id(self._implementation)}  # It may offer `commit` and `cursor` to its own clients.
        connections = []
        large = {}
        for each in found:  # The list grows meanwhile.
            cls: type = type(each)  # `isinstance` would evaluate a lazy proxy.
            kind = _kind_of(cls)
            if kind is None or id(each) in seen:
                continue
            seen.add(id(each))
            if kind is _Kind.CONNECTION:
                connections.append(each)
            elif kind is _Kind.COLLECTION and _length_of(each) > ENTRIES_MAX:
                large[id(each)] = each
                if id(each) in self._large:
                    continue
            if kind is _Kind.CODE:
                found += self._contents_of(each, seen)
            else:
                found += gc.get_referents(each)
        self._connections = connections
        self._large = large
        return connections

    def _contents_of(self, code: Any, seen: set[int]) -> list[object]:
        """Return what a function, a class or a module holds, without the names of libraries."""
        contents: list[object] = []
        if type(code) is FunctionType:
            names: Mapping[str, Any] = code.__globals__
            contents += (code.__closure__, code.__defaults__, code.__kwdefaults__)
        elif issubclass(type(code), type):
            names = _names_in(sys.modules.get(_module_of(code)))
            if self._is_of_application(names):
                contents += (*_names_in(code).values(), *code.__bases__)
        else:
            names = _names_in(code)
        if id(names) not in seen and self._is_of_application(names):
            seen.add(id(names))
            contents += names.values()
        return contents

    def _is_of_application(self, names: Mapping[str, Any]) -> bool:
        """Return whether the module with these names is neither Python's nor another library's."""
        package = str(names.get("__name__")).partition(".")[0]
        if package in sys.stdlib_module_names or package == "liferaft":
            return False
        return package == self._own_package or "-packages" not in str(names.get("__file__"))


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
    return vars(namespace) if issubclass(type(namespace), type) else _NO_NAMES


def _module_of(cls: type) -> str:
    return str(getattr(cls, "__module__", ""))  # A class from `eval` may have none.


def _length_of(collection: Any) -> int:
    for base in _COLLECTIONS:
        if issubclass(type(collection), base):
            break
    return base.__len__(collection)  # That of a subclass is the application's code.


@functools.lru_cache(maxsize=16 * CACHED_CLASSES_MAX)
def _kind_of(cls: type) -> _Kind | None:
    if issubclass(cls, type | ModuleType | FunctionType):
        return _Kind.CODE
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
