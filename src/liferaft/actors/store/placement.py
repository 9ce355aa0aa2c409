"""`Placement`: the workers and their turns, and the choice of the worker for a mailbox.

An actor belongs to no worker. For each turn, `able_workers` finds those whose code can read the
actor, and `_least_busy` chooses among them. The module `reports` decides when a turn ends.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from msgspec import Struct

from liferaft.actors.mail import Mail, Slots, Stuck, Turn, TurnMail, class_of
from liferaft.actors.status import ActorCode
from liferaft.actors.store.alarms import Alarms
from liferaft.actors.store.leases import HolderLease, new_lease
from liferaft.actors.store.ledger import Ledger
from liferaft.actors.store.mailboxes import Line, Mailbox, Mailboxes, MailboxKey
from liferaft.actors.store.rows import Row, Rows
from liferaft.actors.store.sweep import SLICE, Sweep
from liferaft.recipes.errors import Lost
from liferaft.recipes.quota import MIB
from liferaft.replicated.object_api import changed, generation, monotonic, now
from liferaft.replicated.state.parts import StatePart

WORKERS_MAX: Final = 1000
EXCESS_BYTES_MAX: Final = 256 * MIB
"""How far the messages of actors may exceed the quota. A low quota must not fail stored mail."""


class Assignment(Struct, array_like=True):
    """The store's record of a turn, which it gave to a worker at the log time `given`.

    `call_ids` are the mails without a report. The first has been running since `began_wall`. A
    query has the `revision` of its actor at the start of the turn.
    """

    number: int
    worker: int
    mailbox: MailboxKey
    call_ids: list[str]
    is_query: bool
    revision: int | None
    given: float
    began_wall: float
    # The actor was deleted, or the query withdrawn. The turn remains until its method has ended, so
    # that the next one does not overlap it.
    is_void: bool = False
    stuck: Stuck | None = None


class StoredWorker(Struct):
    """A worker. `turns` has the numbers of its turns, of which `queries` run a query."""

    id: int
    name: str
    classes: dict[str, ActorCode]
    lease: HolderLease
    slots: Slots
    turns: dict[int, None] = {}
    queries: int = 0
    suspect_turn: int | None = None

    def has_room_for(self, line: Line) -> bool:
        """Return whether the worker can hold a further turn from this line."""
        if line.is_suspect and self.suspect_turn is not None:
            return False  # A crash would count for both suspects.
        if line.kind == "query":
            return self.queries < self.slots.queries
        return len(self.turns) - self.queries < self.slots.commands


class Placement(StatePart):
    """Gives mailboxes to workers.

    Invariant: each turn is named by exactly one worker and one mailbox, and its number is never
    used again. `_by_class` has the workers whose leases have not ended.
    """

    def __init__(
        self, ledger: Ledger, sweep: Sweep, alarms: Alarms, rows: Rows, mailboxes: Mailboxes
    ) -> None:
        self._ledger = ledger
        self._sweep = sweep
        self._alarms = alarms
        self._rows = rows
        self._mailboxes = mailboxes
        self.workers: dict[int, StoredWorker] = {}
        self.assignments: dict[int, Assignment] = {}
        self._by_class: dict[str, list[int]] = {}

    def register(
        self,
        worker_id: int,
        name: str,
        classes: dict[str, ActorCode],
        descriptions: dict[str, bytes],
    ) -> None:
        """Add a worker with a new lease, and without slots."""
        worker = StoredWorker(worker_id, name, classes, new_lease(), Slots(0, 0))
        self.workers[worker.id] = worker
        for class_name, code in classes.items():
            figures = self._ledger.figures(class_name)
            others = self._workers_of(class_name)
            if all(each.classes[class_name].version <= code.version for each in others):
                figures.description = descriptions[class_name]
            figures.workers += 1
            self._by_class.setdefault(class_name, []).append(worker.id)
            self._alarms.release(class_name)

    def present(self, worker_id: int) -> StoredWorker:
        """Return a worker; raises `Lost` if its lease has ended."""
        worker = self.workers.get(worker_id)
        if worker is None or worker.lease.has_ended:
            raise Lost("the lease has ended")
        return worker

    def end_lease(self, worker: StoredWorker) -> None:
        """Give a worker no further turns, and refuse its calls."""
        worker.lease.has_ended = True
        changed(worker.id)
        for class_name in worker.classes:
            self._by_class[class_name].remove(worker.id)
            if not self._by_class[class_name]:
                del self._by_class[class_name]
            self._alarms.release(class_name)

    def forget(self, worker: StoredWorker) -> None:
        """Remove a worker whose lease and turns have ended."""
        del self.workers[worker.id]
        for class_name in worker.classes:
            self._ledger.classes[class_name].workers -= 1

    def assign(self) -> None:
        """Give waiting mailboxes to the least busy workers, from all lines in rotation."""
        lines = self._mailboxes.lines
        if not lines:
            return
        rotation = deque(map(self._serve, lines.keys(), lines.values()))
        work = 0
        while rotation and work < SLICE:
            steps = rotation.popleft()
            if (step := next(steps, None)) is not None:
                work += step
                rotation.append(steps)
        if rotation and lines:
            self._sweep.plan_now()

    def able_workers(
        self, class_name: str, version: int, unfit: tuple[str, ...] = ()
    ) -> list[StoredWorker]:
        """Return the workers that may be able to decode a mail and its actor."""
        current = generation()
        return [
            worker
            for worker in self._workers_of(class_name)
            if (code := worker.classes[class_name]).version >= version
            if code.fingerprint not in unfit
            if worker.lease.generation == current
        ]

    def turn_of(self, mailbox: Mailbox) -> Assignment | None:
        """Return the turn that holds a mailbox, if there is one."""
        return None if mailbox.turn is None else self.assignments[mailbox.turn]

    def contents(self, number: int) -> Turn:
        """Return a turn as its worker gets it."""
        turn = self.assignments[number]
        actor = turn.mailbox.actor
        # The actor may have changed since the turn of a query began. Its watch then waits with an
        # old revision, and is woken at once. But if the actor was created, is read now, and is then
        # deleted, its revision is None again, and the watch would keep the deleted state.
        row = Row(actor) if turn.is_query and turn.revision is None else self._rows.read(actor)
        mails: tuple[TurnMail, ...] = ()
        if not turn.is_void:
            mailbox = self._mailboxes.by_key[turn.mailbox]
            mails = _for_worker(
                [self._mailboxes.read(mailbox, each) for each in turn.call_ids], turn
            )
        timers: tuple[TurnMail, ...] = ()
        timer_delay = None
        if row.timers and not turn.is_query:
            timers = _for_worker([each.mail for each in row.timers], turn)
            timer_delay = row.timers[0].due - turn.given
        # A commit is never refused, so the worker must end a flood of messages between actors.
        quota = self._ledger.quota
        may_send = quota.used_bytes <= quota.limit_bytes + EXCESS_BYTES_MAX
        return Turn(number, actor, row.state, row.version, timers, timer_delay, mails, may_send)

    def end_turn(self, turn: Assignment) -> None:
        """Free the worker's slot and the mailbox. Later reports for this turn are ignored."""
        worker = self.workers[turn.worker]
        del self.assignments[turn.number]
        del worker.turns[turn.number]
        if turn.is_query:
            worker.queries -= 1
        if worker.suspect_turn == turn.number:
            worker.suspect_turn = None
        self._mailboxes.end_turn(self._mailboxes.by_key[turn.mailbox])

    def waiting_timers(self, class_name: str) -> int:
        """Count the due timers of a class that wait in lines."""
        # After a rollback, no worker can run the actors that the newer version has written. If
        # their timers counted, they would hold the alarms of all other actors for ever.
        return sum(
            len(waiting)
            for line, waiting in self._mailboxes.lines.items()
            if line.kind == "timer" and line.class_name == class_name
            if class_name not in self._by_class or self.able_workers(class_name, line.version)
        )

    def cause_of_delay(self, actor: str) -> str:
        """Return why the mail of an actor has to wait, as advice for its caller."""
        name = class_of(actor)
        if name not in self._by_class:
            return f"no worker runs {name}. Start one with `liferaft worker MODULE:{name}`"
        version = self._rows.read(actor).version
        if all(each.classes[name].version < version for each in self._workers_of(name)):
            return f"no worker runs {name} in version {version}, which has written this actor"
        return (
            "the actor or its workers are busy, or the cluster was unavailable. See `liferaft"
            " actors status`"
        )

    def count_workers(self, class_name: str) -> int:
        """Return the number of workers that run a class."""
        return len(self._by_class.get(class_name, ()))

    def _workers_of(self, class_name: str) -> Iterator[StoredWorker]:
        return map(self.workers.__getitem__, self._by_class.get(class_name, ()))

    def _serve(self, line: Line, waiting: Iterable[MailboxKey]) -> Iterator[int]:
        """Give out a slice of a line's mailboxes, and yield the work of each step."""
        name = line.class_name
        for each in self._workers_of(name):
            if each.has_room_for(line):
                break
        else:
            return
        # If only workers that have reported `Unfit` remain, one gets the mail again, and it fails.
        able = self.able_workers(name, line.version, line.unfit)
        able = able or self.able_workers(name, line.version)
        # Iterate only once: each iteration of a dict first skips all entries that were deleted.
        for key in list(islice(waiting, SLICE)):
            worker = _least_busy(able, line)
            if worker is None:
                return
            mails = self._give(self._mailboxes.by_key[key], line, worker)
            # The unit is a plain turn. Visiting 16 mails, or 64 workers, counts as one more.
            yield 1 + mails // 16 + len(able) // 64

    def _give(self, mailbox: Mailbox, line: Line, worker: StoredWorker) -> int:
        """Begin a turn, and return the number of its mails."""
        if not self._mailboxes.confirm_line(mailbox, line):
            self._sweep.plan_now()
            return 0
        number = self._ledger.next_id()
        call_ids = self._mailboxes.begin_turn(mailbox, number)
        is_query = line.kind == "query"
        revision = self._rows.read(mailbox.key.actor).revision if is_query else None
        self.assignments[number] = Assignment(
            number, worker.id, mailbox.key, call_ids, is_query, revision, monotonic(), now()
        )
        worker.turns[number] = None
        if is_query:
            worker.queries += 1
        if line.is_suspect:
            worker.suspect_turn = number
        changed(worker.id)
        return len(call_ids)


def _least_busy(able: list[StoredWorker], line: Line) -> StoredWorker | None:
    """Choose the worker for a turn: of those with room, the first with the fewest turns."""
    least = None
    for each in able:
        if (least is None or len(each.turns) < len(least.turns)) and each.has_room_for(line):
            least = each
    return least


def _for_worker(mails: list[Mail], turn: Assignment) -> tuple[TurnMail, ...]:
    sent = []
    for mail in mails:
        time_left = None if mail.deadline is None else mail.deadline - turn.given
        sent.append(TurnMail(mail.call_id, mail.kind, mail.method, mail.arguments, time_left))
    return tuple(sent)
