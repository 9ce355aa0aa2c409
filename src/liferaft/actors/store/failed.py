"""`FailedMail`: counts the attempts of each mail, repeats it, and keeps the dead letters.

An attempt ends badly in two ways. After a *failure*, which the worker reports, a caller gets the
error, and a message or a timer is repeated after a back-off. After a *crash*, in which the worker
is lost or interrupted, any mail runs again at once. Each count has its own limit.
"""

import math
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from liferaft.actors.mail import DeadMail, Mail, MailError, Undone, Unfit, class_of
from liferaft.actors.store.alarms import Alarms, RetryAlarm
from liferaft.actors.store.clients import Clients
from liferaft.actors.store.ledger import Ledger, mail_bytes
from liferaft.actors.store.mailboxes import Mailbox, Mailboxes
from liferaft.actors.store.rows import Timer
from liferaft.actors.store.sweep import SLICE, Sweep, due_after
from liferaft.recipes import table
from liferaft.recipes.quota import text_bytes
from liferaft.replicated.object_api import now, random
from liferaft.replicated.state.parts import StatePart

ATTEMPTS_MAX: Final = 10
"""The limit for failures. The back-off begins with a second and doubles: ten minutes in all."""
CRASHES_MAX: Final = 5

MAY_HAVE_RUN: Final = "The actor is unchanged, but the method may have had outside effects"

_JITTER: Final = 0.25


class Retry(Struct, frozen=True, gc=False, array_like=True, tag="retry"):
    """A failed message that returns to its mailbox at the log time `due`."""

    id: int
    mail: Mail
    due: float

    @property
    def key(self) -> tuple[str, int]:
        """The key in the table of failed mail."""
        return self.mail.actor, self.id


class _Letter(Struct, frozen=True, gc=False, array_like=True):
    """The entry of a dead letter in the index by class."""

    actor: str
    id: int

    @property
    def key(self) -> tuple[str, int]:
        return self.actor.partition("/")[0], self.id


