"""The benchmark measures the CPU time that the host takes, and repeats the disturbed rounds."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from tools.bench.samples import Options, Recorder, Results, Sample
from tools.bench.steal import watch_steal


class Host:
    """A fake /proc/stat."""

    def __init__(self, directory: Path) -> None:
        self.stat = directory / "stat"
        self._user = 5000
        self._steal = 700
        self.take(0)

    def take(self, percent: int) -> None:
        """Let 100 ticks pass."""
        self._user += 100 - percent
        self._steal += percent
        self.stat.write_text(f"cpu  {self._user} 0 0 0 0 0 0 {self._steal} 0 0\n", encoding="ascii")


def measure(
    directory: Path, percents: list[int], systems: str = "a", rounds: int = 1, errors: int = 0
) -> list[Sample]:
    """Run a section whose attempts lose `percents`. The figure is the number of the attempt."""
    host = Host(directory)
    options = Options(rounds=rounds, recorder=Recorder(host.stat))

    async def section() -> AsyncIterator[Sample]:
        for number, system in enumerate(options.interleaved(systems)):
            host.take(percents[number])
            yield Sample("case", system, {"attempt": number}, errors)

    return asyncio.run(options.recorder.collect(section()))


def test_steal_is_a_share_of_all_ticks_without_those_of_guests(tmp_path: Path) -> None:
    stat = tmp_path / "stat"
    stat.write_text("cpu  9 9 9 9 9 9 9 9 9 9\ncpu0 1 1 1 1 1 1 1 1 1 1\n", encoding="ascii")
    steal = watch_steal(stat)

    stat.write_text("cpu  49 9 19 29 14 9 9 34 39 9\ncpu0 2 2 2 2 2 2 2 2 2 2\n", encoding="ascii")

    assert steal() == 0.25


def test_steal_is_unknown_without_the_file(tmp_path: Path) -> None:
    assert watch_steal(tmp_path / "stat")() is None


@pytest.mark.parametrize(
    ("before", "after"),
    [("cpu 1 2 3 4", "cpu 5 6 7 8"), ("cpu 1 2 3 4 5 6 7 8", "cpu 1 2 3 4 5 6 7 8")],
    ids=["no column", "no tick"],
)
def test_steal_is_unknown_if_it_is_not_counted(tmp_path: Path, before: str, after: str) -> None:
    stat = tmp_path / "stat"
    stat.write_text(before, encoding="ascii")
    steal = watch_steal(stat)

    stat.write_text(after, encoding="ascii")

    assert steal() is None


def test_a_round_at_the_limit_is_not_repeated(tmp_path: Path) -> None:
    assert measure(tmp_path, [10]) == [Sample("case", "a", {"attempt": 0}, steal=0.1)]


def test_a_round_above_the_limit_is_replaced(tmp_path: Path) -> None:
    assert measure(tmp_path, [11, 2]) == [Sample("case", "a", {"attempt": 1}, steal=0.02)]


def test_the_quietest_of_three_attempts_is_kept(tmp_path: Path) -> None:
    assert measure(tmp_path, [38, 20, 30, 0]) == [Sample("case", "a", {"attempt": 1}, steal=0.2)]


def test_the_failed_calls_of_a_replaced_round_still_count(tmp_path: Path) -> None:
    samples = measure(tmp_path, [38, 0], errors=3)

    assert sum(each.errors for each in samples) == 6
    assert Results(samples).rounds("attempt") == {"a": {"case": [1]}}


def test_the_systems_alternate_also_when_a_round_is_repeated(tmp_path: Path) -> None:
    samples = measure(tmp_path, [0, 38, 0, 0, 0], systems="ab", rounds=2)

    assert [each.system for each in samples] == ["a", "b", "b", "a"]
    assert [each.figures["attempt"] for each in samples] == [0, 2, 3, 4]


def test_samples_without_rounds_get_the_steal_of_their_section(tmp_path: Path) -> None:
    host = Host(tmp_path)
    recorder = Recorder(host.stat)

    async def section() -> AsyncIterator[Sample]:
        for percent in (10, 30):
            host.take(percent)
            yield Sample("case", "a", {})

    asyncio.run(recorder.collect(section()))
    samples = asyncio.run(recorder.collect(section()))

    assert [each.steal for each in samples] == [0.2, 0.2]


def test_samples_that_were_stored_without_steal_have_an_unknown_one() -> None:
    stored = b'{"case": "case", "system": "a", "figures": {}, "errors": 0}'

    assert msgspec.json.decode(stored, type=Sample).steal is None
