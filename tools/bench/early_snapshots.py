"""Measures what early snapshots cost the writers of three nodes with a user's class. Needs Linux.

Early snapshots are minutes apart, and the speed of a machine drifts by more than they cost. So this
tool makes all nodes take snapshots on demand, between equally long periods without any, while eight
callers write. It then weights both kinds of periods by the schedule that the nodes would follow.
"""

import argparse
import asyncio
import itertools
import math
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from liferaft import api
from liferaft.cluster.divergence import BYTES_PER_SECOND, COMPARE_INTERVAL
from liferaft.cluster.early_snapshots import PAUSE_FACTOR
from liferaft.cluster.engine.snapshots import SNAPSHOT_OBJECT, SnapshotSource
from liferaft.node.local_cluster import LocalCluster
from liferaft.replicated.state.digest import encoded_state

CALLERS: Final = 8
BATCH: Final = 5_000
SECONDS_MIN: Final = 0.5
"""The shortest period. It covers the effects that follow a quick snapshot."""

_NO_OWN_SNAPSHOTS: Final = ("--compare-interval=0", "--snapshot-entries=1000000000")


@dataclass
class Order:
    """A small record."""

    customer: str
    cents: int
    is_paid: bool


class Orders:
    """The replicated class."""

    def __init__(self) -> None:
        self.orders: dict[int, Order] = {}

    def fill(self, first: int, count: int) -> None:
        """Store some orders."""
        for number in range(first, first + count):
            self.orders[number] = Order(
                f"customer-{number * 7919 % 1_000_003}", number % 9973, False
            )


def seconds_between(records: int, snapshot_seconds: float) -> float:
    """Return the time from one early snapshot to the next, with default settings."""
    sample = Orders()
    sample.fill(max(records - BATCH, 0), min(records, BATCH))
    size_bytes = len(encoded_state("", sample)) * records / len(sample.orders)
    pause = 2.0 ** int(math.log2(size_bytes / BYTES_PER_SECOND))
    compared = max(COMPARE_INTERVAL, pause)
    return math.ceil((PAUSE_FACTOR + 1) * snapshot_seconds / compared) * compared


def _children_seconds(pid: int) -> float:
    """Return the CPU time of the children that a process has waited for; see proc_pid_stat(5)."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


async def write_during(
    orders: Any, records: int, work: Callable[[], Awaitable[object]]
) -> tuple[float, list[float]]:
    """Return the seconds that `work` takes, and the latencies of the writes meanwhile."""
    latencies: list[float] = []
    numbers = (each * 7919 % records for each in itertools.count())
    began = time.perf_counter()
    working = asyncio.ensure_future(work())

    async def write() -> None:
        while not working.done():
            sent = time.perf_counter()
            await orders.fill(next(numbers), 1)
            latencies.append(time.perf_counter() - sent)

    await asyncio.gather(working, *(write() for _ in range(CALLERS)))
    return time.perf_counter() - began, latencies


def percentile_99(*groups: tuple[list[float], float]) -> float:
    """Return the 99th percentile of latencies, each group of which has a weight."""
    weighted = sorted((each, weight) for latencies, weight in groups for each in latencies)
    totals = list(itertools.accumulate(weight for _, weight in weighted))
    pairs = zip(weighted, totals, strict=True)
    return next(each for (each, _), total in pairs if total >= 0.99 * totals[-1])


async def measure(records: int, rounds: int) -> str:
    """Return one row of the table."""
    objects = ["tools.bench.early_snapshots:Orders"]
    async with LocalCluster(
        objects=objects, options=_NO_OWN_SNAPSHOTS, has_faults=False
    ) as cluster:
        cluster_id = (await cluster.wait_leader()).cluster_id
        orders: Any = await api.aconnect(Orders, cluster.address, timeout=120)
        sources = [
            await api.aconnect(SnapshotSource, at, name=SNAPSHOT_OBJECT, timeout=600)
            for at in cluster.addresses.values()
        ]
        for first in range(0, records, BATCH):
            await orders.fill(first, min(BATCH, records - first))
        durations: list[float] = []

        def children_seconds() -> float:
            return statistics.fmean(_children_seconds(cluster.pid(node)) for node in cluster.nodes)

        async def take_snapshots() -> None:
            began = time.perf_counter()
            await asyncio.gather(*(each.offer(cluster_id, sys.maxsize) for each in sources))
            durations.append(time.perf_counter() - began)
            await asyncio.sleep(SECONDS_MIN - durations[-1])

        seconds = {"with": 0.0, "without": 0.0}
        latencies: dict[str, list[float]] = {"with": [], "without": []}
        await write_during(orders, records, lambda: asyncio.sleep(2.0))
        cpu_before = children_seconds()
        for _ in range(rounds):
            for kind, work in (
                ("with", take_snapshots),
                ("without", lambda: asyncio.sleep(max(durations[-1], SECONDS_MIN))),
            ):
                took, found = await write_during(orders, records, work)
                seconds[kind] += took
                latencies[kind] += found
        cpu_seconds = (children_seconds() - cpu_before) / rounds
        size_bytes = (await cluster.wait_leader()).snapshot_bytes
        for each in (orders, *sources):
            await api.aclose(each)
    period = seconds_between(records, statistics.median(durations))
    share = seconds["with"] / rounds / period
    rates = {kind: len(latencies[kind]) / seconds[kind] for kind in seconds}
    lost = share * (1 - rates["with"] / rates["without"])
    quiet = latencies["without"], (1 - share) / seconds["without"]
    mixed = percentile_99(quiet, (latencies["with"], share / seconds["with"]))
    return (
        f"| {records:,} | {period:.0f} s | {cpu_seconds:.2f} s | {size_bytes / 1e3:,.0f} kB"
        f" | {lost:.1%} | {percentile_99(quiet) * 1e3:.1f} ms | {mixed * 1e3:.1f} ms |"
    )


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, nargs="+", default=[1_000, 100_000, 1_000_000])
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    print("| Records | Every | CPU time | Written | Lower write rate | p99 without | p99 with |")
    print("|---:" * 7 + "|")
    for records in options.records:
        print(asyncio.run(measure(records, options.rounds)), flush=True)


if __name__ == "__main__":
    main()
