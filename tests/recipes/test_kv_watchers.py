"""A change wakes exactly the watchers of its key, and a quiet watcher survives compactions."""

import asyncio
import gc
import random
import weakref
from collections import Counter

import pytest

import liferaft
from liferaft.errors import NotYet
from liferaft.recipes import Delete, KeyValue, Put, Transaction, kv, kv_watchers
from liferaft.recipes.key_ranges import KeyRanges
from liferaft.replicated.object_api import QueryContext, running_in
from liferaft.replicated.wakeups import Wakeups, named_keys
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import simulated
from tests.replicated.board import waiting_on
from tests.support.stubs import stub_of


class Watcher:
    """Follows a range as `Store.watch` does. `cursor` is all that its client knows."""

    def __init__(self, stub, start, end, revision):
        self.range = start, end
        self.cursor = revision, 0
        self.events = []
        self.pages = 0
        self.task = asyncio.create_task(self._follow(stub))

    async def _follow(self, stub):
        while True:
            page = await anext(liferaft.watch(stub.changes, *self.range, *self.cursor))
            self.cursor = page.revision, page.position
            self.events += [(each.entry.mod_revision, each.entry.key) for each in page.events]
            self.pages += 1


def contains(start, end, key):
    return key == start if end is None else start <= key and (not end or key < end)


async def end_all(watchers):
    for each in watchers:
        assert each.task.cancel(), each.task.exception()
    await asyncio.wait([each.task for each in watchers])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@simulated("KeyValue")
