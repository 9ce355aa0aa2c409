"""`Reports`: commits the outcome of each mail, and decides when a turn ends.

A turn ends in the store

- when each of its mails has a report other than `Stuck`, or a mail has deleted its actor (`apply`);
- with the report `GivenBack`, `Unfit` or `Interrupted` (`apply`);
- when its worker leaves, or loses its lease (`end_turns_of`).

A deletion from outside and the withdrawal of a query do not end a turn, but make it *void*: its
reports then change nothing.
"""

from itertools import islice
from typing import Final

from msgspec.structs import replace

from liferaft.actors.mail import (
    Done,
    Failed,
    GivenBack,
    Interrupted,
    Late,
    Mail,
    MailEffects,
    MailError,
    MailKind,
    Raised,
    Report,
    SentMail,
    Stuck,
    Unfit,
)
from liferaft.actors.store.clients import Clients
from liferaft.actors.store.failed import MAY_HAVE_RUN, FailedMail
from liferaft.actors.store.ledger import Ledger
from liferaft.actors.store.mailboxes import Mailbox, Mailboxes, MailboxKey
from liferaft.actors.store.placement import Assignment, Placement, StoredWorker
from liferaft.actors.store.rows import Row, Rows, Timer, in_order
from liferaft.actors.store.sweep import SLICE, due_after
from liferaft.replicated.object_api import monotonic, now
from liferaft.replicated.state.parts import StatePart

_EARLY_SECONDS: Final = 1.0
"""A caller that withdraws a query this long before its deadline has left."""

_DELETED: Final = MailError("deleted", "the actor was deleted. Nothing was executed")
_DELETED_IN_TURN: Final = MailError("unknown", "the actor was deleted while a worker had the call")


