"""Crash-point sweeps find the losses of a faulty log, and none in a correct one."""

import sys
from pathlib import Path

import pytest

from liferaft.errors import ConfigurationError
from liferaft.recipes.todo import Item
from tools.chaos.sweep import (
    AGAIN_EVERY,
    ALL,
    CALLS,
    CrashPoint,
    Sweep,
    SweepOptions,
    SweepReport,
    calls_of,
    check_items,
    plan,
)


def test_names_expand_to_system_calls_and_all_expands_to_every_one() -> None:
    every = tuple(call for calls in CALLS.values() for call in calls)

    assert ("fdatasync", "fsync") == calls_of(["fdatasync"])
    assert every == calls_of([ALL]) == calls_of(["write", ALL])


def test_the_error_for_an_unknown_system_call_lists_the_valid_ones() -> None:
    with pytest.raises(ConfigurationError, match=r"no sweep of 'read': give write, .*, all"):
        calls_of(["read"])


def test_every_call_is_a_crash_point_if_the_limit_allows_it() -> None:
    points = plan({"rename": 1, "fsync": 3}, {}, points_max=100)

    assert [
        CrashPoint("fsync", 1),
        CrashPoint("fsync", 2),
        CrashPoint("fsync", 3),
        CrashPoint("rename", 1),
    ] == list(points)


def test_fewer_points_are_spread_evenly_and_another_offset_takes_others() -> None:
    points = plan({"fsync": 100}, {}, points_max=4)
    others = plan({"fsync": 100}, {}, points_max=4, offset=90)

    assert [1, 26, 51, 76] == [point.number for point in points]
    assert [91, 16, 41, 66] == [point.number for point in others]


def test_recovery_is_killed_again_at_each_of_its_calls_in_turn() -> None:
    points = plan({"fsync": 16}, {"fsync": 3}, points_max=100)

    assert [2, 3, 1, 2] == [point.again for point in points[AGAIN_EVERY - 1 :: AGAIN_EVERY]]
    assert 4 == sum(point.again > 0 for point in points)


def test_a_call_that_recovery_does_not_make_is_not_waited_for() -> None:
    assert not any(point.again for point in plan({"rename": 8}, {}, points_max=100))


MILK = Item(1, "item 1", "", 0.0)
BREAD = Item(2, "item 2", "", 0.0)

NO_SYNC = (sys.executable, "-m", "tests.tools.chaos.no_sync_node")


def ignore(_elapsed: float, _sentence: str) -> None:
    """Discard progress output."""


async def sweep(options: SweepOptions, directory: Path) -> SweepReport:
    return await Sweep(options, directory, ignore).run()


def test_a_list_may_have_the_acknowledged_items_and_at_most_one_more() -> None:
    assert [] == check_items([MILK], least=1, most=2)
    assert [] == check_items([MILK, BREAD], least=1, most=2)


@pytest.mark.parametrize(
    ("items", "sentence"),
    [
        ([], "1 items were acknowledged, and 0 are there"),
        ([MILK, BREAD, Item(3, "item 3", "", 0.0)], "2 items were added at most, and 3 are there"),
        ([MILK, Item(2, "item 1", "", 0.0)], "the list has (2, 'item 1') where (2, 'item 2') was"),
        ([BREAD, MILK], "the list has (2, 'item 2') where (1, 'item 1') was added"),
    ],
    ids=["lost", "more", "twice", "other order"],
)
def test_a_list_that_differs_from_the_added_items_is_detected(
    items: list[Item], sentence: str
) -> None:
    assert any(sentence in problem for problem in check_items(items, least=1, most=2))


@pytest.mark.first_tier
@pytest.mark.processes
@pytest.mark.usefixtures("strace")
async def test_a_kill_at_any_system_call_loses_no_acknowledged_item(tmp_path: Path) -> None:
    options = SweepOptions(calls_of([ALL]), operations=100, points_max=12)
    report = await sweep(options, tmp_path)

    assert () == report.problems
    assert 12 == report.points == report.kills
    assert report.second_kills > 0
    assert {"fdatasync", "fsync", "ftruncate", "openat", "pwrite64", "rename"} <= set(report.calls)
    assert report.acknowledged > 0


@pytest.mark.first_tier
@pytest.mark.processes
@pytest.mark.usefixtures("strace", "loop_devices")
async def test_a_power_cut_after_each_kill_loses_no_acknowledged_item(tmp_path: Path) -> None:
    options = SweepOptions(calls_of([ALL]), operations=100, points_max=4, has_power_cuts=True)
    report = await sweep(options, tmp_path)

    assert () == report.problems
    assert 4 == report.kills
    assert report.kills + report.second_kills == report.power_cuts


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.usefixtures("strace", "loop_devices")
async def test_a_log_that_does_not_sync_is_detected(tmp_path: Path) -> None:
    options = SweepOptions(
        calls_of(["write"]), operations=50, points_max=1, has_power_cuts=True, seed=40
    )
    report = await Sweep(options, tmp_path, ignore, program=NO_SYNC).run()

    assert 1 == report.kills
    assert "killed at pwrite64 41: " in report.problems[0]
    assert (tmp_path / "killed-at-pwrite64-41").is_dir()


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.usefixtures("strace")
async def test_a_point_that_the_script_does_not_reach_is_replaced_by_its_last_call(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tools.chaos.sweep.plan", lambda *_, **__: (CrashPoint("openat", 60_000),))
    report = await sweep(SweepOptions(("openat",), operations=1), tmp_path)

    assert ((), 1) == (report.problems, report.kills)


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.usefixtures("strace")
async def test_a_sweep_that_hits_no_crash_point_does_not_pass(tmp_path: Path) -> None:
    report = await sweep(SweepOptions(("flistxattr",), operations=1), tmp_path)

    assert ("no crash point was reached, so nothing was tested",) == report.problems
