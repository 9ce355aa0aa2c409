"""The same seed reproduces the same run, byte for byte, in any process."""

import subprocess
import sys

import pytest
from typing_extensions import override

from liferaft.testing.sim.checks.violation import PropertyViolated
from liferaft.testing.sim.run import SimulationFailed
from liferaft.testing.sim.workloads import WorkloadClient
from liferaft.testing.sim.world import World
from tools.sim.builtin import BuiltinWorkload
from tools.sim.options import OwnOptions
from tools.sim.run import simulate

SHORT = OwnOptions(seconds=3.0)


@pytest.mark.slow
def test_the_same_seed_gives_the_same_run() -> None:
    one, again = simulate(3, SHORT), simulate(3, SHORT)

    assert one == again


@pytest.mark.slow
def test_another_seed_gives_another_run() -> None:
    one, other = simulate(3, SHORT), simulate(4, SHORT)

    assert one.digest != other.digest


@pytest.mark.slow
@pytest.mark.processes
def test_a_run_does_not_depend_on_the_hash_seed() -> None:
    """Each process hashes strings differently, so this detects iteration over a set."""
    program = (
        "from tools.sim.options import OwnOptions\n"
        "from tools.sim.run import simulate\n"
        "print(simulate(3, OwnOptions(seconds=3.0)).digest)"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": hash_seed, "PYTHONPATH": ":".join(sys.path)},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "2")
    }

    assert {f"{simulate(3, SHORT).digest}\n"} == digests


@pytest.mark.slow
def test_a_cluster_without_faults_loses_nothing() -> None:
    result = simulate(1, OwnOptions(profile="calm", seconds=2.0))

    assert (0, 1, {}) == (result.outcomes["unknown"], result.elections, result.faults)


class ConcurrencyRecorder(BuiltinWorkload):
    """Records the maximum number of concurrent client steps."""

    most = 0

    def __init__(self) -> None:
        super().__init__()
        self._under_way = 0

    @override
    async def step(self, client: WorkloadClient) -> None:
        self._under_way += 1
        ConcurrencyRecorder.most = max(ConcurrencyRecorder.most, self._under_way)
        try:
            await super().step(client)
        finally:
            self._under_way -= 1


@pytest.mark.slow
@pytest.mark.parametrize(("burst", "most"), [(0, 1), (1, 1), (7, 7)])
def test_a_client_makes_the_configured_number_of_concurrent_calls(burst: int, most: int) -> None:
    ConcurrencyRecorder.most = 0
    options = OwnOptions(seconds=2.0, profile="calm", clients=1, burst=burst)
    result = simulate(1, options, workload=ConcurrencyRecorder)

    assert most == ConcurrencyRecorder.most
    assert 60 <= sum(result.outcomes.values()) <= 200


@pytest.mark.slow
def test_some_runs_with_faults_use_concurrent_calls() -> None:
    found = set()
    for seed in range(12):
        ConcurrencyRecorder.most = 0
        simulate(
            seed,
            OwnOptions(seconds=0.5, clients=1, changes="no"),
            workload=ConcurrencyRecorder,
        )
        found.add(ConcurrencyRecorder.most)

    assert {1, 3} < found


@pytest.mark.slow
def test_a_run_executes_only_the_selected_steps() -> None:
    whole = simulate(3, SHORT)
    kept = tuple(step.number for step in whole.schedule[1:3])
    part = simulate(3, OwnOptions(seconds=3.0, keep=kept))

    assert whole.schedule[1:3] == part.schedule
    assert whole.digest != part.digest


class FailsAtEnd(BuiltinWorkload):
    """A workload whose final check always fails."""

    async def check_end(self, judge: WorkloadClient, world: World) -> None:
        raise PropertyViolated("pessimism", "nothing is ever right")


@pytest.mark.slow
def test_a_failure_names_the_property_and_the_command_that_repeats_the_run() -> None:
    options = OwnOptions(profile="calm", seconds=1.0, nodes=5)

    with pytest.raises(SimulationFailed) as caught:
        simulate(17, options, workload=FailsAtEnd)

    assert "pessimism" == caught.value.violated_property
    assert "repeat it: python -m tools.sim --seed 17 --nodes 5 --seconds 1 --profile calm" in str(
        caught.value
    )
