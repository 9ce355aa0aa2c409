"""The section that measures how long clients wait while the nodes restart with changed code."""

import asyncio
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final, Protocol

import liferaft
from liferaft.node.child import ChildProcess
from tools.bench.builds import Build
from tools.bench.samples import Options, Sample

RECORD_COUNTS: Final = (10_000, 100_000, 1_000_000)
NODES: Final = ("n1", "n2", "n3")
TIMEOUT: Final = 600.0
"""Seconds after which a call or a stop counts as failed."""

_BATCH_RECORDS: Final = 10_000

_SHOP: Final = """
from dataclasses import dataclass

@dataclass
class Order:
    customer: str
    cents: int
    is_paid: bool

class Shop:
    def __init__(self) -> None:
        self.orders: dict[int, Order] = {{}}

    def add(self, count: int) -> int:
        for number in range(len(self.orders), len(self.orders) + count):
            self.orders[number] = Order(f"customer {{number}}", number % 5000, False)
        return {edition}
"""

_MIGRATION: Final = """
    liferaft_version = 2

    def _to_cents(self) -> None:
        for order in self.orders.values():
            order.cents *= 100

    liferaft_migrations = {2: _to_cents}
"""


class Shop(Protocol):
    """The hosted object, as the client sees it."""

    async def add(self, count: int) -> int:
        """Add orders, and return the edition of the class that did it."""


async def upgrade(options: Options) -> AsyncIterator[Sample]:
    """Measure the longest time between two writes during a rolling restart."""
    for count in RECORD_COUNTS:
        for change, addition in (("", ""), (", with a migration", _MIGRATION)):
            case = f"{count:,} records{change}"
            if not options.wants(case):
                continue
            for build in options.interleaved(options.builds):
                with tempfile.TemporaryDirectory(prefix="liferaft-upgrade-") as directory:
                    pause = await _longest_pause(build, Path(directory), count, addition)
                yield Sample(case, build.name, {"pause": pause})


async def _longest_pause(build: Build, directory: Path, count: int, addition: str) -> float:
    """Return the pause of an upgrade that also appends `addition` to the body of the class."""
    addresses = [f"unix:{directory}/{node}.sock" for node in NODES]
    peers = ",".join(map("=".join, zip(NODES, addresses, strict=True)))
    running: dict[str, ChildProcess] = {}
    longest = 0.0

    async def start(node: str) -> None:
        command = ["env", "-C", str(directory), "PYTHONDONTWRITEBYTECODE=1", *build.python]
        command += ["-m", "liferaft", "node", "--id", node, "--peers", peers, "--data", node]
        command += ["--object", "shop:Shop"]
        running[node] = await ChildProcess.start(command, log=directory / f"{node}.log")
        stack.push_async_callback(running[node].kill)
        await running[node].read_line()

    async def write_until_edition(shop: Shop, edition: int) -> None:
        nonlocal longest
        answered_at, answered_by = time.perf_counter(), 0
        while answered_by < edition:
            answered_by = await shop.add(1)
            longest = max(longest, time.perf_counter() - answered_at)
            answered_at = time.perf_counter()
            await asyncio.sleep(0.02)

    async with AsyncExitStack() as stack:
        (directory / "shop.py").write_text(_SHOP.format(edition=1))
        for node in NODES:
            await start(node)
        shop = await liferaft.aconnect(Shop, ",".join(addresses), timeout=TIMEOUT)
        stack.push_async_callback(liferaft.aclose, shop)
        for _ in range(count // _BATCH_RECORDS):
            await shop.add(_BATCH_RECORDS)
        (directory / "shop.py").write_text(_SHOP.format(edition=2) + addition)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(write_until_edition(shop, 2))
            for node in NODES:
                await running[node].stop(TIMEOUT)
                await start(node)
    return longest
