"""A cluster of Raft cores for the course labs, on a seeded network in virtual time.

The cluster is that of the core's own tests, so Raft's safety properties are checked after every
step. The lab adds delays and loss of messages, slow disks, disconnected servers, crashes and
restarts. Optionally, each server takes a snapshot after a given number of entries.
"""

import heapq
from collections.abc import Callable, Sequence
from itertools import count
from random import Random

import msgspec

from liferaft.raft.config import RaftConfig
from liferaft.raft.effects import Accepted
from liferaft.raft.events import TimePassed
from liferaft.raft.messages import (
    AppendEntriesReply,
    InstallSnapshotReply,
    Message,
    ReadIndexReply,
    RequestVoteReply,
)
from liferaft.raft.types import NodeId
from tests.raft.harness import Cluster

REPLIES = (AppendEntriesReply, InstallSnapshotReply, ReadIndexReply, RequestVoteReply)
AGREE_SECONDS = 10.0
"""Seconds within which the expected servers must commit a command."""
AGAIN_SECONDS = 2.0
"""Seconds after which an uncommitted command is proposed again."""
ELECTION_SECONDS = 1.0
"""Seconds that the labs allow for an election."""


class NetworkConditions(msgspec.Struct, frozen=True):
    """Network conditions: probabilities from 0 to 1, and the range of delays in seconds."""

    loss: float = 0.0
    delay: tuple[float, float] = (0.0005, 0.0015)
    long_reordering: float = 0.0
    """The probability that a reply arrives very late."""


FAIR = NetworkConditions()
UNRELIABLE = NetworkConditions(loss=0.1, delay=(0.0, 0.026))
LONG_DELAY = (0.2, 2.4)


