"""A simulated run passes only if its history is known to be linearizable."""

from functools import partial

import pytest

from liferaft.testing.sim.checks.violation import PropertyViolated
from tools.check.history import Operation
from tools.check.linearizability import check
from tools.sim import builtin

PUT = Operation("writer", "put", "v", None, 1.0, 2.0)


def test_a_violation_fails_the_run_and_lists_the_operations() -> None:
    with pytest.raises(PropertyViolated, match="writer: put 'v'") as raised:
        builtin.check_history([PUT, Operation("reader", "get", None, None, 3.0, 4.0)], "store")

    assert "linearizability" == raised.value.name


def test_an_undecided_history_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(builtin, "check", partial(check, steps_max=1))

    with pytest.raises(PropertyViolated, match="undecided history"):
        builtin.check_history([PUT], "store")
