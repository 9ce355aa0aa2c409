"""Measures the README's first example: a `def` method, a blocking stub, and default settings.

Each server is a separate process, and each client thread has its own connection.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from typing import Any, Final

from liferaft.api import connect
from tools.bench.rpc import missing_packages, server_process
from tools.bench.rpc_servers import PYRO_OBJECT
from tools.bench.rpc_service import HOST, Counter
from tools.bench.samples import Options, Sample, in_turns

SERVER_KINDS: Final = {"liferaft": "counter", "RPyC": "rpyc", "Pyro5": "pyro"}
WARM_UP_CALLS: Final = 50


@contextmanager
def _add_of(system: str, port: int) -> Iterator[Callable[[int], object]]:
    """Connect, and yield the remote method."""
    if system == "liferaft":
        counter: Any = connect(Counter, f"{HOST}:{port}")
        with counter:
            yield counter.add
    elif system == "RPyC":
        import rpyc  # type: ignore[import-untyped] # noqa: PLC0415 - for benchmarks only

        with closing(rpyc.connect(HOST, port)) as connection:
            yield connection.root.add
    else:
        import Pyro5.api  # type: ignore[import-untyped] # noqa: PLC0415 - as above

        with Pyro5.api.Proxy(f"PYRO:{PYRO_OBJECT}@{HOST}:{port}") as proxy:
            yield proxy.add


def _rate(system: str, port: int, threads: int, seconds: float) -> float:
    def calls_of_one_thread(_: int) -> int:
        with _add_of(system, port) as add:
            for _ in range(WARM_UP_CALLS):
                add(1)
            count, end = 0, time.perf_counter() + seconds
            while time.perf_counter() < end:
                add(1)
                count += 1
            return count

    with ThreadPoolExecutor(threads) as pool:
        return sum(pool.map(calls_of_one_thread, range(threads))) / seconds


async def first_call(options: Options) -> AsyncIterator[Sample]:
    """Measure the installed libraries in turns, with one thread and with eight."""
    left_out = {*map(str.lower, missing_packages()), *options.without}
    systems = [each for each in SERVER_KINDS if each.lower() not in left_out]
    with ExitStack() as stack:
        ports = {s: stack.enter_context(server_process(SERVER_KINDS[s]))[0] for s in systems}
        for threads, case in ((1, "1 thread"), (8, "8 threads")):
            for system in in_turns(systems, options.rounds):
                rate = await asyncio.to_thread(
                    _rate, system, ports[system], threads, options.seconds
                )
                yield Sample(case, system, {"rate": rate}, 0)
