"""Pacing: a busy leader sends fewer, larger messages to the followers that a quorum does not need.

Each message with entries costs the leader a send and a reply, and the follower a disk sync. But a
commit waits only for the fastest quorum. So the leader sends each batch at once to the followers
of the latest quorum. The other followers are *spare*: they get one message per `pacing_interval`,
with all entries since the previous message. The heartbeats that confirm reads are paced in the same
way. Moraru et al. call a similar technique "thrifty" (Egalitarian Paxos, SOSP 2013).

Pacing only delays messages, as a network may, so it cannot affect safety. If a follower of the
quorum fails or becomes slow, a commit is delayed by at most one interval. A spare follower then
answers first, and is no longer spare.

When the leader has something to send and no *window* is open, it sends to all followers and opens a
window of `pacing_interval` seconds. Spare followers get later messages when the window closes. The
leader delays messages only if the previous window closed less than `pacing_interval` ago, and a
quorum answered during it. Otherwise the delay would save few messages. `replication._try_delay`
and the callers of `Pacing.suspend` have further cases without a delay.
"""

from math import inf
from typing import Final

from liferaft.raft.config import RaftConfig
from liferaft.raft.types import NodeId

IGNORE_READS_AFTER_COMMIT: Final = 0.1
"""For this many seconds after a commit, pacing ignores the answers to reads. A follower with a
slow disk answers heartbeats quickly, so reads could choose a quorum that is slow for commands."""


class Pacing:
    """Decides which followers wait for their messages. Times are in seconds."""

    def __init__(self) -> None:
        self.spare: list[NodeId] = []
        """The followers that had not answered when the latest quorum was complete."""
        self.send_at = inf
        """The time at which the delayed messages must be sent; infinite if there are none."""
        self._closes_at = -inf
        # The leader's last log index and heartbeat round when the window opened.
        self._opening_index = 0
        self._opening_round = 0
        # The last log index and heartbeat round at the latest call of `prepare_to_send`.
        self._latest = (0, 0)
        # Entries and rounds above these numbers were first sent in this window.
        self._earlier_index = 0
        self._earlier_round = 0
        # Whether a quorum has answered such an entry or round before the window closed.
        self._is_quorum_fast = False
        self._is_active = False
        self._committed_at = -inf
        self._suspended_until = -inf

    def prepare_to_send(
        self, now: float, config: RaftConfig, last_index: int, heartbeat_round: int
    ) -> None:
        """Open a window if none is open and data waits, and decide whether to pace in it."""
        earlier, self._latest = self._latest, (last_index, heartbeat_round)
        if now < self._closes_at:
            return
        self.send_at = inf
        if last_index == self._opening_index and heartbeat_round == self._opening_round:
            return
        interval = min(config.pacing_interval, config.heartbeat_interval)
        is_busy = now < self._closes_at + interval
        self._is_active = is_busy and self._is_quorum_fast and now >= self._suspended_until
        self._closes_at, self._is_quorum_fast = now + interval, False
        self._opening_index, self._opening_round = last_index, heartbeat_round
        self._earlier_index, self._earlier_round = earlier

    def try_delay(self, next_index: int, round_sent: int) -> bool:
        """Delay the new messages for a spare follower; return False if it must get them now.

        The arguments are those of the follower's `Progress`. Entries and heartbeats from before the
        window are never delayed, so a follower that is behind catches up at full speed.
        """
        if (
            not self._is_active
            or next_index <= self._opening_index
            or round_sent < self._opening_round
        ):
            return False
        self.send_at = self._closes_at
        return True

    def entries_committed(self, now: float, commit_index: int, spare: list[NodeId]) -> None:
        """Record a new commit index, and the followers that have not acknowledged it."""
        self.spare, self._committed_at = spare, now
        if commit_index > self._earlier_index and now < self._closes_at:
            self._is_quorum_fast = True

    def round_confirmed(self, now: float, heartbeat_round: int, spare: list[NodeId]) -> None:
        """Record the round that confirmed a read, and the followers that have not answered it."""
        if now < self._committed_at + IGNORE_READS_AFTER_COMMIT:
            return
        self.spare = spare
        if heartbeat_round > self._earlier_round and now < self._closes_at:
            self._is_quorum_fast = True

    def suspend(self, until: float) -> None:
        """Delay no message before the time `until`."""
        self._is_active, self._suspended_until = False, until
