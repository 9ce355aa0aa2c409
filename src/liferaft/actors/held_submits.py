"""`HeldSubmits`: the leader sends the answer of a quick call with the reply to its `submit`.

That saves the client a poll of `answers`. A client asks for it by marking a `submit` as a poll. If
the store accepts the batch without any response, the leader holds that empty reply briefly, and
replaces it by the result of `answers`. The client can tell the two results apart: a refusal is a
`MailError`, and the leader sends no answers that begin with one.

The `submit` is committed before its reply is held, and the store keeps each answer until a later
`submit` confirms it. So the leader may send the empty reply at any time, and either reply may be
lost. A resent `submit` gets the empty reply from its session, and the client then polls.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec import Raw, Struct, ValidationError, msgpack

from liferaft.actors.mail import MailError
from liferaft.actors.store import ActorStore
from liferaft.actors.store.details import without_traceback
from liferaft.actors.store.direct import DirectReader
from liferaft.cluster.engine.driver import TIMER_RESOLUTION
from liferaft.errors import NotYet
from liferaft.recipes.errors import Lost
from liferaft.replicated.serving.leader_part import PartHost
from liferaft.replicated.serving.waiting import CALL_BYTES_MAX
from liferaft.rpc.protocol.dispatch import Request, sees_details
from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.frames import Reply, is_poll

HOLD_SECONDS: Final = 0.1
"""The time from the arrival of a `submit` until its hold ends.

It is less than `liveness.SILENCE_MIN`, after which the client would doubt the node. If the commit
alone takes longer, the reply is not held at all.
"""
ANSWER_BYTES_MAX: Final = 64 * 1024
"""Larger answers are left to a poll, because the node encodes those of polls in time slices."""

_NO_RESPONSES: Final = Raw(msgpack.encode([]))
# The arguments of `submit`. The requests stay encoded.
_arguments: Final = msgpack.Decoder(tuple[int, int, int, Raw])


class _Marked(Struct):
    """A `submit` whose reply may be held until the loop time `end`."""

    request: Request
    end: float


class _Held(Struct):
    """The empty reply to a committed `submit`, and the arguments for `answers`."""

    reply: bytes
    client_id: int
    received: int


class HeldSubmits:
    """The `ReplyHolder` of an `ActorStore`.

    Invariant: `_marked` has each session whose last call is a marked `submit` that is younger than
    `HOLD_SECONDS` and was not released, the oldest first. `_held` has a subset of these sessions.
    """

    def __init__(
        self, host: PartHost, store: ActorStore, reader: Callable[[], DirectReader]
    ) -> None:
        self._host = host
        self._store = store
        self._reader = reader
        self._codec = host.hosted.interface.methods["submit"].result
        self._loop = asyncio.get_running_loop()
        self._marked: dict[bytes, _Marked] = {}
        self._held: dict[bytes, _Held] = {}
        self._timer: asyncio.TimerHandle | None = None
        # The client must find the next leader without delay.
        host.driver.role_listeners.append(lambda _: self._release_all())

    def note_call(self, request: Request) -> None:
        """See `ReplyHolder`."""
        if request.session in self._marked:
            # The client has resent its `submit`, or polls because its next one waits for the reply.
            self._release(request.session)
        call = request.call
        if call.method == "submit" and is_poll(call) and len(request.frame) <= CALL_BYTES_MAX:
            end = self._loop.time() + HOLD_SECONDS
            self._marked[request.session] = _Marked(request, end)
            self._timer = self._timer or self._loop.call_at(end, self._release_late)

    def hold(self, request: Request, reply: bytes) -> bool:
        """See `ReplyHolder`."""
        marked = self._marked.get(request.session)
        if marked is None or marked.request is not request:
            return False
        if reply != encode(Reply(request.call.number, _NO_RESPONSES)):
            return False  # The store has refused the batch, or a request in it.
        try:
            client_id, _, received, _ = _arguments.decode(request.call.arguments)
        except ValidationError:
            return False  # The arguments have names, which liferaft's clients do not send.
        self._held[request.session] = _Held(reply, client_id, received)
        return True

    def release_ready(self) -> None:
        """See `ReplyHolder`."""
        if not self._held or not self._host.is_serving:
            return
        clients = self._reader().clients.by_id
        with self._host.reading():
            for session, held in list(self._held.items()):
                client = clients.get(held.client_id)
                if client is None or client.unread_bytes > ANSWER_BYTES_MAX:
                    self._release(session)
                elif client.unread:
                    self._add_answers(held, self._marked[session].request)
                    self._release(session)

    def _add_answers(self, held: _Held, request: Request) -> None:
        try:
            answers = self._store.answers(held.client_id, held.received)
        except (Lost, NotYet):
            return
        if isinstance(answers[0].answer, MailError):
            return  # The client would take it for a refusal, and not count it as received.
        if not sees_details(request.roles):
            answers = list(map(without_traceback, answers))
        held.reply = encode(Reply(request.call.number, self._codec.pack(answers)))

    def _release(self, session: bytes) -> None:
        request = self._marked.pop(session).request
        if held := self._held.pop(session, None):
            request.answer_or_drop(held.reply)

    def _release_late(self) -> None:
        self._timer = None
        now = self._loop.time() + TIMER_RESOLUTION
        for session, marked in list(self._marked.items()):
            if marked.end > now:
                self._timer = self._loop.call_at(marked.end, self._release_late)
                return
            self._release(session)

    def _release_all(self) -> None:
        for session in list(self._marked):
            self._release(session)
