"""A change wakes exactly the watchers of its key, and a quiet watcher survives compactions."""

import asyncio
import random
from collections import Counter

import pytest

import liferaft
from liferaft.recipes import Delete, KeyValue, Put, Transaction, kv
from liferaft.recipes.key_ranges import KeyRanges
from liferaft.replicated.object_api import QueryContext, running_in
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


@pytest.mark.parametrize("seed", range(4))
@simulated("KeyValue")
async def test_watchers_get_their_changes_at_once_and_can_always_resume(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(kv, "_SPANS_MAX", 8)
    monkeypatch.setattr(kv, "_PROGRESS_CHANGES", 6)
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
    look_up = kv._Watchers.look_up

    def counted(watchers, key):
        evaluations[key.start] += 1
        return look_up(watchers, key)

    async def put_many():
        for batch in range(12):
            await stub.put_each([(b"busy/%d/%d" % (batch, n), b"", 0) for n in range(128)])

    monkeypatch.setattr(kv._Watchers, "look_up", counted)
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


def test_key_ranges_keep_nothing_of_removed_items() -> None:
    ranges = KeyRanges()
    pairs = [((b"ab", b"ac"), 1), ((b"ab", b"ac"), 2), ((b"a", b"ab\0"), 3), ((b"", None), 4)]
    for pair in pairs:
        ranges.add(*pair)
    for pair in pairs * 2:
        ranges.discard(*pair)

    assert vars(KeyRanges()) == vars(ranges)
