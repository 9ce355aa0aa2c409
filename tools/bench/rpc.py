"""Measures remote calls of liferaft and of other libraries.

With a single call in flight, client and server never work at the same time. A bare echo is three
times as fast if the kernel runs both on one core. So both are pinned to one core in this case.
"""

import importlib.util
import os
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, contextmanager
from typing import Final

import msgspec

from tools.bench import rpc_clients
from tools.bench.builds import WORKING_TREE, Build
from tools.bench.rpc_clients import Client, Load
from tools.bench.samples import Options, Sample, size_text
from tools.bench.worker import Worker, running, worker_command

SIZES: Final = (200, 65_536)


class Library(msgspec.Struct, frozen=True):
    """A measured library: its package, the kind of its server, and the client function."""

    package: str
    server_kind: str
    client: Client
    in_flight_max: int = 1_000_000


LIBRARIES: Final = (
    Library("liferaft", "ours", rpc_clients.liferaft),
    Library("liferaft", "ours", rpc_clients.liferaft_blocking, 1),
    Library("Pyro5", "pyro", rpc_clients.pyro, 1),
    Library("rpyc", "rpyc", rpc_clients.rpyc),
    Library("grpc", "grpc", rpc_clients.grpc),
    Library("grpc", "grpc_aio", rpc_clients.grpc_aio),
)


def missing_packages() -> list[str]:
    """Return the packages of other libraries that are not installed. They are not measured."""
    packages = dict.fromkeys(library.package for library in LIBRARIES)
    return [each for each in packages if importlib.util.find_spec(each) is None]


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


@contextmanager
def one_core() -> Iterator[None]:
    """Pin this process, and processes that it starts meanwhile, to one core if the system can."""
    if not hasattr(os, "sched_setaffinity"):
        yield
        return
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cores)})
    try:
        yield
    finally:
        os.sched_setaffinity(0, cores)


async def remote_calls(options: Options) -> AsyncIterator[Sample]:
    """Measure all installed libraries and all builds of liferaft in turns."""
    left_out = {*map(str.lower, missing_packages()), *options.without}
    for in_flight in options.in_flight or (1, 64):
        contenders = [
            (library, build)
            for library in LIBRARIES
            if library.package.lower() not in left_out and in_flight <= library.in_flight_max
            for build in (options.builds if library.server_kind == "ours" else options.builds[:1])
        ]
        async with AsyncExitStack() as stack:
            if in_flight == 1:
                stack.enter_context(one_core())
            servers = dict.fromkeys((library.server_kind, build) for library, build in contenders)
            ports = {each: stack.enter_context(server_process(*each)) for each in servers}
            clients = {
                build: Worker(await stack.enter_async_context(running(worker_command(build))))
                for build in options.builds
            }
            for size_bytes in SIZES:
                case = f"{size_text(size_bytes)}, {in_flight} in flight"
                for library, build in options.interleaved(contenders):
                    # Short rounds are enough, because no disk is involved.
                    load = Load(in_flight, options.seconds / 4, size_bytes)
                    port = ports[library.server_kind, build]
                    found = await clients[build].run(library.client, port, load)
                    yield Sample.of_load(case, found.name.replace("liferaft", build.name), found)
