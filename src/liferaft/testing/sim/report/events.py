"""All state changes of a run, one JSON object per line, for external tools (`--events`).

A line is written for each event that a node processed, with the state of the node after it, and for
each message and entry that it then sent. The lines are in causal order.

- `name`: what happened, such as "InitState", "ReceiveRequestVote", "BecomeLeader" or "Commit".
- `nid`: the node. `term`, `vote`, `commit`, `role`, `log` (its last index) and `conf` are its
  state.
- `msg`: for messages: type, term, from, to, entries, logTerm, index, commit, vote, reject, round.
- `time`: virtual seconds.

Pre-vote messages have the types "PreVote" and "PreVoteReply", also in `name`. `round` is the
leader's heartbeat round; for ReadIndex and its reply it is the number of the read; otherwise 0. An
InstallSnapshot has the last entry of the snapshot in `logTerm` and `index`; its reply has `reject`
if the snapshot could not be fetched.

The field names follow the trace format of etcd's Raft, so that tools for it can be adapted easily.
"""

from collections.abc import Callable
from typing import Final, Protocol

import msgspec

from liferaft.cluster.status.observer import DriverCycle
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Persist, Send
from liferaft.raft.events import Event, Proposed, ReadAsked, Received, Stored, TimePassed
from liferaft.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
)
from liferaft.raft.types import NodeId


class CycleObserver(Protocol):
    """An observer that is called each time a node has processed a batch of events.

    A cycle is one pass of the node's driver: the node processes a batch of events and returns
    effects, such as messages to send.
    """

    def node_started(self, node_id: NodeId, core: RaftCore, now: Callable[[], float]) -> None:
        """Observe the start of a node, before its first event. `now` reads the loop's clock."""

    def cycle(self, node_id: NodeId, now: float, cycle: DriverCycle) -> None:
        """Observe one cycle of a node, after the safety checks.

        `now` is the time in seconds on the event loop's clock, not on the node's clock.
        """


class TracedMessage(msgspec.Struct, frozen=True, rename={"source": "from", "target": "to"}):
    """A Raft message in the `--events` file. `entries` is the number of its entries."""

    type: str
    term: int
    source: NodeId
    target: NodeId
    entries: int = 0
    logTerm: int = 0  # noqa: N815 - etcd's trace format uses this name
    index: int = 0
    commit: int = 0
    vote: NodeId | None = None
    reject: bool = False
    round: int = 0


class Transition(msgspec.Struct, frozen=True, omit_defaults=True):
    """One state change of a node, written as one line of the `--events` file."""

    name: str
    nid: NodeId
    time: float
    term: int
    vote: NodeId | None
    commit: int
    role: str
    log: int
    conf: tuple[tuple[NodeId, ...], tuple[NodeId, ...]]
    msg: TracedMessage | None = None


