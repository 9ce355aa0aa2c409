"""Refuses a query that assigns an attribute, or changes the length of an attribute's value.

The check takes time in proportion to the number of attributes, and not to the size of the state. So
it misses a change inside a value, such as `self.users[name].visits += 1` or `self.items.sort()`.

`Outline` guards a replicated object. A worker uses `sizes_of` and `changed_names` for an actor.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from operator import length_hint
from types import CodeType, NoneType
from typing import Any, Final, TypeVar

from liferaft.errors import UsageError
from liferaft.replicated.object_api import has_strict_rules
from liferaft.replicated.query_guard import QueryGuard
from liferaft.replicated.state.digest import encoded_state, has_custom_state
from liferaft.rpc.schema.members import SNAPSHOT_METHOD

ResultT = TypeVar("ResultT")

_Size = tuple[str, object, int, object]
"""An attribute's name, its value, the length of that value, and its last key or item."""

_ABSENT: Final = object()
_ORDERED: Final = (dict, list, deque)
_IMMUTABLE: Final = frozenset({NoneType, bool, int, float, str, bytes, tuple, frozenset})


class Outline:
    """The attributes of one object and their lengths, which its queries must leave unchanged."""

    def __init__(self, instance: object) -> None:
        self._instance: Final = instance
        caches = caches_of(instance) if has_custom_state(instance) else ()
        # A defaultdict is rather an index, whose new keys a command would see on one node only.
        self._caches: Final = {n for n in caches if not isinstance(vars(instance)[n], defaultdict)}

    def call(
        self,
        name: str,
        guard: QueryGuard,
        query: Callable[..., ResultT],
        arguments: Iterable[object],
    ) -> ResultT:
        """Call the query `name`; raises `UsageError` if it has changed the outline.

        The check is outside of the guard, whose interruption could leave it half done.
        """
        attributes = self._instance.__dict__
        before = attributes.copy()
        sizes = sizes_of(before)
        try:
            return guard.call(query, arguments)
        finally:
            is_same = len(attributes) == len(before)
            for attribute, value in before.items():
                if attributes.get(attribute, _ABSENT) is not value:
                    is_same = False
            for _, value, length, _ in sizes:
                if length_hint(value) != length:
                    is_same = False
            if not is_same and has_strict_rules():
                self._refuse(name, before, sizes)

    def _refuse(self, query: str, before: dict[str, Any], sizes: list[_Size]) -> None:
        """Undo assignments and additions, and raise `UsageError`, unless only caches differ."""
        now = vars(self._instance)
        changed = changed_names(now, before, sizes) - self._caches
        if not changed:
            return
        resized = [
            (value, length, last)
            for name, value, length, last in sizes
            if name in changed and length_hint(value) != length
        ]
        now.clear()
        now.update(before)
        effect = "Its assignments and additions were undone"
        for value, length, last in resized:
            if not (isinstance(value, _ORDERED) and _shorten(value, length, last)):
                effect = (
                    "The change could not be undone. Other nodes repair it at their next"
                    " comparison, but a single node keeps it, so check your data"
                )
        names = ", ".join(sorted(changed))
        raise UsageError(
            f"the query {query} has changed {names}, which the other nodes would not see."
            f" {effect}. Only read in a query, as with `get` instead of `setdefault` or the `[]` of"
            " a defaultdict, or remove @liferaft.query"
        )


def sizes_of(attributes: Mapping[str, object]) -> list[_Size]:
    """Measure the attributes whose values can change their length."""
    sizes: list[_Size] = []
    # A plain loop, because every query pays for it, and a comprehension costs a call.
    for name, value in attributes.items():
        if type(value) not in _IMMUTABLE:
            last = next(reversed(value), None) if isinstance(value, _ORDERED) else None
            sizes.append((name, value, length_hint(value), last))
    return sizes


def changed_names(now: dict[str, Any], before: dict[str, Any], sizes: list[_Size]) -> set[str]:
    """Return the attributes that were assigned or deleted, or no longer have their `sizes`."""
    assigned = {n for n in before | now if now.get(n, _ABSENT) is not before.get(n, _ABSENT)}
    return assigned | {name for name, value, length, _ in sizes if length_hint(value) != length}


def _shorten(value: Any, length: int, last: object) -> bool:
    """Delete what was added at the end of a dict or a list; return False after other changes."""
    if len(value) <= length:
        return False
    added = [*islice(reversed(value), len(value) - length + 1)]
    # If the query has inserted an item, or has moved a key to the end as a cache does, the last
    # ones include the old last one. A list may also have that object twice.
    if length and (added.pop() is not last or any(each is last for each in added)):
        return False
    for key in added:
        del value[key if isinstance(value, dict) else -1]
    return True


def caches_of(instance: object) -> set[str]:
    """Return the attributes that `liferaft_snapshot` does not need. A query may fill them."""
    attributes, state = vars(instance), encoded_state("", instance)
    before = attributes.copy()
    caches = set()
    # While the state is empty, the hook may not get to an attribute that it needs later.
    named = _names_in(getattr(getattr(instance, SNAPSHOT_METHOD), "__code__", None))
    for name in (name for name in before if name not in named):
        del attributes[name]
        try:
            if encoded_state("", instance) == state:
                caches.add(name)
        except Exception:  # noqa: BLE001, S112 - the hook needs the attribute
            continue
        finally:
            attributes.clear()
            attributes.update(before)
    return caches


def _names_in(code: object) -> set[str]:
    """Return the names of attributes and globals in a function's code, with its comprehensions."""
    if not isinstance(code, CodeType):
        return set()
    return {*code.co_names}.union(*map(_names_in, code.co_consts))
