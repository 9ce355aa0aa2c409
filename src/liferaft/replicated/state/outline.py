"""Refuses a query that assigns an attribute, or changes the length of an attribute's value.

The check takes time in proportion to the number of attributes, and not to the size of the state. So
it misses a change inside a value, such as `self.users[name].visits += 1` or `self.items.sort()`.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import islice
from operator import is_, length_hint
from typing import Any, Final, TypeVar

from liferaft.errors import UsageError
from liferaft.replicated.object_api import has_strict_rules
from liferaft.replicated.query_guard import QueryGuard
from liferaft.replicated.state.digest import encoded_state, has_custom_state

ResultT = TypeVar("ResultT")

_ABSENT: Final = object()


class Outline:
    """The attributes of one object and their lengths, which its queries must leave unchanged."""

    def __init__(self, instance: object) -> None:
        self._instance: Final = instance
        self._caches: Final = _caches_of(instance) if has_custom_state(instance) else set()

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
        values = before.values()
        lengths = [*map(length_hint, values)]
        try:
            return guard.call(query, arguments)
        finally:
            is_same = len(attributes) == len(before) and all(map(is_, attributes.values(), values))
            if not (is_same and lengths == [*map(length_hint, values)]) and has_strict_rules():
                self._refuse(name, before, dict(zip(before, lengths, strict=True)))

    def _refuse(self, query: str, before: dict[str, Any], lengths: dict[str, int]) -> None:
        """Undo assignments and new keys, and raise `UsageError`, unless only caches differ."""
        now = vars(self._instance)
        names = [name for name in before | now if name not in self._caches]
        assigned = [
            name for name in names if now.get(name, _ABSENT) is not before.get(name, _ABSENT)
        ]
        resized = [name for name in names if length_hint(before.get(name)) != lengths.get(name, 0)]
        if not assigned and not resized:
            return
        now.clear()
        now.update(before)
        effect = "The change was undone"
        for name in resized:
            value = before[name]
            if isinstance(value, dict) and len(value) > lengths[name]:
                # The `popitem` of a subclass, such as a sorted dict, may remove an older key.
                for key in [*islice(reversed(dict.keys(value)), len(value) - lengths[name])]:
                    del value[key]
            else:
                effect = "The change stays on the node that has answered, so restart that node"
        changed = ", ".join(sorted({*assigned, *resized}))
        raise UsageError(
            f"the query {query} has changed {changed}, which the other nodes would not see."
            f" {effect}. Only read in a query, as with `get` instead of `setdefault` or the `[]` of"
            " a defaultdict, or remove @liferaft.query"
        )


def _caches_of(instance: object) -> set[str]:
    """Return the attributes that `liferaft_snapshot` does not need. A query may fill them."""
    attributes, state = vars(instance), encoded_state("", instance)
    before = attributes.copy()
    caches = set()
    # A defaultdict is rather an index, whose new keys a command would see on one node only.
    for name in (name for name in before if not isinstance(before[name], defaultdict)):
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