class TransitionRecorder:
    """Observes all events of all nodes, and calls `emit` with each state change."""

    def __init__(self, emit: Callable[[Transition], None]) -> None:
        self._emit = emit
        self._now: Callable[[], float] = lambda: 0.0
        self._cores: dict[NodeId, RaftCore] = {}
        self._last: dict[NodeId, tuple[str, int, int]] = {}

    def node_started(self, node_id: NodeId, core: RaftCore, now: Callable[[], float]) -> None:
        """Record each step of this core from now on."""
        self._now = now
        name = "Restart" if node_id in self._cores else "InitState"
        self._cores[node_id] = core
        self._write(name, node_id, core)
        core.on_step = lambda event: self._stepped(node_id, core, event)

    def cycle(self, node_id: NodeId, now: float, cycle: DriverCycle) -> None:
        """Record the messages and entries that a node sends or persists after a batch of events."""
        del now
        for effect in cycle.effects:
            if isinstance(effect, Send):
                message = traced_message(effect.message)
                self._write(f"Send{message.type}", node_id, cycle.core, message)
            elif isinstance(effect, Persist):
                self._write("Persist", node_id, cycle.core)

    def _stepped(self, node_id: NodeId, core: RaftCore, event: Event) -> None:
        if isinstance(event, Received):
            message = traced_message(event.message)
            self._write(f"Receive{message.type}", node_id, core, message)
        else:
            self._write(_NAMES.get(type(event), type(event).__name__), node_id, core)
        role, term, commit = core.role, core.current_term, core.commit_index
        before = self._last.get(node_id)
        self._last[node_id] = (role, term, commit)
        if before is None or (role, term) != before[:2]:
            self._write(_BECOME[role], node_id, core)
        if before is not None and commit > before[2]:
            self._write("Commit", node_id, core)

    def _write(
        self, name: str, node_id: NodeId, core: RaftCore, message: TracedMessage | None = None
    ) -> None:
        state = core.state
        configuration = state.configuration
        if name in ("InitState", "Restart"):
            self._last[node_id] = (core.role, core.current_term, core.commit_index)
        self._emit(
            Transition(
                name=name,
                nid=node_id,
                time=round(self._now(), 9),
                term=core.current_term,
                vote=state.hard_state.voted_for,
                commit=core.commit_index,
                role=core.role,
                log=core.last_index,
                conf=(configuration.voters, configuration.voters_outgoing),
                msg=message,
            )
        )


def traced_message(message: Message) -> TracedMessage:
    """Convert a Raft message to its form in the `--events` file."""
    common = (type_of(message), message.term, message.source, message.target)
    if isinstance(message, RequestVote):
        return TracedMessage(
            *common,
            logTerm=message.last_log_term,
            index=message.last_log_index,
            vote=None if message.is_prevote else message.source,
        )
    if isinstance(message, RequestVoteReply):
        is_vote = message.is_granted and not message.is_prevote
        vote = message.target if is_vote else None
        return TracedMessage(*common, vote=vote, reject=not message.is_granted)
    if isinstance(message, AppendEntries):
        return TracedMessage(
            *common,
            entries=len(message.entries),
            logTerm=message.prev_log_term,
            index=message.prev_log_index,
            commit=message.leader_commit,
            round=message.round,
        )
    if not isinstance(message, AppendEntriesReply):
        return _traced_rest(message, common)
    if message.is_success:
        return TracedMessage(*common, index=message.match_index, round=message.round)
    return TracedMessage(
        *common,
        index=message.rejected_index,
        logTerm=message.conflict_term,
        reject=True,
        round=message.round,
    )


def _traced_rest(message: Message, common: tuple[str, int, NodeId, NodeId]) -> TracedMessage:
    """Return the fields of messages about snapshots, transfers and follower reads."""
    if isinstance(message, InstallSnapshot):
        snapshot = message.snapshot
        return TracedMessage(
            *common, index=snapshot.index, logTerm=snapshot.term, round=message.round
        )
    if isinstance(message, InstallSnapshotReply):
        is_failed, match_index = message.is_failed, message.match_index
        return TracedMessage(*common, index=match_index, reject=is_failed, round=message.round)
    if isinstance(message, ReadIndex | ReadIndexReply):
        return TracedMessage(*common, round=message.read)
    return TracedMessage(*common)


def type_of(message: Message) -> str:
    """Return the type of a message, as written in the file."""
    if isinstance(message, RequestVote) and message.is_prevote:
        return "PreVote"
    if isinstance(message, RequestVoteReply) and message.is_prevote:
        return "PreVoteReply"
    return type(message).__name__


_NAMES: Final[dict[type[Event], str]] = {
    TimePassed: "Timeout",
    Proposed: "ClientRequest",
    ReadAsked: "ReadRequest",
    Stored: "Stored",
}
_BECOME: Final = {
    "follower": "BecomeFollower",
    "pre-candidate": "BecomePreCandidate",
    "candidate": "BecomeCandidate",
    "leader": "BecomeLeader",
}
