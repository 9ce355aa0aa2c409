"""`Usage`: the totals to which all parts of the store contribute.

Besides the quotas for memory and disk, the free space on the nodes' *volumes* (the file systems of
their data directories) limits the store. The leader writes into the log by how many bytes the state
may still grow, so that all replicas use the same number. That is the volumes' *headroom*; see
`cluster.space`.
"""

import math
from collections.abc import Collection
from copy import deepcopy
from typing import Final

from msgspec import Struct, field

from liferaft.actors.mail import (
    MAIL_BYTES,
    Mail,
    StoreRoom,
    WorkerClass,
    class_of,
    space_of,
)
from liferaft.actors.store.recent import RecentCalls
from liferaft.actors.store.schema_history import SchemaHistory
from liferaft.actors.store.stored_types import TypeComparison
from liferaft.recipes import table
from liferaft.recipes.quota import MIB, Quota, text_bytes
from liferaft.replicated.blob import Blob, store_blob, volume_headroom
from liferaft.replicated.object_api import generation
from liferaft.replicated.state.parts import StatePart

QUOTA_BYTES: Final = 256 * MIB
DISK_QUOTA_BYTES: Final = 8 * 1024 * MIB
CLASSES_MAX: Final = 80
"""The limit for the number of actor classes. Each class has its own gauges, and a replicated object
may report only a limited number of gauges."""

EXCESS_BYTES_MIN: Final = 16 * MIB
"""The commands of mail that is already stored may exceed the memory quota by a quarter of the
quota, or by this many bytes if that is more. So when the quota fills up, the store refuses new mail
first, and the stored mail still has headroom to finish."""

FULL_VOLUME_MAIL_BYTES: Final = 4 * MIB
"""The bytes of messages that clients may still add while the volumes have no headroom. Mail needs
this limit because each snapshot writes all of it to disk. Calls, queries and the commands of stored
mail may exceed the limit by the same amount again."""


class ClassStats(Struct, gc=False):
    """The counts of one class, as in `ActorClassStatus`, and its newest worker's description.

    `workers` includes those that are being removed, because they may still have turns.
    `known_code` is the schema history; snapshots store it under that name. `code_at_last_write` is
    that history as it was when a worker last wrote an actor, or None if it has not changed since.

    Invariant: `known_code` covers each worker, and the code that has written each stored actor.
    """

    description: bytes | None = None
    workers: int = 0
    actors: int = 0
    mails: int = 0
    query_bytes: int = 0
    retrying: int = 0
    retrying_by_actor: dict[str, int] = {}
    dead_letters: int = 0
    completed: int = 0
    failures: int = 0
    crashes: int = 0
    size_bytes: int = 0
    disk_bytes: int = 0
    recent: RecentCalls = field(default_factory=RecentCalls)
    known_code: SchemaHistory = field(default_factory=SchemaHistory)
    code_at_last_write: SchemaHistory | None = None

    @property
    def is_used(self) -> bool:
        """Whether any part of the store has an item of this class, even a dropped page."""
        counts = self.workers, self.actors, self.mails, self.retrying, self.dead_letters
        return any(counts) or self.size_bytes != 0

    def note_code(self, new: WorkerClass, comparison: TypeComparison) -> None:
        """Remember the code of a new worker."""
        if not self.actors and not self.workers:
            # No actor has a value of the earlier code, and no worker can still write one.
            self.known_code = SchemaHistory()
        if self.code_at_last_write is None:
            self.code_at_last_write = deepcopy(self.known_code)
        self.known_code.note(new, comparison)

    def forget_worker(self) -> None:
        """Count one worker less. With the last one, forget the code since the last write.

        No actor has a value of that code, and the store refuses the late commits of its workers.
        So a mistake that was never stored can be corrected without a migration.
        """
        self.workers -= 1
        if not self.workers and self.code_at_last_write is not None:
            self.known_code = self.code_at_last_write
            self.code_at_last_write = None

    def count_retrying(self, actor: str, change: int) -> None:
        """Add `change` to the count of an actor's mails that have failed and are being retried."""
        self.retrying += change
        if count := self.retrying_by_actor.pop(actor, 0) + change:
            self.retrying_by_actor[actor] = count


