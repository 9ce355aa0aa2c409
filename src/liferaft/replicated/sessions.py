"""The session table: stored replies, so that each command is executed exactly once.

Raft dissertation, section 6.3. The table is part of the replicated state. It changes only by
commands of the log and by log time, never by a wall clock, so all replicas have the same one.

- A repeated call gets the stored reply and is not executed again.
- A call whose reply the client has already acknowledged is an old duplicate, and is refused.
- Calls may arrive in any order, so a lower number alone does not make a call a repeat.
- All replies together have at most `REPLY_BYTES_MAX` bytes. Above that limit, replies are dropped,
  starting with the least recently used session. A repeated call whose reply was dropped gets
  `OutcomeUnknown`.
- A session that was idle for `SESSION_IDLE_MAX` of log time is removed when another one opens. If
  the table is full, the session that was idle for the longest time is removed. The calls of a
  removed session are not executed, and it is never opened again: the client begins a new one
  (`_session_expired` in `rpc/protocol/outgoing_connection.py`).
- A session is kept for at least `SESSION_KEPT_MIN` after its last call. If the table is full of
  such sessions, no new one can be opened.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from liferaft.rpc.protocol.incoming import SESSION_KEPT_MIN
from liferaft.rpc.transport.base import FRAME_BYTES_MAX

SESSION_IDLE_MAX: Final = 3600.0
"""Idle seconds until a session expires. This is long, because a new session costs a log entry."""

SESSIONS_MAX: Final = 100_000
"""The maximum number of sessions: 20 MB, at about 200 bytes for an idle session."""

REPLIES_MAX: Final = 4096
"""The maximum number of unacknowledged replies of a session. It is higher than the number of calls
that a client may have in flight."""


REPLY_BYTES_MAX: Final = FRAME_BYTES_MAX
"""The maximum total size of the stored replies of all sessions. The limit is large enough for any
single reply. Stored replies take space on every node and in every snapshot, and a client needs a
stored reply only if the original reply was lost."""

DROPPED: Final = b""
"""Replaces a reply that was dropped to save space, and records that the call was executed."""


class ClientSession(msgspec.Struct):
    """The state of one client session.

    `last_active` is in seconds of log time. `replies` maps call numbers to replies; no number is
    below `acked_below`.
    """

    last_active: float
    acked_below: int = 1
    replies: dict[int, bytes] = msgspec.field(default_factory=dict)

    @property
    def reply_bytes(self) -> int:
        """The total size of this session's stored replies."""
        return sum(map(len, self.replies.values()))


class SessionTable:
    """All client sessions, ordered from least recently used to most recently used."""

    def __init__(self) -> None:
        self._sessions: dict[bytes, ClientSession] = {}
        self._reply_bytes = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def get(self, session_id: bytes) -> ClientSession | None:
        """Return a session without changing it, None if it is unknown or was removed."""
        return self._sessions.get(session_id)

    def touch(self, session_id: bytes, log_time: float) -> ClientSession | None:
        """Return a session and mark it as active."""
        session = self._sessions.pop(session_id, None)
        if session is not None:
            session.last_active = log_time
            self._sessions[session_id] = session
        return session

    def open(self, session_id: bytes, log_time: float) -> bool:
        """Open a session if it does not exist yet; return False if the table is full."""
        if self.touch(session_id, log_time) is not None:
            return True
        self._expire_idle(log_time)
        if len(self._sessions) >= SESSIONS_MAX:
            return False
        self._sessions[session_id] = ClientSession(log_time)
        return True

    def acknowledge(self, session: ClientSession, acked_below: int) -> None:
        """Remove the replies of a session below `acked_below`, which never decreases."""
        if acked_below <= session.acked_below:
            return
        replies = session.replies
        numbers: Iterable[int] = range(session.acked_below, acked_below)
        if acked_below - session.acked_below > REPLIES_MAX:
            # The client chooses `acked_below`, so the range could be huge.
            numbers = filter(acked_below.__gt__, list(replies))
        for number in numbers:
            self._reply_bytes -= len(replies.pop(number, DROPPED))
        session.acked_below = acked_below

    def keep_reply(self, session: ClientSession, number: int, reply: bytes) -> None:
        """Store the reply to an executed call, and drop old replies if there are too many."""
        session.replies[number] = reply
        self._reply_bytes += len(reply)
        if self._reply_bytes > REPLY_BYTES_MAX:
            self._drop_replies(session, number)

    def state(self) -> dict[bytes, ClientSession]:
        """Return all sessions for a digest or a snapshot. Do not change them."""
        return self._sessions

    def replace(self, sessions: dict[bytes, ClientSession]) -> None:
        """Replace all sessions by the decoded result of `state`, in the same order."""
        self._sessions = sessions
        self._reply_bytes = sum(session.reply_bytes for session in sessions.values())

    def _expire_idle(self, log_time: float) -> None:
        while self._sessions:
            oldest_id, oldest = next(iter(self._sessions.items()))
            is_full = len(self._sessions) >= SESSIONS_MAX
            idle_max = SESSION_KEPT_MIN if is_full else SESSION_IDLE_MAX
            if log_time - oldest.last_active <= idle_max:
                return
            del self._sessions[oldest_id]
            self._reply_bytes -= oldest.reply_bytes

    def _drop_replies(self, newest: ClientSession, newest_number: int) -> None:
        """Drop old replies to free space, but keep the newest reply.

        The old replies that remain fill at most half of the space not used by the newest reply.

        Freeing this much keeps the method from running often: each run may scan all sessions.
        """
        newest_bytes = len(newest.replies[newest_number])
        target_bytes = (REPLY_BYTES_MAX + newest_bytes) // 2
        for session in self._sessions.values():
            for number, reply in session.replies.items():
                if self._reply_bytes <= target_bytes:
                    return
                if session is not newest or number != newest_number:
                    session.replies[number] = DROPPED
                    self._reply_bytes -= len(reply)
