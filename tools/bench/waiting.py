"""Waiting queries on three node processes: their cost, and watches while nodes are killed."""

import asyncio
import contextlib
import itertools
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Iterable
from pathlib import Path
from typing import Final, Protocol

import liferaft
from liferaft.ops.local_cluster import LocalCluster
from liferaft.rpc.context.reads import Reads
from tools.processes import resident_bytes

OBJECTS: Final = ["Counters=tools.bench.waiting:Counters"]
IN_FLIGHT: Final = 64
"""A leader accepts this many commands even when the machine stalls: see `COMMANDS_MIN`."""


class Counters:
    """Numbers by key, which only grow."""

    def __init__(self) -> None:
        self.values: dict[int, int] = {}

    def add(self, key: int) -> int:
        """Increment a number and return it."""
        self.values[key] = self.values.get(key, 0) + 1
        liferaft.changed(key)
        return self.values[key]

    @liferaft.query
    def value(self, key: int) -> int:
        """Wait until the key exists, and return its number."""
        liferaft.depends_on(key)
        if key not in self.values:
            raise liferaft.NotYet
        return self.values[key]


class AsyncCounters(Protocol):
    """The interface of `Counters` for asyncio."""

    async def add(self, key: int) -> int:
        """See `Counters`."""

    async def value(self, key: int) -> int:
        """See `Counters`."""


async def measure_cost(
    *,
    queries: int,
    connections: int,
    rounds: int,
    seconds: float,
    idle_seconds: float,
    is_watch: bool,
) -> dict[str, float]:
    """Compare a cluster with waiting queries and a cluster without, and return the figures.

    The two clusters get commands in short turns, so that other load on the machine affects both
    equally. The queries wait first on one cluster and then on the other one.
    """
    modes: list[Reads] = ["linearizable"] * (connections + 1)
    rates: tuple[list[float], list[float]] = [], []
    idle_shares, memory_bytes = [], []
    async with (
        LocalCluster(3, objects=OBJECTS) as first,
        LocalCluster(3, objects=OBJECTS) as second,
    ):
        for plain, loaded in ((first, second), (second, first)):
            async with _stubs(plain, modes[:1]) as writers, _stubs(loaded, modes) as stubs:
                writers.append(stubs.pop())
                pids = [each.pid((await each.wait_leader()).node_id) for each in (plain, loaded)]
                bytes_before = resident_bytes(pids[1])
                calls = (
                    anext(liferaft.watch(stub.value, key)) if is_watch else stub.value(key)
                    for key, stub in zip(range(queries), itertools.cycle(stubs))
                )
                async with _waiting(loaded, calls):
                    memory_bytes.append(resident_bytes(pids[1]) - bytes_before)
                    shares = await asyncio.gather(*(_idle_share(pid, idle_seconds) for pid in pids))
                    idle_shares.append(shares[1] - shares[0])
                    for _ in range(rounds):
                        for writer, samples in zip(writers, rates, strict=True):
                            samples.append(await _commands_per_second(writer, seconds))
    baseline = statistics.mean(rates[0])
    losses = [100 * (fast - slow) / baseline for fast, slow in zip(*rates, strict=True)]
    return {
        "commands/s without waiting queries": baseline,
        "commands/s with waiting queries": statistics.mean(rates[1]),
        "slowdown in %": statistics.mean(losses),
        "standard error of the slowdown": statistics.stdev(losses) / len(losses) ** 0.5,
        "idle leader's CPU for waiting queries, in % of a core": 100 * statistics.mean(idle_shares),
        "leader's memory per query, in bytes": max(memory_bytes) / queries,
    }


