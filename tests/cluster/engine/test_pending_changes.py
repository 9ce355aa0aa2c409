"""Callers that wait for a membership change or a transfer of leadership get its outcome."""

import pytest

from liferaft.cluster.engine.pending import Changes
from liferaft.errors import ChangeRefused, OutcomeUnknown
from liferaft.raft.effects import (
    ChangeAccepted,
    ChangeRejected,
    ConfigurationChanged,
    TransferEnded,
)
from liferaft.raft.types import Configuration

JOINT = Configuration(voters=("a", "b"), voters_outgoing=("a",))
FINAL = Configuration(voters=("a", "b"))


async def test_a_change_is_complete_when_the_configuration_after_the_joint_one_is_committed() -> (
    None
):
    changes = Changes()
    change = changes.ask_change()
    changes.accepted(ChangeAccepted(1, 5))
    for told in (
        ConfigurationChanged(5, JOINT, is_committed=True),
        ConfigurationChanged(6, FINAL, is_committed=False),
    ):
        changes.configuration_changed(told)
        assert not change.done()
    changes.configuration_changed(ConfigurationChanged(6, FINAL, is_committed=True))

    await change


async def test_an_older_committed_configuration_completes_no_change() -> None:
    changes = Changes()
    change = changes.ask_change()
    changes.accepted(ChangeAccepted(1, 5))
    changes.configuration_changed(ConfigurationChanged(4, FINAL, is_committed=True))

    assert not change.done()


async def test_a_refusal_names_the_leader() -> None:
    changes = Changes()
    change = changes.ask_change()
    changes.rejected(ChangeRejected("b", "this node does not lead"))

    with pytest.raises(ChangeRefused, match="this node does not lead; b does"):
        await change


async def test_a_change_has_an_unknown_outcome_after_leadership_is_lost() -> None:
    changes = Changes()
    change = changes.ask_change()
    changes.accepted(ChangeAccepted(1, 5))
    changes.lose_change()

    with pytest.raises(OutcomeUnknown):
        await change


async def test_a_transfer_that_replaces_another_does_not_end_with_it() -> None:
    changes = Changes()
    first, second = changes.ask_transfer("b"), changes.ask_transfer("c")
    changes.transfer_ended(TransferEnded("b", "given up for a transfer to c"))
    assert not second.done()
    changes.transfer_ended(TransferEnded("c", None))

    with pytest.raises(ChangeRefused, match="given up"):
        await first
    await second


async def test_all_changes_end_when_the_node_stops() -> None:
    changes = Changes()
    waiting = [changes.ask_change(), changes.ask_transfer(None)]
    changes.lose_all()

    for each in waiting:
        with pytest.raises(OutcomeUnknown):
            await each
