"""The states of a small cluster, the events that are possible in each, and the safety checks.

States share their servers and messages: each distinct one exists once. The effect of an event on a
server depends only on that event and that server, so it is computed once and stored in
`Server.moves`.

A state's identity is its canonical form: the smallest encoding over all permutations of the node
names. States that differ only in the names are therefore equal.
"""

import hashlib
import pickle
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from liferaft.errors import InvariantViolated
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Apply, Persist, Send
from liferaft.raft.events import Event, Proposed, Received, Stored, TimePassed
from liferaft.raft.messages import Message
from liferaft.raft.state import Follower, Leader, PreCandidate
from liferaft.raft.types import Entry, HardState, NodeId
from tools.exhaustive.invariants import check_state
from tools.exhaustive.server import (
    LONG_AGO,
    NAMINGS,
    NODES,
    Move,
    Packet,
    Server,
    encode,
    entries_of,
    new_core,
    server_form,
    stored,
)

PartT = TypeVar("PartT")

_NOTHING: Final = HardState()


class Bounds(msgspec.Struct, frozen=True, kw_only=True):
    """Limits on how often each event may occur in one history."""

    terms: int = 2
    entries: int = 2
    duplicates: int = 1
    crashes: int = 1
    heartbeats: int = 1
    step_downs: int = 0
    """How often a leader steps down because it has lost its quorum."""
    in_flight: int = 8
    """Messages in transit at the same time; further ones are lost."""


class World(NamedTuple):
    """One state of the cluster. `counts` has the number of events of each limited kind."""

    servers: tuple[Server, ...]
    packets: tuple[Packet, ...]
    committed: tuple[Entry, ...]
    leaders: tuple[tuple[int, NodeId], ...]
    counts: tuple[int, ...]


_PROPOSED, _REPEATED, _CRASHED, _BEATEN, _STEPPED_DOWN = range(5)


