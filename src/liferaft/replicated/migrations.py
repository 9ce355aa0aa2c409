"""Migrations of the hosted objects: finds those that are due, and runs them.

A migration runs twice. Before the leader proposes new code, `Migrations.try_on_copies` migrates
copies of the objects (the dry run, see `cluster.upgrades.dry_run`). When the entry that activates
the code is committed, the state machine passes it to `check_entry`, and then calls `run` for each
object.
"""

import logging
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from liferaft.cluster.upgrades.active_code import ActiveCode, ids_of
from liferaft.errors import CannotApply, ConfigurationError
from liferaft.replicated.hosted_object import ReplicatedObject
from liferaft.replicated.object_api import CommandContext, running_in
from liferaft.replicated.snapshot import Contents
from liferaft.replicated.state.encoding import CustomState
from liferaft.replicated.timers import Timers
from liferaft.replicated.versions.declared import MIGRATIONS_ATTRIBUTE
from liferaft.replicated.versions.gate import VersionGate
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.storage.fork import is_forked

_log: Final = logging.getLogger("liferaft.replicated")

_CORRECT_MIGRATION: Final = (
    "Correct the migration, change nothing else, and start all nodes once with"
    " --accept-changed-code. They then migrate the old state again, which loses nothing."
)


class Migrations:
    """Migrates the objects of one `ReplicatedMachine`.

    Some methods take `is_initial`: whether the objects are still as their constructors made them.
    """

    def __init__(self, objects: Mapping[str, ReplicatedObject], versions: VersionGate) -> None:
        self._objects = objects
        self._versions = versions
        # The objects whose invalid state was loaded by a class that may expect other values.
        self._unchecked: list[str] = []

    def note_snapshot(self, contents: Contents) -> None:
        """Find the invalid states in an installed snapshot that the next dry run must check."""
        writers = ids_of(contents.machine.code.classes)
        self._unchecked = [
            name
            for name, each in contents.invalid.items()
            if each.has_other_types
            or (each.may_lack_attributes and writers.get(name) != self._versions.own[name].id)
        ]

    def note_active(self) -> None:
        """Record that this node's code is active, so the leader's dry run has passed."""
        self._unchecked.clear()

    def own_rises(self) -> dict[str, range]:
        """Return the versions by which each of this node's classes is ahead of the active one."""
        return self._versions.rises_in(ActiveCode(classes=dict(self._versions.own)))

    def pending(self, *, is_initial: bool) -> dict[str, range]:
        """Return the versions to which each object is migrated when this node's code is active.

        The dry run checks that the states of these objects are valid afterwards. An invalid state
        needs that check too if its types have changed, so it is included without any version.
        """
        return dict.fromkeys(self._unchecked, range(0)) | {
            name: versions
            for name, versions in self.to_run(self.own_rises(), is_initial=is_initial).items()
            if any(each in versions for each in self._objects[name].migrations)
        }

    def to_run(self, rises: Mapping[str, range], *, is_initial: bool) -> dict[str, range]:
        """Return the versions whose migrations must run, for each hosted object in `rises`."""
        # An initial state comes from the constructors of the new classes, so it is already new.
        return {
            name: range(0) if is_initial else versions
            for name, versions in rises.items()
            if name in self._objects
        }

    def check_entry(
        self, index: int, change: ActiveCode, *, is_initial: bool, is_accepted: bool
    ) -> None:
        """Raise `CannotApply` if this node must not migrate its objects as the entry `index` says.

        `is_accepted` tells whether the operator allows changed code for this entry.
        """
        versions = self._versions
        # A new name may belong to a renamed object whose version rises. A node that does not know
        # this must not pass the entry, or it would keep a state without the migration.
        new_names = () if is_initial else change.classes.keys() - versions.report.active.keys()
        for name in (*versions.rises_in(change), *sorted(new_names)):
            obstacle = versions.obstacle(change, name, MIGRATIONS_ATTRIBUTE)
            if obstacle and not is_accepted:
                raise CannotApply(
                    f"entry {index} runs the migrations of {name}, {obstacle}",
                    "Start one node with the code that wrote this entry, which loses nothing. If"
                    " its migration fails, correct only that function, and start the nodes once"
                    " with --accept-changed-code. A lower version cannot continue.",
                    may_be_accepted=True,
                )
            # `--accept-changed-code` allows no lower version, and no added or removed migration.
            versions.check_readable(change)

    def run(
        self, index: int, name: str, versions: range, context: CommandContext, *, is_skipped: bool
    ) -> None:
        """Run the committed migrations of one object, even if the operator skips their entry.

        Raises `CannotApply` if one fails in spite of its dry run. The object is then half migrated.
        """
        if is_skipped:
            # The new class would read the old values with their new meaning.
            _log.error(
                "--skip-entry skips nothing, because entry %d is a migration. %s",
                index,
                _CORRECT_MIGRATION,
            )
        try:
            with running_in(context):
                self._objects[name].upgrade(versions)
        except MemoryError as error:
            raise CannotApply(
                f"there was too little memory for the migration in entry {index}",
                "Restart the nodes with more memory.",
                is_state_lost=True,
            ) from error
        except ConfigurationError as error:
            raise CannotApply(
                f"the migration in entry {index} failed, and was not stored: {error}",
                _CORRECT_MIGRATION,
                is_state_lost=True,
            ) from error

    def try_on_copies(
        self, present: CommandContext, wall_clock: Callable[[], float], *, is_initial: bool
    ) -> Iterator[bytes]:
        """Migrate copies of the objects, and check their states. Each empty chunk shows progress.

        `present` is the context of the machine's commands. The migrations get a copy of it too.
        """
        migrations = self.pending(is_initial=is_initial)
        # A forked process has a copy already, and a second one would double its memory.
        copies = {
            name: self._objects[name] if is_forked() else self._objects[name].copy()
            for name in migrations
        }
        timers = Timers({name: hosted.instance for name, hosted in copies.items()})
        for due, call, left_out in present.timers.queue.stored():
            timers.queue.put(due, call, left_out)
        context = CommandContext(replace(present.log_time), timers)
        context.wall_now = wall_clock()
        context.generation = present.generation
        context.rules = present.rules
        check = EncodingCheck()
        for name, hosted in copies.items():
            with running_in(context):
                hosted.upgrade(migrations[name])
            yield b""
            for _ in hosted.state.pieces(check):
                yield b""
            if isinstance(hosted.state, CustomState):
                hosted.state.store_and_restore()
