"""Processes that measure without being delayed, because they have the highest priority.

    python -m tests.cluster.latency_probes processor NUMBER
    python -m tests.cluster.latency_probes node ADDRESS

The first detects pauses of a processor, as they happen on shared hosts: it wakes up every
millisecond, and if it is late, no process ran there. The second asks a node for its status every
few milliseconds and measures the response times. Needs Linux and the permission to set a real-time
priority.
"""

import asyncio
import gc
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile

import uvloop

import liferaft
from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.cluster.status.report import NODE_OBJECT

NAP_SECONDS = 0.001
LATE_SECONDS = 0.003
ASK_SECONDS = 0.003
PRIORITY = 50
"""The priority of the processes that watch a processor. The one that asks a node has a lower one.
"""

Interval = tuple[float, float]
"""Start and end in seconds of `time.perf_counter`, which is the same in all processes."""


class Seen:
    """The measurements of a process."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def intervals(self) -> list[Interval]:
        """Return the measured intervals."""
        with self._path.open() as lines:
            whole = [line.split() for line in lines if line.endswith("\n")]
        return [(float(began), float(ended)) for began, ended in whole]


@contextmanager
def onlooker(kind: str, what: str) -> Iterator[Seen]:
    """Measure while the block runs."""
    with NamedTemporaryFile() as seen:
        command = [sys.executable, "-m", __name__, kind, what]
        with subprocess.Popen(command, stdout=seen.file) as process:
            try:
                yield Seen(Path(seen.name))
            finally:
                process.kill()


def merged(*seen: Seen) -> list[Interval]:
    """Return all intervals in their order, with overlapping ones joined."""
    found: list[Interval] = []
    for began, ended in sorted(interval for each in seen for interval in each.intervals()):
        if found and began <= found[-1][1]:
            found[-1] = found[-1][0], max(ended, found[-1][1])
        else:
            found.append((began, ended))
    return found


def watch(processor: int) -> None:
    """Print each interval in which the processor was paused."""
    os.sched_setaffinity(0, {processor})
    come_first(PRIORITY)
    last = time.perf_counter()
    while True:
        time.sleep(NAP_SECONDS)
        now = time.perf_counter()
        if now - last > LATE_SECONDS:
            tell(last, now)
        last = now


async def ask(address: str) -> None:
    """Print the response time of each request to the node."""
    node = await liferaft.aconnect(NodeAdmin, address, name=NODE_OBJECT)
    await node.status()
    come_first(PRIORITY - 1)
    while True:
        began = time.perf_counter()
        await node.status()
        tell(began, time.perf_counter())
        await asyncio.sleep(ASK_SECONDS)


def come_first(priority: int) -> None:
    """Use a real-time priority and switch off the garbage collector."""
    gc.disable()
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(priority))


def tell(began: float, ended: float) -> None:
    """Print an interval without buffering."""
    print(began, ended, flush=True)  # noqa: T201


if __name__ == "__main__":
    if sys.argv[1] == "processor":
        watch(int(sys.argv[2]))
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(ask(sys.argv[2]))
