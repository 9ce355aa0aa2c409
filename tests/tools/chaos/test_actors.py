"""`python -m tools.chaos --actors` passes, and its checks find lost and repeated transfers."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.tools.chaos.test_main import run
from tools.chaos.accounts import Statement
from tools.chaos.actors import STORE, ActorsReport, ActorsRun, Transfer, check_effects, check_money
from tools.chaos.options import ChaosOptions


@pytest.mark.slow
@pytest.mark.processes
def test_transfers_survive_each_fault_and_a_deployment() -> None:
    def run_mode(mode: str) -> subprocess.CompletedProcess[str]:
        return run("--actors", mode, "--seconds", "1", "--json")

    with ThreadPoolExecutor() as pool:  # Both runs mostly wait.
        results = list(pool.map(run_mode, ["faults", "deployment"]))

    assert [0, 0] == [each.returncode for each in results], results
    faults, deployment = (json.loads(each.stdout) for each in results)
    assert {"kill-worker", "expire-worker", "kill-leader", "pause-leader"} <= set(faults["steps"])
    assert (["acknowledged"], 0) == (list(deployment["transfers"]), deployment["repeated"])


async def cut_power_once(directory: Path, hosted: str) -> ActorsReport:
    options = ChaosOptions(nodes=1, seconds=0.1)
    return await ActorsRun("power", options, directory, lambda *_: None, hosted=hosted).run()


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.usefixtures("loop_devices")
async def test_large_states_survive_a_power_cut(tmp_path: Path) -> None:
    report = await cut_power_once(tmp_path, STORE)

    assert () == report.problems
    assert report.checked_blobs > 0


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.usefixtures("loop_devices")
async def test_a_power_cut_reveals_that_sqlite_does_not_sync(tmp_path: Path) -> None:
    report = await cut_power_once(tmp_path, "tests.tools.chaos.no_sqlite_sync:ActorStore")

    assert report.problems[0].startswith("n1 has lost")


@pytest.mark.parametrize(
    ("outcome", "taken", "given", "is_ok"),
    [
        ("acknowledged", 1, 1, True),
        ("acknowledged", 0, 0, False),
        ("acknowledged", 2, 2, False),
        ("refused", 1, 1, False),
        ("unknown", 0, 0, True),
        ("unknown", 1, 0, False),
    ],
)
def test_a_transfer_is_applied_as_its_caller_was_told(
    outcome: Any, taken: int, given: int, is_ok: bool
) -> None:
    found = {
        "a": Statement(-5 * taken, [0] * taken, []),
        "b": Statement(5 * given, [], [0] * given),
    }

    assert is_ok != any(check_money([Transfer("a", "b", 5, outcome)], found))


def test_a_balance_must_follow_from_the_transfers() -> None:
    assert ["a has the balance 3 instead of 0"] == [*check_money([], {"a": Statement(3, [], [])})]


def test_a_method_runs_again_only_under_faults_and_with_its_call_id() -> None:
    assert not any(check_effects([], ["pay-0 x", "pay-0 x"], may_repeat=True))
    assert any(check_effects([], ["pay-0 x", "pay-0 x"], may_repeat=False))
    assert any(check_effects([], ["pay-0 x", "pay-0 y"], may_repeat=True))
    assert any(check_effects([Transfer("a", "b", 5, "refused")], ["transfer-0 x"], may_repeat=True))
