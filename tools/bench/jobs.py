"""The section that measures how fast workers drain a queue of trivial jobs, beside RQ."""

import asyncio
import importlib.util
import shutil
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

from liferaft.errors import InvariantViolated
from liferaft.node.local_cluster import LocalCluster, free_addresses
from liferaft.recipes.helpers.jobs import AsyncJobs, Jobs, Task
from liferaft.recipes.queue import JobQueue
from tools.bench.actors.systems import until_ready
from tools.bench.builds import WORKING_TREE
from tools.bench.samples import Options, Sample
from tools.bench.worker import Worker, running, worker_command

CONCURRENCIES: Final = {"One job at a time": 1, "Eight jobs at a time": 8}
RQ_CLASSES: Final = {"RQ (default)": "Worker", "RQ (SimpleWorker)": "SimpleWorker"}
WARM_UP_JOBS: Final = 50

_PUTS_IN_FLIGHT: Final = 100

Drain = Callable[[int, int], Awaitable[float]]
"""Puts a number of jobs, and returns the seconds in which they run with a concurrency."""


async def jobs(options: Options) -> AsyncIterator[Sample]:
    """Compare the jobs per second. The queue is filled before the time begins."""
    async with AsyncExitStack() as stack:
        systems = {WORKING_TREE.name: await _start_liferaft(stack)}
        has_rq = shutil.which("redis-server") and importlib.util.find_spec("rq")
        if has_rq and "rq" not in options.without:
            systems |= await _start_rq(stack)
        for case, concurrency in CONCURRENCIES.items():
            # The rates differ widely, so the warm-up finds each system's number of jobs.
            counts = {}
            for name, drain in systems.items():
                rate = WARM_UP_JOBS / await drain(WARM_UP_JOBS, concurrency)
                counts[name] = max(WARM_UP_JOBS, round(2 * options.seconds * rate))
            for name in options.interleaved(list(systems)):
                seconds = await systems[name](counts[name], concurrency)
                yield Sample(case, name, {"rate": counts[name] / seconds})


async def _start_worker(stack: AsyncExitStack) -> Worker:
    return Worker(await stack.enter_async_context(running(worker_command(WORKING_TREE))))


async def _start_liferaft(stack: AsyncExitStack) -> Drain:
    cluster = LocalCluster(objects=[f"{JobQueue.__module__}:JobQueue"], has_faults=False)
    await stack.enter_async_context(cluster)
    await cluster.wait_leader()
    worker = await _start_worker(stack)
    return lambda count, concurrency: worker.run(_drain, cluster.address, count, concurrency)


async def _drain(address: str, count: int, concurrency: int) -> float:
    values = range(count)
    async with AsyncJobs("bench", int, cluster=address) as producer:
        for start in values[::_PUTS_IN_FLIGHT]:
            await asyncio.gather(*map(producer.put, values[start : start + _PUTS_IN_FLIGHT]))
    return await asyncio.to_thread(_work, address, count, concurrency)


def _work(address: str, count: int, concurrency: int) -> float:
    done: list[int] = []

    def handle(task: Task[int]) -> None:
        done.append(task.value)
        if len(done) >= count:
            queue.stop()

    with Jobs("bench", int, cluster=address) as queue:
        queue.counts()  # This connects.
        began = time.perf_counter()
        queue.work(handle, concurrency=concurrency)
        seconds = time.perf_counter() - began
    if sorted(done) != list(range(count)):
        raise InvariantViolated(f"liferaft has not run each of {count:,} jobs once")
    return seconds


async def _start_rq(stack: AsyncExitStack) -> dict[str, Drain]:
    from tools.bench import rq_queue  # noqa: PLC0415 - RQ is installed for benchmarks only

    directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="liferaft-bench-"))
    (address,) = free_addresses(1)
    host, port = address.split(":")
    command = ["redis-server", "--bind", host, "--port", port, "--dir", directory]
    command += ["--logfile", "log", "--save", "", "--appendonly", "yes", "--appendfsync", "always"]
    await stack.enter_async_context(running(command))
    await until_ready(partial(rq_queue.ping, address), rq_queue.NotListening)
    # A worker of RQ runs one job at a time, so each concurrent job needs a process.
    workers = [await _start_worker(stack) for _ in range(max(CONCURRENCIES.values()))]
    await asyncio.gather(*(each.run(rq_queue.ping, address) for each in workers))

    async def drain(class_name: str, count: int, concurrency: int) -> float:
        rq_queue.fill(address, count)
        began = time.perf_counter()
        runs = [each.run(rq_queue.work, address, class_name) for each in workers[:concurrency]]
        done = sum(await asyncio.gather(*runs))
        seconds = time.perf_counter() - began
        if done != count:
            raise InvariantViolated(f"RQ has run {done:,} of {count:,} jobs")
        return seconds

    return {name: partial(drain, class_name) for name, class_name in RQ_CLASSES.items()}
