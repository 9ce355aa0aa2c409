"""`Clients`: the clients of the store, with their unread answers and their waits for a change."""

from itertools import islice
from typing import Final

from msgspec import Struct

from liferaft.actors.mail import (
    MAIL_BYTES,
    Answer,
    Mail,
    MailError,
    Response,
    Revised,
    Wait,
    Withdrawal,
    answer_bytes,
)
from liferaft.actors.store.leases import HolderLease, new_lease, public_name
from liferaft.actors.store.sweep import SLICE, Sweep
from liferaft.actors.store.usage import Usage
from liferaft.recipes.errors import Lost
from liferaft.recipes.quota import MIB
from liferaft.replicated.object_api import changed
from liferaft.replicated.state.parts import StatePart

CLIENTS_MAX: Final = 10_000
WAITS_MAX: Final = 100_000
"""The number of actors that one client can watch for changes at the same time."""
UNREAD_BYTES_MAX: Final = 32 * MIB
"""The memory that the unread responses of one client may use. Responses and waits do not count for
the quota. Otherwise one client could fill the quota, and the commands of all others would fail."""

_RESPONSE_BYTES: Final = 200
"""The memory of a response besides its contents."""

_SMALL_BYTES: Final = MAIL_BYTES - _RESPONSE_BYTES
"""An answer up to this size needs no more memory than the mail that it replaces. So it is kept even
if its client has too many unread responses."""

_UNREAD: Final = (
    "this client has too many unread replies. Make fewer calls at once, and do not block its event"
    " loop"
)
BEHIND: Final = MailError("overloaded", f"{_UNREAD}. Nothing was changed")


class StoredClient(Struct, gc=False):
    """The store's record of a client.

    `batch` is the number of the client's last `submit`, and `batch_responses` the result of that
    call. `received` counts the responses that the client has confirmed, and `unread` has the later
    ones. `waits` maps each actor that the client watches to the request number of its `Wait`.
    """

    id: int
    name: str
    lease: HolderLease
    batch: int = 0
    batch_responses: list[Response] = []
    received: int = 0
    unread: list[Response] = []
    unread_bytes: int = 0
    waits: dict[str, int] = {}

    def call_id(self, batch: int, number: int) -> str:
        """Return the call id of a request. It is unique, because batch numbers only increase."""
        return f"{self.name}-{batch}-{number}"