class Lab:
    """The servers, with the operations that the lab tests use."""

    def __init__(
        self,
        size: int,
        *,
        seed: int = 1,
        conditions: NetworkConditions = FAIR,
        disk_seconds: float = 0.0,
        snapshot_each: int = 0,
        config: RaftConfig | None = None,
    ) -> None:
        self.cluster = Cluster(size, seed=seed, config=config)
        self.cluster.is_disk_fast = not disk_seconds
        self.servers: tuple[NodeId, ...] = tuple(self.cluster.nodes)
        self.random = Random(seed)
        self.conditions = conditions
        self.cut_off: set[NodeId] = set()
        self.calls = 0
        self.sent_bytes = 0
        self.fetches = 0
        self._disk_seconds = disk_seconds
        self._snapshot_each = snapshot_each
        self._writing: set[NodeId] = set()
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self._commands = count(1)

    @property
    def now(self) -> float:
        """The virtual time in seconds."""
        return self.cluster.now

    # Time.

    def run(self, seconds: float) -> None:
        """Advance the virtual time by `seconds`."""
        self.run_until(lambda: False, seconds)

    def run_until(self, is_done: Callable[[], bool], seconds: float) -> bool:
        """Run until `is_done()` is true, for at most `seconds`; return whether it is true."""
        end = self.now + seconds
        while not is_done():
            self._look_around()
            at, server = self._next_deadline()
            if self._queue and self._queue[0][0] <= at:
                at, _, work = self._queue[0]
                if at > end:
                    break
                heapq.heappop(self._queue)
                self.cluster.now = max(self.now, at)
                work()
            elif at > end:
                break
            else:
                self.cluster.now = max(self.now, at)
                self.cluster.step(server, TimePassed())
        else:
            return True
        self.cluster.now = end
        return is_done()

    def _next_deadline(self) -> tuple[float, NodeId]:
        up = [server for server in self.servers if self.cluster.nodes[server].is_up]
        due = [(self.cluster[server].deadline, server) for server in up]
        return min(due, default=(float("inf"), ""))

    def _later(self, seconds: float, work: Callable[[], None]) -> None:
        heapq.heappush(self._queue, (self.now + seconds, next(self._order), work))

    def _look_around(self) -> None:
        """Process the servers' messages, disk writes and snapshot fetches; take due snapshots."""
        for server, node in self.cluster.nodes.items():
            if node.writes and server not in self._writing:
                self._writing.add(server)
                seconds = self.random.uniform(0.5, 1.5) * self._disk_seconds
                self._later(seconds, lambda server=server: self._write(server))  # type: ignore[misc]
            if node.fetch is not None and node.is_up:
                self._fetch(server)
            self._take_snapshot(server)
        bag, self.cluster.bag = self.cluster.bag, []
        for message in bag:
            self._send(message)

    def _write(self, server: NodeId) -> None:
        self._writing.discard(server)
        node = self.cluster.nodes[server]
        if node.is_up and node.writes:
            self.cluster.store(server)

    def _fetch(self, server: NodeId) -> None:
        """Transfer a snapshot as a single message, which can be lost."""
        fetch = self.cluster.nodes[server].fetch
        assert fetch is not None
        if self._is_lost(fetch.source, server):
            # The fetch stays pending, so the next round tries again.
            return
        self.fetches += 1
        self.cluster.fetch(server)

    def _take_snapshot(self, server: NodeId) -> None:
        node = self.cluster.nodes[server]
        if not (self._snapshot_each and node.is_up):
            return
        newest = node.snapshots[-1].index if node.snapshots else 0
        if len(node.applied) >= newest + self._snapshot_each:
            self.cluster.take_snapshot(server)

    # The network.

    def _send(self, message: Message) -> None:
        is_reply = isinstance(message, REPLIES)
        if not is_reply:
            self.calls += 1
        self.sent_bytes += len(msgspec.msgpack.encode(message))
        if self._is_lost(message.source, message.target):
            return
        seconds = self.random.uniform(*self.conditions.delay)
        if is_reply and self.random.random() < self.conditions.long_reordering:
            seconds += self.random.uniform(*LONG_DELAY)
        self._later(seconds, lambda: self._arrive(message))

    def _is_lost(self, source: NodeId, target: NodeId) -> bool:
        is_cut = source in self.cut_off or target in self.cut_off
        return is_cut or self.random.random() < self.conditions.loss

    def _arrive(self, message: Message) -> None:
        if message.source not in self.cut_off and message.target not in self.cut_off:
            self.cluster.deliver(message)

    def disconnect(self, *servers: NodeId) -> None:
        """Disconnect servers from all others."""
        self.cut_off.update(servers)

    def connect(self, *servers: NodeId) -> None:
        """Connect servers again."""
        self.cut_off.difference_update(servers)

    def crash(self, *servers: NodeId) -> None:
        """Stop servers; unfinished disk writes are lost."""
        for server in servers:
            self.cluster.crash(server)

    def restart(self, *servers: NodeId) -> None:
        """Start servers from their disks."""
        for server in servers:
            self.cluster.restart(server)

    # Queries and checks of the labs.

    def others(self, *servers: NodeId) -> list[NodeId]:
        """Return all servers except these."""
        return [server for server in self.servers if server not in servers]

    def leader(self) -> NodeId:
        """Wait for a leader; return the one with the newest term among connected servers."""
        for _ in range(10):
            self.run(self.random.uniform(0.45, 0.55))
            leaders = self._leaders()
            terms = [self.cluster[server].current_term for server in leaders]
            assert len(set(terms)) == len(terms), f"{leaders} lead in the terms {terms}"
            if leaders:
                return max(leaders, key=lambda server: self.cluster[server].current_term)
        raise AssertionError("nobody leads")

    def assert_no_leader(self) -> None:
        """Check that no connected server is a leader."""
        assert [] == self._leaders()

    def _leaders(self) -> list[NodeId]:
        leading = [server for server in self.cluster.leaders if server not in self.cut_off]
        return [server for server in leading if self.cluster.nodes[server].is_up]

    def terms(self) -> set[int]:
        """Return the terms of the connected servers."""
        servers = self.others(*self.cut_off)
        return {self.cluster[server].current_term for server in servers}

    def command(self, size_bytes: int = 0) -> bytes:
        """Return a unique command."""
        return b"%08d" % next(self._commands) + b"x" * (size_bytes - 8)

    def propose(self, server: NodeId, command: bytes) -> bool:
        """Propose a command to a server; return whether the server accepted it."""
        if not self.cluster.nodes[server].is_up:
            return False
        return isinstance(self.cluster.propose(server, command), Accepted)

    def holders(self, command: bytes) -> list[NodeId]:
        """Return the servers that have applied a command."""
        nodes = self.cluster.nodes.items()
        return [server for server, node in nodes if node.is_up and command in node.commands[-400:]]

    def one(
        self,
        command: bytes | None = None,
        *,
        on: int,
        can_repeat: bool = True,
        within: float = AGREE_SECONDS,
    ) -> int:
        """Let `on` servers apply a command within `within` seconds; return its index."""
        command = self.command() if command is None else command
        end = self.now + within
        while self.now < end:
            takers = [s for s in self.others(*self.cut_off) if self.propose(s, command)]
            if takers and self.run_until(lambda: len(self.holders(command)) >= on, AGAIN_SECONDS):
                return self.index_of(command)
            assert can_repeat or not takers, f"{command[:20]!r} is not agreed on"
            self.run(0.05)
        raise AssertionError(f"{command[:20]!r} is not agreed on within {within} s")

    def index_of(self, command: bytes) -> int:
        """Return the index of a committed command, the last one if it was committed twice."""
        return max(entry.index for entry in self.cluster.committed if entry.data == command)

    def assert_applied_alike(self, servers: Sequence[NodeId] | None = None) -> None:
        """Check that all servers have applied the same commands, after time to catch up."""
        applied = [self.cluster.nodes[server].applied for server in servers or self.servers]
        assert all(each == applied[0] for each in applied)

    def log_bytes(self) -> int:
        """Return the size of the largest log after its snapshot."""
        nodes = self.cluster.nodes.values()
        return max(len(msgspec.msgpack.encode(node.log[node.base :])) for node in nodes)
