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
from tools.bench.rpc_clients import Caller, Load
from tools.bench.rpc_service import HOST, Orders
from tools.memory import resident_bytes

ROUNDS = 5
"""An odd number, so that the median is one of the measured rounds."""
IDLE_CONNECTIONS: Final = 1_000
RPYC_THREADS_MAX: Final = 64
"""With more threads, a call by reference takes longer than a round."""


class Contender(msgspec.Struct, frozen=True):
    """A measured library: its package, the kind of its server, and the client function."""

    package: str
    host: str
    caller: Caller
    in_flight_max: int = 1_000_000


CONTENDERS: Final = (
    Contender("liferaft", "ours", rpc_clients.liferaft),
    Contender("liferaft", "ours", rpc_clients.liferaft_blocking, 1),
    Contender("liferaft", "raw", rpc_clients.raw),
    Contender("Pyro5", "pyro", rpc_clients.pyro, 1),
    Contender("rpyc", "rpyc", rpc_clients.rpyc, RPYC_THREADS_MAX),
    Contender("rpyc", "rpyc", rpc_clients.rpyc_tuples),
    Contender("grpc", "grpc", rpc_clients.grpc),
    Contender("grpc", "grpc_aio", rpc_clients.grpc_aio),
)


def missing_packages() -> list[str]:
    """Return the packages of other libraries that are not installed. They are not measured."""
    packages = dict.fromkeys(contender.package for contender in CONTENDERS)
    return [each for each in packages if importlib.util.find_spec(each) is None]


@contextmanager
def host(kind: str) -> Iterator[tuple[int, int]]:
    """Start a server of this kind in a separate process, and yield its port and process id."""
    process = subprocess.Popen(  # noqa: S603 - this very interpreter, on loopback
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
                for each in CONTENDERS
                if each.package not in missing and lanes <= each.in_flight_max
            ]
            with ExitStack() as stack:
                if is_pinned and lanes == 1:
                    stack.enter_context(one_core())
                kinds = dict.fromkeys(each.host for each in taking_part)
                ports = {kind: stack.enter_context(host(kind))[0] for kind in kinds}
                results += await _in_turns(taking_part, ports, load)
    return results


async def _in_turns(
    contenders: Sequence[Contender], ports: dict[str, int], load: Load
) -> list[Measurement]:
    """Return the median of `ROUNDS` rounds for each library."""
    rounds = [
        [await contender.caller(ports[contender.host], load) for contender in contenders]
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
    with host("ours") as (port, pid):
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
A call carries typed arguments and brings a dataclass back, both of the size given; sessions,
deadlines and at-most-once are on, as they are by default. The bare echo is uvloop and msgspec with
a length before each message. gRPC's messages are encoded by msgspec, too; Pyro5 was told how the
dataclass becomes a dictionary and back. RPyC gives a dataclass by reference: each field that is
read is one more call, which blocks, so its calls in flight are those of as many threads on one
connection; "tuples" are what it passes by value, made a dataclass by hand where they arrive. With
one call in flight both ends are held on one core. Figures of one run compare with each other, and
with nothing else.

![calls a second](benchmarks.svg)
"""


def _page(results: Sequence[Measurement], idle: Idle, command: str) -> str:
    versions = ", ".join(f"{name} {_version(name)}" for name in PACKAGES if _version(name))
    where = f"Python {platform.python_version()}, {os.cpu_count()} cores, {versions}"
    parts = [
        "# Remote calls, beside others'",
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
        f"Each takes {idle.bytes_each / 1000:.1f} KB of the host's memory. A busy connection with\n"
        f"64 calls in flight made {idle.calls_per_second_without:,.0f} calls a second without\n"
        f"them and {idle.calls_per_second_with:,.0f} beside them ({change:+.0%})."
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
