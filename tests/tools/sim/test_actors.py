"""The workload of actors reaches each of its features, and repeats in another process."""

import os
import subprocess
import sys

import pytest

from liferaft.testing.sim.faults import disk
from tools.sim.actors import ActorCalls
from tools.sim.options import OwnOptions
from tools.sim.run import simulate

pytestmark = pytest.mark.slow

OPTIONS = OwnOptions(recipe="actors", nodes=1, seconds=3, changes="no")
CALLS = ("transfer", "note", "append", "nested read", "delete", "send", "send_once", "visit")


def test_each_feature_and_fault_of_actors_occurs() -> None:
    missing = {
        *(f"actor calls: {kind}" for kind in CALLS),
        *(
            f"actor calls with {error}"
            for error in ("NotStarted", "Unreachable", "CommandTimedOut")
        ),
        *(f"{kind} worker" for kind in ("killed", "paused", "stopped", "cut-off", "poisoned")),
        "actor calls: history",
        "a query waits for a blob",
        "a query finds a blob on no member",
        "an unused blob is deleted",
        "applying pauses for unwritten blobs",
        "actor calls that were undone",
        "actors that expired",
        "cancelled timers",
        "dead letters",
        "direct queries",
        "logged queries",
        "duplicate messages",
        "failed messages and timers",
        "methods that ran again",
        "migrations",
        "overlapping commands",
        "queries whose page was dropped",
        "restore from a backup",
        "timers",
        "watched states",
    }
    for seed in range(40):
        result = simulate(seed, OPTIONS)
        counts = result.outcomes | result.faults | result.marks
        missing -= {name for name, count in counts.items() if count}
        if not missing:
            break

    assert not missing


def test_a_run_with_a_restore_repeats_in_another_process() -> None:
    results = (simulate(seed, OPTIONS) for seed in range(40))
    result = next(each for each in results if "restore from a backup" in each.faults)
    program = (
        "from tools.sim.run import OwnOptions, simulate;"
        f"print(simulate({result.seed}, {OPTIONS!r}).digest)"
    )

    output = subprocess.check_output(
        [sys.executable, "-c", program], env=os.environ | {"PYTHONHASHSEED": "7"}, text=True
    )

    assert result.digest == output.strip()


def test_a_checksum_in_a_snapshot_is_not_taken_for_a_blob() -> None:
    """With this seed, a section's header ends with the three bytes that begin an encoded blob."""
    assert simulate(1084003, OwnOptions(recipe="actors")).outcomes["actor calls: append"]


def test_the_actors_get_time_for_their_mail_after_slow_fetches_of_snapshots() -> None:
    """With this seed, two needed voters each fetch a snapshot for 11 s after the last fault."""
    assert simulate(1084019, OwnOptions(recipe="actors")).outcomes["actor calls: append"]


def test_a_message_may_run_again_after_a_full_disk_has_refused_its_result(monkeypatch) -> None:
    """No worker is disturbed, so in some of these runs the disk is the only cause."""
    monkeypatch.setattr(ActorCalls, "_disturb_worker", lambda _: None)
    for kind in disk.KINDS:
        monkeypatch.setitem(disk.KINDS, kind, disk.KINDS["full disk"])
    options = OwnOptions(recipe="actors", nodes=1, seconds=3, changes="no", profile="disk")

    results = (simulate(seed, options) for seed in range(100))

    other_causes = {"poisoned worker", "restore from a backup"}
    assert any(
        each.outcomes["methods that ran again"] and "full disk" in each.faults
        for each in results
        if other_causes.isdisjoint(each.faults)
    )
