"""Duplicate detection and stored replies for received calls. Uses no I/O and no clock.

`IncomingSession` stores each reply until the client acknowledges it. A repeated call is answered
with the stored reply and not executed again. `IncomingSessions` has the sessions of all clients and
limits their memory. `Refusals` remembers refused calls, so that a delayed copy of one is not
executed.

A reply is *dropped* when it is acknowledged or memory is short. A session *expires* when the server
removes it.

Invariants: `acked_below` and `dropped_below` only grow. A call that was executed is never
executed again; if its reply had to be dropped to free memory, the client gets `OutcomeUnknown`.
"""

import enum
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Generic, NamedTuple, TypeVar

import msgspec

from liferaft.errors import Overloaded, SessionExpired
from liferaft.rpc.protocol.dispatch import RETRY_AFTER
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.system.durations import Duration, seconds_of

SESSION_KEPT_MIN: Final = 60.0
"""Seconds for which a server keeps a session after its last call, regardless of its limits."""
ExecutionT = TypeVar("ExecutionT")


class Action(enum.Enum):
    """The server's action for a call that arrived."""

    EXECUTE = enum.auto()
    WORKING = enum.auto()
    REPEAT = enum.auto()
    DROPPED = enum.auto()


EXECUTE: Final = Action.EXECUTE
WORKING: Final = Action.WORKING
REPEAT: Final = Action.REPEAT
DROPPED: Final = Action.DROPPED
# The aliases above exist for speed: in Python 3.11, looking up an enum member is as slow as a
# function call.