class Reports(StatePart):
    """Ends mails and turns. It keeps the progress of a turn in its `Assignment`.

    Invariant: a mail leaves its mailbox in the same command that stores its state, its timers, its
    messages and its answer. So each of them is committed exactly once.
    """

    def __init__(
        self,
        ledger: Ledger,
        clients: Clients,
        rows: Rows,
        mailboxes: Mailboxes,
        failed: FailedMail,
        placement: Placement,
    ) -> None:
        self._ledger = ledger
        self._clients = clients
        self._rows = rows
        self._mailboxes = mailboxes
        self._failed = failed
        self._placement = placement

    def apply(self, worker: StoredWorker, report: Report) -> None:
        """Apply a report, unless its turn has ended or its mail already has one."""
        if report.turn not in worker.turns:
            return
        turn = self._placement.assignments[report.turn]
        if isinstance(report, GivenBack):
            self._placement.end_turn(turn)
            return
        if report.call_id not in turn.call_ids:
            return  # The commit is a repetition.
        if isinstance(report, Stuck):
            turn.stuck = report  # The next turn must not overlap the method.
            return
        turn.call_ids.remove(report.call_id)
        if turn.call_ids and not isinstance(report, Late):
            turn.began_wall = now()
            turn.stuck = None
        if not turn.is_void:
            self._end_attempt(worker, turn, report)
        if not turn.call_ids or isinstance(report, (Unfit, Interrupted)):
            self._placement.end_turn(turn)

    def end_turns_of(self, worker: StoredWorker, *, has_crashed: bool) -> None:
        """End a slice of the turns of a worker whose lease has ended."""
        # Each turn can have hundreds of mails or timers.
        for number in list(islice(worker.turns, SLICE // 16)):
            turn = self._placement.assignments[number]
            mailbox = self._mailboxes.by_key[turn.mailbox]
            if has_crashed and not turn.is_void:
                if turn.stuck is None:
                    self._failed.count_crash(mailbox, turn.call_ids)
                else:
                    self._failed.count_failure(mailbox, turn.stuck)
            self._placement.end_turn(turn)

    def withdraw(self, actor: str, call_id: str) -> None:
        """Remove a mail whose caller no longer waits, unless it is a command that may run."""
        mailbox = self._mailboxes.by_key.get(MailboxKey(actor, call_id))
        mailbox = mailbox or self._mailboxes.of_actor(actor)
        if mailbox is None or call_id not in mailbox.mails:
            return
        turn = self._placement.turn_of(mailbox)
        deadline = mailbox.mails[call_id].deadline
        # Only the worker knows whether a mail of its turn has begun.
        if turn is None or call_id not in turn.call_ids:
            self._drop_late(mailbox, call_id)
        elif turn.is_query and deadline is not None and deadline > monotonic() + _EARLY_SECONDS:
            # The worker ends a query after its deadline, but that of a watch is years away.
            self._mailboxes.take(mailbox, call_id)
            turn.is_void = True

    def delete_actor(self, actor: str) -> bool:
        """Delete an actor with its timers, mail and dead letters; return whether it had any."""
        row = self._rows.read(actor)
        mailbox = self._mailboxes.of_actor(actor)
        if row.exists:
            self._mailboxes.write_row(row, Row(actor))
        if mailbox is not None:
            self._drop_all(mailbox)
        had_failed_mail = self._failed.delete_all(actor)
        return row.exists or mailbox is not None or had_failed_mail

    def _end_attempt(
        self,
        worker: StoredWorker,
        turn: Assignment,
        report: Done | Failed | Unfit | Late | Interrupted,
    ) -> None:
        mailbox = self._mailboxes.by_key[turn.mailbox]
        code = worker.classes[mailbox.class_name]
        match report:
            case Done():
                self._complete(turn, mailbox, report, code.version)
            case Failed():
                self._failed.count_failure(mailbox, report)
            case Unfit():
                if not self._pass_on(mailbox, report.call_id, code.fingerprint):
                    self._failed.count_failure(mailbox, report)
            case Late():
                self._drop_late(mailbox, report.call_id)
            case Interrupted():
                self._failed.count_crash(mailbox, [report.call_id])

    def _complete(self, turn: Assignment, mailbox: Mailbox, report: Done, version: int) -> None:
        mail = self._mailboxes.take(mailbox, report.call_id)
        figures = self._ledger.classes[mailbox.class_name]
        figures.completed += 1
        if mail.sender is not None:
            self._clients.respond(mail, report.answer, turn.revision)
        elif isinstance(report.answer, Raised):
            figures.raised += 1
        effects = report.effects
        if effects is not None and effects.is_deleted:
            turn.call_ids.clear()  # The worker begins no mail after a deletion.
            self.delete_actor(mail.actor)
        elif report.state is not None or effects is not None:
            old = self._rows.read(mail.actor)
            timers = old.timers if effects is None else self._timers_after(old.timers, effects)
            if report.state is None:
                new = Row(mail.actor, old.state, old.revision, version, timers)
            else:
                new = Row(mail.actor, report.state, self._ledger.next_id(), version, timers)
            self._mailboxes.write_row(old, new)
        # These messages are never refused, or the commit could never succeed.
        for message in effects.messages if effects else ():
            self._mailboxes.deliver(_new_mail(message, "message"))

    def _timers_after(self, timers: tuple[Timer, ...], effects: MailEffects) -> tuple[Timer, ...]:
        cancelled = set(effects.cancelled)
        kept = [each for each in timers if each.mail.call_id not in cancelled]
        # The delay counts from the commit, because the worker does not know log time.
        new = [
            Timer(due_after(each.delay), self._ledger.next_id(), _new_mail(each, "timer"))
            for each in effects.timers
        ]
        return in_order(kept + new)

    def _pass_on(self, mailbox: Mailbox, call_id: str, fingerprint: str) -> bool:
        """Keep a mail for a worker with other code, and return whether there is such a worker."""
        mail = self._mailboxes.read(mailbox, call_id)
        unfit = tuple(sorted({*mail.unfit, fingerprint}))
        version = self._rows.read(mail.actor).version
        if not self._placement.able_workers(mailbox.class_name, version, unfit):
            return False
        self._mailboxes.rewrite(mailbox, replace(mail, unfit=unfit))
        return True

    def _drop_late(self, mailbox: Mailbox, call_id: str) -> None:
        mail = self._mailboxes.take(mailbox, call_id)
        cause = self._placement.cause_of_delay(mail.actor)
        if mail.crashes and mail.kind == "call":
            text = "its worker was lost, and the deadline passed before the next attempt"
            self._clients.respond(mail, MailError("timed_out", f"{text}. {MAY_HAVE_RUN}; {cause}"))
        else:
            text = f"it could not begin in time. Nothing was executed: {cause}"
            self._clients.respond(mail, MailError("not_started", text))

    def _drop_all(self, mailbox: Mailbox) -> None:
        given: set[str] = set()
        if turn := self._placement.turn_of(mailbox):
            turn.is_void = True
            given = set(turn.call_ids)
        for mail in mailbox.mails.values():
            may_have_run = mail.crashes or mail.call_id in given
            self._clients.respond(mail, _DELETED_IN_TURN if may_have_run else _DELETED)
        self._mailboxes.empty(mailbox)


def _new_mail(sent: SentMail, kind: MailKind) -> Mail:
    return Mail(sent.actor, kind, sent.method, sent.arguments, sent.call_id, now() + sent.delay)