async def watch_through_kills(
    *, watchers: int, connections: int, kills: int, interval: float
) -> dict[str, float]:
    """Watch growing numbers while the leader and a follower are killed in turn.

    Half of the connections read from followers. Raises an exception if a watch fails, yields an
    older number, or does not reach the last number.
    """
    modes: list[Reads] = ["follower" if n % 2 else "linearizable" for n in range(connections + 1)]
    seen, written, delays = [0] * watchers, [0] * watchers, list[float]()
    written_at: dict[tuple[int, int], float] = {}

    async def follow(key: int, stub: AsyncCounters) -> None:
        async for value in liferaft.watch(stub.value, key):
            if value <= seen[key]:
                raise liferaft.InvariantViolated(f"key {key}: {value} followed {seen[key]}")
            now = time.monotonic()
            delays.append(now - written_at.get((key, seen[key] + 1), now))
            seen[key] = value

    async def kill() -> None:
        for number in range(kills):
            next_at = time.monotonic() + interval
            leader = (await cluster.wait_leader()).node_id
            node = next(each for each in cluster.nodes if each != leader) if number % 2 else leader
            await cluster.kill(node)
            await cluster.start(node)
            await asyncio.sleep(next_at - time.monotonic())

    async with (
        LocalCluster(3, objects=OBJECTS) as cluster,
        _stubs(cluster, modes) as (writer, *stubs),
        _waiting(cluster, map(follow, range(watchers), itertools.cycle(stubs))),
        asyncio.TaskGroup() as tasks,
    ):
        killing = tasks.create_task(kill())
        for key in itertools.cycle(range(watchers)):
            written[key] = await writer.add(key)
            written_at[key, written[key]] = time.monotonic()
            if killing.done():
                break
        # This is shorter than the interval at which a watch asks again, which would hide a fault.
        async with asyncio.timeout(20.0):
            while seen != written:  # noqa: ASYNC110 - the condition involves all watchers
                await asyncio.sleep(0.05)
    return {
        "commands": sum(written),
        "results": len(delays),
        "delay after the command's reply, in ms (median)": 1000 * statistics.median(delays),
        "delay after the command's reply, in ms (longest)": 1000 * max(delays),
    }


@contextlib.asynccontextmanager
async def _stubs(cluster: LocalCluster, modes: list[Reads]) -> AsyncIterator[list[AsyncCounters]]:
    async with contextlib.AsyncExitStack() as stack:
        stubs = []
        for reads in modes:
            stub = await liferaft.aconnect(
                AsyncCounters, cluster.address, timeout=3600.0, reads=reads
            )
            stack.push_async_callback(liferaft.aclose, stub)
            stubs.append(stub)
        yield stubs


@contextlib.asynccontextmanager
async def _waiting(
    cluster: LocalCluster, calls: Iterable[Awaitable[object]]
) -> AsyncIterator[None]:
    """Run a block while exactly these calls wait on the nodes."""

    async def awaited(call: Awaitable[object]) -> None:
        await call

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(awaited(call)) for call in calls]
        await _wait_for_count(cluster, len(tasks))
        yield
        for task in tasks:
            task.cancel()
    await _wait_for_count(cluster, 0)


async def _wait_for_count(cluster: LocalCluster, count: int) -> None:
    async with asyncio.timeout(60.0):
        while count != sum(each.waiting_queries for each in await cluster.statuses()):  # noqa: ASYNC110 - other processes
            await asyncio.sleep(0.05)


async def _commands_per_second(writer: AsyncCounters, seconds: float) -> float:
    before, began = await writer.add(-1), time.monotonic()

    async def write() -> None:
        while time.monotonic() < began + seconds:
            await writer.add(-1)

    await asyncio.gather(*(write() for _ in range(IN_FLIGHT)))
    return (await writer.add(-1) - before) / (time.monotonic() - began)


async def _idle_share(pid: int, seconds: float) -> float:
    """Return the share of a core that a process uses; needs Linux."""

    def cpu_seconds() -> float:
        threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
        return sum(int(each.read_text().split()[0]) for each in threads) / 1e9

    before = cpu_seconds()
    await asyncio.sleep(seconds)
    return (cpu_seconds() - before) / seconds
