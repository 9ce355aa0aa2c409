"""A command that has begun never tells its client that it may be repeated."""

import pytest

import liferaft
from liferaft.replicated.machine import ReplicatedMachine
from tests.replicated.commands import ALICE, Log, failure_of


class Shop:
    def __init__(self) -> None:
        self.sold: int = 0

    def busy(self) -> None:
        self.sold += 1
        raise liferaft.Overloaded("the mail server is busy")

    def denied(self) -> None:
        raise liferaft.PermissionDenied("not you")

    @liferaft.raises(liferaft.Overloaded)
    def declared(self) -> None:
        raise liferaft.Overloaded("not now")


@pytest.mark.parametrize(
    ("method", "kind"), [("busy", "remote"), ("denied", "raised"), ("declared", "declared")]
)
def test_only_some_refusals_of_a_command_keep_their_class(method: str, kind: str) -> None:
    machine, log = ReplicatedMachine({"Book": Shop()}), Log()
    machine.apply(log.opening(ALICE))
    reply, *_ = machine.apply(log.call(ALICE, 1, method))

    assert kind == failure_of(reply).kind
