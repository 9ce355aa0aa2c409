"""The counters of a node, and the quantiles of its histograms."""

from unittest.mock import Mock

import pytest

from liferaft.cluster.status.observer import DriverCycle
from liferaft.cluster.status.recorder import Recorder
from liferaft.cluster.status.report import Histogram, NodeStatus
from liferaft.raft.effects import Accepted, Effect, RoleChanged
from tests.admin.reports import leader


def test_each_appended_command_counts_as_pending_and_then_as_applied_or_lost() -> None:
    recorder = Recorder()

    def cycle(applied_index: int, *effects: Effect, commands: int = 0) -> NodeStatus:
        recorder(DriverCycle(Mock(), [], effects, applied_index, 0.001, [commands]))
        return recorder.complete(leader())

    cycle(0, RoleChanged("leader", 1, "n1"), Accepted(1, 3, 1), commands=3)
    leading = cycle(3, Accepted(1, 4, 1), commands=2)
    deposed = cycle(9, RoleChanged("follower", 2, "n2"))

    assert (3, 2, 0) == (leading.commands, leading.commands_pending, leading.leader_changes)
    assert (3, 0, 2) == (deposed.commands, deposed.commands_pending, deposed.commands_failed)
    assert (3, 1) == (sum(deposed.commit.counts), deposed.leader_changes)


def test_a_quantile_covers_only_the_durations_since_the_earlier_copy() -> None:
    times = Histogram()
    times.observe(60, 1000)
    before = times.copy()
    times.observe(0.0007, 98)
    times.observe(0.3, 2)

    assert None is before.quantile(0.5, before)
    assert pytest.approx(0.00075, rel=0.01) == times.quantile(0.5, before)
    assert pytest.approx(0.375) == times.quantile(0.99, before)
    assert 10 == times.quantile(0.99, Histogram())
