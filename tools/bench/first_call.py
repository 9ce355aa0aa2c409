"""Measures the form of the README's calls: a `def` method, a blocking stub, default settings.

Each client thread has its own connection, unless a load says otherwise.
"""

import asyncio
import tempfile
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from liferaft.node.certificates import issue_certificate, make_authority
from tools.bench.blocking import available, calls_per_second, client, server
from tools.bench.rpc_service import HOST, Counter
from tools.bench.samples import Options, Sample
from tools.bench.stores.base import WAIT_MAX

SYSTEMS: Final = ("liferaft", "RPyC", "Pyro5", "managers", "FastAPI")
WITH_THREADS: Final = ("liferaft", "RPyC", "Pyro5")
WITH_TLS: Final = ("liferaft", "RPyC")
WARM_UP_CALLS: Final = 50


class Load(NamedTuple):
    """Each of the `threads` sleeps for `pause` seconds before each call.

    With `shares_stub`, liferaft's threads use one stub. The other libraries keep a connection for
    each thread, because a proxy of Pyro5 belongs to one thread.
    """

    threads: int
    pause: float = 0.0
    shares_stub: bool = False


LOADS: Final = {
    "1 thread": Load(1),
    "2 threads": Load(2),
    "2 threads that share a stub": Load(2, shares_stub=True),
    "8 threads": Load(8),
    "1 thread with pauses of 30 ms": Load(1, pause=0.03),
}
PAUSES_FACTOR: Final = 3
"""A round with pauses lasts that many times as long, because it has few calls."""


@contextmanager
def _add_of(system: str, port: int, certificates: str) -> Iterator[Callable[[], object]]:
    """Connect, and yield a function that adds 1 to the remote counter."""
    with client(system, Counter, port, certificates) as counter:
        if system == "FastAPI":
            yield lambda: counter.post("/add", params={"amount": 1}).raise_for_status().json()
        else:
            yield partial(counter.add, 1)


def _rate(system: str, port: int, certificates: str, load: Load, seconds: float) -> float:
    # The threads begin together. Otherwise the first would have the server to itself for a while.
    ready = threading.Barrier(load.threads, timeout=WAIT_MAX)

    def rate_of(add: Callable[[], object]) -> float:
        for _ in range(WARM_UP_CALLS):
            add()
        ready.wait()
        return calls_per_second(add, seconds, load.pause)

    def rate_with_own_connection(_: int) -> float:
        with _add_of(system, port, certificates) as add:
            return rate_of(add)

    with ThreadPoolExecutor(load.threads) as pool:
        if load.shares_stub and system == "liferaft":
            with _add_of(system, port, certificates) as add:
                return sum(pool.map(rate_of, [add] * load.threads))
        return sum(pool.map(rate_with_own_connection, range(load.threads)))


async def first_call(options: Options) -> AsyncIterator[Sample]:
    """Measure the installed libraries in turns under each load, also with TLS."""
    systems = available(SYSTEMS, options)
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="liferaft-bench-"))
        make_authority(Path(directory), name="benchmark")
        issue_certificate(Path(directory), "both", hosts=[HOST], days=1)
        plain = [(each, "") for each in systems]
        secure = [(each, directory) for each in systems if each in WITH_TLS]
        ports = {
            (system, certificates): await stack.enter_async_context(
                server(system, Counter, certificates)
            )
            for system, certificates in plain + secure
        }
        for case, load in LOADS.items():
            seconds = options.seconds * (PAUSES_FACTOR if load.pause else 1)
            contenders = [
                (system, certificates)
                for system, certificates in (plain if load.pause else plain + secure)
                if load.threads == 1 or system in WITH_THREADS
            ]
            for system, certificates in options.interleaved(contenders):
                port = ports[system, certificates]
                rate = await asyncio.to_thread(_rate, system, port, certificates, load, seconds)
                yield Sample(case + ", TLS" * bool(certificates), system, {"rate": rate})
