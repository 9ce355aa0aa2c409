"""The sections about the calls and queries of actors."""

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Final

from liferaft.errors import InvariantViolated
from tools.bench.actors import restate
from tools.bench.actors.systems import (
    IN_FLIGHT,
    Liferaft,
    Load,
    Postgres,
    System,
    postgres_programs,
)
from tools.bench.load import summary
from tools.bench.samples import Options, Sample
from tools.processes import cpu_seconds

LOADS: Final = {
    "One caller": Load(in_flight=1),
    "64 separate clients, 10,000 keys": Load(clients=IN_FLIGHT),
    "64 separate clients, one key": Load(keys=1, clients=IN_FLIGHT),
    "One client with 64 in flight, 10,000 keys": Load(),
}
CONNECTING_MAX: Final = 100


async def counters(options: Options) -> AsyncIterator[Sample]:
    """Compare the calls that add to a counter."""
    systems: list[System] = [Liferaft()]
    if "restate" not in options.without and restate.is_available():
        systems.append(restate.Restate())
    if "postgresql" not in options.without and postgres_programs():
        systems.append(Postgres())
    async with AsyncExitStack() as stack:
        for system in systems:
            await stack.enter_async_context(system)
        for case, load in LOADS.items():
            for system in systems:
                await system.run(load, options.seconds)  # a warm-up
            for system in options.interleaved(systems):
                yield await _measure(case, system, load, options.seconds)


async def queries(options: Options) -> AsyncIterator[Sample]:
    """Measure the queries that read a counter."""
    async with Liferaft() as system:
        await system.fill(min(Load().keys, options.writes))  # A missing actor has no state to load.
        for case, calls in LOADS.items():
            load = calls._replace(is_query=True)
            await system.run(load, options.seconds)  # a warm-up
            for _ in options.interleaved([system]):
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


async def workers(options: Options) -> AsyncIterator[Sample]:
    """Measure methods that compute for 5 ms, on one cluster with one worker and one with two."""
    async with Liferaft("compute") as one, Liferaft("compute", workers=2) as two:
        systems = {"1 worker process": one, "2 worker processes": two}
        for system in systems.values():
            await system.run(Load(), options.seconds)  # a warm-up
        for case in options.interleaved(list(systems)):
            yield await _measure(case, systems[case], Load(), options.seconds)


async def ceiling(options: Options) -> AsyncIterator[Sample]:
    """Measure the leader's work for a call, with different numbers of clients and workers."""
    counts = options.in_flight or (100,)
    loads = {"One client, 64 in flight": Load()}
    loads |= {f"{each:,} separate clients": Load(each, clients=each) for each in counts}
    async with (
        Liferaft(clients=max(counts)) as one,
        Liferaft(workers=8, clients=min(counts)) as eight,
    ):
        for case, load in loads.items():
            systems = {"1 worker": one}
            if load.clients <= min(counts):  # The first column shows the effect of more clients.
                systems["8 workers"] = eight
            for system in systems.values():
                # On a busy machine, a thousand new clients in one process would starve each other.
                for clients in range(CONNECTING_MAX, load.clients, CONNECTING_MAX):
                    await system.run(Load(clients, clients=clients), options.seconds / 10)
                await system.run(load, options.seconds)
            for name in options.interleaved(list(systems)):
                figures = await leader_work(systems[name], load, 4 * options.seconds)
                yield Sample(case, name, figures)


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
