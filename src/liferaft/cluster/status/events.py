"""The log lines that tell an operator about a node: leader, members, disk, snapshots.

The parts of a node report their events here. A stable cluster logs nothing. Each topic is rate
limited: `BURST` lines at once, then one per `INTERVAL` seconds. When the limit is reached, a line
about the leader is postponed, and then describes the current state. Lines about other topics are
dropped, and the next line says how many were dropped.

docs/guides/operations.md lists the lines, with what to do about each.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import Final

from liferaft.errors import DiskFull
from liferaft.raft.configuration import members
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import ConfigurationChanged, TransferEnded
from liferaft.raft.types import Configuration, NodeId, Snapshot
from liferaft.storage.disk import size_text

BURST: Final = 10
"""The number of lines about one topic that may be logged before the rate limit applies."""

INTERVAL: Final = 30.0
"""After `BURST` lines about one topic, the node logs only one line per this many seconds."""

NO_LEADER_TIMEOUTS: Final = 10
"""The node warns after this many election timeouts without a leader. A normal election takes one or
two timeouts."""

SLOW_WRITE: Final = 1.0
"""Seconds that a write of the log may take without a warning; a healthy disk needs milliseconds."""

STALLED_WRITE: Final = 5.0
"""Seconds after which a write that has not ended yet is reported."""

_log: Final = logging.getLogger("liferaft.cluster")


class _Topic:
    """A token bucket that limits the log lines about one topic."""

    def __init__(self, now: float) -> None:
        self.left_out = 0
        self._tokens = float(BURST)
        self._at = now

    def take(self, now: float) -> bool:
        """Take a token for one log line; return False if none is available."""
        self._tokens = min(float(BURST), self._tokens + (now - self._at) / INTERVAL)
        self._at = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


class EventLog:
    """Writes the operational log messages of one node. Use it only from the node's event loop."""

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self._loop = asyncio.get_running_loop()
        self._topics: dict[str, _Topic] = {}
        self._is_started = False
        # The (term, leader) pair that was logged most recently.
        self._logged_leader: tuple[int, NodeId | None] = (0, None)
        self._has_role_changed = False
        self._handed_over_to: NodeId | None = None
        # The time since which this node has known no leader; None while it knows one.
        self._leaderless_since: float | None = None
        # Whether the warning about the missing leader was already logged.
        self._is_absence_logged = False
        self._configuration = Configuration(voters=())
        # The sequence number (`Persist.mark`) and start time of each unfinished log write.
        self._writes: deque[tuple[int, float]] = deque()
        self._is_stall_logged = False
        self._is_disk_full = False
        self.snapshot_problem = ""
        """Why the last attempt to take a snapshot has failed; empty after a success."""
        self.unreached: Callable[[], list[str]] = list
        """Returns the nodes that this node cannot reach, each with its address and the reason."""
        self.on_line: Callable[[str, int, str], None] = lambda *_: None
        """Called with the topic, the level and the text of each line, whatever the log level is."""

    def line(self, topic: str, level: int, text: str, *arguments: object) -> None:
        """Log a line, unless its topic has reached the rate limit."""
        limit = self._topic(topic)
        if not limit.take(self._loop.time()):
            limit.left_out += 1
            return
        left_out, limit.left_out = limit.left_out, 0
        if left_out:
            text += f" ({left_out} lines about this were left out before)"
        self._write(topic, level, text % arguments)

    def _write(self, topic: str, level: int, text: str) -> None:
        _log.log(level, "node %s: %s", self._node_id, text)
        self.on_line(topic, level, text)

    def _topic(self, name: str) -> _Topic:
        if name not in self._topics:
            self._topics[name] = _Topic(self._loop.time())
        return self._topics[name]

    # Start and stop.

    def started(self, core: RaftCore, *, cluster_name: str, data: str, address: str) -> None:
        """Log the start, with a summary of the data directory."""
        self._is_started = True
        self._leaderless_since = self._loop.time()
        self._logged_leader = (core.current_term, None)
        self._configuration = core.configuration
        self._write(
            "start",
            logging.INFO,
            f"started at {address}; cluster {cluster_name}, data directory {data}, last log entry"
            f" {core.last_index} of term {core.term_at(core.last_index)};"
            f" {_described(core.configuration)}",
        )

    def joined(self, cluster: str, configuration: Configuration) -> None:
        """Log that the node, which was started with an empty data directory, has found a cluster.

        `configuration` is empty for a node that must still be added to it.
        """
        self._configuration = configuration
        self._leaderless_since = self._loop.time()
        self._write("members", logging.INFO, f"cluster {cluster}; {_described(configuration)}")

    def stopped(self) -> None:
        """Log the stop, if the start was logged."""
        if self._is_started:
            self._is_started = False
            _log.info("node %s: stopped", self._node_id)

    # The leader.

    def role_changed(self) -> None:
        """Record that the role, the term or the leader changed; `turn_ended` logs it."""
        self._has_role_changed = True

    def transfer_ended(self, effect: TransferEnded) -> None:
        """Record a successful transfer, so that the change of leader is logged as planned."""
        if effect.problem is None:
            self._handed_over_to = effect.target

    def turn_ended(self, core: RaftCore) -> None:
        """Log a new leader, a missing leader or a stalled disk; called after each turn."""
        if self._has_role_changed:
            self._check_leader(core)
        if (
            self._leaderless_since is not None
            and not self._is_absence_logged
            # A full disk explains the missing leader, and was logged already.
            and not self._is_disk_full
        ):
            self._check_missing_leader(core, self._leaderless_since)
        if self._writes and not self._is_stall_logged and not self._is_disk_full:
            self._check_stalled_write(self._writes[0][1])

    def _check_leader(self, core: RaftCore) -> None:
        now = self._loop.time()
        shown_term, shown_leader = self._logged_leader
        term, leader = core.current_term, core.leader
        if leader is None:
            self._has_role_changed = False
            if self._leaderless_since is None:
                self._leaderless_since = now
            if shown_leader == self._node_id and shown_term == term:
                self._majority_lost(core)
            return
        if (term, leader) != self._logged_leader or self._is_absence_logged:
            if not self._topic("leader").take(now):
                # The rate limit is reached. Try to log the leader in the driver's next turn.
                return
            self._leader_found(term, leader, now)
        self._has_role_changed = False
        self._logged_leader = (term, leader)
        self._leaderless_since, self._is_absence_logged = None, False
        self._handed_over_to = None

    def _majority_lost(self, core: RaftCore) -> None:
        """Log that the leader stepped down although no higher term has begun."""
        self._is_absence_logged = True
        self._logged_leader = (core.current_term, None)
        self.line(
            "majority",
            logging.WARNING,
            "lost contact with the majority of the voters (%s), and no longer leads term %d;"
            " commands fail until a majority has elected a leader%s",
            ", ".join(core.configuration.voters),
            core.current_term,
            self._unreached_text(),
        )

    def _leader_found(self, term: int, leader: NodeId, now: float) -> None:
        text = "this node is" if leader == self._node_id else f"{leader} is"
        text += f" the leader of term {term}"
        if self._logged_leader[1] == self._node_id != leader:
            is_planned = self._handed_over_to is not None
            text += "; this node handed over leadership" if is_planned else "; this node led before"
        if self._is_absence_logged and self._leaderless_since is not None:
            text += f"; this node knew no leader for {now - self._leaderless_since:.1f} s"
        self._write("leader", logging.INFO, text)

    def _check_missing_leader(self, core: RaftCore, since: float) -> None:
        seconds = self._loop.time() - since
        voters = core.configuration.voters
        if not voters or seconds < NO_LEADER_TIMEOUTS * core.state.config.election_timeout:
            return
        self._is_absence_logged = True
        self.line(
            "majority",
            logging.WARNING,
            "there has been no leader for %.1f s; commands fail until a majority of the voters (%s)"
            " run and reach each other%s",
            seconds,
            ", ".join(voters),
            self._unreached_text(),
        )

    def _unreached_text(self) -> str:
        unreached = self.unreached()
        return f". Not reached: {'; '.join(unreached)}" if unreached else ""

    # The members.

    def configuration_changed(self, effect: ConfigurationChanged) -> None:
        """Log which members were added, promoted, removed or moved, once that is committed."""
        after = effect.configuration
        if not effect.is_committed or after.voters_outgoing:
            # Log only final configurations, not uncommitted or joint ones.
            return
        before, self._configuration = self._configuration, after
        changes = _changes(before, after)
        if members(after) and not members(before):
            # This node has just joined and learns of all members at once. Do not log them as added.
            changes = ["the members are known"]
        if changes:
            self.line("members", logging.INFO, "%s; %s", ", ".join(changes), _described(after))

    # The disk.

    def write_began(self, mark: int) -> None:
        """Record the start time of a log write."""
        self._writes.append((mark, self._loop.time()))

    def write_ended(self, mark: int) -> None:
        """Record that all writes up to `mark` are synced, and warn if they were slow."""
        if not self._writes or self._writes[0][0] > mark:
            return
        seconds = self._loop.time() - self._writes[0][1]
        while self._writes and self._writes[0][0] <= mark:
            self._writes.popleft()
        self._is_stall_logged = False
        if seconds >= SLOW_WRITE:
            self.line(
                "disk",
                logging.WARNING,
                "the disk is slow: a write of the log took %.1f s; commands wait for it",
                seconds,
            )

    def _check_stalled_write(self, since: float) -> None:
        seconds = self._loop.time() - since
        if seconds >= STALLED_WRITE:
            self._is_stall_logged = True
            self.line(
                "disk",
                logging.WARNING,
                "the disk does not answer: a write of the log has been under way for %.1f s;"
                " commands wait for it",
                seconds,
            )

    @property
    def disk_problem(self) -> str:
        """Why log writes are delayed (a full or slow disk), or an empty string if they are not."""
        if self._is_disk_full:
            return "its disk is full"
        is_slow = self._writes and self._loop.time() >= self._writes[0][1] + SLOW_WRITE
        return "its disk is slow" if is_slow else ""

    def disk_full(self, reason: DiskFull | None) -> None:
        """Log that the disk is full or, if `reason` is None, that writes have resumed."""
        self._is_disk_full = reason is not None
        if reason is not None:
            self._write("disk", logging.ERROR, str(reason))
            return
        self._write("disk", logging.WARNING, "there is enough space again, and writes continue")
        # Reset the start times of the pending writes: waiting for space does not mean a slow disk.
        now = self._loop.time()
        self._writes = deque((mark, now) for mark, _ in self._writes)

    # Snapshots.

    def snapshot_taken(self, snapshot: Snapshot, seconds: float) -> None:
        """Log a snapshot that this node took."""
        self.snapshot_problem = ""
        self.line(
            "snapshot",
            logging.INFO,
            "took a snapshot of the state up to entry %d: %s in %.1f s",
            snapshot.index,
            size_text(snapshot.size_bytes),
            seconds,
        )

    def snapshot_failed(self, error: BaseException, again_after: float) -> None:
        """Log that no snapshot could be taken."""
        self.snapshot_problem = f"it cannot store a snapshot: {error}"
        self.line(
            "failed snapshot",
            logging.ERROR,
            "no snapshot could be taken: %s. Nothing is lost, but the log grows; the next attempt"
            " follows in %g s",
            error,
            again_after,
        )

    def snapshot_fetched(self, snapshot: Snapshot, source: NodeId, seconds: float) -> None:
        """Log a snapshot that this node fetched from `source`."""
        self.snapshot_problem = ""
        self.line(
            "fetched snapshot",
            logging.INFO,
            "fetched the snapshot up to entry %d from %s: %s in %.1f s",
            snapshot.index,
            source,
            size_text(snapshot.size_bytes),
            seconds,
        )

    def fetch_failed(self, snapshot: Snapshot, source: NodeId, error: BaseException) -> None:
        """Log that a snapshot could not be fetched."""
        self.line(
            "failed fetch",
            logging.WARNING,
            "the snapshot up to entry %d could not be fetched from %s: %s. It is tried again",
            snapshot.index,
            source,
            error,
        )


def _changes(before: Configuration, after: Configuration) -> list[str]:
    """Return the differences between two configurations, in words."""
    earlier, later = members(before), members(after)
    old_addresses, addresses = dict(before.addresses), dict(after.addresses)
    changes: list[str] = []
    for node in later:
        kind = "voter" if node in after.voters else "learner"
        if node not in earlier:
            at = f" at {addresses[node]}" if node in addresses else ""
            changes.append(f"{node} was added as a {kind}{at}")
            continue
        if (node in after.voters) != (node in before.voters):
            changes.append(f"{node} became a {kind}")
        old, new = old_addresses.get(node), addresses.get(node)
        if old and new and old != new:
            changes.append(f"{node} moved from {old} to {new}")
    changes += [f"{node} was removed" for node in earlier if node not in later]
    return changes


def _described(configuration: Configuration) -> str:
    if not members(configuration):
        return "this node is not a member of the cluster yet"
    learners = configuration.learners
    described = f"voters {', '.join(configuration.voters)}"
    return f"{described}, learners {', '.join(learners)}" if learners else described
