"""Measures the CPU time per call of a serial object, and of a concurrent one with the same methods.

The server is a separate process. The figures add its CPU time to that of the client, so other work
on the machine disturbs them less than it disturbs a rate.
"""

import asyncio
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from liferaft.api import aclose, aconnect, connect, serve
from liferaft.rpc.runtime.object_lock import concurrent
from tools.bench.builds import ROOT
from tools.bench.rpc_service import HOST

IN_FLIGHT: Final = 64
ITEMS_PER_CALL: Final = 10
"""The streams have this many times as many items as the other cases have calls."""


class Serial:
    """Methods that do nothing, so that only the library is measured."""

    def echo(self, number: int) -> int:
        """Return the number from a worker thread."""
        return number

    async def aecho(self, number: int) -> int:
        """Return the number from the event loop."""
        return number

    def count(self, stop: int) -> Iterator[int]:
        """Yield numbers from a worker thread."""
        yield from range(stop)

    async def acount(self, stop: int) -> AsyncIterator[int]:
        """Yield numbers from the event loop."""
        for number in range(stop):
            yield number

    def cpu_time(self) -> float:
        """Return the CPU time of the server's process."""
        return time.process_time()


@concurrent
class Concurrent(Serial):
    """The same methods, several at a time."""


Load = Callable[[str, str, int], int]
"""Calls a method about so many times, at an address; returns the number of calls or items."""


def _tasks(width: int, address: str, method: str, calls: int) -> int:
    async def repeat(function: Any) -> None:
        for number in range(calls // width):
            await function(number)

    async def run() -> None:
        stub = await aconnect(Serial, address)
        await asyncio.gather(*(repeat(getattr(stub, method)) for _ in range(width)))
        await aclose(stub)

    asyncio.run(run())
    return calls // width * width


def _threads(width: int, address: str, method: str, calls: int) -> int:
    stub: Any = connect(Serial, address)

    def repeat(_: int) -> int:
        return len(list(map(getattr(stub, method), range(calls // width))))

    with stub, ThreadPoolExecutor(width) as pool:
        return sum(pool.map(repeat, range(width)))


def _stream(address: str, method: str, calls: int) -> int:
    stub: Any = connect(Serial, address)
    with stub:
        return sum(1 for _ in getattr(stub, method)(calls * ITEMS_PER_CALL))


CASES: Final[dict[str, tuple[Load, str]]] = {
    "def, 64 tasks": (partial(_tasks, IN_FLIGHT), "echo"),
    "def, 64 threads": (partial(_threads, IN_FLIGHT), "echo"),
    "def, 1 task": (partial(_tasks, 1), "echo"),
    "def, 1 thread": (partial(_threads, 1), "echo"),
    "def, an item of a stream": (_stream, "count"),
    "async def, 64 tasks": (partial(_tasks, IN_FLIGHT), "aecho"),
    "async def, 64 threads": (partial(_threads, IN_FLIGHT), "aecho"),
    "async def, 1 task": (partial(_tasks, 1), "aecho"),
    "async def, 1 thread": (partial(_threads, 1), "aecho"),
    "async def, an item of a stream": (_stream, "acount"),
}


@contextmanager
def _server(cls: type) -> Iterator[str]:
    """Serve an object in a process that ends with its input, and yield the address."""
    command = [sys.executable, "-m", "tools.bench.concurrency", cls.__name__]
    with subprocess.Popen(  # noqa: S603 - the current interpreter, on loopback
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT
    ) as process:
        assert process.stdout is not None
        yield process.stdout.readline().strip()


def _microseconds(address: str, load: Load, method: str, calls: int) -> float:
    stub: Any = connect(Serial, address)
    with stub:
        before = stub.cpu_time() + time.process_time()
        count = load(address, method, calls)
        after: float = stub.cpu_time() + time.process_time()
    return float(after - before) / count * 1e6


def compare_cpu_times(rounds: int, calls: int) -> Iterator[str]:
    """Measure both objects in turns, and yield the lines of a table with the medians."""
    yield "| Microseconds of CPU time | Serial | Concurrent | Ratio |"
    yield "|---|---|---|---|"
    with _server(Serial) as first, _server(Concurrent) as second:
        for case, (load, method) in CASES.items():
            samples = [
                [_microseconds(address, load, method, calls) for address in (first, second)]
                for _ in range(rounds)
            ]
            serial, other = map(statistics.median, zip(*samples, strict=True))
            yield f"| {case} | {serial:.1f} | {other:.1f} | {serial / other:.2f} |"


if __name__ == "__main__":
    served = Concurrent() if sys.argv[1] == Concurrent.__name__ else Serial()
    with serve(served, Serial, f"{HOST}:0") as server:
        print(server.address, flush=True)
        sys.stdin.read()
