"""`Mailboxes`: the mail that waits or runs, and the lines in which mailboxes wait for a worker.

An actor has one mailbox for its calls and messages. Each query has a mailbox of its own, and so
waits for no other mail. A timer stays in its actor's row until it has run, so that a command can
still cancel it. While it is due, it counts as a mail of the actor's mailbox.

All mailboxes of a *line* need the same kind of worker, so one that no worker can take blocks no
other. The lines are served in rotation, so calls do not wait behind many messages or timers.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from liferaft.actors.mail import BATCH_BYTES_MAX, BATCH_ITEMS_MAX, Mail, MailKind, class_of
from liferaft.actors.store.alarms import Alarms
from liferaft.actors.store.ledger import Ledger, mail_bytes
from liferaft.actors.store.rows import Row, Rows, Timer, in_order
from liferaft.replicated.object_api import monotonic
from liferaft.replicated.state.parts import StatePart

SUSPECT_CRASHES: Final = 2
"""A mail with this many crashes is a *suspect*, and a worker holds at most one. The first crash
proves little, because it counts for all mails of its worker."""


class MailboxKey(Struct, frozen=True, gc=False, array_like=True):
    """Names the mailbox of an actor's commands, or that of the query with this call id."""

    actor: str
    query_id: str | None = None


class Line(Struct, frozen=True, gc=False, array_like=True):
    """The properties of a mailbox and its next mail that decide which workers can take it."""

    class_name: str
    kind: MailKind
    version: int
    unfit: tuple[str, ...]
    is_suspect: bool


class Mailbox(Struct, gc=False, array_like=True):
    """Mails by their call ids, in order. `turn` is the number of the turn that holds them."""

    key: MailboxKey
    class_name: str
    # These two repeat the actor's row, so that a call needs fewer searches. A query has no timers.
    version: int
    has_timers: bool
    mails: dict[str, Mail] = {}
    size_bytes: int = 0
    line: Line | None = None
    turn: int | None = None
    # If this is set, timers with a greater id run after the next mail.
    last_timer: int | None = None


