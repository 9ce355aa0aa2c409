"""The messages in flight between nodes and clients, each of which the reader can inspect or change.

`Traffic` takes the frames of Raft and of calls over from the simulated network. It leaves
handshakes and pings there, so they are fast and invisible, and only a cut drops them.
"""

import asyncio
import zlib
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

import msgspec

from liferaft.cluster.engine.snapshots import SNAPSHOT_OBJECT
from liferaft.cluster.members.envelope import decode_envelope
from liferaft.cluster.peers import PEER_OBJECT
from liferaft.raft import messages
from liferaft.rpc.transport.leaky import Leak, LeakyDirection
from liferaft.rpc.wire import frames
from liferaft.rpc.wire.codec import decode_frame
from liferaft.testing.sim.environment.loop import running_loop
from liferaft.testing.sim.report.events import type_of
from liferaft.testing.sim.world import World
from liferaft_playground.actions import CLIENTS, Block
from liferaft_playground.logs import label_of_call, label_of_entry

DELAY_MIN: Final = 0.030
DELAY_MAX: Final = 0.045
"""The delay of a message in seconds: a tenth of the election timeout, so that it can be seen."""

LOST_AT: Final = 0.55
"""The part of its way after which a lost message disappears."""

SHOWN_AFTER_LOSS: Final = 0.04
"""Seconds for which the picture marks the place where a message was lost."""

HEARTBEATS: Final = ("Heartbeat", "HeartbeatReply")

_HIDDEN: Final = (
    "source",
    "target",
    "signatures",
    "description",
    "thread_methods",
    "has_command_lines",
    "terms",
    "traceback",
    "fields",
    "details",
)
"""The fields of messages that the picture does not show."""

_CLIENT_FRAMES: Final[dict[type, str]] = {
    frames.Bind: "connect",
    frames.Bound: "connected",
    frames.Reply: "reply",
    frames.Failure: "error",
    frames.Unbound: "error",
}


class Content(msgspec.Struct, frozen=True):
    """A decoded frame: its kind, a word for the picture, and the message itself."""

    kind: str
    word: str
    message: msgspec.Struct
    is_refusal: bool = False


@dataclass(slots=True)
class Flight:
    """A message on its way. Times are virtual seconds; `lost` is when it disappears instead."""

    id: int
    source: str
    target: str
    content: Content
    sent: float
    arrives: float
    deliver: Callable[[], object]
    timer: asyncio.TimerHandle | None = None
    lost: float | None = None

    @property
    def kind(self) -> str:
        """The name of the message's class, or of a special use of that class.

        These are "PreVote", "PreVoteReply", "Heartbeat", "HeartbeatReply" and "SnapshotData".
        """
        return self.content.kind

    def fields(self) -> dict[str, str]:
        """Return the fields of the message as texts."""
        message = self.content.message
        if isinstance(message, frames.Call) and self.kind == "Call":
            return {"number": str(message.number), "call": label_of_call(message).text}
        values = msgspec.structs.asdict(message)
        return {name: _text(value) for name, value in values.items() if name not in _HIDDEN}


def _text(value: Any) -> str:
    if isinstance(value, msgspec.Raw):
        value = msgspec.msgpack.decode(value)
    elif isinstance(value, tuple):
        value = [f"{entry.index}: {label_of_entry(entry).word}" for entry in value]
    return str(value)[:120]


@dataclass(slots=True)
class Sent:
    """The last call that a client has sent over one stub."""

    session: bytes = b""
    number: int = 0


