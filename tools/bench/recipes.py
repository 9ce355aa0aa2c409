"""The sections about the recipes: the cost of a large state."""

import asyncio
import gc
import os
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import liferaft
from liferaft.recipes import AsyncStore, Delete, KeyValue, Put, Range, Transaction
from liferaft.recipes.kv import COMPACTION_DELAY, HISTORY_CHANGES, KEYS_MAX, Operation
from liferaft.recipes.queue import JobQueue
from liferaft.recipes.quota import QUOTA_BYTES_MAX
from liferaft.testing.clock import ManualClock
from liferaft.testing.processes import LocalCluster
from tools.bench.samples import Options, Sample

KEY_COUNTS: Final = (10_000, 100_000, 1_000_000)
TIMEOUT: Final = 600.0

_BATCH_KEYS: Final = 100


async def store_size(options: Options) -> AsyncIterator[Sample]:
    """Measure the memory, the snapshot and the restart of one node, while its store grows."""
    with tempfile.TemporaryDirectory(prefix="liferaft-bench-") as directory:
        cluster = LocalCluster(1, objects=["liferaft.recipes:KeyValue"], directory=Path(directory))
        client = liferaft.Client(cluster.address, timeout=TIMEOUT)
        async with cluster, AsyncStore(client) as store:
            stub = await client.aconnect(KeyValue)
            await liferaft.acall(stub.set_quota, QUOTA_BYTES_MAX)
            await liferaft.aclose(stub)
            for count in (
                each for each in KEY_COUNTS if each <= max(options.writes, KEY_COUNTS[0])
            ):
                for start in range((await store.status()).keys, count, _BATCH_KEYS):
                    keys = map(_key, range(start, start + _BATCH_KEYS))
                    await store.transact([], [Put(k, os.urandom(options.size_bytes)) for k in keys])
                memory = _resident_bytes(cluster.pid("n1")) / 2**20
                admin, began = await cluster.admin("n1"), time.perf_counter()
                with liferaft.deadline(TIMEOUT):
                    await admin.take_snapshot()
                figures = {"memory": memory, "snapshot": time.perf_counter() - began}
                await cluster.kill("n1")
                began = time.perf_counter()
                await cluster.start("n1")
                await store.status()
                figures["restart"] = time.perf_counter() - began
                yield Sample(f"{count:,} keys", "liferaft", figures)


async def longest_methods(options: Options) -> AsyncIterator[Sample]:
    """Measure the CPU time of the slowest calls of `KeyValue` and `JobQueue`, without a node."""
    for measure in (_time_store, _time_queue):
        longest: dict[str, float] = {}

        def timed(case: str, call: Callable[[], Any], longest: dict[str, float] = longest) -> Any:
            began = time.thread_time()
            result = call()
            longest[case] = max(longest.get(case, 0.0), time.thread_time() - began)
            return result

        gc.freeze()  # A collection must not visit the libraries that only the benchmark has loaded.
        try:
            await asyncio.to_thread(measure, options.writes, timed)
        finally:
            gc.unfreeze()
        for case, seconds in longest.items():
            yield Sample(case, "liferaft", {"longest": 1e3 * seconds})


Timed = Callable[[str, Callable[[], Any]], Any]


def _time_store(count: int, timed: Timed) -> None:
    clock, value = ManualClock(KeyValue()), bytes(256)
    store = clock.stub
    store.set_quota(QUOTA_BYTES_MAX)
    for number in range(count):
        timed("put of a new key", partial(store.put, _key(number), value))
    revision = store.status().revision
    for number in range(HISTORY_CHANGES * 3 // 4):
        store.put(_key(number), value)
    timed("range: a page at an old revision", lambda: store.range(b"", b"", revision))
    timed("changes: a page", lambda: store.changes(b"", b"", revision, with_previous=True))
    largest: list[Operation] = [Delete(_key(0), _key(KEYS_MAX)), Range(b"", b"")]
    puts = [Put(b"new %d" % number, value) for number in range(128)]
    timed("transact: the largest", lambda: store.transact(Transaction([], [*largest, *puts])))
    for _ in range(100):
        timed("delete_page", lambda: store.delete_page(b"", b""))
    store.compact(store.status().revision)
    clock.advance(COMPACTION_DELAY - 0.005)
    while clock.pending_timers:
        timed("a slice of a compaction", lambda: clock.advance(0.01))


def _time_queue(count: int, timed: Timed) -> None:
    clock = ManualClock(JobQueue())
    queue = clock.stub
    queue.set_quota(QUOTA_BYTES_MAX)
    for number in range(count):
        timed("put of a job", partial(queue.put, "q", b"\x80", number % 3, 1.0))
    clock.advance(0.995)
    for _ in range(100):
        timed("a slice of due jobs", lambda: clock.advance(0.01))
    timed("counts, and a page of jobs", lambda: (queue.counts("q"), queue.jobs("q", "ready")))
    timed("take, with a slice of due jobs", lambda: queue.take("q", 30))


def _resident_bytes(pid: int) -> int:
    return 1024 * int(Path(f"/proc/{pid}/status").read_text().split("VmRSS:")[1].split()[0])


def _key(number: int) -> bytes:
    return b"k%015d" % number
