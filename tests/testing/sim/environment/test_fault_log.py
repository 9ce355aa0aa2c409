"""The fault log of a run records each fault, the nodes that it hit, and its start and end."""

import pytest

from liferaft.errors import InvariantViolated
from liferaft.testing.sim.environment.fault_log import Cut, FaultLog, note
from liferaft.testing.sim.faults.schedule import draw_schedule
from liferaft.testing.sim.options import FaultStep
from liferaft.testing.sim.run import SimulationFailed
from liferaft.testing.sim.workloads import WorkloadClient
from liferaft.testing.sim.world import World
from tools.sim.builtin import BuiltinWorkload
from tools.sim.options import OwnOptions
from tools.sim.run import simulate


def first_step(kind: str, *, seconds: float = 3.0) -> tuple[int, FaultStep]:
    """Return the first seed whose schedule has a step of this kind, and that step."""
    return next(
        (seed, step)
        for seed in range(1000)
        for step in draw_schedule(seed, profile="mixed", seconds=seconds)
        if step.kind == kind and step.at > 1.0
    )


def recorded(kind: str) -> tuple[FaultLog, FaultStep]:
    """Simulate one fault of this kind and no others; return the fault log and the fault."""
    seed, step = first_step(kind)
    fault_log = FaultLog()
    simulate(seed, OwnOptions(seconds=3.0, keep=(step.number,)), fault_log=fault_log)
    return fault_log, step


@pytest.mark.slow
def test_a_crash_names_the_node_and_how_long_it_was_down() -> None:
    fault_log, step = recorded("crash")
    (fault,) = fault_log.faults
    (down,) = fault_log.nodes

    assert (step.number, "crash", [down.node_id]) == (fault.number, fault.kind, fault.notes)
    assert "process" == fault.family
    assert ("down", "power cut") == (down.condition, down.why)
    assert down.end is not None
    assert fault_log.ended_at is not None
    assert fault.begin <= down.begin < down.end <= fault_log.ended_at


@pytest.mark.slow
def test_a_pause_lasts_as_long_as_its_fault() -> None:
    fault_log, _ = recorded("pause")
    (fault,) = fault_log.faults
    pause = next(span for span in fault_log.nodes if span.condition == "paused")

    assert (fault.begin, fault.end) == (pause.begin, pause.end)
    assert [pause.node_id] == fault.notes


@pytest.mark.slow
def test_a_cut_names_its_direction() -> None:
    fault_log, _ = recorded("one-way cut")
    (fault,) = fault_log.faults
    cut = fault.notes[0]

    assert isinstance(cut, Cut)
    assert cut.source != cut.target


class AlwaysFails(BuiltinWorkload):
    """A workload whose checks fail from the start."""

    def check_now(self, world: World) -> None:
        raise InvariantViolated("suspicion: something is wrong")


class FailsAtEnd(BuiltinWorkload):
    """A workload whose final check always fails."""

    async def check_end(self, judge: WorkloadClient, world: World) -> None:
        raise InvariantViolated("pessimism: nothing is ever right")


@pytest.mark.slow
@pytest.mark.parametrize("workload", [AlwaysFails, FailsAtEnd])
def test_a_violation_is_recorded_at_the_time_of_its_detection(
    workload: type[BuiltinWorkload],
) -> None:
    fault_log = FaultLog()
    options = OwnOptions(profile="calm", seconds=1.0)
    with pytest.raises(SimulationFailed):
        simulate(1, options, workload=workload, fault_log=fault_log)

    assert fault_log.violated_at is not None
    assert (workload is AlwaysFails) == (fault_log.violated_at < 0.1)
    assert fault_log.ended_at is not None
    assert fault_log.ended_at >= 1.0


def test_a_note_outside_a_fault_is_ignored() -> None:
    note("n1")

    assert [] == FaultLog().faults
