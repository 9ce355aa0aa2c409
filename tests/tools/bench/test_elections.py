"""The comparison of random and ranked election timeouts."""

from pathlib import Path

from tools.bench.elections import CASES, TIMEOUTS, time_without_leader, write_plot


def test_each_case_elects_a_leader_and_is_drawn(tmp_path: Path) -> None:
    results = {
        name: {kind: [time_without_leader(case, config, 0)] for kind, config in TIMEOUTS.items()}
        for name, case in CASES.items()
    }
    write_plot(tmp_path / "plot.svg", results)

    for name, times in results.items():
        assert 0.9 < times["ranked"][0] < 10
        assert name in (tmp_path / "plot.svg").read_text(encoding="utf-8")
