"""`MailAdmission`: accepts or refuses each request of a client."""

from typing import Final

from liferaft.actors.mail import (
    SIZE_ADVICE,
    VOLUME_ADVICE,
    VOLUME_IS_FULL,
    Answer,
    Mail,
    MailError,
    MailRequest,
    Request,
    Response,
    Revised,
    Sender,
    Stored,
    Wait,
    Withdrawal,
    class_of,
)
from liferaft.actors.store.clients import BEHIND, Clients, StoredClient
from liferaft.actors.store.idempotency import KEY_BYTES_MAX, IdempotencyKeys, digest_of
from liferaft.actors.store.mailboxes import Mailboxes
from liferaft.actors.store.placement import Placement
from liferaft.actors.store.reports import Reports
from liferaft.actors.store.rows import Rows
from liferaft.actors.store.usage import CLASSES_MAX, Usage, mail_bytes
from liferaft.errors import QuotaExceeded
from liferaft.recipes.quota import MIB
from liferaft.replicated.object_api import monotonic, now
from liferaft.replicated.state.parts import StatePart

QUERY_BYTES_MAX: Final = 64 * MIB
"""The memory that the unfinished queries of one class may use. Queries have their own limit instead
of counting for the quota, because actors must stay readable when the quota is full."""
MAILBOX_MAX: Final = 10_000


class MailAdmission(StatePart):
    """Checks requests against the limits of the store, and passes on those that it accepts.

    Invariant: a refused request adds nothing to the store.
    """

    def __init__(
        self,
        usage: Usage,
        keys: IdempotencyKeys,
        clients: Clients,
        rows: Rows,
        mailboxes: Mailboxes,
        placement: Placement,
        reports: Reports,
    ) -> None:
        self._usage = usage
        self._keys = keys
        self._clients = clients
        self._rows = rows
        self._mailboxes = mailboxes
        self._placement = placement
        self._reports = reports

    def accept(self, client: StoredClient, batch: int, requests: list[Request]) -> list[Response]:
        """Handle requests, and respond to those that are refused or need no further work."""
        arrival = monotonic()
        arrival_wall = now()
        responses = []
        for request in requests:
            if not isinstance(request, MailRequest):
                answer = self._wait_or_withdraw(client, request)
            elif request.kind != "message" and self._clients.is_behind(client):
                answer = BEHIND
            else:
                mail = self._mail_of(request, client, batch, arrival, arrival_wall)
                if request.idempotency_key is None:
                    answer = self._add_mail(mail, key_bytes=0)
                else:
                    answer = self._add_once(mail, digest_of(mail.actor, request.idempotency_key))
            if answer is not None:
                responses.append(Response(request.number, answer))
        return responses

    def _wait_or_withdraw(self, client: StoredClient, request: Wait | Withdrawal) -> Answer | None:
        if isinstance(request, Withdrawal):
            self._clients.withdraw_wait(client, request)
            self._reports.withdraw(request.actor, client.call_id(request.batch, request.number))
            return None
        if self._rows.read(request.actor).revision != request.revision:
            return Revised()
        if self._clients.is_behind(client):
            return BEHIND
        return self._clients.add_wait(client, request)

    def _mail_of(
        self,
        request: MailRequest,
        client: StoredClient,
        batch: int,
        arrival: float,
        arrival_wall: float,
    ) -> Mail:
        sender = None
        deadline = None
        if request.kind != "message":
            sender = Sender(client.id, request.number)
            if request.time_left is not None:
                deadline = arrival + request.time_left
        return Mail(
            request.actor,
            request.kind,
            request.method,
            request.arguments,
            client.call_id(batch, request.number),
            self._usage.next_id(),
            arrival,
            arrival_wall,
            deadline,
            sender,
            request.trace,
            crashes=1 if request.has_crashed and request.kind == "query" else 0,
        )

    def _add_once(self, mail: Mail, digest: bytes) -> Answer | None:
        if digest in self._keys:
            return Stored(is_new=False)
        if refusal := self._add_mail(mail, KEY_BYTES_MAX):
            return refusal
        self._keys.add(digest)
        return None

    def _add_mail(self, mail: Mail, key_bytes: int) -> MailError | None:
        """Put a mail into its mailbox, or return an error if that would exceed a limit."""
        name = class_of(mail.actor)
        if name not in self._usage.classes and not self._usage.make_space_for([name]):
            text = f"there are {CLASSES_MAX} classes of actors. Nothing was executed"
            return MailError("limit", text)
        size_bytes = mail_bytes(mail)
        if mail.kind == "query":
            is_full = self._usage.stats(name).query_bytes >= QUERY_BYTES_MAX
        else:
            mailbox = self._mailboxes.of_actor(mail.actor)
            is_full = mailbox is not None and len(mailbox.mails) >= MAILBOX_MAX
            added_bytes = size_bytes + key_bytes
            advice = "delete actors or dead letters that you no longer need"
            try:
                self._usage.quota.check("ActorStore", added_bytes, advice)
            except QuotaExceeded as error:
                return MailError("quota", f"{error}. {SIZE_ADVICE}")
        if not self._usage.has_volume_for_mail(mail, size_bytes + key_bytes):
            text = f"{VOLUME_IS_FULL}, and too much mail waits. Nothing was stored or executed"
            return MailError("quota", f"{text}. Start the missing workers. {VOLUME_ADVICE}")
        if is_full:
            cause = self._placement.cause_of_delay(mail.actor)
            return MailError("overloaded", f"the mailbox is full. Nothing was executed: {cause}")
        self._mailboxes.deliver(mail, size_bytes)
        return None