class Traffic:
    """The `Carrier` of the playground's network.

    A host named "alice@n2" belongs to the client alice. `on_sent` is called with each new message.
    `digest` is a checksum of all messages so far, with their times.
    """

    def __init__(self, world: World, on_sent: Callable[[Flight], None]) -> None:
        self.flights: Final[dict[int, Flight]] = {}
        self.blocks: Final[list[Block]] = []
        self.calls: Final[dict[str, Sent]] = {}
        self.digest = 0
        self._world = world
        self._on_sent = on_sent
        self._count = 0
        self._acknowledged: dict[tuple[str, str], tuple[int, int]] = {}
        self._snapshot_reads: set[tuple[str, str]] = set()

    @cached_property
    def leaky(self) -> LeakyDirection:
        """The part of `LeakySocket` that draws the losses and delays. It needs a running loop."""
        return LeakyDirection(
            self._world.random("leak"),
            Leak(delay_min=DELAY_MIN, delay_max=DELAY_MAX),
            forward=lambda _: None,
            changed=lambda: None,
        )

    def carry(
        self, source: str, target: str, frame: bytes, after: float, deliver: Callable[[], object]
    ) -> float | None:
        """See `Carrier`."""
        content = self._content(source, target, decode_frame(frame))
        if content is None:
            return None
        now = running_loop().true_time
        arrivals = self.leaky.draw_arrivals(now, len(frame))
        arrives = max(after, arrivals[0]) if arrivals else now + DELAY_MAX
        is_cut = self._world.network.is_cut(source, target)
        source, target = source.partition("@")[0], target.partition("@")[0]
        flight = self._add(source, target, content, arrives, deliver)
        if is_cut or not arrivals or any(_matches(block, flight) for block in self.blocks):
            self.lose(flight, at=now + LOST_AT * (arrives - now))
        self._on_sent(flight)
        return arrives

    def find(self, kind: str, source: str = "", target: str = "") -> list[Flight]:
        """Return the messages of a kind that are on their way and will arrive."""
        return [
            each
            for each in self.flights.values()
            if each.kind == kind and each.lost is None
            if source in ("", each.source) and target in ("", each.target)
        ]

    def lose(self, flight: Flight, *, at: float) -> None:
        """Let a message disappear at a virtual time, instead of arriving."""
        flight.lost = at
        self._end_at(flight, at + SHOWN_AFTER_LOSS)

    def delay(self, flight: Flight, seconds: float) -> None:
        """Let a message arrive later. It continues from its present place, more slowly."""
        now = running_loop().true_time
        ahead = (flight.arrives - now) / (flight.arrives - flight.sent)
        flight.arrives += seconds
        flight.sent = flight.arrives - (flight.arrives - now) / ahead
        self._end_at(flight, flight.arrives)

    def duplicate(self, flight: Flight) -> None:
        """Send a copy of a message now."""
        arrives = max(flight.arrives, running_loop().true_time + DELAY_MAX)
        self._add(flight.source, flight.target, flight.content, arrives, flight.deliver)

    def _add(
        self,
        source: str,
        target: str,
        content: Content,
        arrives: float,
        deliver: Callable[[], object],
    ) -> Flight:
        self._count += 1
        now = running_loop().true_time
        flight = Flight(self._count, source, target, content, now, arrives, deliver)
        self.flights[flight.id] = flight
        line = f"{now:.9f} {source} {target} {content.kind} {content.word}"
        self.digest = zlib.crc32(line.encode(), self.digest)
        self._end_at(flight, arrives)
        return flight

    def _end_at(self, flight: Flight, when: float) -> None:
        if flight.timer is not None:
            flight.timer.cancel()
        # A message belongs to no machine: it continues while its sender is paused.
        flight.timer = running_loop().call_at_true(when, self._end, flight, context=Context())

    def _end(self, flight: Flight) -> None:
        del self.flights[flight.id]
        if flight.lost is None:
            flight.deliver()

    def _content(self, source: str, target: str, frame: frames.Frame) -> Content | None:
        """Return what the picture shows of a frame, or None if it does not show the frame."""
        if type(frame) is frames.Notify and frame.object == PEER_OBJECT:
            _, envelope, data = msgspec.msgpack.decode(frame.arguments)
            contents = [self._of_raft(each) for each in decode_envelope(envelope, data).messages]
            return min(contents, key=lambda content: content.kind in HEARTBEATS)
        if source.startswith(CLIENTS) or target.startswith(CLIENTS):
            return self._of_client(source, frame)
        if type(frame) is frames.Call and frame.object == SNAPSHOT_OBJECT:
            self._snapshot_reads.add((target, source))
            return Content("SnapshotData", "fetch", frame)
        if type(frame) is frames.Reply and (source, target) in self._snapshot_reads:
            self._snapshot_reads.remove((source, target))
            return Content("SnapshotData", "snapshot", frame)
        return None

    def _of_raft(self, message: messages.Message) -> Content:
        kind = type_of(message)
        match message:
            case messages.AppendEntries(entries=()):
                return Content("Heartbeat", "", message)
            case messages.AppendEntries():
                entry, label = message.entries[0], label_of_entry(message.entries[0])
                word = label.word if label.is_call else f"entry {entry.index}"
                return Content(kind, word, message)
            case messages.AppendEntriesReply(is_success=True):
                # The reply to a heartbeat differs only in that it acknowledges nothing new.
                link, stored = (message.source, message.target), (message.term, message.match_index)
                if not message.match_index or stored <= self._acknowledged.get(link, (0, 0)):
                    return Content("HeartbeatReply", "", message)
                self._acknowledged[link] = stored
                return Content(kind, f"stored {message.match_index}", message)
            case messages.AppendEntriesReply():
                return Content(kind, "mismatch", message, is_refusal=True)
            case messages.RequestVote():
                return Content(kind, "pre-vote?" if message.is_prevote else "vote?", message)
            case messages.RequestVoteReply():
                word = "yes" if message.is_granted else "no"
                return Content(kind, word, message, is_refusal=not message.is_granted)
            case messages.InstallSnapshot():
                return Content(kind, "snapshot?", message)
            case messages.InstallSnapshotReply():
                return Content(kind, "installed" if message.match_index else "fetching", message)
            case _:
                return Content(kind, "", message)

    def _of_client(self, source: str, frame: frames.Frame) -> Content | None:
        if type(frame) is frames.Hello:
            self.calls.setdefault(source, Sent()).session = frame.session
        elif type(frame) is frames.Call:
            self.calls[source].number = frame.number
            return Content("Call", label_of_call(frame).word, frame)
        elif type(frame) is frames.Redirect:
            word = f"ask {frame.address.removeprefix('memory:')}" if frame.address else "no leader"
            return Content("Redirect", word, frame, is_refusal=True)
        elif word := _CLIENT_FRAMES.get(type(frame), ""):
            return Content(type(frame).__name__, word, frame, is_refusal=word == "error")
        return None


def _matches(block: Block, flight: Flight) -> bool:
    if (block.source, block.kind) != (flight.source, flight.kind):
        return False
    message = flight.content.message
    terms = [entry.term for entry in getattr(message, "entries", ())]
    return flight.target in (block.targets or (flight.target,)) and block.entry_term in (0, *terms)
