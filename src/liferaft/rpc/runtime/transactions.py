"""Finds out whether a call that has paused has an open database transaction.

The calls of a serial object share its connections. A call that ran during the pause would join the
transaction, and a later rollback would undo writes that this call has acknowledged. So no other
call runs during such a pause; see `turns`.

Python does not record who uses a connection. This module follows the references of the paused code,
of the object and of the application's modules. The search has no limit and remembers nothing, so
neither much data nor a new connection can escape it. A wrong "yes" makes other calls wait, but
loses nothing. So a connection that cannot report its state counts as in a transaction.
"""

import contextvars
import enum
import functools
import gc
import inspect
import logging
import sys
from collections.abc import Iterator, Mapping
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final, cast

from liferaft.rpc.context.django import is_in_transaction
from liferaft.rpc.schema.reference_types import CACHED_CLASSES_MAX

logger = logging.getLogger("liferaft.rpc")

_PLAIN: Final = (str, bytes, int, float, type(None), FrameType)
_STATES: Final = ("in_transaction", "is_in_transaction")
_OTHER_DRIVERS: Final = ("asyncpg", "apsw")  # They lack the `apilevel` of PEP 249.

_PACKAGES_NOT_SEARCHED: Final = ("liferaft", "asyncio", "logging", "typing", "django", "_pytest")
"""They lead to the connections of unrelated objects. `is_in_transaction` asks Django itself."""


class _Kind(enum.Enum):
    CONNECTION = enum.auto()
    CODE = enum.auto()
    OTHER = enum.auto()


class PausedCode:
    """A method or a stream of an object, at the moment when it waits.

    Create it on the code's thread, because Django has a transaction for each thread. Then any
    thread may use it. A suspended generator in `variables` stands for its own variables.
    """

    references = 0
    """The number of references that the last search has followed."""
    connection: object = None
    """The connection whose transaction the last search has found."""

    def __init__(self, implementation: object, variables: list[object]) -> None:
        self._implementation = implementation
        self._variables = [*variables, contextvars.copy_context()]
        self._counts_as_open = is_in_transaction()

    def has_open_transaction(self) -> bool:
        """Return whether the code may be inside a transaction now."""
        if self._counts_as_open:
            return True
        if self.connection is not None and _reports_transaction(self.connection):
            return True
        if not _is_driver_loaded(len(sys.modules)):
            return False
        try:
            self.connection = next(filter(_reports_transaction, self._connections()), None)
        except Exception:
            logger.exception("the search for a transaction failed, so a stream keeps its object")
            self._counts_as_open = True
            return True
        return self.connection is not None

    def _connections(self) -> Iterator[object]:
        """Yield the connections that can be reached, the nearest first."""
        self.references = 0
        implementation = self._implementation
        level = [*self._variables, *gc.get_referents(implementation), type(implementation)]
        # The values keep the ids in use. The object may offer `commit` and `cursor` to its clients.
        seen: dict[int, object] = {id(implementation): implementation}
        # Whole levels are handled at once, which is several times as fast for much data.
        while level:
            self.references += len(level)
            classes: set[type] = set(map(type, level))  # `isinstance` would evaluate a lazy proxy.
            kinds = {cls: kind for cls in classes if (kind := _kind_of(cls)) is not None}
            if not kinds:
                return
            new = {id(each): each for each in level if type(each) in kinds and id(each) not in seen}
            seen |= new
            level = []
            special = {cls for cls, kind in kinds.items() if kind is not _Kind.OTHER}
            for each in [each for each in new.values() if type(each) in special]:
                if kinds[type(each)] is _Kind.CODE:
                    level += self._contents_of(new.pop(id(each)))
                else:
                    yield each
            level += gc.get_referents(*new.values())

    def _contents_of(self, code: Any) -> list[object]:
        """Return what a function, a class or a module holds, without the names of libraries."""
        contents: list[object] = []
        if type(code) is FunctionType:
            names: Mapping[str, Any] = code.__globals__
            contents += (code.__closure__, code.__defaults__, code.__kwdefaults__, vars(code))
        elif issubclass(type(code), type):
            names = _names_in(sys.modules.get(_module_of(code)))
            if self._is_of_application(names):
                contents += (*_names_in(code).values(), *code.__bases__)
        else:
            names = _names_in(code)
        if self._is_of_application(names):
            contents.append(names)
        return contents

    def _is_of_application(self, names: Mapping[str, Any]) -> bool:
        """Return whether the module with these names is neither Python's nor another library's."""
        package = str(names.get("__name__")).partition(".")[0]
        if package in sys.stdlib_module_names or package == "liferaft":
            return False
        own_package = type(self._implementation).__module__.partition(".")[0]
        return package == own_package or "-packages" not in str(names.get("__file__"))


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


@functools.lru_cache(maxsize=16 * CACHED_CLASSES_MAX)
def _kind_of(cls: type) -> _Kind | None:
    if issubclass(cls, type | ModuleType | FunctionType):
        return _Kind.CODE
    if issubclass(cls, _PLAIN) or _module_of(cls).partition(".")[0] in _PACKAGES_NOT_SEARCHED:
        return None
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
