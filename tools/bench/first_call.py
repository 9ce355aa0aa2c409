"""Measures small calls with default settings: the README's form, and the usual variations of it.

Each client thread has its own connection, unless a load says otherwise.
"""

import asyncio
import itertools
import operator
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from liferaft.api import aconnect
from liferaft.node.certificates import issue_certificate, make_authority
from tools.bench.blocking import available, calls_per_second, client, server
from tools.bench.rpc_service import HOST, AsyncCounter, Counter
from tools.bench.samples import Options, Sample
from tools.bench.stores.base import WAIT_MAX

SYSTEMS: Final = ("liferaft", "RPyC", "Pyro5", "managers", "FastAPI")
WITH_THREADS: Final = ("liferaft", "RPyC", "Pyro5")
WITH_RPYC: Final = ("liferaft", "RPyC")
WARM_UP_CALLS: Final = 50


class Load(NamedTuple):
    """Each of the `threads` calls `method`, and sleeps for `pause` seconds before each call.

    A thread with several `clients` uses their connections in turn. The last three fields apply only
    to liferaft: the other libraries always make blocking calls of a `def` method, with a connection
    for each thread. With `has_tls`, the load is also measured with TLS.
    """

    systems: tuple[str, ...] = WITH_RPYC
    threads: int = 1
    clients: int = 1
    pause: float = 0.0
    method: str = "add"
    has_tls: bool = False
    shares_stub: bool = False
    is_awaited: bool = False
    served: type = Counter


LOADS: Final = {
    "1 thread": Load(SYSTEMS, has_tls=True),
    "2 threads": Load(WITH_THREADS, threads=2, has_tls=True),
    "2 threads that share a stub": Load(WITH_THREADS, threads=2, has_tls=True, shares_stub=True),
    "8 threads": Load(WITH_THREADS, threads=8, has_tls=True),
    "8 threads that share a stub": Load(threads=8, has_tls=True, shares_stub=True),
    "1 thread with pauses of 30 ms": Load(SYSTEMS, pause=0.03, has_tls=True),
    "4 clients with pauses of 30 ms": Load(clients=4, pause=0.03),
    "1 task of asyncio": Load(is_awaited=True),
    "An async def method": Load(served=AsyncCounter),
    "Replies of 50 kB": Load(method="report"),
    "An undeclared exception": Load(method="fail"),
}
ROUND_SHARE: Final = 0.25
"""The share of `Options.seconds` for a round. In short rounds, all systems get the same machine."""

PAUSES_FACTOR: Final = 4
"""A round with pauses lasts that many times as long, because it has few calls."""


@contextmanager
def _call_of(system: str, port: int, certificates: str, load: Load) -> Iterator[Callable[[], Any]]:
    """Connect, and yield a function that makes one call."""
    with client(system, load.served, port, certificates) as counter:
        if system == "FastAPI":
            yield lambda: counter.post("/add", params={"amount": 1}).raise_for_status().json()
        elif load.method == "fail":
            yield partial(_expect_error, counter.fail)
        else:
            yield partial(getattr(counter, load.method), 1)


def _expect_error(method: Callable[[int], object]) -> None:
    try:
        method(1)
    except ValueError:
        return
    raise TypeError("the method has returned instead of raising ValueError")


def _rate(system: str, port: int, certificates: str, load: Load, seconds: float) -> float:
    if load.is_awaited and system == "liferaft":
        return asyncio.run(_awaited_rate(port, seconds))
    # The threads begin together. Otherwise the first would have the server to itself for a while.
    ready = threading.Barrier(load.threads, timeout=WAIT_MAX)
    connect = partial(_call_of, system, port, certificates, load)

    def rate_of(call: Callable[[], object]) -> float:
        for _ in range(WARM_UP_CALLS * load.clients):
            call()
        if load.shares_stub:
            calls_per_second(call, seconds)  # A stub opens its lines one after the other.
        ready.wait()
        return calls_per_second(call, seconds, load.pause)

    def rate_with_own_connections(_: int) -> float:
        with ExitStack() as stack:
            calls = [stack.enter_context(connect()) for _ in range(load.clients)]
            if load.clients == 1:
                return rate_of(calls[0])
            return rate_of(map(operator.call, itertools.cycle(calls)).__next__)

    with ThreadPoolExecutor(load.threads) as pool:
        if load.shares_stub and system == "liferaft":
            with connect() as call:
                return sum(pool.map(rate_of, [call] * load.threads))
        return sum(pool.map(rate_with_own_connections, range(load.threads)))


async def _awaited_rate(port: int, seconds: float) -> float:
    counter: Any = await aconnect(Counter, f"{HOST}:{port}")
    async with counter:
        for _ in range(WARM_UP_CALLS):
            await counter.add(1)
        count = 0
        began = time.perf_counter()
        while True:
            await counter.add(1)
            count += 1
            if (elapsed := time.perf_counter() - began) >= seconds:
                return count / elapsed


async def first_call(options: Options) -> AsyncIterator[Sample]:
    """Measure the installed libraries in turns under each load, some also with TLS."""
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="liferaft-bench-"))
        make_authority(Path(directory), name="benchmark")
        issue_certificate(Path(directory), "both", hosts=[HOST], days=1)
        ports: dict[tuple[str, str, type, bool], int] = {}

        async def port_of(system: str, certificates: str, load: Load) -> int:
            is_quiet = load.method == "fail"  # liferaft logs each undeclared exception.
            key = system, certificates, load.served, is_quiet
            if key not in ports:
                started = server(system, load.served, certificates, is_quiet=is_quiet)
                ports[key] = await stack.enter_async_context(started)
            return ports[key]

        for case, load in LOADS.items():
            seconds = options.seconds * ROUND_SHARE * (PAUSES_FACTOR if load.pause else 1)
            plain = [(each, "") for each in available(load.systems, options)]
            secure = [(each, directory) for each in available(WITH_RPYC, options) if load.has_tls]
            wanted = plain if options.wants(case) else []
            if options.wants(f"{case}, TLS"):
                wanted += secure
            contenders = [(*each, await port_of(*each, load)) for each in wanted]
            for system, certificates, port in options.interleaved(contenders):
                rate = await asyncio.to_thread(_rate, system, port, certificates, load, seconds)
                yield Sample(case + ", TLS" * bool(certificates), system, {"rate": rate})
