"""Measures liferaft, gRPC and RPyC with many calls in flight on one connection."""

import importlib.util
import subprocess
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, contextmanager
from itertools import product
from typing import Final

import msgspec

from tools.bench import rpc_clients
from tools.bench.builds import WORKING_TREE, Build
from tools.bench.rpc_clients import Client, Load
from tools.bench.samples import Options, Sample, size_text
from tools.bench.worker import Worker, running, worker_command

SIZES: Final = (200, 65_536)
IN_FLIGHT: Final = 64


class Library(msgspec.Struct, frozen=True):
    """A measured library: its package, the kind of its server, and the client function."""

    package: str
    server_kind: str
    client: Client


LIBRARIES: Final = (
    Library("liferaft", "ours", rpc_clients.liferaft),
    Library("rpyc", "rpyc", rpc_clients.rpyc),
    Library("grpc", "grpc", rpc_clients.grpc),
    Library("grpc", "grpc_aio", rpc_clients.grpc_aio),
)


def are_installed(packages: Iterable[str]) -> bool:
    """Return whether all these packages are installed. Other libraries are measured only then."""
    return all(importlib.util.find_spec(each) for each in packages)


@contextmanager
def server_process(kind: str, build: Build = WORKING_TREE, certificates: str = "") -> Iterator[int]:
    """Start a server of this kind in a separate process, and yield its port."""
    process = subprocess.Popen(  # noqa: S603 - the current interpreter, on loopback
        [*build.python, "-m", "tools.bench.rpc_servers", kind, certificates],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        yield int(process.stdout.readline())
    finally:
        process.stdin.close()
        process.wait(timeout=10)
        process.stdout.close()


async def remote_calls(options: Options) -> AsyncIterator[Sample]:
    """Measure all installed libraries and all builds of liferaft in turns."""
    contenders = [
        (library, build)
        for library in LIBRARIES
        if library.package not in options.without and are_installed([library.package])
        for build in (options.builds if library.server_kind == "ours" else options.builds[:1])
    ]
    async with AsyncExitStack() as stack:
        ports = {
            (library, build): stack.enter_context(server_process(library.server_kind, build))
            for library, build in contenders
        }
        clients = {
            build: Worker(await stack.enter_async_context(running(worker_command(build))))
            for build in options.builds
        }
        for in_flight, size_bytes in product(options.in_flight or (IN_FLIGHT,), SIZES):
            case = f"{size_text(size_bytes)}, {in_flight} in flight"
            # Short rounds are enough, because no disk is involved.
            load = Load(in_flight, options.seconds / 4, size_bytes)
            for library, build in options.interleaved(contenders):
                found = await clients[build].run(library.client, ports[library, build], load)
                yield Sample.of_load(case, found.name.replace("liferaft", build.name), found)
