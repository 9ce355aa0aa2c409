"""Decides which watchers of a `KeyValue` to wake, and which of them may have missed a change.

The store sums up the changes that it has dropped as *spans*. They are replicated state, so an edit
must not alter the result of `with_changes`. `Watchers` belongs to one node.
"""

import operator
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import Final, Protocol, TypeAlias

from liferaft.recipes.key_ranges import KeyRanges, shared_bits
from liferaft.replicated.object_api import QueryContext, running
from liferaft.replicated.wakeups import Keys, RangeKey

PROGRESS_CHANGES: Final = 256
"""`KeyValue.changes` returns an empty page instead of waiting if it has passed this many changes of
other keys. A watcher that a compaction could end is woken as often, to keep its position recent."""

_SPANS_MAX: Final = 256
"""The ranges of keys for which the store knows the newest dropped change."""

_STEP_CHANGES: Final = 1024
"""The changes that `Watchers` adds to its spans at a time."""

Span: TypeAlias = tuple[bytes, bytes, int]
"""The first and the last key of a range, and the newest revision that was dropped in it."""


class _Change(Protocol):
    @property
    def key(self) -> bytes: ...

    @property
    def mod_revision(self) -> int: ...


_History: TypeAlias = tuple[Sequence[_Change], list[Span], int, int]
"""The changes of a store, its dropped spans, its oldest readable revision and its next one."""

_key_of: Final = operator.attrgetter("key")
_revision_of: Final = operator.attrgetter("mod_revision")


class Watchers:
    """The `wakeups.Feed` of a store on one node. It only reads the store, and is not replicated.

    A watcher that is not woken keeps an old revision, with which its client may go to any node.
    That is harmless unless the store joins the dropped changes of other keys into a span that
    overlaps the watcher's range, which then gets `Compacted`. `_spans` covers the whole history,
    and keeps only the gaps that each join of these changes keeps. A watcher that these spans
    overlap is *exposed*, and gets an empty page with a new revision before the changes are dropped.

    This protects only a watcher that is connected. One that is away keeps the revision of its last
    page, which may be as old as its client's last renewal of the call. Later changes can join a
    span over its range, and it gets `Compacted` if that happens before it is back.
    """

    def __init__(self, history: Callable[[], _History], woken: Keys) -> None:
        self._history = history
        self._woken = woken
        self._ranges = KeyRanges[RangeKey]()
        # For each key, None until it is woken. Then a revision before which it has missed nothing.
        self._quiet_before: dict[RangeKey, int | None] = {}
        self._next_revision = 0
        self._spans: list[Span] = []
        self._spans_before = 0

    @classmethod
    def of(cls, store: object, history: Callable[[], _History]) -> "Watchers | None":
        """Return the watchers of a store, or None unless a node is evaluating a query.

        `history` must refer to the store, so that no other object can get its `id`.
        """
        context = running.context
        if not isinstance(context, QueryContext) or context.wakeups is None:
            return None
        feeds = context.wakeups.feeds
        if not isinstance(found := feeds.get(id(store)), cls):
            found = feeds[id(store)] = cls(history, context.wakeups.changed)
        return found

    def add(self, key: RangeKey) -> None:
        """Follow a watcher that waits."""
        self._ranges.add((key.start, key.limit), key)
        self._quiet_before[key] = None

    def remove(self, key: RangeKey) -> None:
        """Stop following a watcher."""
        self._ranges.discard((key.start, key.limit), key)
        del self._quiet_before[key]

    def wake(self) -> None:
        """Wake the watchers that the latest changes concern or expose."""
        if self._quiet_before:
            self._catch_up()

    def look_up(self, key: RangeKey) -> tuple[int, bool]:
        """Return the revision from which a watcher must search, and whether it is exposed."""
        self._catch_up()
        is_exposed = key.revision <= newest_in(self._spans, key.start, key.limit)
        quiet_before = 0 if is_exposed else self._spans_before
        return max(key.revision, quiet_before, self._quiet_before.get(key) or 0), is_exposed

    def _catch_up(self) -> None:
        log, dropped, oldest, following = self._history()
        kept_from = log[0].mod_revision if log else following
        if self._next_revision < kept_from:
            self._wake(self._quiet_before)  # Changes were dropped before this feed saw them.
        elif self._quiet_before:
            unseen = log[bisect_left(log, self._next_revision, key=_revision_of) :]
            for key in dict.fromkeys(map(_key_of, unseen)):
                for keys in self._ranges.containing(key):
                    self._wake(self._ranges.items[keys])
        first = bisect_left(log, self._spans_before, key=_revision_of)
        if len(log) - first >= PROGRESS_CHANGES or self._spans_before < max(oldest, kept_from):
            spans = dropped if self._spans_before < kept_from else self._spans
            # In steps, because a key that is inside a span costs almost nothing.
            for place in range(first, len(log) + 1, _STEP_CHANGES):
                spans = with_changes(spans, log[place : place + _STEP_CHANGES], joins_early=True)
            self._wake_exposed(sorted(set(spans).difference(self._spans)))
            self._spans = spans
            self._spans_before = following
        self._next_revision = following

    def _wake_exposed(self, spans: list[Span]) -> None:
        firsts = [first for first, last, _ in spans if first != last]
        lasts = [last for first, last, _ in spans if first != last]
        self._wake(
            key
            for key in (self._quiet_before if lasts else ())
            if (place := bisect_left(lasts, key.start)) < len(lasts)
            and (key.limit is None or firsts[place] < key.limit)
        )

    def _wake(self, keys: Iterable[RangeKey]) -> None:
        for key in keys:
            self._woken[key] = None
            if self._quiet_before[key] is None:
                self._quiet_before[key] = self._next_revision


