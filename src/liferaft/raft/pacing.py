"""Pacing: a busy leader sends fewer, larger messages to the followers that a quorum does not need.

Each message with entries costs the leader a send and a reply, and the follower a disk sync. But a
commit waits only for the fastest quorum. So the leader sends each batch at once to the followers
of the latest quorum. The other followers are *spare*: they get one message per `pacing_interval`,
with all entries since the previous message. The heartbeats that confirm reads are paced in the same
way. Moraru et al. call a similar technique "thrifty" (Egalitarian Paxos, SOSP 2013).

Pacing only delays messages, as a network may, so it cannot affect safety. If a follower of the
quorum fails or becomes slow, a commit is delayed by at most one interval. A spare follower then
answers first, and is no longer spare.

The leader paces only while it is busy and a quorum answers within one interval. Otherwise the
delay would save few messages. The leader is *busy* if the pause between two intervals is shorter
than one interval.
"""

from math import inf
from typing import Final

from liferaft.raft.config import RaftConfig
from liferaft.raft.types import NodeId

COMMITS_DECIDE_FOR: Final = 0.1
"""For this many seconds after a commit, pacing ignores the answers to reads. A follower with a
slow disk answers heartbeats quickly, so reads could choose a quorum that is slow for commands."""


class Pacing:
    """Decides which followers wait for their messages. Times are in seconds.

    An interval begins when the leader has something to send and no interval is running. At that
    moment the leader sends to all followers.
    """

    def __init__(self) -> None:
        self.spare: list[NodeId] = []
        """The followers that had not answered when the latest quorum was complete."""
        self.send_at = inf
        """The time at which the delayed messages must be sent; infinite if there are none."""
        self._ends_at = -inf
        # The leader's last log index and heartbeat round when the interval began.
        self._index = 0
        self._round = 0
        # The last log index and heartbeat round at the latest call of `prepare_to_send`.
        self._latest = (0, 0)
        # Entries and rounds above these numbers were first sent in this interval.
        self._earlier_index = 0
        self._earlier_round = 0
        # Whether a quorum has answered such an entry or round before the end of the interval.
        self._is_quorum_fast = False
        self._is_active = False
        self._committed_at = -inf
        self._suspended_until = -inf

    def prepare_to_send(
        self, now: float, config: RaftConfig, last_index: int, heartbeat_round: int
    ) -> None:
        """Begin an interval if the last one has ended."""
        earlier, self._latest = self._latest, (last_index, heartbeat_round)
        if now < self._ends_at:
            return
        self.send_at = inf
        if last_index == self._index and heartbeat_round == self._round:
            return
        interval = min(config.pacing_interval, config.heartbeat_interval)
        is_busy = now < self._ends_at + interval
        self._is_active = is_busy and self._is_quorum_fast and now >= self._suspended_until
        self._ends_at, self._is_quorum_fast = now + interval, False
        self._index, self._round = last_index, heartbeat_round
        self._earlier_index, self._earlier_round = earlier

    def try_delay(self, next_index: int, round_sent: int) -> bool:
        """Delay the new messages for a spare follower; return False if it must get them now.

        The arguments are those of the follower's `Progress`. Entries and heartbeats from before the
        interval are never delayed, so a follower that is behind catches up at full speed.
        """
        if not self._is_active or next_index <= self._index or round_sent < self._round:
            return False
        self.send_at = self._ends_at
        return True

    def entries_committed(self, now: float, commit_index: int, spare: list[NodeId]) -> None:
        """Record a new commit index, and the followers that have not acknowledged it."""
        self.spare, self._committed_at = spare, now
        if commit_index > self._earlier_index and now < self._ends_at:
            self._is_quorum_fast = True

    def round_confirmed(self, now: float, heartbeat_round: int, spare: list[NodeId]) -> None:
        """Record the round that confirmed a read, and the followers that have not answered it."""
        if now < self._committed_at + COMMITS_DECIDE_FOR:
            return
        self.spare = spare
        if heartbeat_round > self._earlier_round and now < self._ends_at:
            self._is_quorum_fast = True

    def suspend(self, until: float) -> None:
        """Delay no message before the time `until`."""
        self._is_active, self._suspended_until = False, until
