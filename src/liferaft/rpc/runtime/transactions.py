"""Finds out whether a call that has paused has an open database transaction.

The calls of a serial object share its connections. A call that ran during the pause would join the
transaction, and a later rollback would undo writes that this call has acknowledged. So no other
call runs during such a pause; see `turns`.

Python does not record who uses a connection. This module follows the references of the paused code,
of the object and of the application's modules. A wrong "yes" makes other calls wait, but loses
nothing. So a connection that cannot report its state counts as in a transaction.
"""

import contextvars
import enum
import functools
import gc
import inspect
import logging
import sys
from collections import deque
from collections.abc import Mapping
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final, cast

from liferaft.rpc.context.django import is_in_transaction
from liferaft.rpc.schema.reference_types import CACHED_CLASSES_MAX

logger = logging.getLogger("liferaft.rpc")

REFERENCES_MAX: Final = 5_000
"""The quick search follows about this many references."""

ENTRIES_MAX: Final = 200
"""The quick search leaves out a larger collection."""

_HAS_GC: Final = 1 << 14  # Py_TPFLAGS_HAVE_GC: the garbage collector lists the instances.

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
        self.is_in_django_transaction: Final = is_in_transaction()


class TransactionSearch:
    """The searches for one call of an object. Any thread may make them, one at a time.

    A stream pauses often, and an object can hold much data. So there are three steps, and the two
    slow ones are made at most once:

    1. A quick search follows the nearest references. It decides unless it has left some out.
    2. The garbage collector lists all connections of the process.
    3. If one of them is in a transaction, a search without a limit finds those of the object.
    """

    def __init__(self, implementation: object) -> None:
        self._implementation = implementation
        self._own_package = type(implementation).__module__.partition(".")[0]
        self._of_process: list[object] | None = None
        self._of_object: list[object] | None = None
        self._has_failed = False

    def has_open_transaction(self, code: PausedCode) -> bool:
        """Return whether the code may be inside a transaction."""
        if code.is_in_django_transaction or self._has_failed:
            return True
        try:
            return bool(_drivers(len(sys.modules))) and self._finds_transaction(code.variables)
        except Exception:
            self._has_failed = True
            logger.exception("the search for a transaction failed, so a stream keeps its object")
            return True

    def _finds_transaction(self, variables: list[object]) -> bool:
        near, is_complete = self._search(variables, is_quick=True)
        if any(map(_reports_transaction, near)):
            return True
        if is_complete:
            return False
        if self._of_object is None:
            if self._of_process is None:
                self._of_process = _connections_of_process()
            if self._of_process is not None and not any(
                map(_reports_transaction, self._of_process)
            ):
                return False
            self._of_process = None
            self._of_object, _ = self._search(variables, is_quick=False)
        return any(map(_reports_transaction, self._of_object))

    def _search(self, variables: list[object], *, is_quick: bool) -> tuple[list[object], bool]:
        """Return the connections that can be reached, and whether nothing was left out."""
        found: list[Any] = [*variables, *gc.get_referents(self._implementation)]
        found.append(type(self._implementation))
        seen = {id(self._implementation)}  # It may offer `commit` and `cursor` to its own clients.
        connections = []
        is_complete = True
        for each in found:  # The list grows meanwhile, the nearest first.
            cls: type = type(each)  # `isinstance` would evaluate a lazy proxy.
            kind = _kind_of(cls)
            if kind is None or id(each) in seen:
                continue
            seen.add(id(each))
            if kind is _Kind.CONNECTION:
                connections.append(each)
            if is_quick and (len(found) > REFERENCES_MAX or _is_large(each, kind)):
                is_complete = False
            elif kind is _Kind.CODE:
                found += self._contents_of(each, seen)
            else:
                found += gc.get_referents(each)
        return connections, is_complete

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
def _drivers(module_count: int) -> list[object]:
    """Return the modules that can open a connection. A program without one needs no search."""
    del module_count  # It only ends the cache after an import.
    drivers: list[object] = []
    for name, module in sys.modules.copy().items():
        names = _names_in(module)
        # A module that another thread is importing may yet define `apilevel`, as PEP 249 requires.
        is_importing = getattr(names.get("__spec__"), "_initializing", False)
        if "apilevel" in names or is_importing or name in _OTHER_DRIVERS:
            drivers.append(module)
    return drivers


def _connections_of_process() -> list[object] | None:
    """Return all connections, or None if the garbage collector does not know those of a driver."""
    for driver in _drivers(len(sys.modules)):
        for each in list(_names_in(driver).values()):
            is_connection = issubclass(type(each), type) and _kind_of(each) is _Kind.CONNECTION
            if is_connection and not each.__flags__ & _HAS_GC:
                return None
    objects = gc.get_objects()
    classes: set[type] = set(map(type, objects))
    classes = {cls for cls in classes if _kind_of(cls) is _Kind.CONNECTION}
    return [each for each in objects if type(each) in classes] if classes else []


def _names_in(namespace: object) -> Mapping[str, Any]:
    """Return the `__dict__` of a class or a module. `vars` would execute a lazy module."""
    if issubclass(type(namespace), ModuleType):
        return cast("dict[str, Any]", object.__getattribute__(namespace, "__dict__"))
    return vars(namespace) if issubclass(type(namespace), type) else _NO_NAMES


def _module_of(cls: type) -> str:
    return str(getattr(cls, "__module__", ""))  # A class from `eval` may have none.


def _is_large(value: Any, kind: _Kind) -> bool:
    if kind is _Kind.COLLECTION:
        for base in _COLLECTIONS:
            if issubclass(type(value), base):
                return base.__len__(value) > ENTRIES_MAX  # A subclass may have its own `__len__`.
    return False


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
