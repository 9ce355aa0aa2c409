"""Finds out whether a call that is about to pause has an open database transaction.

The calls of a serial object share its connections. A call that ran during the pause would join the
transaction, and a later rollback would undo writes that this call has acknowledged. So the pausing
call keeps the object instead; see `turns`.

Python has no list of open connections. This module looks for them in the object, in the module of
its class, and in the variables of the pausing code. A wrong "yes" only delays other calls, so a
connection that cannot report its state counts as being in a transaction.
"""

import enum
import functools
import gc
import inspect
import itertools
import sys
from collections import deque
from collections.abc import Iterable
from types import AsyncGeneratorType, FrameType, FunctionType, GeneratorType, ModuleType
from typing import Any, Final

from liferaft.rpc.context.django import is_in_transaction
from liferaft.rpc.schema.reference_types import CACHED_CLASSES_MAX

DEPTH_MAX: Final = 5
"""The references that the search follows. An object and its `__dict__` may count as two."""

ENTRIES_MAX: Final = 200
"""A larger dict is taken for data, and is not searched."""

OBJECTS_MAX: Final = 1_000
"""The search goes no deeper after it has met this many objects."""

_NOT_SEARCHED: Final = (type, ModuleType, FunctionType, FrameType, list, tuple, set, deque)
_PLAIN: Final = (str, bytes, int, float, frozenset, type(None))

_PACKAGES_NOT_SEARCHED: Final = ("liferaft", "asyncio", "logging", "typing", "django")
"""They lead to the connections of unrelated objects. `is_in_transaction` asks Django itself."""


class _Kind(enum.Enum):
    CONNECTION = enum.auto()
    GENERATOR = enum.auto()
    HOLDER = enum.auto()


def has_open_transaction(implementation: object, variables: Iterable[object]) -> bool:
    """Return whether an object, or code with these `variables`, may be inside a transaction.

    A suspended generator among the variables stands for its own variables. Call this on the thread
    of the code, because some libraries have a transaction for each thread.
    """
    if is_in_transaction():
        return True
    cls = type(implementation)
    level: list[Any] = [*variables, *gc.get_referents(implementation)]
    for namespace in (*cls.__mro__[:-1], sys.modules.get(cls.__module__)):
        level += getattr(namespace, "__dict__", {}).values()
    seen = {id(implementation)}  # It may offer `commit` and `rollback` to its own clients.
    for _ in range(DEPTH_MAX):
        holders = []
        for each in level:  # The list grows meanwhile.
            # `isinstance` would evaluate a lazy proxy.
            each_type: type = type(each)
            kind = _kind_of(each_type)
            if kind is None or id(each) in seen:
                continue
            seen.add(id(each))
            if kind is _Kind.CONNECTION:
                if _reports_transaction(each):
                    return True
            elif kind is _Kind.GENERATOR:
                level += gc.get_referents(each)
            elif not issubclass(each_type, dict) or dict.__len__(each) <= ENTRIES_MAX:
                holders.append(each)
        if len(seen) > OBJECTS_MAX:
            break
        level = gc.get_referents(*holders)
    return False


def variables_of_caller() -> list[object]:
    """Return the local variables of the application's code that has called into liferaft."""
    frames = []
    frame = inspect.currentframe()
    while frame is not None:
        frames.append(frame)
        frame = frame.f_back
    callers = itertools.dropwhile(_is_own, frames)
    application = itertools.takewhile(lambda each: not _is_own(each), callers)
    variables = [value for each in application for value in each.f_locals.values()]
    frames.clear()  # The list holds this frame, and such a cycle would keep all variables alive.
    return variables


def _is_own(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith(("liferaft.", "asyncio."))


@functools.lru_cache(maxsize=16 * CACHED_CLASSES_MAX)
def _kind_of(cls: type) -> _Kind | None:
    if issubclass(cls, (*_NOT_SEARCHED, *_PLAIN)):
        return None
    if str(cls.__module__).partition(".")[0] in _PACKAGES_NOT_SEARCHED:
        return None
    if cls in (GeneratorType, AsyncGeneratorType):
        return _Kind.GENERATOR
    # PEP 249 defines the first two names. asyncpg has only the third.
    if (hasattr(cls, "commit") and hasattr(cls, "rollback")) or hasattr(cls, "is_in_transaction"):
        return _Kind.CONNECTION
    return _Kind.HOLDER


def _reports_transaction(connection: Any) -> bool:
    cls = type(connection)
    try:
        for name in ("in_transaction", "is_in_transaction"):
            if hasattr(cls, name):
                state = getattr(connection, name)
                return bool(state() if callable(state) else state)
        if cls.__module__.startswith("psycopg"):
            return not connection.closed and connection.info.transaction_status != 0
    except Exception:  # noqa: BLE001 - each driver has its own exception for a closed connection
        return False
    return True
