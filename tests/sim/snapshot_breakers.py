"""Patches that remove single checks of snapshots and of the log after them; see breakers.py."""

from collections.abc import Callable, Iterator
from weakref import WeakKeyDictionary

import pytest

from liferaft.cluster.engine.driver import Driver
from liferaft.raft.effects import RestoreSnapshot
from liferaft.replicated.machine import Prepared, ReplicatedMachine
from liferaft.storage.disk import Disk
from liferaft.storage.snapshots import store


def restore_without_the_sessions(patch: pytest.MonkeyPatch) -> None:
    """Exactly-once execution requires that the state includes the answered requests."""
    install = ReplicatedMachine.install

    def broken(self: ReplicatedMachine, prepared: Prepared) -> None:
        sessions = dict(self.sessions.state())
        install(self, prepared)
        self.sessions.replace(sessions)

    patch.setattr(ReplicatedMachine, "install", broken)


def leave_the_log_as_it_was_behind_an_installed_snapshot(patch: pytest.MonkeyPatch) -> None:
    """Figure 13, step 7: discard the entire log."""

    def broken(self: Driver, effect: RestoreSnapshot) -> None:
        self._snapshots.restore(effect.snapshot)
        self._executor.applied_index = effect.snapshot.index

    patch.setattr(Driver, "_restore_snapshot", broken)


def name_a_snapshot_before_its_directory_is_synced(patch: pytest.MonkeyPatch) -> None:
    """A crash can then lose the snapshot file after the log that it covers was deleted."""

    def broken(disk: Disk, directory: str) -> None:
        """Skip the sync."""

    patch.setattr(store, "sync_directory", broken)


def start_without_the_newest_entries_of_the_state(patch: pytest.MonkeyPatch) -> None:
    """Entries that a snapshot covers are not applied again, so its state must include them."""
    snapshot = ReplicatedMachine.snapshot
    kept: WeakKeyDictionary[ReplicatedMachine, list[bytes]] = WeakKeyDictionary()

    def broken(self: ReplicatedMachine) -> Iterator[bytes]:
        chunks = list(snapshot(self))
        before, kept[self] = kept.get(self, chunks), chunks
        return iter(before)

    patch.setattr(ReplicatedMachine, "snapshot", broken)


SNAPSHOT_BREAKERS: list[Callable[[pytest.MonkeyPatch], None]] = [
    restore_without_the_sessions,
    leave_the_log_as_it_was_behind_an_installed_snapshot,
    name_a_snapshot_before_its_directory_is_synced,
    start_without_the_newest_entries_of_the_state,
]
