"""The clients, and the history of their calls.

A client has a session. It writes bursts of numbered commands and resends each one, to other nodes
if necessary, until it is answered. Between bursts it reads. `History` checks the results
immediately.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, Protocol

import msgspec

from liferaft.errors import InvariantViolated
from liferaft.raft.types import NodeId
from tools.core_sim.coverage import Marks
from tools.core_sim.network import CoreNetwork
from tools.core_sim.node import Machine
from tools.core_sim.scheduler import NO_HOST, Scheduler
from tools.core_sim.state_machine import OLD_COPY, Command, WriteId, encode_command

KEYS: Final = 8
ROUNDS_BETWEEN_READS: Final = 4

LARGE_BYTES: Final = 3000
PADDING_BYTES_MAX: Final = 60


class Load(msgspec.Struct, frozen=True):
    """The load that the clients offer: commands per second, written in bursts of about `burst`."""

    clients: int = 5
    commands_per_second: float = 100.0
    burst: int = 20
    large: float = 0.0
    """The probability that a command is padded with `LARGE_BYTES` bytes."""


class History:
    """Checks that the answers to clients are linearizable.

    The answer to a write is the new version of its key, so versions give the order of the writes.
    This order must agree with real time: an operation sees every version that any client had
    received before the operation began, and a write creates a later version. No two writes create
    the same version.
    """

    def __init__(self) -> None:
        self.reads = 0
        self.acknowledged: Final[dict[WriteId, tuple[int, int]]] = {}
        self._seen: dict[int, int] = {}
        self._writes: dict[tuple[int, int], WriteId] = {}

    def begin(self, key: int) -> int:
        """Return the latest version of a key that any client has received."""
        return self._seen.get(key, 0)

    def wrote(self, write: WriteId, key: int, version: int, begun: int) -> None:
        """Check the answer to a write; `begun` is the value that `begin` returned."""
        if version <= begun:
            raise InvariantViolated(
                f"linearizability: write {write} made version {version} of key {key}, and began "
                f"after version {begun} was known"
            )
        other = self._writes.setdefault((key, version), write)
        if other != write:
            raise InvariantViolated(
                f"linearizability: writes {other} and {write} both made version {version} of "
                f"key {key}"
            )
        self.acknowledged[write] = (key, version)
        if version > self._seen.get(key, 0):
            self._seen[key] = version

    def has_read(self, key: int, version: int, begun: int) -> None:
        """Check the answer to a read; `begun` is the value that `begin` returned."""
        self.reads += 1
        if version < begun:
            raise InvariantViolated(
                f"linearizability: a read saw version {version} of key {key}, and began after "
                f"version {begun} was known"
            )
        if version > self._seen.get(key, 0):
            self._seen[key] = version


class Acknowledge(Protocol):
    """The safety checker's function for acknowledged commands."""

    def __call__(self, index: int, term: int) -> None:
        """Check the entry whose command was acknowledged."""


@dataclass(slots=True)
class _Request:
    """A request to one node: some commands or, if `writes` is empty, a read of one key."""

    attempt: int
    writes: Sequence[tuple[int, bytes]]
    key: int
    deliver: Callable[["_Reply"], None]
    outstanding: int = 0


@dataclass(slots=True)
class _Reply:
    """The reply to a request.

    `answers` has the number, version, log index and term of each executed command.
    """

    attempt: int
    answers: list[tuple[int, int, int, int]]
    version: int | None = None
    is_refused: bool = False
    leader: NodeId | None = None


class _Waiting:
    """One command at a node: a `Proposal` that fills its request's reply."""

    __slots__ = ("_number", "_reply", "_request")

    def __init__(self, request: _Request, reply: _Reply, number: int) -> None:
        self._request = request
        self._reply = reply
        self._number = number

    def applied(self, outcome: bytes) -> None:
        """Add the state machine's answer to the reply."""
        version, index, term = outcome.split()
        self._reply.answers.append((self._number, int(version), int(index), int(term)))
        self._done()

    def lost(self, leader: NodeId | None) -> None:
        """Record that the outcome of the command is unknown."""
        self._reply.is_refused, self._reply.leader = True, leader
        self._done()

    def rejected(self, leader: NodeId | None, *, is_overloaded: bool) -> None:
        """Record that the node rejected the command."""
        self._reply.is_refused, self._reply.leader = True, None if is_overloaded else leader
        self._done()

    def _done(self) -> None:
        self._request.outstanding -= 1
        if not self._request.outstanding:
            self._request.deliver(self._reply)


class _Reading:
    """A read at a node; it reads the register when the node allows it."""

    __slots__ = ("_machine", "_reply", "_request")

    def __init__(self, machine: Machine, request: _Request) -> None:
        self._machine = machine
        self._request = request
        self._reply = _Reply(request.attempt, [])

    def ready(self) -> None:
        """Read the register and reply."""
        assert self._machine.process is not None
        self._reply.version = self._machine.process.registers.read(self._request.key)
        self._request.deliver(self._reply)

    def rejected(self, leader: NodeId | None) -> None:
        """Record that the node cannot answer."""
        self._reply.is_refused, self._reply.leader = True, leader
        self._request.deliver(self._reply)


def serve(machine: Machine, request: _Request) -> None:
    """Pass a request to the node on a machine, or refuse it if the node is down."""
    process = machine.process
    if process is None:
        request.deliver(_Reply(request.attempt, [], is_refused=True))
    elif request.writes:
        reply = _Reply(request.attempt, [])
        request.outstanding = len(request.writes)
        for number, command in request.writes:
            process.propose(command, _Waiting(request, reply, number))
    else:
        process.read(_Reading(machine, request))


