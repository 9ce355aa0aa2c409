"""Counts elections and failed writes while nodes pause, or are far from each other."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from typing import Final, NamedTuple

from liferaft.errors import LiferaftError
from tools.bench.load import Calls
from tools.bench.samples import COUNT, Options, Sample
from tools.bench.stores import etcd
from tools.bench.stores.base import KEYS, NODES, Store
from tools.bench.stores.liferaft import Liferaft

WRITES_PER_SECOND: Final = 200
WRITE_TIMEOUT: Final = 10.0
"""The default timeout of a stub. etcd's client gets the same."""

_log: Final = logging.getLogger(__name__)


class Condition(NamedTuple):
    """`disturb` gets the cluster and `Options.seconds`. The client writes until it returns."""

    disturb: Callable[[Store, float], Awaitable[None]]
    round_trip: float = 0.0


async def _pause_leader(store: Store, seconds: float) -> None:
    for _ in range(5):
        with store.frozen(await store.leader()):
            await asyncio.sleep(0.6)
        await asyncio.sleep(seconds)


async def _throttle(store: Store, seconds: float) -> None:
    # Linux enforces the CPU limit of a container in periods of 100 ms.
    for _ in range(round(80 * seconds)):
        with store.frozen(*NODES):
            await asyncio.sleep(0.08)
        await asyncio.sleep(0.02)


async def _wait(_store: Store, seconds: float) -> None:
    await asyncio.sleep(8 * seconds)


CONDITIONS: Final = {
    "The leader pauses five times for 0.6 s": Condition(_pause_leader),
    "All nodes run for only 20 ms in every 100 ms": Condition(_throttle),
    "Round trips of 150 ms between the nodes": Condition(_wait, round_trip=0.15),
}


async def stability(options: Options) -> AsyncIterator[Sample]:
    """Measure each system once under each condition, on a new cluster."""
    value = os.urandom(options.size_bytes)
    for case, condition in CONDITIONS.items():
        for store in _stores(options, condition.round_trip):
            async with store:
                write = partial(await store.connect_to_leader(), KEYS[0], value)
                await write()
                first_term = await store.term()
                async with writing(write) as calls:
                    await condition.disturb(store, options.seconds)
                elections = await store.term() - first_term
            yield Sample(f"{case}: elections", store.name, {COUNT: elections})
            yield Sample(f"{case}: failed writes", store.name, {COUNT: calls.errors})
            if waits := [end - began for began, end in zip(calls.began, calls.ended, strict=True)]:
                yield Sample(case, store.name, {"longest": 1e3 * max(waits)})


def _stores(options: Options, round_trip: float) -> list[Liferaft | etcd.Etcd]:
    stores: list[Liferaft | etcd.Etcd] = [Liferaft(options.builds[0], round_trip=round_trip)]
    if "etcd" not in options.without and etcd.is_installed(needs_h2load=False):
        stores.append(etcd.Etcd(round_trip=round_trip))
    return stores


@asynccontextmanager
async def writing(write: Callable[[], Awaitable[object]]) -> AsyncIterator[Calls]:
    """Begin writes at fixed times during the block, and wait for all of them at its end."""
    clock = asyncio.get_running_loop().time
    calls = Calls()

    async def write_one(began: float) -> None:
        try:
            async with asyncio.timeout(WRITE_TIMEOUT):
                await write()
        except (LiferaftError, ConnectionError, TimeoutError) as error:
            if not calls.errors:
                _log.warning("A write failed: %r", error)
            calls.errors += 1
        else:
            calls.began.append(began)
            calls.ended.append(clock())

    async def begin_writes() -> None:
        for begin_at in count(clock(), 1 / WRITES_PER_SECOND):
            await asyncio.sleep(begin_at - clock())
            tasks.create_task(write_one(begin_at))

    async with asyncio.TaskGroup() as tasks:
        beginning = tasks.create_task(begin_writes())
        yield calls
        beginning.cancel()
