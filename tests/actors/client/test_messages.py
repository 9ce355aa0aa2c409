"""The mistakes that `send` refuses without asking the cluster."""

import pytest

import liferaft
from liferaft import BadInput
from liferaft.testing import ManualClock
from tests.actors.harness import Probe, probes


@pytest.mark.slow
def test_send_refuses_what_is_not_a_valid_command() -> None:
    with pytest.raises(liferaft.UsageError, match=r"after\(0, self.method\)"):
        liferaft.send(Probe().note, "x")
    with pytest.raises(liferaft.UsageError, match="is a query"):
        liferaft.send(probes["a"].read)
    with pytest.raises(liferaft.InvalidArgument, match=r"Probe.note\(text\)"):
        liferaft.send(probes["a"].note, 1)  # type: ignore[arg-type]
    with pytest.raises(BadInput, match="size of the arguments"):
        liferaft.send(probes["a"].note, "x" * 2**20)


class Sender:
    def run(self) -> None:
        liferaft.send(probes["a"].note, "x")


def test_a_replicated_class_cannot_send() -> None:
    with pytest.raises(liferaft.UsageError, match=r"cannot use liferaft\.send"):
        ManualClock(Sender()).stub.run()
