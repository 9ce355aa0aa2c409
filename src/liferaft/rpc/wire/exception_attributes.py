"""Decides which attributes of an exception travel, and which values a peer may give them.

Python trusts the slots of its built-in exceptions, because normally only Python fills them. To
print an exception, it reads memory at a position, opens a file, or imports a module that a slot
names. So a slot that is implemented in C travels only if `BUILT_IN_SLOTS` allows its value.
Otherwise it stays empty, and the exception keeps its class and its text.
"""

import enum
import sys
import types
from collections.abc import Callable, Mapping
from inspect import getattr_static
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any, Final, TypeAlias

import msgspec

TRACEBACK_ATTRIBUTE: Final = "remote_traceback"

_Rule: TypeAlias = Callable[[Any], bool]
"""Returns whether a slot may have this value."""


def _of_type(*classes: type) -> _Rule:
    # A NumPy integer is no `int`, for example, but Python would use it as a position.
    return lambda value: type(value) in classes


def _between(low: int, high: int) -> _Rule:
    return lambda value: type(value) is int and low <= value <= high


def _never(_value: object) -> bool:
    return False


def _always(_value: object) -> bool:
    return True


def _is_name(value: object) -> bool:
    return type(value) is str and value.isprintable()


def _is_code(value: object) -> bool:
    return type(value) is int or isinstance(value, enum.IntEnum)


_TEXT: Final = _of_type(str)
_FILE: Final = _of_type(str, bytes, int, type(Path()), PurePosixPath, PureWindowsPath)
_POSITION: Final = _between(0, sys.maxsize)
_COLUMN: Final = _between(-1, 1000)
"""A traceback has one character for each column. Python's parser uses -1 for an unknown one."""

_UNICODE_SLOTS: Final = {
    "encoding": _TEXT,
    "reason": _TEXT,
    "start": _POSITION,  # `str` reads the memory at `object[start]`.
    "end": _POSITION,
}

BUILT_IN_SLOTS: Final[Mapping[type, Mapping[str, _Rule]]] = {
    AttributeError: {
        "name": _is_name,
        "obj": _never,  # It is often the served object itself.
    },
    BaseException: {
        "__suppress_context__": _never,
    },
    BaseExceptionGroup: {
        "message": _never,  # These two are read-only, and come from `args`.
        "exceptions": _never,
    },
    ImportError: {
        "msg": _TEXT,
        "name": _is_name,
        "name_from": _never,  # With it, a traceback imports `name` (Python 3.12).
        "path": _FILE,
    },
    ModuleNotFoundError: {
        "name": _never,  # A traceback imports its parent, and searches `sys.path` (Python 3.15).
    },
    NameError: {
        "name": _never,  # A traceback reads this attribute of a local `self` (Python 3.12).
    },
    OSError: {
        "errno": _is_code,
        "winerror": _is_code,
        "strerror": _TEXT,
        "filename": _FILE,
        "filename2": _FILE,
    },
    StopIteration: {
        "value": _always,  # Python only passes it on.
    },
    SyntaxError: {
        "msg": _TEXT,
        "filename": _TEXT,
        "text": _TEXT,
        "lineno": _POSITION,
        "end_lineno": _POSITION,
        "offset": _COLUMN,
        "end_offset": _COLUMN,
        "print_file_and_line": _never,
        "_metadata": _never,  # With it, a traceback reads the file `filename` (Python 3.14).
    },
    SystemExit: {
        "code": _never,  # Python prints it without a traceback, and without escapes.
    },
    UnicodeDecodeError: {**_UNICODE_SLOTS, "object": _of_type(bytes)},
    UnicodeEncodeError: {**_UNICODE_SLOTS, "object": _TEXT},
    UnicodeTranslateError: {**_UNICODE_SLOTS, "object": _TEXT},
}
"""The rule for each slot of Python's exceptions. The row of a subclass overrides that of its base.

A slot without a row stays empty too. But a new version of Python may begin to trust an old slot, so
run `tests.fuzz.forged` with each one.
"""