class Space:
    """All states within the bounds, starting with `first`.

    Raises `InvariantViolated` for a state that breaks a safety property.
    """

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        self._servers: dict[bytes, Server] = {}
        self._packets: dict[bytes, Packet] = {}
        # Small parts that many states share.
        self._parts: dict[object, Any] = {}
        servers = tuple(
            self._kept(Server(new_core(node, _NOTHING, ()), _NOTHING, (), (), ())) for node in NODES
        )
        self.first: Final = World(servers, (), (), (), (0, 0, 0, 0, 0))

    def digest(self, world: World) -> bytes:
        """Return 16 bytes that are equal for states that differ only in the node names."""
        rest = encode((world.committed, world.counts))
        return hashlib.blake2b(min(_forms(world)) + rest, digest_size=16).digest()

    def successors(self, world: World) -> Iterator[World]:
        """Yield the states that a single event leads to."""
        bounds, counts, packets = self.bounds, world.counts, world.packets
        for index, packet in enumerate(packets):
            if packet.message.term > bounds.terms:
                continue
            rest = packets[:index] + packets[index + 1 :]
            move = self._received(world.servers[packet.place], packet)
            yield self._after(world, packet.place, move, rest, counts)
            if counts[_REPEATED] < bounds.duplicates:
                yield self._after(world, packet.place, move, packets, _more(counts, _REPEATED))
        for place, server in enumerate(world.servers):
            for move, count in self._events_of(server, counts):
                after = counts if count is None else _more(counts, count)
                yield self._after(world, place, move, packets, after)

    def _events_of(
        self, server: Server, counts: tuple[int, ...]
    ) -> Iterator[tuple[Move, int | None]]:
        """Yield the result of each event that involves only this server, with the limit's index."""
        bounds, role = self.bounds, server.core.state.role
        if server.writing:
            yield self._move(server, "written", self._written), None
        if isinstance(role, Leader):
            if counts[_PROPOSED] < bounds.entries:
                command = b"%d" % counts[_PROPOSED]
                yield self._stepped(server, command, Proposed((command,)), _stay), _PROPOSED
            if counts[_BEATEN] < bounds.heartbeats:
                yield self._stepped(server, "beat", TimePassed(), _heartbeat_is_due), _BEATEN
            if counts[_STEPPED_DOWN] < bounds.step_downs:
                yield self._stepped(server, "alone", TimePassed(), _lose_quorum), _STEPPED_DOWN
        else:
            if isinstance(role, Follower) and role.leader is not None and role.contact > LONG_AGO:
                yield self._stepped(server, "impatient", None, _expire_leader_contact), None
            if server.core.current_term < bounds.terms and not isinstance(role, PreCandidate):
                yield self._stepped(server, "timer", TimePassed(), _timer_is_due), None
        if counts[_CRASHED] < bounds.crashes:
            for kept in (0, 1)[: 1 + bool(server.writing)]:
                crash = partial(self._crashed, kept=kept)
                yield self._move(server, ("crash", kept), crash), _CRASHED

    # Conversion of states for other processes, which number their servers differently.

    def packed(self, world: World, known_to_receiver: set[int]) -> tuple[Any, ...]:
        """Encode a state for `unpacked`; servers in `known_to_receiver` are sent by number."""
        news = []
        for server in world.servers:
            if server.number not in known_to_receiver:
                known_to_receiver.add(server.number)
                parts = server.core, server.hard_state, server.entries, server.writing, server.held
                news.append((server.number, parts))
        numbers = tuple([server.number for server in world.servers])
        keys = self._parts.get(("keys", world.packets))
        if keys is None:
            keys = tuple([packet.message for packet in world.packets])
            self._parts["keys", world.packets] = keys
        return news, numbers, keys, world.committed, world.leaders, world.counts

    def unpacked(self, packed: tuple[Any, ...], remote_servers: dict[int, Server]) -> World:
        """Return the state; `remote_servers` maps the other process's server numbers to servers."""
        news, numbers, messages, committed, leaders, counts = packed
        for number, parts in news:
            remote_servers[number] = self._kept(Server(*parts))
        servers = tuple([remote_servers[number] for number in numbers])
        packets = self._part(self._sent(messages))
        return World(
            servers, packets, self._part(committed), self._part(leaders), self._part(counts)
        )

    # The effect of one event on one server.

    def _move(self, server: Server, event: object, make: Callable[[Server], Move]) -> Move:
        move = server.moves.get(event)
        if move is None:
            move = server.moves[event] = make(server)
        return move

    def _received(self, server: Server, packet: Packet) -> Move:
        return self._move(
            server, packet.key, lambda of: self._step(of, Received(packet.message), _stay)
        )

    def _stepped(
        self,
        server: Server,
        name: object,
        event: Event | None,
        prepare: Callable[[RaftCore], None],
    ) -> Move:
        return self._move(server, name, lambda of: self._step(of, event, prepare))

    def _step(
        self, server: Server, event: Event | None, prepare: Callable[[RaftCore], None]
    ) -> Move:
        """Process an event in a copy of the core, and execute the resulting effects."""
        if not server.pickled:
            server.pickled = pickle.dumps(server.core, pickle.HIGHEST_PROTOCOL)
        core: RaftCore = pickle.loads(server.pickled)  # noqa: S301 - made two lines above
        prepare(core)
        if event is not None:
            core.step(event, 0.0)
        writing, held = server.writing, server.held
        sent: list[Message] = []
        applied: tuple[Entry, ...] = ()
        for effect in core.take_effects():
            if isinstance(effect, Persist):
                writing = (*writing, effect)
            elif isinstance(effect, Send) and effect.after and writing:
                held = (*held, effect)
            elif isinstance(effect, Send):
                sent.append(effect.message)
            elif isinstance(effect, Apply):
                applied += effect.entries
        check_state(core)
        after = self._kept(Server(core, server.hard_state, server.entries, writing, held))
        return Move(after, self._sent(sent), applied)

    def _written(self, server: Server) -> Move:
        """Complete the oldest write, and send the messages that waited for it."""
        write, writing = server.writing[0], server.writing[1:]
        hard_state, entries = stored(server.hard_state, server.entries, write)
        free = [send.message for send in server.held if send.after <= write.mark]
        held = tuple(send for send in server.held if send.after > write.mark)
        done = Server(server.core, hard_state, entries, writing, held)
        move = self._step(done, Stored(write.mark), _stay)
        return move._replace(packets=(*self._sent(free), *move.packets))

    def _crashed(self, server: Server, *, kept: int) -> Move:
        """Crash and restart a node; its disk has the first `kept` of the unfinished writes."""
        hard_state, entries = server.hard_state, server.entries
        for write in server.writing[:kept]:
            hard_state, entries = stored(hard_state, entries, write)
        core = new_core(server.core.state.node_id, hard_state, entries)
        return Move(self._kept(Server(core, hard_state, entries, (), ())), (), ())

    def _kept(self, server: Server) -> Server:
        """Return the known server with the same state, or register this one."""
        forms = tuple(server_form(server, name) for name in NAMINGS)
        known = self._servers.get(forms[0])
        if known is not None:
            return known
        server.forms = forms
        server.number = len(self._servers)
        self._servers[forms[0]] = server
        return server

    def _part(self, part: PartT) -> PartT:
        """Return the shared object that equals this part."""
        kept: PartT = self._parts.setdefault(part, part)
        return kept

    def _sent(self, messages: Iterable[Message]) -> tuple[Packet, ...]:
        return tuple(self._packet(message) for message in messages)

    def _packet(self, message: Message) -> Packet:
        key = encode(message)
        packet = self._packets.get(key)
        if packet is None:
            packet = self._packets[key] = Packet(message, key)
        return packet

    # The effect of one event on the whole state.

    def _after(
        self,
        world: World,
        place: int,
        move: Move,
        packets: tuple[Packet, ...],
        counts: tuple[int, ...],
    ) -> World:
        """Return the state after one server's move, and check the properties of the cluster."""
        server, core = move.server, move.server.core
        servers = (*world.servers[:place], server, *world.servers[place + 1 :])
        if move.packets:
            unique = {packet.key: packet for packet in (*packets, *move.packets)}
            packets = tuple([unique[key] for key in sorted(unique)])
        packets = self._part(packets)
        committed = world.committed
        if move.applied:
            committed = self._part(_check_applied(committed, move.applied, core.state.node_id))
        leaders = world.leaders
        if isinstance(core.state.role, Leader):
            leaders = self._part(_check_led(leaders, committed, core))
        if server is not world.servers[place]:
            _check_logs(servers)
        after = World(servers, packets, committed, leaders, self._part(counts))
        return after if len(packets) <= self.bounds.in_flight else self._thinned(after)

    def _thinned(self, world: World) -> World:
        """Drop the messages beyond the limit. Equivalent states drop equivalent messages."""
        forms = _forms(world)
        first = forms.index(min(forms))
        packets = sorted(world.packets, key=lambda packet: packet.forms[first])
        kept = sorted(packets[: self.bounds.in_flight], key=lambda packet: packet.key)
        return world._replace(packets=self._part(tuple(kept)))


