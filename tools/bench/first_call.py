"""Measures the form of the README's calls: a `def` method, a blocking stub, default settings.

Each server is a separate process, which for liferaft is `liferaft serve`. Each client thread has
its own connection, unless a load says otherwise.
"""

import asyncio
import json
import sys
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from liferaft.api import connect
from liferaft.client.settings import environment_without_settings
from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.node.child import ChildProcess
from tools.bench.builds import ROOT
from tools.bench.rpc import are_installed, server_process
from tools.bench.rpc_servers import tls_in
from tools.bench.rpc_service import HOST, Counter
from tools.bench.samples import Options, Sample
from tools.bench.stores.base import WAIT_MAX

OTHER_SERVERS: Final = {"RPyC": "rpyc", "Pyro5": "pyro"}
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


@asynccontextmanager
async def _server(system: str, certificates: str) -> AsyncIterator[int]:
    """Serve a counter, and yield the port."""
    if system in OTHER_SERVERS:
        with server_process(OTHER_SERVERS[system], certificates=certificates) as port:
            yield port
        return
    command = [sys.executable, "-m", "liferaft", "serve", f"{Counter.__module__}:Counter"]
    # A supervised server ends with its input, and so also if the benchmark is killed.
    command += ["--listen", f"{HOST}:0", "--json", "--supervised"]
    if tls := tls_in(certificates):
        command += ["--tls-certificate", tls.certificate, "--tls-key", tls.key]
        command += ["--tls-authority", tls.authority]
    server = await ChildProcess.start(command, cwd=ROOT, env=environment_without_settings())
    try:
        yield int(json.loads(await server.read_line())["address"].rpartition(":")[2])
    finally:
        await server.kill()


@contextmanager
def _add_of(system: str, port: int, certificates: str) -> Iterator[Callable[[int], object]]:
    """Connect, and yield the remote method. `certificates` is a directory, or "" without TLS."""
    tls = tls_in(certificates)
    if system == "liferaft":
        counter: Any = connect(Counter, f"{HOST}:{port}", tls=tls)
        with counter:
            yield counter.add
    elif system == "RPyC":
        import rpyc  # type: ignore[import-untyped] # noqa: PLC0415 - for benchmarks only

        if tls:
            connection = rpyc.ssl_connect(HOST, port, tls.key, tls.certificate, tls.authority)
        else:
            connection = rpyc.connect(HOST, port)
        with closing(connection):
            yield connection.root.add
    else:
        import Pyro5.api  # type: ignore[import-untyped] # noqa: PLC0415 - as above

        with Pyro5.api.Proxy(f"PYRO:{Counter.__name__}@{HOST}:{port}") as proxy:
            yield proxy.add


def calls_per_second(add: Callable[[int], object], seconds: float, pause: float) -> float:
    """Call `add` for about `seconds`, and return its rate without the time of the pauses."""
    count, in_calls, end = 0, 0.0, time.perf_counter() + seconds
    while True:
        if pause:
            time.sleep(pause)
        began = time.perf_counter()
        add(1)
        ended = time.perf_counter()
        count += 1
        in_calls += ended - began
        if ended >= end:
            return count / in_calls


def _rate(system: str, port: int, certificates: str, load: Load, seconds: float) -> float:
    # The threads begin together. Otherwise the first would have the server to itself for a while.
    ready = threading.Barrier(load.threads, timeout=WAIT_MAX)

    def rate_of(add: Callable[[int], object]) -> float:
        for _ in range(WARM_UP_CALLS):
            add(1)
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
    packages = {"liferaft": "liferaft", "RPyC": "rpyc", "Pyro5": "Pyro5"}
    systems = [
        system
        for system, package in packages.items()
        if system.lower() not in options.without and are_installed([package])
    ]
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="liferaft-bench-"))
        make_authority(Path(directory), name="benchmark")
        issue_certificate(Path(directory), "both", hosts=[HOST], days=1)
        plain = [(each, "") for each in systems]
        secure = [(each, directory) for each in systems if each != "Pyro5"]
        ports = {each: await stack.enter_async_context(_server(*each)) for each in plain + secure}
        for case, load in LOADS.items():
            seconds = options.seconds * (PAUSES_FACTOR if load.pause else 1)
            for system, certificates in options.interleaved(
                plain if load.pause else plain + secure
            ):
                port = ports[system, certificates]
                rate = await asyncio.to_thread(_rate, system, port, certificates, load, seconds)
                yield Sample(case + ", TLS" * bool(certificates), system, {"rate": rate})
