"""Options, times of the faults, and the result of the demonstration."""

import itertools

import msgspec
import pytest

from liferaft.cli.commands.demo.scenario import FAULT_TIMES, DemoOptions, Fault, Leadership, Summary
from liferaft.errors import ConfigurationError
from liferaft.rpc.transport.leaky import Leak

SUMMARY = Summary(
    is_ok=True,
    problems=(),
    options=DemoOptions(),
    adds_acknowledged=10,
    adds_unknown=2,
    adds_unknown_found=1,
    completions_acknowledged=4,
    longest_gap=1.234,
    gap_after_kill=0.987,
    leaderships=(Leadership(1, "n1"), Leadership(2, "n3")),
    applied_index={"n1": 20, "n2": 20, "n3": 20},
    items={"n1": 11, "n2": 11, "n3": 11},
    digests={"n1": "abc", "n2": "abc", "n3": "abc"},
)


def test_the_defaults_are_those_of_the_readme() -> None:
    options = DemoOptions()
    options.check()

    assert Leak(loss=0.1, delay_max=0.02, duplicate=0.02) == options.leak
    assert (3, 4) == (options.nodes, options.clients)


@pytest.mark.parametrize(
    ("changes", "option"),
    [
        ({"nodes": 2}, "--nodes"),
        ({"nodes": 100}, "--nodes"),
        ({"seconds": 1.0}, "--seconds"),
        ({"seconds": float("nan")}, "--seconds"),
        ({"loss": 1.0}, "--loss"),
        ({"loss": -0.1}, "--loss"),
        ({"delay_max": -1.0}, "--delay-max"),
        ({"delay_max": 100.0}, "--delay-max"),
    ],
)
def test_an_option_out_of_range_is_refused(changes: dict[str, float], option: str) -> None:
    with pytest.raises(ConfigurationError, match=f"^{option} is "):
        msgspec.structs.replace(DemoOptions(), **changes).check()


def test_each_fault_ends_before_the_next_one_begins() -> None:
    faults = [Fault.KILL_LEADER, Fault.RESTART, Fault.CUT_FOLLOWER, Fault.HEAL]
    times = [0.0, *FAULT_TIMES.values(), 1.0]

    assert faults == list(FAULT_TIMES)
    assert min(later - earlier for earlier, later in itertools.pairwise(times)) >= 0.1


def test_the_result_contains_the_digest_of_the_nodes() -> None:
    assert "Their state after log index 20 has the digest abc." == SUMMARY.lines()[-1]


def test_a_failed_run_has_the_same_stats_and_lists_its_problems() -> None:
    failed = msgspec.structs.replace(SUMMARY, is_ok=False, problems=("n1 lost an item", "n2 too"))

    assert SUMMARY.lines()[:4] == failed.lines()[:4]
    assert "Longest such time after the leader was killed: 0.99 s." == failed.lines()[3]
    assert ("PROBLEM: n1 lost an item", "PROBLEM: n2 too") == failed.lines()[4:]
