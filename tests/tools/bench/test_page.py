"""The page of benchmarks shows the medians and comparisons of the stored records."""

from collections.abc import AsyncIterator
from pathlib import Path
from statistics import median

import pytest
from msgspec.structs import replace

from liferaft.errors import ConfigurationError
from tools.bench import __main__ as command
from tools.bench.builds import ROOT
from tools.bench.origin import Origin
from tools.bench.page import PAGE, RESULTS, format_page
from tools.bench.records import Record, read_records, record_of, update_records
from tools.bench.replication import ETCD_CPP, ETCD_PYTHON
from tools.bench.samples import Options, Results, Sample
from tools.bench.sections import SECTIONS
from tools.bench.tables import format_tables
from tools.bench.topics import TOPICS

ORIGIN = Origin("--rounds 5", "2020-02-03", "2 cores", {"Python": "3.11.7", "etcd": "3.4.23"})


def record(name: str, samples: list[Sample]) -> Record:
    return record_of(SECTIONS[name], Results(samples), ORIGIN)


def page_of(name: str, samples: list[Sample]) -> str:
    return format_page({name: record(name, samples)})


def one_rate(rate: float, steal: float | None = None) -> list[Sample]:
    return [Sample("One caller", "liferaft", {"rate": rate}, steal=steal)]


def test_the_committed_page_shows_the_committed_results() -> None:
    assert (ROOT / PAGE).read_text(encoding="utf-8") == format_page(read_records(ROOT / RESULTS))


@pytest.mark.parametrize("name", TOPICS)
def test_the_committed_results_have_each_row_and_column(name: str) -> None:
    figures = read_records(ROOT / RESULTS)[name].figures
    ours = {(each.case, each.name) for each in figures if each.system == "liferaft"}

    assert ours >= {(row.case, row.figure) for row in TOPICS[name].rows}
    assert {each.system for each in figures} >= set(TOPICS[name].others)


def test_liferaft_is_compared_with_the_best_other_system() -> None:
    rates = {"liferaft": 1000, "grpcio": 500, "grpc.aio": 2500, "RPyC": 200}
    calls = [Sample("200 B, 64 in flight", name, {"rate": rate}) for name, rate in rates.items()]

    assert "| 200 bytes | 1,000 | 500 | 2,500 | 200 | 2.5 times worse |" in page_of("rpc", calls)


def test_a_shorter_time_is_better_unless_it_is_similar() -> None:
    gaps = [
        Sample("kill -9", "liferaft", {"gap": 10}),
        Sample("kill -9", "etcd", {"gap": 30}),
        Sample("SIGSTOP", "liferaft", {"gap": 1050}),
        Sample("SIGSTOP", "etcd", {"gap": 1000}),
    ]

    page = page_of("failover", gaps)

    assert "| The leader is killed | 10.0 | 30.0 |  | 3.0 times better |" in page
    assert "| The leader is frozen | 1,050 | 1,000 |  | similar |" in page


def test_a_table_has_its_command_its_machine_and_its_failed_calls() -> None:
    page = page_of("failover", [Sample("kill -9", "liferaft", {"gap": 10}, errors=2)])

    assert "Measured on 2 cores with Python 3.11.7:" in page
    assert "`python -m tools.bench compare failover --rounds 5`" in page
    assert "Failed calls of liferaft, kill -9: 2." in page
    assert "This section was not measured." in page


@pytest.mark.parametrize("name", ["first-call", "large-results", "key-value"])
async def test_a_section_with_ranges_is_run_three_times(name: str) -> None:
    async def measure(_: Options) -> AsyncIterator[Sample]:
        yield Sample("case", "liferaft", {})

    samples = await replace(SECTIONS[name], measure=measure).collect(Options())

    assert [each.run for each in samples] == [1, 2, 3]


def test_systems_are_similar_if_the_runs_disagree() -> None:
    runs: dict[str, list[tuple[int, ...]]] = {
        "liferaft": [(100, 200, 900), (300,), (400,)],
        ETCD_PYTHON: [(100,), (100,), (250,)],
        ETCD_CPP: [(800,), (600,), (320,)],
    }
    samples = [
        Sample("Writes, 1 in flight", system, {"rate": value}, run=run)
        for system, own in runs.items()
        for run, rounds in enumerate(own, 1)
        for value in rounds
    ]

    ours, python, cpp = record("key-value", samples).figures
    page = page_of("key-value", samples)

    assert ours.values == [200, 300, 400]
    assert python.ratio_range == (1.6, 3.0)
    assert cpp.ratio_range == (0.25, 1.25)
    assert "| etcd 3.4.23 with Python client | etcd 3.4.23 with C++ client |" in page
    assert "one client | 300 | 100 | 600 |  | 3.0 times better | similar |" in page


def test_a_ratio_of_small_calls_is_the_median_of_the_rounds() -> None:
    rounds = {"liferaft": (200, 400, 300), "RPyC": (100, 200, 300)}
    samples = [
        Sample("1 thread", system, {"rate": rate})
        for system, rates in rounds.items()
        for rate in rates
    ]

    tables = format_tables(SECTIONS["first-call"], record("first-call", samples))

    assert "| 1 thread | 300 (200-400) | 200 (100-300) **2.00** |" in tables


@pytest.mark.parametrize(("steal", "has_warning"), [(0.1, False), (0.11, True)])
def test_a_round_with_too_much_steal_is_named(steal: float, has_warning: bool) -> None:
    page = page_of("actors", one_rate(500, steal))

    assert ('in a round of "One caller"' in page) == has_warning


@pytest.mark.parametrize(("steal", "text"), [(0.25, "up to 25.0%"), (None, "not measured for")])
def test_the_page_states_the_steal(steal: float | None, text: str) -> None:
    assert text in " ".join(page_of("actors", one_rate(500, steal)).split())


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a repository with two stored sections, of which one has a newer run."""
    monkeypatch.setattr(command, "ROOT", tmp_path)
    monkeypatch.setattr(command, "LATEST", tmp_path / "latest.json")
    old = {"actors": record("actors", one_rate(200)), "rpc": record("rpc", one_rate(100))}
    update_records(tmp_path / RESULTS, old)
    update_records(tmp_path / "latest.json", {"actors": record("actors", one_rate(300))})
    return tmp_path


def test_the_page_is_written_without_the_latest_run(root: Path) -> None:
    command.page()

    assert "| One caller | 200 |" in (root / PAGE).read_text(encoding="utf-8")


def test_an_update_replaces_only_the_sections_that_were_run(root: Path) -> None:
    command.page(update=True)

    assert "| One caller | 300 |" in (root / PAGE).read_text(encoding="utf-8")
    assert median(read_records(root / RESULTS)["rpc"].figures[0].values) == 100


def test_a_section_without_a_new_run_is_not_updated(root: Path) -> None:
    before = read_records(root / RESULTS)

    with pytest.raises(ConfigurationError, match="run `compare` first"):
        command.page("actors", "rpc", update=True)

    assert read_records(root / RESULTS) == before
