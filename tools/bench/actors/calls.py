"""The sections about the calls, messages and watches of actors. `sections` describes them."""

import asyncio
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Final

import liferaft
from liferaft.errors import InvariantViolated
from tools.bench.actors.counter import LargeCounter
from tools.bench.actors.restate import Restate
from tools.bench.actors.systems import (
    IN_FLIGHT,
    Liferaft,
    Load,
    Postgres,
    System,
    postgres_programs,
)
from tools.bench.load import closed_loop, summary
from tools.bench.samples import Options, Sample
from tools.bench.stores.base import WAIT_MAX
from tools.processes import cpu_seconds, highest_memory_bytes

LOADS: Final = {
    "One caller": Load(in_flight=1),
    "64 in flight, 10,000 keys": Load(),
    "The same from 64 separate clients": Load(clients=IN_FLIGHT),
    "64 in flight, one key": Load(keys=1),
}
WATCHES: Final = 10_000
CONNECTING_MAX: Final = 100
BACKLOG_ACTORS: Final = 32
BACKLOG_MESSAGES: Final = 256


async def counters(options: Options) -> AsyncIterator[Sample]:
    """Compare the calls that add to a counter."""
    systems: list[System] = [Liferaft()]
    if "restate" not in options.without and shutil.which("npm"):
        systems.append(Restate())
    if "postgresql" not in options.without and postgres_programs():
        systems.append(Postgres())
    async with AsyncExitStack() as stack:
        for system in systems:
            await stack.enter_async_context(system)
        for case, load in LOADS.items():
            for system in systems:
                await system.run(load, options.seconds)  # a warm-up
            for system in options.turns(systems):
                yield await _measure(case, system, load, options.seconds)


async def queries(options: Options) -> AsyncIterator[Sample]:
    """Measure the queries that read a counter."""
    async with Liferaft() as system:
        await system.run(Load(), options.seconds)
        for case, calls in LOADS.items():
            load = calls._replace(is_query=True)
            await system.run(load, options.seconds)  # a warm-up
            for _ in options.turns([system]):
                yield await _measure(case, system, load, options.seconds)


async def _measure(case: str, system: System, load: Load, seconds: float) -> Sample:
    servers, client, began = system.cpu_seconds(), time.process_time(), time.perf_counter()
    calls = await system.run(load, seconds)
    # All calls count: a window would cut off much of the work of a system with long latencies.
    seconds, client = time.perf_counter() - began, time.process_time() - client
    servers = system.cpu_seconds() - servers
    system.verify()
    latencies = [end - start for start, end in zip(calls.began, calls.ended, strict=True)]
    measured = summary(case, load.in_flight, 0, seconds, latencies, errors=calls.errors)
    scale = 1e6 / max(1, measured.calls)
    return Sample.of_load(case, system.name, measured, cpu=scale * servers, client=scale * client)


async def messages(options: Options) -> AsyncIterator[Sample]:
    """Measure how many messages are stored and executed."""
    async with Liferaft() as system:
        await system.run(Load(), options.seconds)
        for _ in options.turns([system]):
            rate = await system.send(Load(), options.seconds)
            yield Sample("64 in flight, 10,000 keys", system.name, {"rate": rate})
        await system.read_totals()
        system.verify()


async def workers(options: Options) -> AsyncIterator[Sample]:
    """Measure methods that compute, before and after a second worker process starts."""
    async with Liferaft("compute") as system:
        for _ in options.turns([system]):
            yield await _measure("1 worker process", system, Load(), options.seconds)
        await system.add_worker()
        for _ in options.turns([system]):
            yield await _measure("2 worker processes", system, Load(), options.seconds)


