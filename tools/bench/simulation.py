"""The section that measures the speed of the simulator."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

from liferaft.errors import LiferaftError
from liferaft.testing.sim.seeds import run_seeds
from tools.bench.samples import Options, Sample, in_turns
from tools.bench.worker import Worker, running, worker_command
from tools.sim.options import OwnOptions
from tools.sim.run import simulate


async def simulation(options: Options) -> AsyncIterator[Sample]:
    """Run one seed of `tools.sim` per round with each build."""
    async with AsyncExitStack() as stack:
        workers = [
            (build.name, Worker(await stack.enter_async_context(running(worker_command(build)))))
            for build in options.builds
        ]
        for turn, (name, worker) in enumerate(in_turns(workers, options.rounds)):
            speed = await worker.run(_simulated_per_second, turn // len(workers))
            yield Sample("default options", name, {"speed": speed})


async def _simulated_per_second(seed: int) -> float:
    began = time.perf_counter()
    # The simulator runs its own event loop, so it needs a thread without one.
    summary = await asyncio.to_thread(run_seeds, simulate, seed, 1, OwnOptions())
    if not summary.is_ok:
        raise LiferaftError(f"the simulation failed: {summary.failures[0]}")
    return summary.virtual_hours * 3600 / (time.perf_counter() - began)