class ReplyBytes:
    """Total size of the stored replies of all sessions of one dispatcher."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class IncomingSession(Generic[ExecutionT]):
    """The server's half of a session: running calls, and replies that were not acknowledged yet.

    `running` maps the number of each running call to its execution, or to None until that starts.
    The dispatcher creates the execution objects. `total` is a counter of stored reply bytes that
    all sessions share.
    """

    def __init__(
        self, *, replies_max: int, reply_bytes_max: int, total: ReplyBytes | None = None
    ) -> None:
        self.acked_below = 1
        self.dropped_below = 1
        self.reply_bytes = 0
        self.active_at = 0.0
        # Whether the client has said that it will not use this server any more.
        self.has_left = False
        # How often the streams and references of the session were released.
        self.epoch = 0
        self._replies_max = replies_max
        self._reply_bytes_max = reply_bytes_max
        self._total = total or ReplyBytes()
        self._replies: dict[int, CallFrame] = {}
        self._held: dict[int, object] = {}
        self.running: Final[dict[int, ExecutionT | None]] = {}

    @property
    def is_running(self) -> bool:
        """Whether a call of this session is being executed."""
        return bool(self.running)

    @property
    def is_unused(self) -> bool:
        """Whether no call of this session was ever executed."""
        is_empty = not self.running and not self._replies
        return is_empty and self.acked_below == 1 and self.dropped_below == 1

    def receive(self, number: int, acked_below: int) -> Action:
        """Return what to do with call `number`. With EXECUTE, also record the call as running.

        REPEAT: send `reply(number)` again. DROPPED: the call may have been executed; its reply is
        gone, either because the client acknowledged it or because it was dropped to free memory.
        """
        if acked_below > self.acked_below:
            self.acknowledge(acked_below)
        if number < self.acked_below:
            return DROPPED
        if number in self.running:
            return WORKING
        if number in self._replies:
            return REPEAT
        if number < self.dropped_below:
            return DROPPED
        self.running[number] = None
        return EXECUTE

    def reply(self, number: int) -> CallFrame:
        """Return the stored reply of a call for which `receive` returned REPEAT."""
        return self._replies[number]

    def finish(self, number: int, reply: CallFrame, held: object = None) -> None:
        """Store the reply of a running call until it is acknowledged.

        The session keeps the object `held` from being garbage-collected until the reply is dropped.
        """
        self.running.pop(number, None)
        if number < self.acked_below:
            return
        replies = self._replies
        replies[number] = reply
        if held:
            self._held[number] = held
        size_bytes = len(reply)
        self._total.count += size_bytes
        self.reply_bytes = reply_bytes = self.reply_bytes + size_bytes
        if reply_bytes > self._reply_bytes_max or len(replies) > self._replies_max:
            self.drop_replies(reply_bytes // 2)

    def withdraw(self, number: int) -> None:
        """Remove a call that was refused. It was not executed, and the client may send it again."""
        self.running.pop(number, None)

    def acknowledge(self, acked_below: int) -> None:
        """Drop the stored replies to calls numbered below `acked_below`; the client has them."""
        first = self.acked_below
        if acked_below <= first:
            return
        self.acked_below = acked_below
        replies = self._replies
        held = self._held
        dropped_bytes = 0
        # The client could send a huge `acked_below`, so never iterate over more numbers than there
        # are stored replies.
        numbers: Iterable[int] = range(first, acked_below)
        if acked_below - first > len(replies):
            numbers = [number for number in replies if number < acked_below]
        for number in numbers:
            if number in replies:
                dropped_bytes += len(replies.pop(number))
                if held:
                    held.pop(number, None)
        self.reply_bytes -= dropped_bytes
        self._total.count -= dropped_bytes

    def drop_replies(self, reply_bytes_kept: int) -> None:
        """Drop the older half of the replies, and more if they still exceed `reply_bytes_kept`."""
        kept = len(self._replies) // 2
        for number in sorted(self._replies):
            if len(self._replies) <= kept and self.reply_bytes <= reply_bytes_kept:
                return
            dropped_bytes = len(self._replies.pop(number))
            self.reply_bytes -= dropped_bytes
            self._total.count -= dropped_bytes
            self._held.pop(number, None)
            self.dropped_below = max(self.dropped_below, number + 1)

    def expire(self) -> None:
        """Drop all replies, because the server removes the session."""
        self._total.count -= self.reply_bytes
        self.reply_bytes = 0
        self._replies.clear()
        self._held.clear()


class MemoryLimits(msgspec.Struct, frozen=True):
    """Memory limits for the sessions and calls of clients; in seconds and bytes.

    `executions_max` and `execution_bytes_max` limit all running calls, including those of clients
    that have disconnected. If no call is running, the next call is accepted even if it exceeds
    `execution_bytes_max`. `streams_max` limits the running calls that have streams. Each stream may
    buffer a full flow control window as long as all windows fit into `stream_bytes_max`. Streams
    that start after that get smaller windows. A `session_idle_max` below 60 is treated as 60.
    """

    sessions_max: int = 10_000
    session_idle_max: Duration = 600.0
    replies_max: int = 16_384
    session_reply_bytes_max: int = 16 * 1024 * 1024
    reply_bytes_max: int = 64 * 1024 * 1024
    executions_max: int = 16_384
    execution_bytes_max: int = 64 * 1024 * 1024
    streams_max: int = 256
    stream_bytes_max: int = 32 * 1024 * 1024


class IncomingSessions(Generic[ExecutionT]):
    """The sessions of all clients, by their ids of 16 bytes."""

    def __init__(self, memory: MemoryLimits) -> None:
        self.replies: Final = ReplyBytes()
        self._memory = memory
        self._sessions: dict[bytes, IncomingSession[ExecutionT]] = {}
        # `get(session_id)` returns the session or None. Every call needs this lookup, so `get` is
        # the dictionary's own method and not a slower wrapper.
        self.get: Final = self._sessions.get

    def __len__(self) -> int:
        """Return the number of sessions."""
        return len(self._sessions)

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the ids of the sessions."""
        return iter(self._sessions)

    def executions(self) -> Iterator[ExecutionT]:
        """Yield the running calls of all sessions."""
        for session in self._sessions.values():
            yield from (each for each in session.running.values() if each is not None)

    def admit(self, session_id: bytes, *, is_resumed: bool, now: float) -> None:
        """Open a session, or let a known one continue.

        Raises `SessionExpired` for a session that was open before and is unknown now, and
        `Overloaded` if the session limit is reached and no other session can expire.
        """
        known = self._sessions.get(session_id)
        if known is not None:
            known.active_at = now
            known.has_left = False
            return
        if is_resumed:
            raise SessionExpired("the session has expired: it was idle for too long")
        memory = self._memory
        if len(self._sessions) >= memory.sessions_max:
            self._expire_idle(now)
            self._expire_unused()
            if len(self._sessions) >= memory.sessions_max:
                raise Overloaded("the server has too many sessions", RETRY_AFTER)
        fresh = self._sessions[session_id] = IncomingSession[ExecutionT](
            replies_max=memory.replies_max,
            reply_bytes_max=memory.session_reply_bytes_max,
            total=self.replies,
        )
        fresh.active_at = now

    def may_come_back(self, session_id: bytes) -> bool:
        """Whether the session exists and its client has not sent a final `Goodbye`."""
        known = self._sessions.get(session_id)
        return known is not None and not known.has_left

    def is_missed(self, since: float) -> bool:
        """Whether any client was active since the time `since` and sent no final `Goodbye`."""
        sessions = self._sessions.values()
        return any(each.active_at >= since and not each.has_left for each in sessions)

    def drop_replies(self) -> None:
        """Drop replies until all sessions together are within their limit.

        Each round drops the older half of the replies of the session that stores the most bytes.
        """
        while self.replies.count > self._memory.reply_bytes_max:
            largest = max(self._sessions.values(), key=lambda each: each.reply_bytes)
            largest.drop_replies(largest.reply_bytes // 2)

    def _expire_idle(self, now: float) -> None:
        for session_id, session in list(self._sessions.items()):
            idle_max = max(seconds_of(self._memory.session_idle_max), SESSION_KEPT_MIN)
            is_idle = now - session.active_at > idle_max
            if is_idle and not session.is_running:
                self._sessions.pop(session_id).expire()

    def _expire_unused(self) -> None:
        """Let half of the sessions that never had a call expire, the longest idle ones first.

        This cannot cause a call to be executed twice. It prevents a client that opens thousands of
        sessions from locking other clients out.
        """
        unused = [each for each in self._sessions.items() if each[1].is_unused]
        unused.sort(key=lambda each: each[1].active_at)
        for session_id, _ in unused[: len(unused) // 2 + 1]:
            self._sessions.pop(session_id).expire()


REFUSAL_MEMORY: Final = 2.0
"""Seconds for which a refusal is remembered.

Duplicates of a frame are assumed to arrive within this time.
"""
REFUSALS_MAX: Final = 1_024
"""Maximum number of refusals remembered for one connection."""


class Refusals:
    """Remembers the refused calls of one connection, so that their duplicates are refused too.

    The refusal says that nothing was executed, but the network may still deliver a copy of the
    same frame. A deliberate retry by the client is not affected: its frame differs, or it arrives
    after `REFUSAL_MEMORY`. `clock` returns seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        # By the number and the hash of the frame: several copies of one call can be refused.
        self._refusals: OrderedDict[tuple[int, int], _Refusal] = OrderedDict()
        self._highest_number = 0

    def remember(self, number: int, frame: bytes, failure: bytes) -> None:
        """Remember that the call in this frame was refused with `failure`."""
        if len(self._refusals) >= REFUSALS_MAX:
            self._refusals.popitem(last=False)
        self._refusals[number, hash(frame)] = _Refusal(self._clock() + REFUSAL_MEMORY, failure)
        self._highest_number = max(self._highest_number, number)

    def answer_to(self, number: int, frame: bytes) -> bytes | None:
        """Return the answer to this frame if it was refused recently, otherwise None."""
        if number > self._highest_number:
            return None
        refusal = self._refusals.get((number, hash(frame)))
        if refusal is None or refusal.until <= self._clock():
            return None
        return refusal.failure


class _Refusal(NamedTuple):
    until: float
    failure: bytes