async def test_watchers_get_their_changes_at_once_and_can_always_resume(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(kv_watchers, "_SPANS_MAX", 8)
    monkeypatch.setattr(kv, "PROGRESS_CHANGES", 6)
    monkeypatch.setattr(kv_watchers, "PROGRESS_CHANGES", 6)
    draw = random.Random(seed)
    stub = stub_of(cluster, KeyValue)
    await stub.keep_history(changes=12)

    def any_key(letters=b"ab\0\xff"):
        return bytes(draw.choices(letters, k=draw.randint(1, 3)))

    # No key with an "m" is ever written, so some ranges are quiet among busy ones.
    starts = [any_key(b"abm\0\xff") for _ in range(12)]
    ends = [draw.choice((None, None, kv.end_of(each), any_key(), b"")) for each in starts]
    watchers = [Watcher(stub, *each, 2) for each in zip(starts, ends, strict=True)]
    present, history, revision = set(), [], 1

    def record(puts, deletes):
        nonlocal revision
        deleted = sorted(present.intersection(deletes))
        revision += bool(puts or deleted)
        history.extend((revision, key) for key in (*puts, *deleted))
        present.difference_update(deleted)
        present.update(puts)

    for _ in range(25):
        key, start, end = any_key(), any_key(), any_key()
        kind = draw.random()
        if kind < 0.6:
            keys = [any_key() for _ in range(draw.randint(1, 9))]
            await stub.put_each([(each, b"", 0) for each in keys])
            for each in keys:
                record([each], [])
        elif kind < 0.9:
            puts = [] if start <= key < end else [key]
            await stub.transact(Transaction([], [*(Put(k, b"") for k in puts), Delete(start, end)]))
            record(puts, [each for each in present if start <= each < end])
        else:
            await stub.put(key, b"", ttl=0.1)
            await asyncio.sleep(0.2)
            record([key], [])
            record([], [key])
        await asyncio.sleep(0.05)
        store = cluster.replica(cluster.leader)
        for watcher in watchers:
            assert [each for each in history if contains(*watcher.range, each[1])] == watcher.events
            # A node that has never seen this watcher raises no `Compacted`.
            with running_in(QueryContext()):
                assert not store.changes(*watcher.range, *watcher.cursor, may_wait=False).events

    assert store._dropped
    await end_all(watchers)


@pytest.mark.slow
@simulated("KeyValue")
async def test_a_quiet_watcher_sleeps_through_many_puts_and_a_change_of_the_leader(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    evaluations = Counter()
    look_up = kv_watchers.Watchers.look_up

    def counted(watchers, key):
        evaluations[key.start] += 1
        return look_up(watchers, key)

    async def put_many():
        for batch in range(12):
            await stub.put_each([(b"busy/%d/%d" % (batch, n), b"", 0) for n in range(128)])

    monkeypatch.setattr(kv_watchers.Watchers, "look_up", counted)
    stub = stub_of(cluster, KeyValue)
    await stub.keep_history(changes=600)
    watcher = Watcher(stub, b"quiet/", kv.end_of(b"quiet/"), 2)
    await put_many()

    assert {b"quiet/": 1} == evaluations
    first = await stub.put(b"quiet/a", b"")
    await put_many()
    assert 1 == watcher.pages
    cluster.kill(*waiting_on(cluster))
    second = await stub.put(b"quiet/b", b"")
    await asyncio.sleep(3)
    assert [(first, b"quiet/a"), (second, b"quiet/b")] == watcher.events
    assert watcher.pages <= 3
    await end_all([watcher])


@simulated("KeyValue")
async def test_a_change_that_is_dropped_at_once_ends_its_watch(cluster: SimulatedCluster) -> None:
    stub = stub_of(cluster, KeyValue)
    await stub.keep_history(changes=1)
    watcher = Watcher(stub, b"a", None, 2)
    await asyncio.sleep(0.5)
    await stub.put_each([(key, b"", 0) for key in (b"a", *[b"b"] * 20)])

    with pytest.raises(kv.Compacted):
        await asyncio.wait_for(watcher.task, 1)


@pytest.mark.slow
@simulated("KeyValue")
async def test_a_watcher_whose_page_ends_inside_a_revision_survives_its_compaction(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv, "PAGE_BYTES_MAX", 100)
    stub = stub_of(cluster, KeyValue)
    watcher = Watcher(stub, b"a", None, 2)
    await asyncio.sleep(0.5)
    await stub.transact(Transaction([], [Put(b"a", bytes(101)), Put(b"b", b"")]))
    await asyncio.sleep(0.5)
    await stub.compact(await stub.put(b"b", b""))
    await asyncio.sleep(kv.COMPACTION_DELAY + 1)

    assert [(2, b"a")] == watcher.events
    assert not (await stub.changes(*watcher.range, *watcher.cursor, may_wait=False)).events
    await end_all([watcher])


# With eight spans, those of the first two keys are joined over the key b"a/1".
AROUND = [b"a/0", b"a/2", *(bytes([each]) for each in b"bcdefghijklmnopqrstuvwxyz")]


@pytest.mark.slow
@simulated("KeyValue")
async def test_an_exposed_watcher_gets_a_new_revision_before_compacted_changes_are_dropped(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv_watchers, "_SPANS_MAX", 8)
    stub = stub_of(cluster, KeyValue)
    watcher = Watcher(stub, b"a/1", None, 2)
    await asyncio.sleep(0.5)
    await stub.put_each([(key, b"", 0) for key in AROUND])
    await stub.compact(await stub.put(b"z", b""))
    await asyncio.sleep(0.5)
    await end_all([watcher])
    await asyncio.sleep(kv.COMPACTION_DELAY + 1)

    with pytest.raises(kv.Compacted):
        await stub.changes(*watcher.range, 2, may_wait=False)
    assert not (await stub.changes(*watcher.range, *watcher.cursor, may_wait=False)).events


def node_context():
    context = QueryContext()
    context.wakeups = Wakeups()
    return context


def wait_for_changes(context, store, key):
    """Let a watcher of a key wait as a node does, and return the feed of the store."""
    token = named_keys.set(keys := {})
    with running_in(context), pytest.raises(NotYet):
        store.changes(key, None, 2)
    named_keys.reset(token)
    [awaited] = keys
    awaited.feed.add(awaited)
    return awaited.feed


def test_a_watcher_that_is_woken_only_after_the_drop_has_missed_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(kv_watchers, "_SPANS_MAX", 8)
    store, context = KeyValue(), node_context()
    feed = wait_for_changes(context, store, b"a/1")
    store.put_each([(key, b"", 0) for key in AROUND])
    feed.wake()
    store.keep_history(changes=1)
    store.put_each([(b"z", b"", 0)] * 8)
    feed.wake()

    with running_in(QueryContext()), pytest.raises(kv.Compacted):
        store.changes(b"a/1", None, 2)
    with running_in(context):
        assert not store.changes(b"a/1", None, 2).events


def test_a_node_keeps_no_store_that_a_snapshot_has_replaced() -> None:
    store, context = KeyValue(), node_context()
    wait_for_changes(context, store, b"a")
    replaced = weakref.ref(store)
    del store
    context.wakeups.note_new_state()
    gc.collect()

    assert replaced() is None


def test_a_subclass_may_have_its_own_history() -> None:
    class Audited(KeyValue):
        def __init__(self) -> None:
            super().__init__()
            self._history = []

    store = Audited()
    store.put(b"a", b"")

    with running_in(node_context()):
        assert 1 == len(store.changes(b"a", None, 2).events)


def test_key_ranges_keep_nothing_of_removed_items() -> None:
    ranges = KeyRanges()
    pairs = [((b"ab", b"ac"), 1), ((b"ab", b"ac"), 2), ((b"a", b"ab\0"), 3), ((b"", None), 4)]
    for pair in pairs:
        ranges.add(*pair)
    for pair in pairs * 2:
        ranges.discard(*pair)

    assert vars(KeyRanges()) == vars(ranges)