_PARAMETERS: Final[Mapping[type, tuple[str, ...]]] = {
    SyntaxError: ("msg", "filename", "lineno", "offset", "text", "end_lineno", "end_offset"),
    UnicodeDecodeError: ("encoding", "object", "start", "end", "reason"),
    UnicodeEncodeError: ("encoding", "object", "start", "end", "reason"),
    UnicodeTranslateError: ("object", "start", "end", "reason"),
}
"""The slots that a constructor fills from its arguments, for the classes that have positions."""

_RESERVED: Final = (
    TRACEBACK_ATTRIBUTE,
    # Before version 3.13, Python prints any exception with this attribute like a `SyntaxError`.
    "print_file_and_line",
)


def is_state(cls: type, name: str) -> bool:
    """Return whether a peer may set this attribute. A peer must not replace methods."""
    # A copy would take its `args` from this entry of `__dict__`, unless a field hides them.
    if name == "args" and getattr_static(cls, name) is vars(BaseException)[name]:
        return False
    is_special = name.startswith("__") or name in _RESERVED or not name.isidentifier()
    return not is_special and not callable(getattr(cls, name, None))


def guarded_getattr(cls: Any) -> dict[str, Any]:
    """Return a safe `__getattr__` for the namespace of a subclass, if `cls` has that method.

    The method often looks into an attribute that the peer has set, such as the body of a response.
    The peer could then supply a name that Python trusts, such as `__notes__`.
    """

    def find(error: BaseException, name: str) -> Any:
        if name.startswith("__") or name in _RESERVED:
            raise AttributeError(name)
        return cls.__getattr__(error, name)

    return {"__getattr__": find} if "__getattr__" in dir(cls) else {}


def attributes_in(error: BaseException) -> dict[str, Any]:
    """Return the attributes of an exception that a peer may set, also those in slots."""
    cls = type(error)
    found = dict(vars(error))
    for name, slot in _slots_of(cls).items():
        value = getattr(error, name, msgspec.UNSET)
        if value is not msgspec.UNSET and _may_hold(cls, slot, value):
            found[name] = value
    return {name: value for name, value in found.items() if is_state(cls, name)}


def set_attributes(error: BaseException, attributes: Mapping[str, Any]) -> None:
    """Give an exception the attributes that its slots may hold, and run no code of its class.

    The caller has checked the names that come from a peer with `is_state`.
    """
    cls = type(error)
    slots = _slots_of(cls)
    for name, value in attributes.items():
        if name not in slots:
            vars(error)[name] = value
        elif _may_hold(cls, slots[name], value):
            slots[name].__set__(error, value)


def has_fitting_args(error: BaseException) -> bool:
    """Return False for an exception with positions, unless its `args` only repeat its slots.

    `copy` and process pools pass `args` to the constructor, which puts them into the slots.
    """
    names = next((_PARAMETERS[base] for base in type(error).__mro__ if base in _PARAMETERS), None)
    if names is None:
        return True
    args = vars(BaseException)["args"].__get__(error)  # A field of the class may hide them.
    if isinstance(error, SyntaxError) and len(args) == 2:
        message, place = args
        if type(place) not in (tuple, list):
            return False
        args = (message, *place)
    slots = [getattr(error, name, None) for name in names[: len(args)]]
    # Compare the types first, because a NumPy integer equals an `int`.
    return list(map(type, args)) == list(map(type, slots)) and list(args) == slots


def _slots_of(cls: type) -> dict[str, types.MemberDescriptorType]:
    """Return the attributes outside of `__dict__`: `__slots__`, and those like `OSError.errno`."""
    return {
        name: slot
        for owner in cls.__mro__
        for name, slot in vars(owner).items()
        if isinstance(slot, types.MemberDescriptorType)
    }


def _may_hold(cls: type, slot: types.MemberDescriptorType, value: object) -> bool:
    if "__slots__" in vars(slot.__objclass__):
        return True  # The slot of a class that is written in Python is an ordinary attribute.
    for base in cls.__mro__:
        if rule := BUILT_IN_SLOTS.get(base, {}).get(slot.__name__):
            return rule(value)
    return False