class FailedMail(StatePart):
    """The messages in their back-off and the dead letters, by actor.

    Invariant: each `Retry` has an alarm, and each `DeadMail` an entry in `_letters`. No mail from
    before the deletion of its actor returns to a mailbox.
    """

    def __init__(
        self, ledger: Ledger, sweep: Sweep, alarms: Alarms, clients: Clients, mailboxes: Mailboxes
    ) -> None:
        self._ledger = ledger
        self._sweep = sweep
        self._alarms = alarms
        self._clients = clients
        self._mailboxes = mailboxes
        self._table: table.Table[Retry | DeadMail] = []
        self._letters: table.Table[_Letter] = []
        # For a deleted actor, the mails up to this id still have to be removed.
        self._deleted: dict[str, int] = {}

    def count_failure(self, mailbox: Mailbox, report: Undone) -> None:
        """Answer the caller of a failed mail, plan its next attempt, or make it a dead letter."""
        is_pending_timer = report.call_id not in mailbox.mails
        mail = self._mailboxes.take(mailbox, report.call_id)
        self._ledger.classes[mailbox.class_name].failures += 1
        if mail.crashes and mail.kind == "call" and isinstance(report, Unfit):
            # The report says that nothing was executed, but knows only of its own attempt.
            text = "its worker was lost, and no other has a class that fits it"
            self._clients.respond(mail, MailError("unknown", f"{text}. {MAY_HAVE_RUN}"))
            return
        if mail.sender is not None:
            self._clients.respond(mail, report.answer)
            return
        mail = replace(mail, failures=mail.failures + 1, unfit=(), error=report.error)
        if mail.failures >= ATTEMPTS_MAX:
            self._give_up(mail, report.traceback)
            return
        pause = 2.0 ** (mail.failures - 1) * (1 + _JITTER * random())
        mail = replace(mail, ready_wall=now() + pause)
        if is_pending_timer:
            # It stays a timer, so that a command can still cancel it.
            self._mailboxes.put_timer(Timer(due_after(pause), self._ledger.next_id(), mail))
        else:
            self._add(Retry(self._ledger.next_id(), mail, due_after(pause)))

    def count_crash(self, mailbox: Mailbox, call_ids: Iterable[str]) -> None:
        """Count a crash for each of these mails: the store cannot know which of them has run."""
        self._ledger.classes[mailbox.class_name].crashes += 1
        for call_id in call_ids:
            mail = self._mailboxes.read(mailbox, call_id)
            mail = replace(mail, crashes=mail.crashes + 1)
            if mail.crashes < CRASHES_MAX:
                self._mailboxes.rewrite(mailbox, mail)
                continue
            self._mailboxes.take(mailbox, call_id)
            error = f"{CRASHES_MAX} workers died or lost their lease while they had this mail"
            text = f"{error}. {MAY_HAVE_RUN}"
            if mail.kind == "query":
                # A watch would repeat its query after an unknown outcome, and kill further workers.
                self._clients.respond(mail, MailError("limit", text))
            else:
                text += ". The call is now a dead letter, and runs again if that is retried"
                self._clients.respond(mail, MailError("unknown", text))
                self._give_up(replace(mail, error=error), traceback="")

    def end_back_off(self, alarm: RetryAlarm) -> None:
        """Let a failed message run again."""
        retry = table.find(self._table, (alarm.actor, alarm.retry_id))
        assert retry is not None
        self._remove(retry)
        self._repeat(retry.id, retry.mail)

    def of_actor(self, actor: str) -> Iterator[Retry | DeadMail]:
        """Yield the failed mail of an actor, the oldest first."""
        return table.rows(self._table, (actor,), (actor, math.inf))

    def letters(self, class_name: str, first_id: int, last_id: int) -> Iterator[DeadMail]:
        """Yield the dead letters of a class with these ids, the oldest first."""
        for entry in table.rows(self._letters, (class_name, first_id), (class_name, last_id + 1)):
            letter = table.find(self._table, (entry.actor, entry.id))
            assert isinstance(letter, DeadMail)
            yield letter

    def remove_letter(self, letter: DeadMail, *, is_retried: bool) -> None:
        """Drop a dead letter, or give it all its attempts again."""
        self._remove(letter)
        if is_retried:
            self._repeat(letter.id, replace(letter.mail, failures=0, crashes=0))

    def delete_all(self, actor: str) -> bool:
        """Begin to remove the failed mail of a deleted actor; return whether it had any."""
        self._deleted[actor] = self._ledger.last_id
        return self._purge(actor) > 0

    def sweep(self) -> None:
        """Continue with the removals that `delete_all` has begun."""
        if self._deleted:
            self._purge(next(iter(self._deleted)))
            self._sweep.plan_now()

    def item_sizes(self) -> Iterator[int]:
        """Yield the sizes that this part counts for the quota."""
        return map(failed_bytes, table.rows(self._table, ()))

    def _give_up(self, mail: Mail, traceback: str) -> None:
        # A failure cannot be refused, and the tracebacks of small mails would multiply the state.
        if not self._ledger.quota.has_room(len(traceback)):
            traceback = ""
        mail = replace(mail, deadline=None, sender=None, unfit=())
        self._add(DeadMail(self._ledger.next_id(), mail, now(), traceback))

    def _repeat(self, failed_id: int, mail: Mail) -> None:
        """Put a mail that has failed at the end of its mailbox, unless its actor was deleted."""
        if mail.actor in self._deleted and failed_id <= self._deleted[mail.actor]:
            return
        kind = "message" if mail.kind == "call" else mail.kind
        self._mailboxes.deliver(replace(mail, kind=kind, ready_wall=now()))

    def _add(self, failed: Retry | DeadMail) -> None:
        actor = failed.mail.actor
        figures = self._ledger.classes[class_of(actor)]
        table.store(self._table, failed)
        self._ledger.quota.used_bytes += failed_bytes(failed)
        if isinstance(failed, Retry):
            figures.count_retrying(actor, 1)
            self._alarms.add(RetryAlarm(failed.due, actor, failed.id))
        else:
            figures.dead_letters += 1
            table.store(self._letters, _Letter(actor, failed.id))

    def _remove(self, failed: Retry | DeadMail) -> None:
        actor = failed.mail.actor
        figures = self._ledger.classes[class_of(actor)]
        table.remove(self._table, failed.key)
        self._ledger.quota.used_bytes -= failed_bytes(failed)
        if isinstance(failed, Retry):
            figures.count_retrying(actor, -1)
            self._alarms.cancel(RetryAlarm(failed.due, actor, failed.id))
        else:
            figures.dead_letters -= 1
            table.remove(self._letters, _Letter(actor, failed.id).key)

    def _purge(self, actor: str) -> int:
        """Remove a slice of the failed mail of a deleted actor, and return its number."""
        end = actor, self._deleted[actor] + 1
        found = list(islice(table.rows(self._table, (actor,), end), SLICE))
        for failed in found:
            self._remove(failed)
        if len(found) < SLICE:
            del self._deleted[actor]
        else:
            self._sweep.plan_now()
        return len(found)


def failed_bytes(failed: Retry | DeadMail) -> int:
    """Return the memory that a failed mail counts for the quota."""
    traceback_bytes = text_bytes(failed.traceback) if isinstance(failed, DeadMail) else 0
    return mail_bytes(failed.mail) + traceback_bytes