class Space(Struct, frozen=True, gc=False, array_like=True):
    """The bytes that count for the memory quota and the disk quota, for the actor `key`.

    `key` is "Class/key". If the value describes a change, its numbers may be negative.
    """

    key: str
    memory_bytes: int
    disk_bytes: int = 0


class Usage(StatePart):
    """The quotas for memory and disk, the stats of each class, and the source of ids.

    Invariant: the used bytes and the counts equal a recount of the items in the other parts.
    `tools.sim.checks.actors` checks that.
    """

    def __init__(self, inline_bytes_max: int) -> None:
        self.inline_bytes_max: int = inline_bytes_max
        self.quota: Quota = Quota(QUOTA_BYTES)
        self.disk_quota: Quota = Quota(DISK_QUOTA_BYTES)
        self.classes: dict[str, ClassStats] = {}
        # For each actor with pages or failed mail, the total space of those items. An actor can
        # have any number of them, so adding them up in a query could take too long.
        self.sums: table.Table[Space] = []
        self.last_id: int = 0
        self.volume_bytes: int | None = None
        # While the volumes have no headroom, new messages are refused if they would raise the used
        # memory above this value. It is None while the volumes have headroom.
        self.mail_limit_bytes: int | None = None
        self.waiting_bytes: int = 0  # the mail in all mailboxes

    @property
    def is_volume_full(self) -> bool:
        """Whether the free space on the volumes has fallen to the nodes' reserve, or below it."""
        return self.volume_bytes is not None and self.volume_bytes <= 0

    def note_volume_headroom(self) -> None:
        """Store the volumes' headroom, which the leader has written into this command's log entry.

        A query has no log entry, so it needs this stored copy.
        """
        self.volume_bytes = volume_headroom()
        if not self.is_volume_full:
            self.mail_limit_bytes = None
        elif self.mail_limit_bytes is None:
            self.mail_limit_bytes = self.quota.used_bytes + FULL_VOLUME_MAIL_BYTES

    def mail_headroom_bytes(self) -> float:
        """Return how many bytes of mail may wait in all mailboxes together.

        Mail gets only a fraction of the volumes' headroom. It takes its disk space later, when
        snapshots are written, and can then be in three snapshots at once.
        """
        if self.volume_bytes is None:
            return math.inf
        return FULL_VOLUME_MAIL_BYTES + max(self.volume_bytes, 0) // 4

    def has_volume_for_mail(self, mail: Mail, size_bytes: int) -> bool:
        """Return whether the volumes can take a further mail of a client."""
        if mail.kind != "message":
            if len(mail.arguments) <= self.inline_bytes_max:
                # Always accept a small call or query. A call may be needed to free space, and a
                # caller waits for its answer before it sends more.
                return True
            # Calls and queries get an extra allowance, so that messages cannot use up their space.
            size_bytes -= FULL_VOLUME_MAIL_BYTES
        if self.mail_limit_bytes is None:
            return self.waiting_bytes + size_bytes <= self.mail_headroom_bytes()
        # The volumes are full, so messages that need space fail and become dead letters. These
        # still use memory, but are not in `waiting_bytes`. So compare the whole used quota instead.
        query_bytes = sum(each.query_bytes for each in self.classes.values())
        return self.quota.used_bytes + query_bytes + size_bytes <= self.mail_limit_bytes

    def next_id(self) -> int:
        """Return a new id or revision, which is greater than all earlier ones.

        After a restore, the ids continue from `generation()`. Otherwise the store would reuse the
        ids that it gave out after the backup was taken.
        """
        lowest = generation()
        self.last_id = self.last_id + 1 if self.last_id >= lowest else lowest
        return self.last_id

    def count(self, actor: str, memory_bytes: int, disk_bytes: int = 0) -> None:
        """Add bytes of an actor to the quotas and to its class. They may be negative."""
        self.quota.used_bytes += memory_bytes
        self.disk_quota.used_bytes += disk_bytes
        stats = self.stats(class_of(actor))
        stats.size_bytes += memory_bytes + disk_bytes
        stats.disk_bytes += disk_bytes

    def sum_of(self, actor: str) -> Space:
        """Return the bytes of an actor's pages and failed mail."""
        return table.find(self.sums, actor) or Space(actor, 0)

    def add_to_sum(self, item: Space, sign: int) -> None:
        """Add a page or a failed mail to the sum of its actor, or subtract it."""
        old = self.sum_of(item.key)
        if memory_bytes := old.memory_bytes + sign * item.memory_bytes:
            disk_bytes = old.disk_bytes + sign * item.disk_bytes
            table.store(self.sums, Space(item.key, memory_bytes, disk_bytes))
        else:
            table.remove(self.sums, item.key)

    def space(self, actor: str, row_bytes: int, value: bytes | Blob) -> Space:
        """Return the space of a row together with its value from `allocate`."""
        memory_bytes, disk_bytes = space_of(len(value), self.inline_bytes_max)
        return Space(actor, row_bytes + memory_bytes, disk_bytes)

    def allocate(self, actor: str, data: bytes) -> bytes | Blob:
        """Count a state or a page for the quotas, and return the bytes or the `Blob` to store.

        The part of the store that holds the value must include it in its `spaces`, and must call
        `release` when it drops the value.
        """
        memory_bytes, disk_bytes = space_of(len(data), self.inline_bytes_max)
        self.count(actor, memory_bytes, disk_bytes)
        return store_blob(data) if disk_bytes else data

    def release(self, actor: str, value: bytes | Blob) -> None:
        """Stop counting a value that `allocate` has returned."""
        # Choose the quota by the size of the value, and not by its type. If the store runs without
        # a node, `allocate` returns plain bytes for a large value too.
        memory_bytes, disk_bytes = space_of(len(value), self.inline_bytes_max)
        self.count(actor, -memory_bytes, -disk_bytes)

    def headroom(self) -> StoreRoom:
        """Return the bytes that the commands of actors may still add."""
        excess_bytes = max(self.quota.limit_bytes // 4, EXCESS_BYTES_MIN)
        memory_bytes = self.quota.limit_bytes + excess_bytes - self.quota.used_bytes
        if self.mail_limit_bytes is not None:
            limit_bytes = self.mail_limit_bytes + FULL_VOLUME_MAIL_BYTES
            memory_bytes = min(memory_bytes, limit_bytes - self.quota.used_bytes)
        # Unlike the memory quota, the disk quota has no excess. The excess exists so that new mail
        # is refused before stored mail fails, but the disk quota never refuses mail.
        disk_bytes = self.disk_quota.limit_bytes - self.disk_quota.used_bytes
        return StoreRoom(memory_bytes, disk_bytes, self.inline_bytes_max, self.volume_bytes)

    def stats(self, class_name: str) -> ClassStats:
        """Return the stats of a class, and add the class if it is new."""
        return self.classes.get(class_name) or self.classes.setdefault(class_name, ClassStats())

    def make_space_for(self, names: Collection[str]) -> bool:
        """Return whether these classes can be added without exceeding `CLASSES_MAX`.

        If they do not fit at first, all unused classes are forgotten to make space.
        """
        if len({*self.classes, *names}) > CLASSES_MAX:
            self.classes = {name: each for name, each in self.classes.items() if each.is_used}
        new = set(names) - self.classes.keys()
        return not new or len(self.classes) + len(new) <= CLASSES_MAX


def mail_bytes(mail: Mail) -> int:
    """Return the memory that a mail counts for the quota."""
    # The actor's name counts three times. After a snapshot is loaded, the mail, its mailbox and the
    # mailbox's entry in a ready queue each have their own copy of the string.
    actor = mail.actor
    text = f"{actor}{actor}{actor}{mail.method}{mail.error}{mail.trace or ''}"
    return MAIL_BYTES + len(mail.arguments) + (len(text) if text.isascii() else text_bytes(text))