def _forms(world: World) -> list[bytes]:
    """Return the encoding of the servers and messages for each permutation of the node names."""
    first, second, third = world.servers
    forms = []
    for number, name in enumerate(NAMINGS):
        parts = [first.forms[number], second.forms[number], third.forms[number]]
        parts.sort()
        parts += sorted([packet.forms[number] for packet in world.packets])
        parts.append(encode(sorted([(term, name[node]) for term, node in world.leaders])))
        forms.append(b"".join(parts))
    return forms


def _more(counts: tuple[int, ...], which: int) -> tuple[int, ...]:
    return (*counts[:which], counts[which] + 1, *counts[which + 1 :])


# Safety properties of all servers together, after Figure 3 of the Raft paper.


def _check_applied(
    committed: tuple[Entry, ...], entries: tuple[Entry, ...], node_id: NodeId
) -> tuple[Entry, ...]:
    """Return the committed entries after a node has applied `entries`.

    Raises `InvariantViolated` if another node has applied different entries: State Machine Safety.
    """
    for entry in entries:
        if entry.index <= len(committed):
            if committed[entry.index - 1] != entry:
                raise InvariantViolated(
                    f"state machine safety: {node_id} applies {entry}, another node applied "
                    f"{committed[entry.index - 1]}"
                )
        else:
            committed = (*committed, entry)
    return committed


def _check_led(
    leaders: tuple[tuple[int, NodeId], ...], committed: tuple[Entry, ...], core: RaftCore
) -> tuple[tuple[int, NodeId], ...]:
    """Return the leader of each term, including this one.

    Raises `InvariantViolated` if the term has two leaders, or a committed entry is missing in the
    new leader's log: Election Safety and Leader Completeness.
    """
    led = dict(leaders)
    node_id, term = core.state.node_id, core.current_term
    if led.setdefault(term, node_id) != node_id:
        raise InvariantViolated(f"election safety: {led[term]} and {node_id} lead in term {term}")
    for entry in committed:
        if entry.term < term and not core.state.log.has(entry.index, entry.term):
            raise InvariantViolated(
                f"leader completeness: {node_id} leads term {term} without {entry}"
            )
    return tuple(sorted(led.items()))


def _check_logs(servers: tuple[Server, ...]) -> None:
    """Raise `InvariantViolated` if entries of the same index and term differ: Log Matching."""
    seen: dict[tuple[int, int], tuple[int, bytes]] = {}
    for server in servers:
        prior = 0
        for entry in entries_of(server.core):
            content = (prior, entry.data)
            if seen.setdefault((entry.index, entry.term), content) != content:
                raise InvariantViolated(f"log matching: two entries {entry.index}: {entry}")
            prior = entry.term


# Changes to a core before an event, which replace the passing of time.


def _stay(_: RaftCore) -> None:
    """Change nothing."""


def _heartbeat_is_due(core: RaftCore) -> None:
    role = core.state.role
    assert isinstance(role, Leader)
    role.heartbeat_due = 0.0


def _lose_quorum(core: RaftCore) -> None:
    role = core.state.role
    assert isinstance(role, Leader)
    for progress in role.progress.values():
        progress.contact = LONG_AGO


def _timer_is_due(core: RaftCore) -> None:
    core.state.election_deadline = 0.0
    _expire_leader_contact(core)


def _expire_leader_contact(core: RaftCore) -> None:
    if isinstance(core.state.role, Follower):
        core.state.role.contact = LONG_AGO
