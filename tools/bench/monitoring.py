"""The cost of watching a cluster: a scraper of /metrics, and the dashboard."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from typing import Final

from msgspec.structs import replace
from typing_extensions import override

from liferaft.client.client import local_client
from liferaft.cluster.tasks import cancel_and_wait
from liferaft.http.dashboard.history import History
from tools.bench.load import CLOSED_WARM_UP, measurement_of
from tools.bench.samples import Options, Sample
from tools.bench.stores.base import Load
from tools.bench.stores.liferaft import Liferaft

IDLE_FACTOR: Final = 5
"""An idle cluster is measured for this many times `--seconds`: CPU time comes in steps of 10 ms."""


class _Watched(Liferaft):
    @override
    def _command(self, node: int) -> list[str]:
        return [*super()._command(node), f"--http-listen={self._peer_addresses[node]}"]

    async def leave_alone(self) -> None:
        """Do nothing."""

    async def scrape(self) -> None:
        """Read the metrics of each node once a second."""
        while True:
            for address in self._peer_addresses:
                reader, writer = await asyncio.open_connection(*address.split(":"))
                with closing(writer):  # The task may be cancelled during the read.
                    writer.write(b"GET /metrics HTTP/1.0\r\n\r\n")
                    assert b"liferaft_has_leader" in await reader.read()
            await asyncio.sleep(1)

    async def show(self) -> None:
        """Do the work of the dashboard's process for an open overview."""
        await History().run(local_client(",".join(self._addresses)))


async def monitoring(options: Options) -> AsyncIterator[Sample]:
    """Measure one cluster alone and with each observer, first idle and then under load."""
    load = Load(64, options.size_bytes, seconds=CLOSED_WARM_UP + options.seconds, connections=64)
    async with _Watched(options.builds[0]) as store:
        observers = {"alone": store.leave_alone, "scraped": store.scrape, "dashboard": store.show}
        for name in options.turns(list(observers)):
            async with _observed(observers[name], options.seconds):
                began, before = time.monotonic(), store.cpu_seconds() + time.process_time()
                await asyncio.sleep(IDLE_FACTOR * options.seconds)
                used = store.cpu_seconds() + time.process_time() - before
                yield Sample("idle", name, {"idle": 100 * used / (time.monotonic() - began)})
        await store.run(replace(load, seconds=CLOSED_WARM_UP), await store.leader())
        for name in options.turns(list(observers)):
            async with _observed(observers[name], options.seconds):
                calls = await store.run(load, await store.leader())
            measured = measurement_of(name, calls, load.in_flight, load.size_bytes, options.seconds)
            yield Sample.of_load("64 connections", name, measured)


@asynccontextmanager
async def _observed(observe: Callable[[], Awaitable[None]], pause: float) -> AsyncIterator[None]:
    task = asyncio.ensure_future(observe())
    await asyncio.sleep(pause / 2)  # Connecting is not part of the lasting cost.
    try:
        yield
        if task.done():
            task.result()
    finally:
        await cancel_and_wait(task)
