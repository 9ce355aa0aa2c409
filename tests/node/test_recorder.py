"""The counters of a node, and the quantiles of its histograms."""

from typing import Any
from unittest.mock import Mock

import pytest

from liferaft.cluster.status.report import Histogram
from liferaft.node.recorder import Recorder
from liferaft.raft.effects import Accepted, RoleChanged


def applied(index: int) -> Any:
    return Mock(applied_index=index, applying=Mock(slice_seconds=0.001))


def test_each_appended_command_counts_as_pending_and_then_as_applied_or_lost() -> None:
    recorder = Recorder("n1")
    recorder.turn_ended(applied(0), [RoleChanged("leader", 1, "n1"), Accepted(1, 1, 3)])
    recorder.turn_ended(applied(3), [Accepted(1, 4, 2)])

    assert (3, 2, 0) == (recorder.commands, recorder.commands_pending, recorder.leader_changes)
    recorder.turn_ended(applied(9), [RoleChanged("follower", 2, "n2")])
    assert (3, 0, 2) == (recorder.commands, recorder.commands_pending, recorder.commands_lost)
    assert (3, 1) == (sum(recorder.commit.counts), recorder.leader_changes)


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