def with_changes(
    spans: list[Span], changes: Sequence[_Change], *, joins_early: bool = False
) -> list[Span]:
    """Return sorted spans that do not overlap, and also cover the keys of these changes.

    More than `_SPANS_MAX` spans are joined, so that half as many gaps remain. With `joins_early`,
    there are never more gaps than that.
    """
    changes = sorted(changes, key=_key_of)
    keys = list(map(_key_of, changes))
    revisions = list(map(_revision_of, changes))
    result: list[Span] = []
    done = 0
    for first, last, revision in spans:
        start = bisect_left(keys, first, done)
        stop = bisect_right(keys, last, done)
        if done < start:
            result += _single_keys(keys[done:start], revisions[done:start])
        result.append((first, last, max(revision, *revisions[start:stop], 0)))
        done = stop
    result += _single_keys(keys[done:], revisions[done:])
    if len(result) <= (_SPANS_MAX // 2 + 1 if joins_early else _SPANS_MAX):
        return result
    # Watchers name prefixes. So the gaps that stay are those between the least similar neighbors.
    shared = [shared_bits(left[1], right[0]) for left, right in pairwise(result)]
    gaps = sorted(sorted(range(len(shared)), key=shared.__getitem__)[: _SPANS_MAX // 2])
    groups = (result[a + 1 : b + 1] for a, b in pairwise([-1, *gaps, len(shared)]))
    return [(group[0][0], group[-1][1], max(each[2] for each in group)) for group in groups]


def _single_keys(keys: list[bytes], revisions: list[int]) -> list[Span]:
    """Return a span for each of the sorted keys. Of equal keys, the last is the newest."""
    return [
        (key, key, revision) for key, revision in dict(zip(keys, revisions, strict=True)).items()
    ]


def newest_in(spans: list[Span], start: bytes, end: bytes | None) -> int:
    """Return the newest revision of the spans that overlap a range, or -1."""
    first = bisect_left(spans, start, key=operator.itemgetter(1))
    stop = len(spans) if end is None else bisect_left(spans, end, key=operator.itemgetter(0))
    return max(map(operator.itemgetter(2), spans[first:stop]), default=-1)
