"""Measures remote calls of liferaft, of other libraries, and of a bare echo server.

The speed of a machine varies over time. So the libraries are measured in turns, and the result of
each is the median of its rounds.

With a single call in flight, client and server never work at the same time. A bare echo is three
times as fast if the kernel runs both on one core. So both are pinned to one core in this case.

`write_report` writes the results as a Markdown page with a diagram.
"""

import importlib.metadata
import importlib.util
import os
import platform
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from liferaft.api import aclose, aconnect
from tools.bench import rpc_clients
from tools.bench.load import Measurement
from tools.bench.rpc_clients import Client, Load
from tools.bench.rpc_service import HOST, Orders
from tools.memory import resident_bytes

ROUNDS = 5
"""The number of rounds is odd, so that the median is one of the measured rounds."""
IDLE_CONNECTIONS: Final = 1_000
RPYC_THREADS_MAX: Final = 64
"""The thread limit for RPyC. With more threads, one call by reference outlasts a round."""


class Library(msgspec.Struct, frozen=True):
    """A measured library: its package, the kind of its server, and the client function."""

    package: str
    server_kind: str
    client: Client
    in_flight_max: int = 1_000_000


LIBRARIES: Final = (
    Library("liferaft", "ours", rpc_clients.liferaft),
    Library("liferaft", "ours", rpc_clients.liferaft_blocking, 1),
    Library("liferaft", "raw", rpc_clients.raw),
    Library("Pyro5", "pyro", rpc_clients.pyro, 1),
    Library("rpyc", "rpyc", rpc_clients.rpyc, RPYC_THREADS_MAX),
    Library("rpyc", "rpyc", rpc_clients.rpyc_tuples),
    Library("grpc", "grpc", rpc_clients.grpc),
    Library("grpc", "grpc_aio", rpc_clients.grpc_aio),
)


def missing_packages() -> list[str]:
    """Return the packages of other libraries that are not installed. They are not measured."""
    packages = dict.fromkeys(library.package for library in LIBRARIES)
    return [each for each in packages if importlib.util.find_spec(each) is None]