async def ceiling(options: Options) -> AsyncIterator[Sample]:
    """Measure the leader's work for a call, with different numbers of clients and workers."""
    counts = options.in_flight or (100,)
    loads = {"One client, 64 in flight": Load()}
    loads |= {f"{each:,} separate clients": Load(each, clients=each) for each in counts}
    for name, count in (("1 worker", 1), ("8 workers", 8)):
        async with Liferaft(workers=count, clients=max(counts)) as system:
            for case, load in loads.items():
                if count > 1 and load.clients > min(counts):
                    continue  # The first column shows that effect.
                # On a busy machine, a thousand new clients in one process would starve each other.
                for clients in range(CONNECTING_MAX, load.clients, CONNECTING_MAX):
                    await system.run(Load(clients, clients=clients), options.seconds / 10)
                await system.run(load, options.seconds)
                for _ in options.turns([system]):
                    yield Sample(case, name, await leader_work(system, load, 4 * options.seconds))


async def leader_work(system: Liferaft, load: Load, seconds: float) -> dict[str, float]:
    """Run a load, and return the leader's microseconds and logged commands for each call."""
    before = await system.cluster.wait_leader()
    pid = system.cluster.pid(before.node_id)
    began = cpu_seconds(pid)
    calls = len((await system.run(load, seconds)).ended)
    cpu = (cpu_seconds(pid) - began) / calls
    after = await system.cluster.wait_leader()
    system.verify()
    if after.current_term != before.current_term:
        raise InvariantViolated("the leader has changed during a round: use a quieter machine")
    return {"cpu": 1e6 * cpu, "commands": (after.commands - before.commands) / calls}


async def backlog(options: Options) -> AsyncIterator[Sample]:
    """Start a worker while many messages wait for large actors, and measure its memory."""
    keys = [str(each) for each in range(BACKLOG_ACTORS)]
    count = min(BACKLOG_MESSAGES, options.writes // len(keys))
    for _ in range(options.rounds):
        async with Liferaft(workers=0) as system:
            large = liferaft.Actors(LargeCounter, cluster=system.cluster.address)
            for _ in range(count):
                await asyncio.gather(*(liferaft.asend(large[key].add, 1) for key in keys))
            pid = await system.add_worker()
            with liferaft.deadline(3 * WAIT_MAX):
                totals = await asyncio.gather(*(liferaft.acall(large[key].add, 0) for key in keys))
            await large.aclose()
            if set(totals) != {count}:
                raise InvariantViolated(f"the counters are {totals} after {count} messages each")
            memory = highest_memory_bytes(pid) / 2**20
        yield Sample(f"{count:,} messages for each actor", system.name, {"memory": memory})


async def watches(options: Options) -> AsyncIterator[Sample]:
    """Kill the leader while one client watches many actors."""
    count = min(WATCHES, options.writes)
    async with Liferaft() as system:
        yield Sample(f"{count:,} watches", system.name, await watch_through_kill(system, count))


async def watch_through_kill(system: Liferaft, count: int) -> dict[str, float]:
    """Watch actors, kill the leader, change each actor, and wait until each watch has seen that."""
    stubs = [system.counters[f"watched{number}"] for number in range(count)]
    started = asyncio.Semaphore(0)

    async def follow(number: int) -> None:
        values = liferaft.watch(stubs[number].get)
        first = await anext(values)
        started.release()
        if (seen := (first, await anext(values))) != (0, 1):
            raise InvariantViolated(f"a watch has seen {seen} instead of 0 and 1")

    async def change(number: int) -> None:
        await liferaft.acall(stubs[number - 1].add, 1)

    async with asyncio.timeout(3 * WAIT_MAX), asyncio.TaskGroup() as tasks:
        for number in range(count):
            tasks.create_task(follow(number))
        for _ in range(count):
            await started.acquire()
        # A client's requests are submitted in order, so the store then has all the waits.
        await liferaft.acall(system.counters["other"].add, 1)
        before, began = await system.cluster.wait_leader(), time.perf_counter()
        await system.cluster.kill(before.node_id)
        await liferaft.acall(system.counters["other"].add, 1)
        gap = time.perf_counter() - began
        await closed_loop(change, IN_FLIGHT, 3 * WAIT_MAX, count)
    seen = time.perf_counter() - began
    after = await system.cluster.wait_leader()
    return {"elections": after.current_term - before.current_term, "gap": gap, "seen": seen}
