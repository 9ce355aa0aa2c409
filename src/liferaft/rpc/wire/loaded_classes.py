"""Names the classes of an exception, and finds a class by its name without importing anything.

The peer chooses the name, so it gets only a class that this process has loaded and that the
interface allows. That holds for undeclared exceptions, and for the subclasses of declared ones.
"""

import contextlib
import functools
import sys
from collections.abc import Iterable, Iterator
from inspect import getattr_static
from types import ModuleType
from typing import Any, Final

import msgspec

from liferaft.errors import LiferaftError
from liferaft.rpc.wire.remote_errors import MISLEADING
from liferaft.serialization.formats.nesting import is_deeper_than
from liferaft.serialization.messagepack import encode
from liferaft.serialization.values import ValueCodec
from liferaft.system.installed import distribution_of
from liferaft.system.interrupts import raise_if_interrupt

ATTRIBUTE_NESTING_MAX: Final = 32
"""Maximum depth of an attribute. It is far below the depths at which a client refuses the frame,
or at which the stack of one replica overflows."""

NAMES_MAX: Final = 32
"""Maximum number of class names in a reply, and of names of attributes that were left out."""

_RESERVED: Final = ("remote_type", "remote_message", "remote_traceback", "is_call_error")
"""The attributes of `RemoteError` itself."""


class LoadedClasses:
    """The classes that the exceptions of an interface may have. It is defined in `module`.

    Their attributes may contain instances of the `known` classes. Each of the `given` exceptions
    replaces the server's class of its name, if that class is in a module of the same name, or in
    the module of the server's interface.
    """

    def __init__(
        self, module: str, known: Iterable[type] = (), given: Iterable[type[Exception]] = ()
    ) -> None:
        self._module = module
        self._known = known
        self.given = {cls.__qualname__: cls for cls in given}

    @functools.cached_property
    def values(self) -> ValueCodec:
        """The codec for an attribute without an annotation."""
        return ValueCodec(Any, self._known)

    def encoded(self, value: object) -> msgspec.Raw | None:
        """Return the encoded value of an attribute, or None if it cannot be sent."""
        with ignoring_failure():
            data = encode(self.values.pack(value))
            if not is_deeper_than(memoryview(data), ATTRIBUTE_NESTING_MAX):
                return msgspec.Raw(data)
        return None

    def names_of(self, classes: Iterable[type]) -> Iterator[str]:
        """Yield the names by which a peer finds these classes."""
        for cls in classes:
            yield f"{_import_name(cls.__module__)}:{cls.__qualname__}"
            if cls.__module__ == self._module:
                # The client may know the interface's module by another name, such as `__main__`.
                yield f":{cls.__qualname__}"

    def subclass_names(self, raised: type, declared: type) -> list[str]:
        """Return the names of the classes from `raised` up to a declared base, without that base.

        A class of the interface's module gets only its short name. The reply to a command must be
        equal on all nodes, and one of them may run that module as `__main__`.
        """
        names = [[*self.names_of([cls])][-1] for cls in raised.__mro__ if can_keep(cls, declared)]
        return names[:NAMES_MAX]

    def find_subclasses(self, names: list[str], declared: type) -> list[type]:
        """Return the classes for `subclass_names` that this process has, the nearest first."""
        found = []
        for name in names[:NAMES_MAX]:
            # A client with an interface of its own may import only the base from the server's.
            beside = declared.__module__ + name if name.startswith(":") else name
            found.append(self.find(name, declared) or self.find(beside, declared))
        return [cls for cls in dict.fromkeys(found) if cls is not None]

    def find(self, name: str, base: type = Exception) -> type | None:
        """Return the subclass of `base` for one of `names_of`, if it is loaded and allowed."""
        module, _, path = name.partition(":")
        given = self.given.get(path)
        # The name alone is not enough, because many libraries have an `Error`.
        if given and can_keep(given, base) and module in ("", _import_name(given.__module__)):
            return given
        is_home = module in ("", _import_name(self._module))
        found: Any = sys.modules.get(self._module if is_home else module)
        for part in path.split(".", NAMES_MAX):
            # `getattr` could run a module's `__getattr__`, which often imports something.
            found = getattr_static(found, part, None)
        if not issubclass(type(found), type) or not can_keep(found, base):
            return None
        return found if self.is_own(found, base) or self._is_imported(found) else None

    def is_own(self, cls: type, base: type = Exception) -> bool:
        """Return whether a class belongs to the top-level package of the interface or of `base`."""
        return _package_of(cls.__module__) in map(_package_of, (self._module, base.__module__))

    def is_library(self, cls: type) -> bool:
        """Return whether a class is in a single file that was installed without the interface."""
        if _package_of(cls.__module__) or cls.__module__ == self._module:
            return False
        return _distribution_of(cls.__module__) not in ("", _distribution_of(self._module))

    def _is_imported(self, cls: type) -> bool:
        """Return whether the interface's module imports the class, or a module that has it."""
        for value in list(getattr(sys.modules.get(self._module), "__dict__", {}).values()):
            if value is cls:
                return True
            if issubclass(type(value), ModuleType):
                is_inside = f"{cls.__module__}.".startswith(f"{getattr_static(value, '__name__')}.")
                if is_inside or getattr_static(value, cls.__name__, None) is cls:
                    return True
        return False


def is_excluded(cls: type) -> bool:
    """Return whether a class must be declared, because a peer could do harm by choosing it."""
    # Python prints the attributes of a `SyntaxError`, which could control the terminal.
    return issubclass(cls, MISLEADING | LiferaftError | SyntaxError)


def can_keep(cls: type, base: type = Exception) -> bool:
    """Return whether a peer may choose this class by its name, in place of `base`.

    It must not add an excluded base, such as `TimeoutError` or `Refused`, to those of `base`.
    """
    added = (each for each in cls.__mro__ if each not in base.__mro__ and _is_shipped(each))
    return base in cls.__mro__[1:] and not _is_shipped(cls) and not any(map(is_excluded, added))


def _is_shipped(cls: type) -> bool:
    return str(cls.__module__).partition(".")[0] in ("builtins", "liferaft")


def is_public(name: str) -> bool:
    """Return whether an attribute is sent even if its exception is not declared."""
    return not name.startswith("_") and name not in _RESERVED


@contextlib.contextmanager
def ignoring_failure() -> Iterator[None]:
    """Skip the rest of a block that fails. Its error must not replace the method's exception."""
    try:
        yield
    except BaseException as reason:  # noqa: BLE001 - a user's class may raise anything
        raise_if_interrupt(reason)


def _import_name(module: str) -> str:
    """Return the name by which a module is imported, also if `python -m` runs it as `__main__`."""
    spec = getattr_static(sys.modules.get(module), "__spec__", None)
    return module if spec is None else str(spec.name)


def _package_of(module: str) -> str:
    """Return the top-level package of a module, or "" if it is a single file of an application."""
    name = _import_name(module)
    loaded = sys.modules.get(module)
    is_single = (
        loaded is not None and "." not in name and getattr_static(loaded, "__path__", None) is None
    )
    return "" if is_single and name not in sys.stdlib_module_names else name.partition(".")[0]


def _distribution_of(module: str) -> str:
    file = getattr_static(sys.modules.get(module), "__file__", None)
    return distribution_of(file) if isinstance(file, str) else ""
