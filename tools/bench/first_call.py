"""Measures the form of the README's calls: a `def` method, a blocking stub, default settings.

Each server is a separate process, and each client thread has its own connection.
"""

import asyncio
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, Final

from liferaft.api import connect
from liferaft.node.certificates import issue_certificate, make_authority
from tools.bench.rpc import missing_packages, server_process
from tools.bench.rpc_servers import PYRO_OBJECT, tls_in
from tools.bench.rpc_service import HOST, Counter
from tools.bench.samples import Options, Sample

SERVER_KINDS: Final = {"liferaft": "counter", "RPyC": "rpyc", "Pyro5": "pyro"}
WARM_UP_CALLS: Final = 50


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

        with Pyro5.api.Proxy(f"PYRO:{PYRO_OBJECT}@{HOST}:{port}") as proxy:
            yield proxy.add


def _rate(system: str, port: int, certificates: str, threads: int, seconds: float) -> float:
    def calls_of_one_thread(_: int) -> int:
        with _add_of(system, port, certificates) as add:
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
    """Measure the installed libraries in turns, with one thread and with eight, also with TLS."""
    left_out = {*map(str.lower, missing_packages()), *options.without}
    systems = [each for each in SERVER_KINDS if each.lower() not in left_out]
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="liferaft-bench-"))
        make_authority(Path(directory), name="benchmark")
        issue_certificate(Path(directory), "both", hosts=[HOST], days=1)
        turns = [(each, "") for each in systems]
        turns += [(each, directory) for each in systems if each != "Pyro5"]
        servers = [server_process(SERVER_KINDS[system], certificates=c) for system, c in turns]
        ports = dict(zip(turns, (stack.enter_context(each) for each in servers), strict=True))
        for threads, case in ((1, "1 thread"), (8, "8 threads")):
            for system, certificates in options.turns(turns):
                port = ports[system, certificates]
                rate = await asyncio.to_thread(
                    _rate, system, port, certificates, threads, options.seconds
                )
                yield Sample(case + ", TLS" * bool(certificates), system, {"rate": rate}, 0)
