"""`MailAdmission`: accepts or refuses each request of a client, and remembers idempotency keys."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from msgspec import Struct

from liferaft.actors.mail import (
    Answer,
    Mail,
    MailError,
    MailRequest,
    Request,
    Revised,
    Sender,
    Stored,
    Wait,
    Withdrawal,
    class_of,
)
from liferaft.actors.store.clients import Clients, StoredClient
from liferaft.actors.store.ledger import CLASSES_MAX, Ledger, mail_bytes
from liferaft.actors.store.mailboxes import Mailboxes
from liferaft.actors.store.placement import Placement
from liferaft.actors.store.reports import Reports
from liferaft.actors.store.rows import Rows
from liferaft.actors.store.sweep import SLICE, Sweep, due_after
from liferaft.errors import QuotaExceeded
from liferaft.recipes import table
from liferaft.recipes.quota import MIB, text_bytes
from liferaft.replicated.object_api import monotonic, now
from liferaft.replicated.state.parts import StatePart

QUERY_BYTES_MAX: Final = 64 * MIB
"""The queries of one class. They have their own limit, because a full quota admits them."""
MAILBOX_MAX: Final = 10_000
KEY_SECONDS: Final = 24 * 3600.0

_KEY_BYTES: Final = 450
"""The memory of an idempotency key besides its texts."""


class _Key(Struct, frozen=True, gc=False, array_like=True):
    """An actor, and the idempotency key of one of its messages."""

    key: tuple[str, str]


class _KeyEnd(Struct, frozen=True, gc=False, array_like=True):
    """The log time at which a `_Key` expires, and then the two parts of that key."""

    key: tuple[float, str, str]


class MailAdmission(StatePart):
    """Invariant: a refused request adds nothing, and each key has one entry in `_key_ends`."""

    def __init__(
        self,
        ledger: Ledger,
        sweep: Sweep,
        clients: Clients,
        rows: Rows,
        mailboxes: Mailboxes,
        placement: Placement,
        reports: Reports,
    ) -> None:
        self._ledger = ledger
        self._sweep = sweep
        self._clients = clients
        self._rows = rows
        self._mailboxes = mailboxes
        self._placement = placement
        self._reports = reports
        self._keys: table.Table[_Key] = []
        self._key_ends: table.Table[_KeyEnd] = []

    def accept(self, client: StoredClient, request: Request) -> Answer | None:
        """Handle a request. Return an answer if it is refused, or needs no further work."""
        call_id = f"{client.id:x}-{request.number}"
        match request:
            case MailRequest():
                mail = _mail_of(request, client.id, call_id)
                if request.idempotency_key is None:
                    return self._add_mail(mail, key_bytes=0)
                return self._add_once(mail, request.idempotency_key)
            case Wait():
                if self._rows.read(request.actor).revision != request.revision:
                    return Revised()
                return self._clients.add_wait(client, request)
            case Withdrawal():
                self._clients.withdraw_wait(client, request)
                self._reports.withdraw(request.actor, call_id)
                return None

    def sweep(self) -> None:
        """Forget a slice of the expired idempotency keys."""
        for end in list(islice(table.rows(self._key_ends, ()), SLICE)):
            due, actor, idempotency_key = end.key
            if due <= monotonic():
                table.remove(self._key_ends, end.key)
                table.remove(self._keys, (actor, idempotency_key))
                self._ledger.quota.used_bytes -= _key_bytes(actor, idempotency_key)
        if first := next(table.rows(self._key_ends, ()), None):
            due, _, _ = first.key
            self._sweep.plan(due)

    def item_sizes(self) -> Iterator[int]:
        """Yield the sizes that this part counts for the quota."""
        return (_key_bytes(*each.key) for each in table.rows(self._keys, ()))

    def _add_once(self, mail: Mail, idempotency_key: str) -> Answer | None:
        key = mail.actor, idempotency_key
        if table.find(self._keys, key):
            return Stored(is_new=False)
        key_bytes = _key_bytes(*key)
        if refusal := self._add_mail(mail, key_bytes):
            return refusal
        due = due_after(KEY_SECONDS)
        self._ledger.quota.used_bytes += key_bytes
        table.store(self._keys, _Key(key))
        table.store(self._key_ends, _KeyEnd((due, *key)))
        self._sweep.plan(due)
        return None

    def _add_mail(self, mail: Mail, key_bytes: int) -> MailError | None:
        """Deliver a mail, or return the limit that forbids it."""
        name = class_of(mail.actor)
        if name not in self._ledger.classes and not self._ledger.make_room_for([name]):
            text = f"there are {CLASSES_MAX} classes of actors. Nothing was executed"
            return MailError("limit", text)
        if mail.kind == "query":
            is_full = self._ledger.figures(name).query_bytes >= QUERY_BYTES_MAX
        else:
            mailbox = self._mailboxes.of_actor(mail.actor)
            is_full = mailbox is not None and len(mailbox.mails) >= MAILBOX_MAX
            added_bytes = mail_bytes(mail) + key_bytes
            try:
                self._ledger.quota.check("ActorStore", added_bytes, "delete actors or dead letters")
            except QuotaExceeded as error:
                return MailError("quota", str(error))
        if is_full:
            cause = self._placement.cause_of_delay(mail.actor)
            return MailError("overloaded", f"the mailbox is full. Nothing was executed: {cause}")
        self._mailboxes.deliver(mail)
        return None


def _mail_of(request: MailRequest, client_id: int, call_id: str) -> Mail:
    sender = None
    deadline = None
    if request.kind != "message":
        sender = Sender(client_id, request.number)
        if request.time_left is not None:
            deadline = monotonic() + request.time_left
    return Mail(
        request.actor,
        request.kind,
        request.method,
        request.arguments,
        call_id,
        now(),
        deadline,
        sender,
    )


def _key_bytes(actor: str, idempotency_key: str) -> int:
    return _KEY_BYTES + 2 * text_bytes(actor, idempotency_key)