@contextmanager
def server_process(kind: str) -> Iterator[tuple[int, int]]:
    """Start a server of this kind in a separate process, and yield its port and process id."""
    process = subprocess.Popen(  # noqa: S603 - the current interpreter, on loopback
        [sys.executable, "-m", "tools.bench.rpc_servers", kind],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        yield int(process.stdout.readline()), process.pid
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


async def bench_rpc(
    *,
    in_flight: Sequence[int],
    seconds: float,
    sizes: Sequence[int],
    is_pinned: bool = True,
) -> list[Measurement]:
    """Measure all installed libraries in turns, for `seconds` each.

    With `is_pinned`, client and server share one core if there is only one call in flight.
    """
    missing = missing_packages()
    results = []
    for size_bytes in sizes:
        for lanes in in_flight:
            load = Load(lanes, seconds / ROUNDS, size_bytes)
            taking_part = [
                each
                for each in LIBRARIES
                if each.package not in missing and lanes <= each.in_flight_max
            ]
            with ExitStack() as stack:
                if is_pinned and lanes == 1:
                    stack.enter_context(one_core())
                kinds = dict.fromkeys(each.server_kind for each in taking_part)
                ports = {kind: stack.enter_context(server_process(kind))[0] for kind in kinds}
                results += await _in_turns(taking_part, ports, load)
    return results


async def _in_turns(
    libraries: Sequence[Library], ports: dict[str, int], load: Load
) -> list[Measurement]:
    """Return the median of `ROUNDS` rounds for each library."""
    rounds = [
        [await library.client(ports[library.server_kind], load) for library in libraries]
        for _ in range(ROUNDS)
    ]
    return [
        sorted(own, key=lambda measured: measured.calls_per_second)[ROUNDS // 2]
        for own in zip(*rounds, strict=True)
    ]


class Idle(msgspec.Struct, frozen=True):
    """The cost of idle connections: the memory of each, and the throughput of a busy connection."""

    connections: int
    bytes_each: float
    calls_per_second_without: float
    calls_per_second_with: float


async def bench_idle(*, connections: int = IDLE_CONNECTIONS, seconds: float) -> Idle:
    """Measure one busy connection without and with many idle connections."""
    load = Load(64, seconds, 200)
    with server_process("ours") as (port, pid):
        without = await rpc_clients.liferaft(port, load)
        before = resident_bytes(pid)
        stubs = [await aconnect(Orders, f"{HOST}:{port}") for _ in range(connections)]
        try:
            after = resident_bytes(pid)
            beside = await rpc_clients.liferaft(port, load)
        finally:
            for stub in stubs:
                await aclose(stub)
    return Idle(
        connections=connections,
        bytes_each=(after - before) / connections,
        calls_per_second_without=without.calls_per_second,
        calls_per_second_with=beside.calls_per_second,
    )


PACKAGES: Final = ("liferaft", "msgspec", "uvloop", "Pyro5", "rpyc", "grpcio")


def write_report(
    directory: Path, results: Sequence[Measurement], idle: Idle, *, command: str
) -> None:
    """Write `benchmarks.md` and `benchmarks.svg`."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "benchmarks.md").write_text(_page(results, idle, command), encoding="utf-8")
    _plot(directory / "benchmarks.svg", results)


_INTRODUCTION: Final = """\
Each call sends typed arguments and returns a dataclass, both of the given size.

- liferaft uses its defaults: sessions, deadlines and at-most-once delivery.
- The bare echo uses uvloop and length-prefixed msgspec messages.
- gRPC also encodes its messages with msgspec.
- Pyro5 converts the dataclass to a dictionary and back.
- RPyC returns the dataclass by reference. Reading a field is another blocking call, so each call in
  flight has a thread. In "tuples", it returns a tuple by value, which the client converts.

With one call in flight, client and server are pinned to one core. Results are comparable only
within one run.

![calls a second](benchmarks.svg)
"""


def _page(results: Sequence[Measurement], idle: Idle, command: str) -> str:
    versions = ", ".join(f"{name} {_version(name)}" for name in PACKAGES if _version(name))
    where = f"Python {platform.python_version()}, {os.cpu_count()} cores, {versions}"
    parts = [
        "# RPC benchmark",
        f"`{command}` on {datetime.now(UTC):%Y-%m-%d}: {where}.",
        _INTRODUCTION.rstrip(),
    ]
    for size in dict.fromkeys(result.size_bytes for result in results):
        own = [result for result in results if result.size_bytes == size]
        parts += [f"## {size:,} bytes", "\n".join(_table(own))]
    parts += [f"## {idle.connections:,} idle connections", _about(idle)]
    return "\n\n".join(parts) + "\n"


def _about(idle: Idle) -> str:
    change = idle.calls_per_second_with / idle.calls_per_second_without - 1
    return (
        f"Each takes {idle.bytes_each / 1000:.1f} KB of server memory. A busy connection with\n"
        f"64 calls in flight made {idle.calls_per_second_without:,.0f} calls a second without\n"
        f"them and {idle.calls_per_second_with:,.0f} with them ({change:+.0%})."
    )


def _table(results: Sequence[Measurement]) -> list[str]:
    lines = [
        "| | in flight | calls/s | of the bare echo | p50 | p99 |",
        "|---|---:|---:|---:|---:|---:|",
    ]
    bare = {r.in_flight: r.calls_per_second for r in results if r.name == "bare echo"}
    lines += [
        f"| {r.name} | {r.in_flight} | {r.calls_per_second:,.0f}"
        f" | {r.calls_per_second / bare[r.in_flight]:.2f}"
        f" | {_milliseconds(r.p50)} | {_milliseconds(r.p99)} |"
        for r in results
    ]
    return lines


def _milliseconds(seconds: float | None) -> str:
    return "" if seconds is None else f"{1000 * seconds:.2f} ms"


def _version(name: str) -> str:
    try:
        return importlib.metadata.version(name)
    except importlib.metadata.PackageNotFoundError:
        return ""


def _plot(path: Path, results: Sequence[Measurement]) -> None:
    """Draw one panel for each size, with a group of bars for each number of calls in flight."""
    import matplotlib as mpl  # noqa: PLC0415 - installed for benchmarks only

    mpl.use("svg")
    from matplotlib import pyplot as plt  # noqa: PLC0415 - as above

    # A constant salt gives stable ids, so that equal results produce the same file.
    mpl.rcParams["svg.hashsalt"] = "liferaft"
    sizes = list(dict.fromkeys(result.size_bytes for result in results))
    names = list(dict.fromkeys(result.name for result in results))
    figure, panels = plt.subplots(1, len(sizes), figsize=(6 * len(sizes), 4.5), squeeze=False)
    for panel, size in zip(panels[0], sizes, strict=True):
        own = [result for result in results if result.size_bytes == size]
        lanes = sorted({result.in_flight for result in own})
        for place, name in enumerate(names):
            by_lanes = {r.in_flight: r.calls_per_second for r in own if r.name == name}
            at = [n + 0.8 * place / len(names) for n, each in enumerate(lanes) if each in by_lanes]
            height = [by_lanes[each] for each in lanes if each in by_lanes]
            panel.bar(at, height, 0.8 / len(names), label=name)
        panel.set_title(f"{size:,} bytes")
        panel.set_xlabel("calls in flight")
        panel.set_ylabel("calls a second")
        panel.set_xticks([n + 0.4 for n in range(len(lanes))], [str(each) for each in lanes])
    panels[0][0].legend()
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None})
    plt.close(figure)
