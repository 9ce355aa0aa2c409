"""Servers and messages of the exhaustive search, with their canonical encodings.

A server is a Raft core, the content of its disk, its unfinished writes, and the messages that wait
for these writes. `forms` has one encoding for each permutation of the node names.
"""

import random as random_module
from itertools import permutations
from typing import Any, Final, NamedTuple

import msgspec

from liferaft.raft.config import RaftConfig
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Persist, Send
from liferaft.raft.log import LogSummary
from liferaft.raft.messages import Message
from liferaft.raft.state import Candidate, Follower, PreCandidate
from liferaft.raft.types import Configuration, Entry, HardState, NodeId, TermRun

NODES: Final[tuple[NodeId, ...]] = ("n1", "n2", "n3")
LONG_AGO: Final = -1e9

NAMINGS: Final = tuple(dict(zip(NODES, names, strict=True)) for names in permutations(NODES))
"""All permutations of the node names."""

encode: Final = msgspec.msgpack.Encoder(order="deterministic").encode


class _ConstantRandom(random_module.Random):
    """A constant random source, because election timeouts are events in this search."""

    def random(self) -> float:
        """Return 0.5."""
        return 0.5

    def __reduce__(self) -> tuple[Any, ...]:
        """Support pickling; the object has no state."""
        return _ConstantRandom, ()


class Packet:
    """A message in transit. Equal messages share one object."""

    __slots__ = ("forms", "key", "message", "place")

    def __init__(self, message: Message, key: bytes) -> None:
        self.message = message
        self.key = key
        self.place = NODES.index(message.target)
        self.forms = tuple(encode(renamed(message, name)) for name in NAMINGS)


class Server:
    """One node. Equal nodes share one object; `moves` caches the result of each event."""

    __slots__ = (
        "core",
        "entries",
        "forms",
        "hard_state",
        "held",
        "moves",
        "number",
        "pickled",
        "writing",
    )

    def __init__(
        self,
        core: RaftCore,
        hard_state: HardState,
        entries: tuple[Entry, ...],
        writing: tuple[Persist, ...],
        held: tuple[Send, ...],
    ) -> None:
        self.core = core
        self.hard_state = hard_state
        self.entries = entries
        self.writing = writing
        self.held = held
        self.number = 0
        self.pickled = b""
        self.forms: tuple[bytes, ...] = ()
        self.moves: dict[object, Move] = {}


class Move(NamedTuple):
    """The result of an event: the new server, its messages, and the entries that it applies."""

    server: Server
    packets: tuple[Packet, ...]
    applied: tuple[Entry, ...]


def new_core(node_id: NodeId, hard_state: HardState, entries: tuple[Entry, ...]) -> RaftCore:
    """Return the core of a node that starts with this disk content."""
    runs: list[TermRun] = []
    for entry in entries:
        if not runs or runs[-1].term != entry.term:
            runs.append(TermRun(entry.term, entry.index))
    return RaftCore(
        node_id,
        # The search tries every order of the timeouts, and treats the names as interchangeable.
        RaftConfig(has_early_elections=False),
        Configuration(voters=NODES),
        hard_state,
        LogSummary(first=1, last=len(entries), runs=tuple(runs), tail=entries),
        now=0.0,
        random=_ConstantRandom(),
    )


def stored(
    hard_state: HardState, entries: tuple[Entry, ...], write: Persist
) -> tuple[HardState, tuple[Entry, ...]]:
    """Return the disk content after a write."""
    if write.entries:
        entries = entries[: write.entries[0].index - 1] + write.entries
    return write.hard_state or hard_state, entries


def entries_of(core: RaftCore) -> tuple[Entry, ...]:
    """Return the whole log of a node."""
    log = core.state.log
    if not log.last_index:
        return ()
    piece = log.piece(1, log.last_index, 2**40)
    assert piece is not None, "a log this short stays in memory"
    return piece.entries


def server_form(server: Server, name: dict[NodeId, NodeId]) -> bytes:
    """Return the encoding of a server's relevant state, with the nodes renamed."""
    core = server.core
    state, log = core.state, core.state.log
    done = server.writing[0].mark - 1 if server.writing else 0
    form = [
        name[state.node_id],
        _vote(state.hard_state, name),
        _role_form(state.role, name),
        entries_of(core),
        [log.stable_index, log.handed_index, state.commit_index, state.last_applied],
        _vote(server.hard_state, name),
        server.entries,
        [
            [w.mark - done, w.hard_state and _vote(w.hard_state, name), w.entries]
            for w in server.writing
        ],
        sorted(encode([s.after - done, renamed(s.message, name)]) for s in server.held),
    ]
    return encode(form)


def _vote(hard_state: HardState, name: dict[NodeId, NodeId]) -> list[Any]:
    voted_for = hard_state.voted_for
    return [hard_state.current_term, name[voted_for] if voted_for else None]


def _role_form(role: Any, name: dict[NodeId, NodeId]) -> list[Any]:
    if isinstance(role, Follower):
        leader = name[role.leader] if role.leader else None
        return ["follower", leader, role.contact > LONG_AGO]
    if isinstance(role, PreCandidate | Candidate):
        return [role.name, sorted((name[node], vote) for node, vote in role.votes.items())]
    progress = [
        [
            name[node],
            p.next_index,
            p.match_index,
            p.state.value,
            p.round_sent,
            p.round_acked,
            list(p.inflight),
        ]
        for node, p in role.progress.items()
    ]
    return ["leader", role.term_start, role.round, sorted(progress)]


def renamed(message: Message, name: dict[NodeId, NodeId]) -> Message:
    """Return a message with its source and target renamed."""
    return msgspec.structs.replace(
        message, source=name[message.source], target=name[message.target]
    )
