"""Sealed classes: a base class whose annotation stands for the subclasses in its module.

The members do not come from `__subclasses__`. That list depends on what a process has imported, so
two nodes with the same code could decode an entry differently. It also has the dead copy that
`dataclass(slots=True)` leaves behind. The source of one module is the same in every process.
"""

import inspect
import sys
import typing
from collections.abc import Iterable
from typing import Any, Final, TypeVar

from liferaft.errors import InterfaceError
from liferaft.serialization.corrections import Correction, applies
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.records.classes import is_record, layout_of
from liferaft.serialization.types.generics import WRAPPERS, without_aliases

ClassT = TypeVar("ClassT", bound=type)

_MARK: Final = "__liferaft_sealed__"
"""The attribute of a sealed class. It has the names of the members since their first use."""


def sealed(cls: ClassT) -> ClassT:
    """Let the annotation of a base class accept its subclasses, which keep their classes.

    The annotation means the union of the subclasses at the top level of the same module, and of the
    base itself if that is a record. Abstract classes are left out. The subclasses must be
    dataclasses, attrs classes, Structs or pydantic models.

    Raises:
        InterfaceError: if the class is generic, an exception, a named tuple or a typed dict.
    """
    if getattr(cls, "__parameters__", ()) or issubclass(cls, dict | tuple | BaseException):
        raise InterfaceError(
            f"{cls.__name__} cannot be sealed, because it is generic, an exception, a tuple or a"
            " dict: remove @liferaft.sealed, and name its subclasses where you use it"
        )
    setattr(cls, _MARK, set())
    return cls


def is_sealed(cls: object) -> bool:
    """Return whether a class itself has the decorator. A subclass does not inherit it."""
    return isinstance(cls, type) and _MARK in vars(cls)


def members_of_sealed(base: Any) -> list[type]:
    """Return the classes that a sealed class stands for, or an empty list for any other hint."""
    return _family_of(base) if is_sealed(base) else []


def settled_members(base: type) -> list[type]:
    """Return the members for a new codec; raises `UnsupportedType` if an earlier one has others.

    A state could otherwise store a subclass that the interface of the same process refuses.
    """
    members = _family_of(base)
    names = {each.__name__ for each in members}
    first: set[str] = vars(base)[_MARK]
    if late := sorted(first and names - first):
        raise UnsupportedType(f"{late[0]} is defined too late, because {membership_rule(base)}")
    if not members:
        raise UnsupportedType(membership_rule(base))
    first.update(names)
    return members


def _family_of(base: type) -> list[type]:
    defined = list(getattr(sys.modules.get(base.__module__), "__dict__", {}).items())
    family = [
        cls
        for name, cls in sorted(defined, key=lambda each: each[0])
        # `isinstance` would load a lazy object. pydantic adds `Page[int]` to the module when
        # some code first uses it.
        if issubclass(type(cls), type) and name.isidentifier()
        if (cls.__module__, cls.__qualname__) == (base.__module__, name) and base in cls.__mro__
    ]
    # A plain class with subclasses only groups them. Any other lacks its `@dataclass`, and counts
    # so that it is refused at the start, and not when a command has stored it.
    groups = {base, *(each for cls in family for each in cls.__mro__[1:])}
    return [
        cls
        for cls in family
        if (is_record(cls) or cls not in groups) and not inspect.isabstract(cls)
    ]


def check_no_sealed(advice: str, *hints: Any) -> None:
    """Refuse the annotations of values that pydantic writes, if they lead to a sealed class.

    pydantic would use the fields of the base, and so also show one that a subclass hides.
    """
    for base in (each for hint in hints for each in reached_by(hint) if is_sealed(each)):
        text = f"pydantic could write a subclass of the sealed {base.__name__} as its base"
        raise UnsupportedType(f"{text}. {advice}")


def reached_by(hint: Any) -> list[Any]:
    """Return an annotation with its parts at any depth, also those in its records."""
    found = [hint]
    for each in map(without_aliases, found):
        layout = None if typing.get_origin(each) in WRAPPERS else layout_of(each)
        inner = typing.get_args(each) if layout is None else [f.hint for f in layout.fields]
        found += [part for part in (*inner, *members_of_sealed(each)) if part not in found]
    return list(map(without_aliases, found))


def membership_rule(base: type) -> str:
    """Return the rule for the subclasses of a sealed class, for error messages."""
    return (
        f"the sealed `{base.__name__}` stands only for the dataclasses and other records at the top"
        f" level of {base.__module__}: define each subclass there, above any code that passes"
        f" `{base.__name__}` or a class that uses it to liferaft"
    )


def sealing_advice(*classes: type) -> str:
    """Return a further sentence for an error, if a class may be meant as the base of values."""
    names = " and ".join(
        cls.__name__
        for cls in dict.fromkeys(classes)
        if inspect.isabstract(cls) or any(map(is_record, _family_of(cls)))
    )
    if not names or not applies(Correction.SEALING_ADVICE):
        return ""
    return f". To pass subclasses as values, put @liferaft.sealed on {names}"


def upgrade_advice(stored: Iterable[type]) -> str:
    """Return the advice for old data that do not fit, if a stored class has a sealed base."""
    bases = {base.__name__ for cls in stored for base in cls.__mro__ if is_sealed(base)}
    names = " or ".join(sorted(bases))
    return names and (
        f"If you have removed or renamed a subclass of {names}, restore it. If you have just sealed"
        " that class, the old values need a copy of it with another name and no decorator, and its"
        " pending timers, messages and jobs must finish first; see Unions in"
        " docs/reference/state.md"
    )
