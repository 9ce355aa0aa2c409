"""Measures latency and memory during ten minutes of writes at half of the highest rate."""

import asyncio
import logging
import time
from array import array
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from statistics import median
from typing import Any, Final

import msgspec

from liferaft.api import aclose, aconnect
from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.cluster.status.report import NODE_OBJECT
from liferaft.errors import LiferaftError
from liferaft.recipes.kv import KeyValue
from tools.bench.builds import WORKING_TREE
from tools.bench.load import CLOSED_WARM_UP, measurement_of, percentile
from tools.bench.samples import Options, Sample
from tools.bench.stores.base import KEYS, Load
from tools.bench.stores.liferaft import Liferaft

WHOLE_RUN: Final = "the whole run"
CONNECTIONS: Final = 64
INTERVALS: Final = 120
"""The points of the plot. Each lasts five times as long as a usual measurement."""

_log: Final = logging.getLogger(__name__)


class Latencies(msgspec.Struct, frozen=True):
    """The latencies of some writes, in ms."""

    p999: float
    longest: float

    @classmethod
    def of(cls, seconds: "array[float]") -> "Latencies":
        """Summarize latencies that are given in seconds."""
        ascending = sorted(seconds)
        return cls(*(1e3 * (percentile(ascending, share) or 0) for share in (0.999, 1)))


class Writes(msgspec.Struct, frozen=True):
    """The latencies of the whole run, and of the writes that were due in each interval."""

    whole: Latencies
    intervals: list[Latencies]
    errors: int


async def long_run(options: Options) -> AsyncIterator[Sample]:
    """Yield a sample for each interval of the plot, and one for the whole run."""
    interval = 5 * options.seconds
    async with Liferaft(WORKING_TREE) as store:
        leader = await store.leader()
        rate = await _highest_rate(store, leader, options) / 2
        client = await store.started_client()
        address = store.address_of(leader)
        writing = asyncio.ensure_future(
            client.run(_write_at_rate, address, rate, interval, options.size_bytes)
        )
        memory, snapshots = [], set()
        admin = await aconnect(NodeAdmin, address, name=NODE_OBJECT)
        try:
            for _ in range(INTERVALS):
                await asyncio.wait([writing], timeout=interval)
                memory.append(store.memory_bytes() / 2**20)
                snapshots.add((await admin.status()).snapshot_index)
        finally:
            await aclose(admin)
        writes = await writing
    for number, (own, resident) in enumerate(zip(writes.intervals, memory, strict=True), 1):
        figures = {"p999 now": own.p999, "longest now": own.longest, "memory now": resident}
        yield Sample("an interval", store.name, {"minute": number * interval / 60, **figures})
    figures = {"rate": rate, "memory": max(memory), "snapshots": len(snapshots) - 1}
    figures |= msgspec.structs.asdict(writes.whole)
    yield Sample(WHOLE_RUN, store.name, figures, writes.errors)


async def _highest_rate(store: Liferaft, leader: int, options: Options) -> float:
    seconds = max(options.seconds, 1.0)
    load = Load(CONNECTIONS, options.size_bytes, CLOSED_WARM_UP + seconds, connections=CONNECTIONS)
    rounds = [await store.run(load, leader) for _ in range(options.rounds)]
    measured = (measurement_of("", each, CONNECTIONS, 0, seconds) for each in rounds)
    return median(each.calls_per_second for each in measured)


async def _write_at_rate(address: str, rate: float, interval: float, size_bytes: int) -> Writes:
    # Arrays, because Python's garbage collector would visit each item of a list.
    latencies = [array("d") for _ in range(INTERVALS)]
    values, clock, errors = Load(1, size_bytes).values(), time.perf_counter, 0

    async def write(number: int) -> None:
        nonlocal errors
        try:
            stub, key = stubs[number % CONNECTIONS], KEYS[number % len(KEYS)]
            await stub.put(key, values[number % len(values)])
        except LiferaftError as error:
            if not errors:
                _log.warning("A write failed: %r", error)
            errors += 1
        latencies[int(number / rate / interval)].append(clock() - began - number / rate)

    async with AsyncExitStack() as stack:
        stubs: list[Any] = [await aconnect(KeyValue, address) for _ in range(CONNECTIONS)]
        for each in stubs:
            stack.push_async_callback(aclose, each)
        began = clock()
        async with asyncio.TaskGroup() as writes:
            for number in range(int(rate * interval * INTERVALS)):
                if (early := began + number / rate - clock()) > 0:
                    # uvloop would round a shorter delay to 0, and the client would occupy a core.
                    await asyncio.sleep(max(early, 0.001))
                writes.create_task(write(number))
    whole = Latencies.of(sum(latencies, array("d")))
    return Writes(whole, [Latencies.of(each) for each in latencies], errors)
