"""The fault log of a simulation of the cores names the faults and the nodes that they hit."""

import re

import msgspec
import pytest

from liferaft.sim.environment.fault_log import FaultLog
from liferaft.sim.options import Changes
from liferaft.sim.run import SimulationFailed
from tests.sim import breakers
from tools.core_sim.options import CoreOptions
from tools.core_sim.world import CoreWorld, simulate_core


def core_chronicle(kind: str, *, changes: Changes = "no") -> FaultLog:
    """Return the fault log of a core simulation whose only fault is of the given kind."""
    options = CoreOptions(changes=changes, seconds=4.0)
    for seed in range(100):
        schedule = CoreWorld(seed, options).schedule
        number = next((step.number for step in schedule if step.kind == kind), None)
        if number is not None:
            fault_log = FaultLog()
            alone = msgspec.structs.replace(options, keep=(number,))
            simulate_core(seed, alone, fault_log=fault_log)
            if fault_log.faults[0].notes:
                return fault_log
    raise AssertionError(f"no {kind} in so many runs")


def test_a_crash_is_recorded_with_its_node_and_duration() -> None:
    fault_log = core_chronicle("crash")
    (fault,) = fault_log.faults
    (down,) = fault_log.nodes

    assert ("crash", "process", [down.node_id]) == (fault.kind, fault.family, fault.notes)
    assert ("down", "crashed") == (down.condition, down.why)
    assert down.end is not None
    assert fault_log.ended_at is not None
    assert fault.begin <= down.begin < down.end <= fault_log.ended_at


def test_a_pause_is_recorded_until_its_end() -> None:
    fault_log = core_chronicle("pause")
    (fault,) = fault_log.faults
    (paused,) = fault_log.nodes

    assert ("paused", [paused.node_id]) == (paused.condition, fault.notes)
    assert (fault.begin, fault.end) == pytest.approx((paused.begin, paused.end))


def test_cuts_and_message_faults_have_descriptions() -> None:
    (cut,) = core_chronicle("one-way cut").faults
    (loss,) = core_chronicle("loss").faults

    assert re.fullmatch(r"n\d → n\d", "; ".join(cut.notes))
    assert re.fullmatch(r"\d+% lost", "; ".join(loss.notes))
    assert ("network", "network") == (cut.family, loss.family)


def test_a_disk_failure_is_recorded() -> None:
    (down,) = core_chronicle("failed sync").nodes

    assert ("down", "its disk failed") == (down.condition, down.why)


def test_a_crash_ends_the_recorded_pause() -> None:
    fault_log = FaultLog()
    world = CoreWorld(1, CoreOptions(), fault_log=fault_log)
    machine = world.machines[0]
    machine.start()
    machine.pause()
    world.crash(machine, down=1.0)
    conditions = [(span.condition, span.end is None) for span in fault_log.nodes]

    assert [("paused", False), ("down", True)] == conditions


def test_the_removal_of_a_node_is_recorded() -> None:
    fault_log = core_chronicle("remove a node", changes="all")

    assert ["it was removed"] == [span.why for span in fault_log.nodes]


def test_a_violation_is_recorded_with_its_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    breakers.win_with_a_minority(monkeypatch)
    fault_log = FaultLog()
    with pytest.raises(SimulationFailed, match="won votes"):
        simulate_core(0, CoreOptions(), fault_log=fault_log)

    assert fault_log.violated_at is not None
    assert fault_log.violated_at == fault_log.ended_at
