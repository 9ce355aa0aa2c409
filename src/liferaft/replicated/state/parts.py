"""`StatePart`: lets a large replicated class of liferaft consist of several objects.

A record in an attribute is one piece of a snapshot, however large it is, and cannot refer to
another attribute. So the attributes of a part count as attributes of the replicated object instead,
with names such as "_rows._table". Snapshots and digests then split them like all others.

In the same way, a `History` counts as two attributes: the list of its items, and its first index.
"""

from collections.abc import Mapping
from typing import Any, Final

from liferaft.replicated.state.history import History, HistoryContents, contents_of, history_with

FIRST_INDEX: Final = ".first_index"
"""Follows the name of a history in the name of its second attribute."""


class StatePart:
    """Base class of an object that holds some of the attributes of a replicated object.

    The replicated object creates each part in `__init__`, and keeps it in an attribute for ever. A
    part may refer to the other parts. These references are not state: loading a snapshot replaces
    the attributes of a part, and never the part.
    """


def parts_of(instance: object) -> dict[str, StatePart]:
    """Return the parts to which an object refers, by the names of its attributes."""
    return {name: each for name, each in vars(instance).items() if isinstance(each, StatePart)}


def state_attributes(instance: object) -> dict[str, Any]:
    """Return the attributes of an object in their order, with those of each part in its place."""
    found = {}
    for name, value in vars(instance).items():
        if isinstance(value, StatePart):
            for inner, each in vars(value).items():
                if not isinstance(each, StatePart):
                    found[f"{name}.{inner}"] = each
        elif isinstance(value, History):
            found[name] = contents_of(value).tail
            found[name + FIRST_INDEX] = value.first_index
        else:
            found[name] = value
    return found


def replace_attributes(instance: object, attributes: Mapping[str, Any]) -> None:
    """Replace all attributes that `state_attributes` returns."""
    parts = parts_of(instance)
    for owner in (instance, *parts.values()):
        references = parts_of(owner)
        vars(owner).clear()
        vars(owner).update(references)
    for name, value in attributes.items():
        outer, _, inner = name.partition(".")
        if outer in parts:
            vars(parts[outer])[inner] = value
        elif (index := attributes.get(name + FIRST_INDEX)) is not None:
            vars(instance)[name] = history_with(HistoryContents(index, index, value))
        elif not name.endswith(FIRST_INDEX):
            vars(instance)[name] = value
