"""Servers and blocking clients of each library, for the sections with blocking calls.

Each server is a separate process, which for liferaft is `liferaft serve`. In this module,
`certificates` is a directory, or "" without TLS.
"""

import json
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from multiprocessing.managers import BaseManager
from typing import Any, Final

from liferaft.api import connect
from liferaft.client.settings import environment_without_settings
from liferaft.node.child import ChildProcess
from tools.bench.builds import ROOT
from tools.bench.rpc import are_installed, server_process
from tools.bench.rpc_servers import MANAGER_KEY, tls_in
from tools.bench.rpc_service import HOST
from tools.bench.samples import Options

PACKAGES: Final = {
    "liferaft": (),
    "RPyC": ("rpyc",),
    "Pyro5": ("Pyro5",),
    "managers": (),
    "gRPC": ("grpc",),
    "FastAPI": ("fastapi", "httptools", "httpx", "uvicorn"),
}
"""The packages that each system needs."""


def available(systems: Iterable[str], options: Options) -> list[str]:
    """Return the systems that are installed, and that the options do not leave out."""
    return [
        each
        for each in systems
        if each.lower() not in options.without and are_installed(PACKAGES[each])
    ]


@asynccontextmanager
async def server(
    system: str, served: type, certificates: str = "", *, is_quiet: bool = False
) -> AsyncIterator[int]:
    """Serve an instance of the class `served`, and yield the port.

    With `is_quiet`, liferaft writes its log to the null device.
    """
    if system != "liferaft":
        # These servers have all classes that are measured with them.
        with server_process(system.lower(), certificates=certificates) as port:
            yield port
        return
    command = [sys.executable, "-m", "liferaft", "serve", f"{served.__module__}:{served.__name__}"]
    # A supervised server ends with its input, and so also if the benchmark is killed.
    command += ["--listen", f"{HOST}:0", "--json", "--supervised"]
    if tls := tls_in(certificates):
        command += ["--tls-certificate", tls.certificate, "--tls-key", tls.key]
        command += ["--tls-authority", tls.authority]
    log = subprocess.DEVNULL if is_quiet else None
    process = await ChildProcess.start(
        command, log=log, cwd=ROOT, env=environment_without_settings()
    )
    try:
        yield int(json.loads(await process.read_line())["address"].rpartition(":")[2])
    finally:
        await process.kill()


@contextmanager
def client(system: str, served: type, port: int, certificates: str = "") -> Iterator[Any]:
    """Connect, and yield the system's stub or proxy. For FastAPI, that is an `httpx.Client`."""
    tls = tls_in(certificates)
    if system == "liferaft":
        stub: Any = connect(served, f"{HOST}:{port}", tls=tls)
        with stub:
            yield stub
    elif system == "RPyC":
        import rpyc  # type: ignore[import-untyped] # noqa: PLC0415 - for benchmarks only

        if tls:
            connection = rpyc.ssl_connect(HOST, port, tls.key, tls.certificate, tls.authority)
        else:
            connection = rpyc.connect(HOST, port)
        with closing(connection):
            yield connection.root
    elif system == "Pyro5":
        import Pyro5.api  # type: ignore[import-untyped] # noqa: PLC0415 - as above

        with Pyro5.api.Proxy(f"PYRO:{served.__name__}@{HOST}:{port}") as proxy:
            yield proxy
    elif system == "managers":

        class Manager(BaseManager):
            """Has its own registry. A proxy closes its connection when it is freed."""

        Manager.register(served.__name__)
        manager = Manager((HOST, port), MANAGER_KEY)
        manager.connect()
        yield getattr(manager, served.__name__)()
    else:
        import httpx  # noqa: PLC0415 - as above

        # The environment could name an HTTP proxy.
        with httpx.Client(base_url=f"http://{HOST}:{port}", trust_env=False) as http:
            yield http


def calls_per_second(call: Callable[[], object], seconds: float, pause: float = 0.0) -> float:
    """Repeat `call` for about `seconds`, and return its rate without the time of the pauses."""
    count, in_calls, end = 0, 0.0, time.perf_counter() + seconds
    while True:
        if pause:
            time.sleep(pause)
        began = time.perf_counter()
        call()
        ended = time.perf_counter()
        count += 1
        in_calls += ended - began
        if ended >= end:
            return count / in_calls
