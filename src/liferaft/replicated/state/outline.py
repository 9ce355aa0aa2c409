"""Refuses a query that assigns an attribute, or changes the length of an attribute's value.

The check takes time in proportion to the number of attributes, and not to the size of the state. So
it misses a change inside a value, such as `self.users[name].visits += 1` or `self.items.sort()`.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable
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

_Size = tuple[str, object, int, tuple[object, object] | None]
"""An attribute's name, its value, the length of that value, and its first and last key or item."""

_ABSENT: Final = object()
_ORDERED: Final = (dict, list, deque)
_IMMUTABLE: Final = frozenset({NoneType, bool, int, float, str, bytes, tuple, frozenset})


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
        sizes: list[_Size] = []
        # Plain loops, because every query pays for them, and a comprehension costs a call.
        for attribute, value in before.items():
            if type(value) not in _IMMUTABLE:
                ends = None
                if isinstance(value, _ORDERED):
                    ends = next(iter(value), None), next(reversed(value), None)
                sizes.append((attribute, value, length_hint(value), ends))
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
        names = [name for name in before | now if name not in self._caches]
        assigned = [
            name for name in names if now.get(name, _ABSENT) is not before.get(name, _ABSENT)
        ]
        resized = {
            name: (value, length, ends)
            for name, value, length, ends in sizes
            if name not in self._caches and length_hint(value) != length
        }
        if not assigned and not resized:
            return
        now.clear()
        now.update(before)
        effect = "Its assignments and additions were undone"
        for value, length, ends in resized.values():
            if ends is None or not _shorten(value, length, *ends):
                effect = (
                    "The change could not be undone. Other nodes repair it at their next"
                    " comparison, but a single node keeps it, so check your data"
                )
        changed = ", ".join(sorted({*assigned, *resized}))
        raise UsageError(
            f"the query {query} has changed {changed}, which the other nodes would not see."
            f" {effect}. Only read in a query, as with `get` instead of `setdefault` or the `[]` of"
            " a defaultdict, or remove @liferaft.query"
        )


def _shorten(value: Any, length: int, first: object, last: object) -> bool:
    """Delete what was added at the end of a dict or a list; return False after other changes."""
    if len(value) <= length:
        return False
    added = [*islice(reversed(value), len(value) - length + 1)]
    # If the query has inserted an item, or has moved a key to the end as a cache does, the last
    # ones include old ones.
    if length and (added.pop() is not last or next(iter(value)) is not first):
        return False
    for key in added:
        del value[key if isinstance(value, dict) else -1]
    return True


def _caches_of(instance: object) -> set[str]:
    """Return the attributes that `liferaft_snapshot` does not need. A query may fill them."""
    attributes, state = vars(instance), encoded_state("", instance)
    before = attributes.copy()
    caches = set()
    # While the state is empty, the hook may not get to an attribute that it needs later.
    named = _names_in(getattr(getattr(instance, SNAPSHOT_METHOD), "__code__", None))
    # A defaultdict is rather an index, whose new keys a command would see on one node only.
    for name in (
        name for name in before if name not in named and not isinstance(before[name], defaultdict)
    ):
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