class Clients(StatePart):
    """Keeps each response until its client has confirmed it, or has lost its lease.

    Invariant: `_waiting` lists a client for an actor exactly if the client's `waits` has the actor.
    """

    def __init__(self, usage: Usage, sweep: Sweep) -> None:
        self._usage = usage
        self._sweep = sweep
        self.by_id: dict[int, StoredClient] = {}
        self._waiting: dict[str, dict[int, None]] = {}
        # The changed actors whose waits are not all answered yet.
        self._revised: dict[str, None] = {}

    def add(self, client_id: int) -> None:
        """Add a client with a new lease."""
        self.by_id[client_id] = StoredClient(client_id, public_name(client_id), new_lease())

    def require_live(self, client_id: int) -> StoredClient:
        """Return a client; raises `Lost` if its lease has ended."""
        client = self.by_id.get(client_id)
        if client is None or client.lease.has_ended:
            raise Lost("the lease has ended")
        return client

    def expire(self, client_id: int) -> bool:
        """End a client's lease, and remove a slice of its data. Return whether all is removed."""
        client = self.by_id[client_id]
        client.lease.has_ended = True
        changed(client_id)
        for actor in list(islice(client.waits, 8 * SLICE)):
            self._remove_wait(client_id, actor)
        self._forget_responses(client, min(len(client.unread), 8 * SLICE))
        if client.waits or client.unread:
            return False
        del self.by_id[client_id]
        return True

    def is_behind(self, client: StoredClient) -> bool:
        """Return whether a client has to read its responses before it gets more."""
        return client.unread_bytes >= min(UNREAD_BYTES_MAX, 2 * self._usage.mail_headroom_bytes())

    def confirm(self, client: StoredClient, received: int) -> None:
        """Forget the first `received` responses of a client."""
        self._forget_responses(client, received - client.received)

    def note_batch(self, client: StoredClient, batch: int, responses: list[Response]) -> None:
        """Keep the result of a `submit`, to return it again if the client retries the call."""
        client.batch = batch
        client.batch_responses = responses

    def respond(self, mail: Mail, answer: Answer, revision: int | None = None) -> None:
        """Answer a mail, if a client waits for it."""
        if mail.sender is None or (client := self.by_id.get(mail.sender.client)) is None:
            return
        if self.is_behind(client) and answer_bytes(answer) > _SMALL_BYTES:
            if mail.kind == "query":
                answer = BEHIND
            else:
                answer = MailError(
                    "unknown", f"the method has run, but its reply was dropped: {_UNREAD}"
                )
        self._add_response(client, Response(mail.sender.number, answer, revision))

    def add_wait(self, client: StoredClient, wait: Wait) -> MailError | None:
        """Let a client wait for the next change of an actor, or return why it cannot."""
        if wait.actor in client.waits:
            # The client still has a wait for an earlier revision, which the sweep has not yet
            # answered. Answer that wait now, because the new one replaces it.
            self._add_response(client, Response(client.waits[wait.actor], Revised()))
        elif len(client.waits) >= WAITS_MAX:
            return MailError("limit", f"one client can wait for at most {WAITS_MAX:,} actors")
        else:
            self._waiting.setdefault(wait.actor, {})[client.id] = None
        client.waits[wait.actor] = wait.number
        return None

    def withdraw_wait(self, client: StoredClient, withdrawal: Withdrawal) -> None:
        """Remove the wait with the withdrawal's number, if there is one."""
        if client.waits.get(withdrawal.actor) == withdrawal.number:
            self._remove_wait(client.id, withdrawal.actor)

    def wake(self, actor: str) -> None:
        """Answer the waits for an actor that has changed: a few now, and the others in a sweep."""
        if actor in self._waiting:
            self._answer_waits(actor, SLICE // 16)  # One commit can change hundreds of actors.

    def sweep(self) -> None:
        """Answer a slice of the waits that `wake` has left unanswered."""
        count = 16 * SLICE
        while self._revised and count > 0:
            actor = next(iter(self._revised))
            del self._revised[actor]
            # This may also answer a wait that was added after the change. That is harmless: its
            # client only runs its query once more.
            count -= 1 + self._answer_waits(actor, count)
        if self._revised:
            self._sweep.plan_now()

    def _add_response(self, client: StoredClient, response: Response) -> None:
        client.unread.append(response)
        client.unread_bytes += response_bytes(response)
        changed(client.id)

    def _forget_responses(self, client: StoredClient, count: int) -> None:
        if count == len(client.unread):
            client.unread_bytes = 0
        else:
            client.unread_bytes -= sum(map(response_bytes, client.unread[:count]))
        del client.unread[:count]
        client.received += count

    def _answer_waits(self, actor: str, count: int) -> int:
        """Answer up to `count` waits for an actor, and return their number."""
        client_ids = list(islice(self._waiting.get(actor, ()), count))
        for client_id in client_ids:
            number = self._remove_wait(client_id, actor)
            self._add_response(self.by_id[client_id], Response(number, Revised()))
        if actor in self._waiting:
            self._revised[actor] = None
            self._sweep.plan_now()
        return len(client_ids)

    def _remove_wait(self, client_id: int, actor: str) -> int:
        """Remove a client's wait for an actor, and return the request number of that wait."""
        del self._waiting[actor][client_id]
        if not self._waiting[actor]:
            del self._waiting[actor]
        return self.by_id[client_id].waits.pop(actor)


def response_bytes(response: Response) -> int:
    """Return the memory of a response."""
    return _RESPONSE_BYTES + answer_bytes(response.answer)
