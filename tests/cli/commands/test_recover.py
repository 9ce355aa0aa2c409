"""The steps that `liferaft recover` prints. `test_restore.py` follows them with real nodes."""

from liferaft.cli.commands.recover import _next_steps
from liferaft.cluster.members.force_new import Survivor
from liferaft.raft.types import EntryId, HardState
from liferaft.storage.directory import Identity


def test_the_names_to_revoke_are_those_of_the_lost_certificates() -> None:
    """The survivor has lost a disk before, and its earlier self is still a member."""
    others = ("n1", "n2.5a78", "n3")
    survivor = Survivor(Identity("blue", "n1.e356"), EntryId(1, 4), HardState(1), others, None)

    assert "for each of these names: n2, n3.\n" in _next_steps(survivor, "green")
