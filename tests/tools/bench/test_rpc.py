"""The RPC benchmark measures every library without errors."""

from pathlib import Path

import pytest

from tools.bench import rpc
from tools.bench.load import Measurement
from tools.bench.rpc import LIBRARIES, Idle, bench_idle, bench_rpc, missing_packages, write_report

pytestmark = pytest.mark.processes

GRPC = ["grpcio", "grpc.aio"]
SEVERAL = ["liferaft", "bare echo", "RPyC", "RPyC (tuples)", *GRPC]
ALONE = ["liferaft", "liferaft (blocking)", "bare echo", "Pyro5", "RPyC", "RPyC (tuples)", *GRPC]


@pytest.mark.slow
async def test_every_library_is_measured_in_the_same_run() -> None:
    assert [] == missing_packages()

    results = await bench_rpc(in_flight=[1, 4], seconds=0.25, sizes=[200])

    assert ALONE + SEVERAL == [result.name for result in results]
    assert not any(result.errors for result in results)
    # RPyC passes objects by reference, and may finish no call in such a short round.
    assert all(result.calls > 0 for result in results if result.name != "RPyC")


async def test_a_library_that_is_not_installed_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    ours = tuple(each for each in LIBRARIES if each.package == "liferaft")
    lost = rpc.Library("no_such_rival", "raw", LIBRARIES[2].client)
    monkeypatch.setattr(rpc, "LIBRARIES", (*ours, lost))

    assert ["no_such_rival"] == missing_packages()
    results = await bench_rpc(in_flight=[2], seconds=0.05, sizes=[5000])

    assert ["liferaft", "bare echo"] == [result.name for result in results]


@pytest.mark.slow
async def test_the_memory_of_idle_connections_is_measured() -> None:
    idle = await bench_idle(connections=50, seconds=0.1)

    assert 50 == idle.connections
    assert idle.bytes_each > 0
    assert idle.calls_per_second_with > 0


def test_the_report_has_a_table_for_each_size_and_a_plot(tmp_path: Path) -> None:
    results = [
        Measurement(name, lanes, size, 1.0, 100, 0, speed, 0.001, 0.002)
        for size in (200, 65_536)
        for lanes in (1, 64)
        for name, speed in (("liferaft", 500.0), ("bare echo", 1000.0))
    ]

    write_report(tmp_path, results, Idle(1000, 20_000, 100.0, 95.0), command="the command")

    page = (tmp_path / "benchmarks.md").read_text()
    assert "| liferaft | 64 | 500 | 0.50 | 1.00 ms | 2.00 ms |" in page
    assert "## 65,536 bytes" in page
    assert "Each takes 20.0 KB" in page
    assert "(-5%)" in page
    assert "<svg" in (tmp_path / "benchmarks.svg").read_text()