class Client:
    """One client session: it writes a burst, waits for all answers, reads, and repeats.

    It begins no operation before `silent_until`.
    """

    def __init__(
        self,
        number: int,
        *,
        scheduler: Scheduler,
        network: CoreNetwork,
        machines: Sequence[Machine],
        history: History,
        acknowledge: Acknowledge,
        random: Random,
        load: Load,
        marks: Marks,
    ) -> None:
        self.is_over = False
        self.is_idle = True
        self.silent_until = 0.0
        self.number: Final = number
        self._scheduler = scheduler
        self._network = network
        self._machines = machines
        self._history = history
        self._acknowledge = acknowledge
        self._random = random
        self._load = load
        self._marks = marks
        self._next_number = 1
        self._begun: dict[int, int] = {}
        self._key_of: dict[int, int] = {}
        self._writes: dict[int, bytes] = {}
        self._read_key: int | None = None
        self._read_begun = 0
        self._target = random.choice(machines)
        self._attempt = 0  # never reset: a late reply must not match a later request
        self._is_asked_again = False
        self._timeout = random.uniform(0.2, 1.0)
        writing = ROUNDS_BETWEEN_READS / (ROUNDS_BETWEEN_READS + 1)
        self._pause = writing * load.burst * load.clients / load.commands_per_second

    def start(self) -> None:
        """Start working after a random delay."""
        self._scheduler.at(
            self._scheduler.now + self._random.uniform(0.0, self._pause), NO_HOST, self._work, None
        )

    def _work(self, _: None) -> None:
        if self.is_over:
            return
        if self._scheduler.now < self.silent_until:
            self._scheduler.at(self.silent_until, NO_HOST, self._work, None)
            return
        draw = self._random.random
        if draw() * (ROUNDS_BETWEEN_READS + 1) < 1:
            self.read(int(draw() * KEYS))
        else:
            self.write(max(1, round(self._load.burst * 2 * draw())))

    def read(self, key: int) -> None:
        """Read a key, and repeat the request until it is answered."""
        self.is_idle = False
        self._read_key, self._read_begun = key, self._history.begin(key)
        if self._random.random() < 0.3:  # an old leader may still try to answer
            self._target = self._random.choice(self._machines)
        self._send(None)

    def write(self, count: int) -> None:
        """Send `count` writes at once, and repeat them until all are answered."""
        self.is_idle = False
        draw, first = self._random.random, self._next_number
        self._next_number += count
        for number in range(first, first + count):
            key = int(draw() * KEYS)
            padding = bytes(
                LARGE_BYTES if draw() < self._load.large else int(draw() * PADDING_BYTES_MAX)
            )
            self._writes[number] = encode_command(Command(self.number, number, first, key, padding))
            self._key_of[number], self._begun[number] = key, self._history.begin(key)
        self._send(None)

    def _send(self, _: None) -> None:
        self._attempt += 1
        if self._is_asked_again:
            self._marks["a client asked again"] += 1
        self._is_asked_again = True
        writes = tuple(self._writes.items())
        request = _Request(self._attempt, writes, self._read_key or 0, self._deliver)
        machine = self._target
        self._network.call(machine.number, lambda asked: serve(machine, asked), request)
        self._scheduler.at(
            self._scheduler.now + self._timeout, NO_HOST, self._timed_out, self._attempt
        )

    def _deliver(self, reply: _Reply) -> None:
        """Send a reply from the node back to the client."""
        self._network.call(NO_HOST, self._answered, reply)

    def _timed_out(self, attempt: int) -> None:
        if attempt == self._attempt and not self.is_idle:
            self._marks["a client timed out"] += 1
            self._target = self._random.choice(self._machines)
            self._send(None)

    def _answered(self, reply: _Reply) -> None:
        for number, version, index, term in reply.answers:
            self._take(number, version, index, term)
        is_current = reply.attempt == self._attempt
        if is_current and reply.version is not None and self._read_key is not None:
            self._history.has_read(self._read_key, reply.version, self._read_begun)
            self._read_key = None
        if self.is_idle:
            return
        if not self._writes and self._read_key is None:
            self._become_idle()
        elif reply.attempt == self._attempt and reply.is_refused:
            self._try_elsewhere(reply.leader)

    def _take(self, number: int, version: int, index: int, term: int) -> None:
        if number not in self._writes:
            return
        if version == OLD_COPY:
            raise InvariantViolated(
                f"exactly once: client {self.number} still waits for write {number}, but the "
                "session table treats it as acknowledged"
            )
        del self._writes[number]
        write = (self.number, number)
        self._history.wrote(write, self._key_of.pop(number), version, self._begun.pop(number))
        self._acknowledge(index, term)

    def _become_idle(self) -> None:
        self.is_idle = True
        self._is_asked_again = False
        if not self.is_over:
            pause = self._pause * 2 * self._random.random()
            self._scheduler.at(self._scheduler.now + pause, NO_HOST, self._work, None)

    def _try_elsewhere(self, leader: NodeId | None) -> None:
        """Retry after a pause, at the leader if it is known and at a random node otherwise."""
        known = next((each for each in self._machines if each.node_id == leader), None)
        self._target = known or self._random.choice(self._machines)
        pause = 0.001 if known else 0.02 + 0.08 * self._random.random()
        self._attempt += 1  # a late reply to the old attempt must not cause another retry
        self._scheduler.at(self._scheduler.now + pause, NO_HOST, self._send_again, self._attempt)

    def _send_again(self, attempt: int) -> None:
        if attempt == self._attempt and not self.is_idle:
            self._send(None)
