"""The version that a class declares, and `liferaft.version()`, which returns the active one.

Clients import this module together with a replicated class, so it does not import the node.
"""

import inspect
import weakref
from typing import Final, Protocol

from liferaft.errors import InterfaceError
from liferaft.replicated.object_api import running

VERSION_MAX: Final = 10_000
"""The highest `liferaft_version`. The limit is needed because a single log entry calls
`liferaft_upgrade` once for every version up to the new one."""

VERSION_ATTRIBUTE: Final = "liferaft_version"


class Versioned(Protocol):
    """A hosted object with its active version."""

    version: int


hosted_objects: Final[weakref.WeakValueDictionary[int, Versioned]] = weakref.WeakValueDictionary()
"""All hosted objects of this process, under the keys `id(hosted)` and `id(hosted.instance)`."""


def version() -> int:
    """Return the active version of the class whose method is running.

    For a class with `liferaft_behaves_like`, this is that previous version until every member runs
    the new class. In an object that is not replicated, and in `__init__`, it is the class's own
    `liferaft_version`, which is 1 by default.
    """
    # The object is found on the call stack. A context that the machine sets for each command would
    # slow down all classes, and would be missing in `snapshot()` and in unit tests of the class.
    frame = inspect.currentframe()
    while frame is not None:
        code = frame.f_code
        if code.co_argcount:
            owner = frame.f_locals.get(code.co_varnames[0])
            hosted = hosted_objects.get(id(owner))
            if hosted is not None:
                return hosted.version
            if running.context is None and hasattr(type(owner), VERSION_ATTRIBUTE):
                return declared_version(owner)
        frame = frame.f_back
    return 1


def declared_version(instance: object) -> int:
    """Return the `liferaft_version` of an object; raises `InterfaceError` if it is invalid."""
    found = getattr(instance, VERSION_ATTRIBUTE, 1)
    if type(found) is not int or not 1 <= found <= VERSION_MAX:
        raise InterfaceError(
            f"{type(instance).__qualname__}.{VERSION_ATTRIBUTE} is {found!r}: use an integer from"
            f" 1 to {VERSION_MAX}"
        )
    return found
