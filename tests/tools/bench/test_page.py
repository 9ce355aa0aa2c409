"""The benchmark pages show medians, spread, comparisons, failed calls and plots."""

from pathlib import Path

import pytest

from liferaft.errors import ConfigurationError
from tools.bench.page import MEASUREMENTS, SUMMARY, write_pages
from tools.bench.samples import Results, Sample


@pytest.mark.slow
def test_the_measurements_have_tables_and_two_plots(tmp_path: Path) -> None:
    writes = [
        Sample("64 in flight", system, {"rate": rate, "p50": 1.5}, errors=int(system == "etcd"))
        for system, rates in {"liferaft": (9000, 2000, 3000), "etcd": (900, 1000, 1700)}.items()
        for rate in rates
    ]
    gaps = [Sample(case, "liferaft", {"gap": 25}) for case in ("kill -9", "SIGSTOP")]

    write_pages(tmp_path, {"writes": Results("A.", writes), "failover": Results("B.", gaps)})

    page = (tmp_path / MEASUREMENTS).read_text(encoding="utf-8")
    assert "| 64 in flight | 3,000 (2,000-9,000) **3.00** | 1,000 (900-1,700) |" in page
    assert "Failed calls of etcd, 64 in flight: 3." in page
    assert "Failed calls of liferaft" not in page
    assert "This section was not measured." in page
    assert "B. Sections: failover." in page
    for plot in ("explanation/benchmarks-writes.svg", "explanation/benchmarks-failover.svg"):
        assert f"(../{plot})" in page
        assert ">liferaft<" in (tmp_path / plot).read_text(encoding="utf-8")


def test_the_summary_compares_liferaft_with_the_best_other_system(tmp_path: Path) -> None:
    rates = {"liferaft": 1000, "grpcio": 500, "grpc.aio": 2500, "Pyro5": 200}
    calls = [Sample("200 B, 1 in flight", system, {"rate": rate}) for system, rate in rates.items()]
    writes = [
        Sample("64 connections", "liferaft", {"rate": 1050, "p99": 10}, errors=2),
        Sample("64 connections", "etcd", {"rate": 1000, "p99": 30}),
    ]
    reads = [Sample("64 in flight", "liferaft", {"rate": rate}) for rate in (100, 900, 200)]
    measured = {"rpc": calls, "connections": writes, "reads": reads}

    write_pages(tmp_path, {name: Results("A.", samples) for name, samples in measured.items()})

    lines = (tmp_path / SUMMARY).read_text(encoding="utf-8").splitlines()
    assert "| 200 bytes, one at a time | 1,000 | 2,500 | 200 |  | **2.5 times worse** |" in lines
    assert "| Writes per second, 64 clients | 1,050 | 1,000 |  | similar |" in lines
    assert "| 99th percentile of their latency, ms | 10.0 | 30.0 |  | 3.0 times better |" in lines
    assert "| Linearizable reads per second, 64 in flight | 200 |  |  |  |" in lines
    assert "| Handovers per second | not measured |  |  |  |" in lines
    assert 1 == lines.count("Failed calls of liferaft, 64 connections: 2.") == lines.count("A.")
    assert len(lines) <= 200


def test_renewing_one_section_gives_the_pages_of_a_whole_run(tmp_path: Path) -> None:
    def calls(origin: str, rate: float) -> Results:
        rates = {"liferaft": rate, "Restate": 100, "PostgreSQL": 900}
        return Results(origin, [Sample("One caller", k, {"rate": v}) for k, v in rates.items()])

    reads = Results("A.", [Sample("64 in flight", "liferaft", {"rate": 500})])
    write_pages(tmp_path / "whole", {"reads": reads, "actors": calls("C.", 300)})
    write_pages(tmp_path, {"reads": reads, "actors": calls("B.", 200)})

    write_pages(tmp_path, {"actors": calls("C.", 300)}, only=["actors"])

    for page in (SUMMARY, MEASUREMENTS):
        assert (tmp_path / "whole" / page).read_bytes() == (tmp_path / page).read_bytes()
    assert b"| 300 | 100 | 900 | 3.0 times better |" in (tmp_path / SUMMARY).read_bytes()


def test_the_summary_compares_with_etcd_itself_and_names_its_version(tmp_path: Path) -> None:
    rates = {"liferaft": 100, "etcd": 200, "PySyncObj": 900}
    writes = [Sample("64 connections", system, {"rate": rate}) for system, rate in rates.items()]

    write_pages(tmp_path, {"connections": Results("A.", writes, {"etcd": "3.4.23"})})

    lines = (tmp_path / SUMMARY).read_text(encoding="utf-8").splitlines()
    assert "|  | liferaft | etcd 3.4.23 | PySyncObj | Against etcd |" in lines
    assert "| Writes per second, 64 clients | 100 | 200 | 900 | **2.0 times worse** |" in lines


def test_a_section_without_samples_does_not_replace_its_old_figures(tmp_path: Path) -> None:
    write_pages(tmp_path, {"upgrade": Results("A.", [Sample("9 records", "x", {"pause": 2})])})

    with pytest.raises(ConfigurationError, match="no samples of upgrade"):
        write_pages(tmp_path, {}, only=["upgrade"])

    assert "| 9 records | 2.00 |" in (tmp_path / MEASUREMENTS).read_text(encoding="utf-8")


def test_counts_are_whole_numbers_without_a_ratio(tmp_path: Path) -> None:
    case = "The leader pauses five times for 0.6 s: elections"
    samples = [Sample(case, "liferaft", {"count": 5.0}), Sample(case, "etcd", {"count": 0.0})]
    write_pages(tmp_path, {})

    write_pages(tmp_path, {"stability": Results("A.", samples)}, only=["stability"])

    for page in (SUMMARY, MEASUREMENTS):
        assert f"| {case} | 5 | 0 |\n" in (tmp_path / page).read_text(encoding="utf-8")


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
    calls = [Sample("200 B, 1 in flight", "Pyro5", {"rate": 200}, steal=0.11)]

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
    assert "| Pyro5 † | 200 |" in measurements


def test_the_pages_say_that_steal_was_not_measured(tmp_path: Path) -> None:
    write_pages(tmp_path, {"reads": reads_with(None)})

    for page in (SUMMARY, MEASUREMENTS):
        assert "was not measured" in introduction(tmp_path / page)


def test_renewing_one_section_keeps_the_steal_of_the_others(tmp_path: Path) -> None:
    write_pages(tmp_path, {"reads": reads_with(0.25), "locks": reads_with(None)})

    write_pages(tmp_path, {"upgrade": reads_with(0.01)}, only=["upgrade"])

    assert "up to 25.0%" in introduction(tmp_path / MEASUREMENTS)
    assert "not measured for some sections" in introduction(tmp_path / MEASUREMENTS)