class Mailboxes(StatePart):
    """Invariant: a mailbox is either in a turn, or in one line with a mail or a due timer.

    `lines` has the order of the rotation, and for each mailbox the wall time when it became ready.
    No line is empty.
    """

    def __init__(self, ledger: Ledger, alarms: Alarms, rows: Rows) -> None:
        self._ledger = ledger
        self._alarms = alarms
        self._rows = rows
        self.by_key: dict[MailboxKey, Mailbox] = {}
        self.lines: dict[Line, dict[MailboxKey, float]] = {}

    def of_actor(self, actor: str) -> Mailbox | None:
        """Return the mailbox for an actor's commands, if it has one."""
        return self.by_key.get(MailboxKey(actor))

    def deliver(self, mail: Mail) -> None:
        """Put a mail at the end of its mailbox."""
        key = MailboxKey(mail.actor, mail.call_id if mail.kind == "query" else None)
        mailbox = self.by_key.get(key) or self._create(key)
        if mail.call_id in mailbox.mails:
            return  # A faulty client has used a number twice.
        mailbox.mails[mail.call_id] = mail
        self._count(mailbox, mail, 1)
        if mailbox.turn is None and mailbox.line is None:
            self._line_up(mailbox)

    def note_due_timer(self, actor: str) -> None:
        """Let an actor wait for a worker, because its first timer is due."""
        mailbox = self.of_actor(actor) or self._create(MailboxKey(actor))
        if mailbox.turn is None:
            self._line_up(mailbox)

    def read(self, mailbox: Mailbox, call_id: str) -> Mail:
        """Return a mail of a mailbox, or a timer of its actor."""
        return mailbox.mails.get(call_id) or self._timer(mailbox, call_id).mail

    def rewrite(self, mailbox: Mailbox, mail: Mail) -> None:
        """Replace a mail or a timer of a turn by a changed copy of the same size."""
        if mail.call_id in mailbox.mails:
            mailbox.mails[mail.call_id] = mail
        else:
            self.put_timer(replace(self._timer(mailbox, mail.call_id), mail=mail))

    def take(self, mailbox: Mailbox, call_id: str) -> Mail:
        """Remove a mail or a timer, and return it."""
        if mail := mailbox.mails.pop(call_id, None):
            mailbox.last_timer = None
            self._count(mailbox, mail, -1)
        else:
            mail = self._timer(mailbox, call_id).mail
            self._replace_timer(mail, [])
        if mailbox.turn is None:
            self._line_up(mailbox)
        return mail

    def empty(self, mailbox: Mailbox) -> None:
        """Remove all mails of an actor's mailbox."""
        self._ledger.classes[mailbox.class_name].mails -= len(mailbox.mails)
        self._ledger.quota.used_bytes -= mailbox.size_bytes
        mailbox.mails = {}
        mailbox.size_bytes = 0
        mailbox.last_timer = None
        if mailbox.turn is None:
            self._line_up(mailbox)

    def put_timer(self, timer: Timer) -> None:
        """Add a timer to its actor, in the place of one with the same call id."""
        self._replace_timer(timer.mail, [timer])

    def write_row(self, old: Row, new: Row) -> None:
        """Replace the row of an actor, and the copies in its mailbox."""
        self._rows.write(old, new)
        if mailbox := self.by_key.get(MailboxKey(new.key)):
            mailbox.version = new.version
            mailbox.has_timers = bool(new.timers)

    def confirm_line(self, mailbox: Mailbox, line: Line) -> bool:
        """Return whether a mailbox still belongs in its line, and otherwise move it."""
        # While the mailbox waited, a timer may have become due, or the actor was migrated.
        if line.kind == "query":
            mailbox.version = self._rows.read(mailbox.key.actor).version
        if not mailbox.has_timers and mailbox.version == line.version:
            return True
        self._line_up(mailbox)
        return mailbox.line == line

    def begin_turn(self, mailbox: Mailbox, number: int) -> list[str]:
        """Move a mailbox from its line into a turn, and return the call ids for that turn."""
        self._leave_line(mailbox)
        mailbox.turn = number
        timer = self._overdue_timer(mailbox)
        if timer is None:
            return _next_call_ids(mailbox)
        if mailbox.mails and mailbox.last_timer is None:
            # Otherwise a timer that sets itself again would keep the mail from ever running.
            mailbox.last_timer = self._ledger.last_id
        return [timer.call_id]

    def end_turn(self, mailbox: Mailbox) -> None:
        """Put a mailbox back into a line, or remove it if it has nothing to run."""
        mailbox.turn = None
        self._line_up(mailbox)

    def item_sizes(self) -> Iterator[int]:
        """Yield the sizes that this part counts for the quota."""
        for mailbox in self.by_key.values():
            yield from map(mail_bytes, mailbox.mails.values())

    def _create(self, key: MailboxKey) -> Mailbox:
        row = self._rows.read(key.actor)
        has_timers = key.query_id is None and bool(row.timers)
        mailbox = Mailbox(key, class_of(key.actor), row.version, has_timers)
        self.by_key[key] = mailbox
        return mailbox

    def _count(self, mailbox: Mailbox, mail: Mail, sign: int) -> None:
        figures = self._ledger.figures(mailbox.class_name)
        added_bytes = sign * mail_bytes(mail)
        figures.mails += sign
        mailbox.size_bytes += added_bytes
        self._ledger.quota.used_bytes += added_bytes
        if mail.kind == "query":
            figures.query_bytes += added_bytes

    def _timer(self, mailbox: Mailbox, call_id: str) -> Timer:
        timers = self._rows.read(mailbox.key.actor).timers
        return next(each for each in timers if each.mail.call_id == call_id)

    def _replace_timer(self, old: Mail, new: list[Timer]) -> None:
        row = self._rows.read(old.actor)
        others = [each for each in row.timers if each.mail.call_id != old.call_id]
        self.write_row(row, replace(row, timers=in_order(others + new)))

    def _overdue_timer(self, mailbox: Mailbox) -> Mail | None:
        """Return the timer that runs before the next mail, if there is one."""
        if mailbox.has_timers:
            for timer in self._rows.read(mailbox.key.actor).timers:
                if timer.due > monotonic():
                    break
                if mailbox.last_timer is None or timer.id <= mailbox.last_timer:
                    return timer.mail
        return None

    def _line_up(self, mailbox: Mailbox) -> None:
        """Put a mailbox without a turn into the line for its next mail, or remove it."""
        mail = self._overdue_timer(mailbox) or next(iter(mailbox.mails.values()), None)
        if mail is None:
            self._leave_line(mailbox)
            del self.by_key[mailbox.key]
            return
        is_suspect = mail.crashes >= SUSPECT_CRASHES
        line = Line(mailbox.class_name, mail.kind, mailbox.version, mail.unfit, is_suspect)
        if line != mailbox.line:
            self._leave_line(mailbox)
            self.lines.setdefault(line, {})[mailbox.key] = mail.ready_wall
            mailbox.line = line

    def _leave_line(self, mailbox: Mailbox) -> None:
        line = mailbox.line
        if line is None:
            return
        waiting = self.lines.pop(line)
        del waiting[mailbox.key]
        if waiting:
            self.lines[line] = waiting  # It is now the last of the rotation.
        mailbox.line = None
        if line.kind == "timer":
            self._alarms.release(line.class_name)


def _next_call_ids(mailbox: Mailbox) -> list[str]:
    """Return the mails for a turn. One that has crashed runs alone, to find out which is guilty."""
    call_ids: list[str] = []
    size_bytes = 0
    for mail in islice(mailbox.mails.values(), BATCH_ITEMS_MAX):
        if mail.crashes or size_bytes >= BATCH_BYTES_MAX:
            return call_ids or [mail.call_id]
        call_ids.append(mail.call_id)
        size_bytes += len(mail.arguments)
    return call_ids
