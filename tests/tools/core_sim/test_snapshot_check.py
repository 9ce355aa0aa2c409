"""Snapshots are compared with the applied log."""

import pytest

from liferaft.errors import InvariantViolated
from liferaft.raft.configuration import encoded
from liferaft.raft.types import Configuration, Entry, EntryKind, Snapshot
from tools.core_sim.snapshot_check import SnapshotCheck
from tools.core_sim.state_machine import Command, RegisterMachine, encode_command

FIRST = Configuration(voters=("a", "b", "c"))
LATER = Configuration(voters=("a", "b", "c"), learners=("d",))


def log() -> list[Entry]:
    commands = [encode_command(Command(1, number, 1, 1)) for number in range(1, 6)]
    entries = [
        Entry(1, index, int(EntryKind.COMMAND), data) for index, data in enumerate(commands, 1)
    ]
    entries[2] = Entry(1, 3, int(EntryKind.CONFIGURATION), encoded(LATER))
    return entries


def state_at(index: int) -> bytes:
    machine = RegisterMachine()
    for entry in log()[:index]:
        if entry.kind == EntryKind.COMMAND:
            machine.apply(entry.data)
    return machine.encoded()


def test_snapshots_that_match_the_log_pass_in_any_order() -> None:
    reference = SnapshotCheck(log(), FIRST)
    for index in (4, 2, 5, 4):
        members = FIRST if index < 3 else LATER
        reference.check("a", Snapshot(index, 1, members), state_at(index))


@pytest.mark.parametrize(
    ("snapshot", "state", "says"),
    [
        (Snapshot(4, 1, LATER), 2, "another state at 4"),
        (Snapshot(4, 1, FIRST), 4, "and the log results in"),
        (Snapshot(4, 2, LATER), 4, "not applied by any node"),
        (Snapshot(6, 1, LATER), 5, "not applied by any node"),
    ],
    ids=["state", "members", "term", "index"],
)
def test_a_snapshot_that_differs_from_the_log_is_detected(
    snapshot: Snapshot, state: int, says: str
) -> None:
    reference = SnapshotCheck(log(), FIRST)
    with pytest.raises(InvariantViolated, match=f"snapshot: a has .*{says}"):
        reference.check("a", snapshot, state_at(state))
