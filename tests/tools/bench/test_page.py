"""The benchmark pages show medians, spread, comparisons, failed calls and plots."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from liferaft.errors import ConfigurationError
from tools.bench.page import MEASUREMENTS, SUMMARY, describe_origin, write_pages
from tools.bench.replication import ETCD_CPP, ETCD_PYTHON
from tools.bench.samples import Options, Results, Sample
from tools.bench.sections import SECTIONS


@pytest.mark.slow
def test_the_measurements_have_tables_and_a_plot(tmp_path: Path) -> None:
    writes = [
        Sample("64 in flight", system, {"rate": rate, "p50": 1.5}, errors=int(system == "etcd"))
        for system, rates in {"liferaft": (9000, 2000, 3000), "etcd": (900, 1000, 1700)}.items()
        for rate in rates
    ]
    gaps = [Sample(case, "liferaft", {"gap": 25}) for case in ("kill -9", "SIGSTOP")]

    write_pages(tmp_path, {"etcd-api": Results("A.", writes), "failover": Results("B.", gaps)})

    page = (tmp_path / MEASUREMENTS).read_text(encoding="utf-8")
    assert "| 64 in flight | 3,000 (2,000-9,000) **3.00** | 1,000 (900-1,700) |" in page
    assert "Failed calls of etcd, 64 in flight: 3." in page
    assert "Failed calls of liferaft" not in page
    assert "This section was not measured." in page
    assert "B. Sections: failover." in page
    plot = "docs/explanation/benchmarks-failover.svg"
    assert f"(../../{plot})" in page
    assert ">liferaft<" in (tmp_path / plot).read_text(encoding="utf-8")


def test_the_summary_compares_liferaft_with_the_best_other_system(tmp_path: Path) -> None:
    rates = {"liferaft": 1000, "grpcio": 500, "grpc.aio": 2500, "RPyC": 200}
    calls = [Sample("200 B, 64 in flight", name, {"rate": rate}) for name, rate in rates.items()]
    alone = [Sample("64 separate clients, one key", "liferaft", {"rate": n}) for n in (1, 900, 200)]
    gaps = [
        Sample("kill -9", "liferaft", {"gap": 10}, errors=2),
        Sample("kill -9", "etcd", {"gap": 30}),
        Sample("SIGSTOP", "liferaft", {"gap": 1050}),
        Sample("SIGSTOP", "etcd", {"gap": 1000}),
    ]
    measured = {"rpc": calls, "failover": gaps, "actors": alone}

    write_pages(tmp_path, {name: Results("A.", samples) for name, samples in measured.items()})

    lines = (tmp_path / SUMMARY).read_text(encoding="utf-8").splitlines()
    assert "| 200 bytes, 64 in flight | 1,000 | 2,500 | 200 | 2.5 times worse |" in lines
    assert "| The leader is frozen, ms | 1,050 | 1,000 |  | similar |" in lines
    assert "| The leader is killed, ms | 10.0 | 30.0 |  | 3.0 times better |" in lines
    assert "| 64 separate clients, one key | 200 |  |  |  |" in lines
    assert "| One caller | not measured |  |  |  |" in lines
    assert lines.count("Failed calls of liferaft, kill -9: 2.") == 1


def test_renewing_one_section_gives_the_pages_of_a_whole_run(tmp_path: Path) -> None:
    def calls(origin: str, rate: float) -> Results:
        rates = {"liferaft": rate, "Restate": 100, "PostgreSQL": 900}
        return Results(origin, [Sample("One caller", k, {"rate": v}) for k, v in rates.items()])

    reads = Results("A.", [Sample("64 in flight", "liferaft", {"rate": 500})])
    write_pages(tmp_path / "whole", {"etcd-api": reads, "actors": calls("C.", 300)})
    write_pages(tmp_path, {"etcd-api": reads, "actors": calls("B.", 200)})

    write_pages(tmp_path, {"actors": calls("C.", 300)}, only=["actors"])

    for page in (SUMMARY, MEASUREMENTS):
        assert (tmp_path / "whole" / page).read_bytes() == (tmp_path / page).read_bytes()
    assert b"| 300 | 100 | 900 | 3.0 times better |" in (tmp_path / SUMMARY).read_bytes()


@pytest.mark.parametrize("name", ["first-call", "large-results", "key-value"])
async def test_a_section_with_ranges_is_run_three_times(name: str) -> None:
    async def measure(_: Options) -> AsyncIterator[Sample]:
        yield Sample("case", "liferaft", {})

    samples = await replace(SECTIONS[name], measure=measure).collect(Options())

    assert [each.run for each in samples] == [1, 2, 3]


def test_each_client_of_etcd_gets_a_ratio_with_its_range_over_the_runs(tmp_path: Path) -> None:
    runs: dict[str, list[tuple[int, ...]]] = {
        "liferaft": [(100, 200, 900), (300,), (400,)],
        ETCD_PYTHON: [(100,), (100,), (250,)],
        ETCD_CPP: [(800,), (600,), (320,)],
    }
    samples = [
        Sample("Writes, 1 in flight", system, {"rate": value, "p50": value}, run=run)
        for system, own in runs.items()
        for run, rounds in enumerate(own, 1)
        for value in rounds
    ]

    write_pages(tmp_path, {"key-value": Results("A.", samples, {"etcd": "3.4.23"})})

    page = (tmp_path / SUMMARY).read_text(encoding="utf-8")
    assert "| etcd 3.4.23 with Python client | etcd 3.4.23 with C++ client |" in page
    figures = "| 300 | 100 | 600 |  |"
    assert f"client {figures} 3.00 (1.60 to 3.00) | slower: 0.50 (0.25 to 1.25) |" in page
    assert f"in ms {figures} slower: 0.33 (0.33 to 0.62) | 2.00 (0.80 to 4.00) |" in page
    assert "| 300 (200-400) **0.50** |" in (tmp_path / MEASUREMENTS).read_text(encoding="utf-8")


def test_a_ratio_of_small_calls_is_the_median_of_the_rounds(tmp_path: Path) -> None:
    rounds = {"liferaft": (200, 400, 300), "RPyC": (100, 200, 300)}
    samples = [
        Sample("1 thread", system, {"rate": rate})
        for system, rates in rounds.items()
        for rate in rates
    ]

    write_pages(tmp_path, {"first-call": Results("A.", samples)})

    assert "| One thread | 2.00 (2.00 to 2.00) |" in (tmp_path / SUMMARY).read_text("utf-8")
    assert "| 300 (200-400) **2.00** |" in (tmp_path / MEASUREMENTS).read_text("utf-8")


def test_more_than_two_speed_ratios_get_their_own_table(tmp_path: Path) -> None:
    times = {"liferaft": 20, "managers": 10, "Pyro5": 80, "FastAPI": 30}
    samples = [Sample("10 MB of bytes", name, {"time": time}) for name, time in times.items()]

    write_pages(tmp_path, {"large-results": Results("A.", samples, {"FastAPI": "0.1"})})

    lines = (tmp_path / SUMMARY).read_text(encoding="utf-8").splitlines()
    assert "|  | liferaft | managers | Pyro5 | FastAPI 0.1 |" in lines
    assert "| 10 MB of bytes | 20.0 | 10.0 | 80.0 | 30.0 |" in lines
    ratios = "slower: 0.50 (0.50 to 0.50) | 4.00 (4.00 to 4.00) | 1.50 (1.50 to 1.50)"
    assert f"| 10 MB of bytes | {ratios} |" in lines


def test_each_section_keeps_the_day_of_its_own_measurement(tmp_path: Path) -> None:
    write_pages(tmp_path, {"idle": reads_with(0, "`compare` on 2020-02-03: 2 cores.")})

    write_pages(tmp_path, {"rpc": reads_with(0, describe_origin("compare", {}))}, only=["rpc"])

    before, _, idle = (tmp_path / SUMMARY).read_text(encoding="utf-8").partition("## An idle")
    assert "Measured on 2020-02-03." in idle
    assert before.count("Measured on ") == 1
    assert "2020-02-03" not in before


def test_a_section_without_samples_does_not_replace_its_old_figures(tmp_path: Path) -> None:
    write_pages(tmp_path, {"upgrade": Results("A.", [Sample("9 records", "x", {"pause": 2})])})

    with pytest.raises(ConfigurationError, match="no samples of upgrade"):
        write_pages(tmp_path, {}, only=["upgrade"])

    assert "| 9 records | 2.00 |" in (tmp_path / MEASUREMENTS).read_text(encoding="utf-8")


def introduction(page: Path) -> str:
    return " ".join(page.read_text(encoding="utf-8").partition("\n## ")[0].split())


def reads_with(steal: float | None, origin: str = "A.") -> Results:
    return Results(origin, [Sample("64 in flight", "liferaft", {"rate": 500}, steal=steal)])


def test_the_pages_state_the_steal_and_mark_the_rows_above_the_limit(tmp_path: Path) -> None:
    samples = [
        Sample("1 thread", "liferaft", {"rate": 500}, steal=0.0),
        Sample("1 thread", "RPyC", {"rate": 400}, steal=0.25),
        Sample("8 threads", "liferaft", {"rate": 300}, steal=0.1),
    ]
    calls = [Sample("200 B, 64 in flight", "grpcio", {"rate": 200}, steal=0.11)]

    write_pages(tmp_path, {"first-call": Results("A.", samples), "rpc": Results("A.", calls)})

    for page in (SUMMARY, MEASUREMENTS):
        assert "took up to 25.0% of the CPU time" in introduction(tmp_path / page)
        assert "not measured" not in introduction(tmp_path / page)
    summary = (tmp_path / SUMMARY).read_text(encoding="utf-8")
    assert "| One thread † | 500 |" in summary
    assert "| 8 threads | 300 |" in summary
    measurements = (tmp_path / MEASUREMENTS).read_text(encoding="utf-8")
    assert "| 1 thread † | 500 " in measurements
    assert "| 8 threads | 300 |" in measurements
    assert "| grpcio † | 200 |" in measurements


@pytest.mark.parametrize(("steal", "has_legend"), [(0.1, False), (0.11, True)])
def test_the_mark_is_explained_only_above_the_limit(
    tmp_path: Path, steal: float, has_legend: bool
) -> None:
    write_pages(tmp_path, {"rpc": reads_with(steal)})

    assert ("†" in introduction(tmp_path / SUMMARY)) == has_legend


def test_the_pages_say_that_steal_was_not_measured(tmp_path: Path) -> None:
    write_pages(tmp_path, {"rpc": reads_with(None)})

    for page in (SUMMARY, MEASUREMENTS):
        assert "was not measured" in introduction(tmp_path / page)


def test_renewing_one_section_keeps_the_steal_of_the_others(tmp_path: Path) -> None:
    write_pages(tmp_path, {"etcd-api": reads_with(0.25), "idle": reads_with(None)})

    write_pages(tmp_path, {"upgrade": reads_with(0.01)}, only=["upgrade"])

    assert "up to 25.0%" in introduction(tmp_path / MEASUREMENTS)
    assert "not measured for some sections" in introduction(tmp_path / MEASUREMENTS)
