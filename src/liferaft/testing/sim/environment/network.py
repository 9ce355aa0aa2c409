"""A simulated network: connections in memory, with delays, losses and partitions from the seed.

`SimulatedNetwork.host(name)` returns the network of one host: a `Network` of `rpc.transport`.
The address of a host is `memory:name`.

By default, connections behave like TCP: they lose nothing and keep the order. With other
`Conditions`, frames are lost, duplicated, delayed and reordered, as by `LeakySocket`. `cut` drops
all frames in one direction while connections seem open, and new connections hang. When a host
crashes, it either resets and refuses connections, or falls silent.

Sending and receiving run as callbacks on the sender's and the receiver's machine, so a paused host
neither sends nor receives. The network does not interpret frames.
"""

import asyncio
import random as random_module
from collections import Counter
from collections.abc import Callable, Iterable
from contextvars import Context
from functools import partial
from math import inf
from typing import Final, Protocol

import msgspec

from liferaft.errors import AddressError, ConnectionLost, LiferaftError
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import (
    HIGH_WATER_BYTES,
    Listener,
    Network,
    NothingListens,
    Receiver,
    Transport,
)
from liferaft.rpc.transport.frames import Sendable, joined
from liferaft.rpc.transport.tls import Certificate
from liferaft.testing.sim.environment.fault_log import Cut, note
from liferaft.testing.sim.environment.loop import SimulatedMachine, running_loop


class Conditions(msgspec.Struct, frozen=True):
    """How the network treats frames: probabilities from 0 to 1, delays in seconds."""

    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    """The probability that later frames may overtake a frame."""
    delay_min: float = 0.0005
    delay_max: float = 0.002
    long_delay: float = 0.0
    """The probability that a frame's delay is multiplied by ten."""
    bytes_per_second: float = inf
    """The bandwidth of each connection in each direction. It applies only if nothing is lost or
    reordered.
    """

    @property
    def is_fair(self) -> bool:
        """Whether frames are never lost, duplicated, reordered or given a long delay."""
        return not (self.loss or self.duplicate or self.reorder or self.long_delay)


FAIR: Final = Conditions()

PROGRESS_INTERVAL: Final = 0.1
"""Seconds between calls of `Receiver.bytes_received` while a frame is arriving slowly."""


def _described(conditions: Conditions) -> str:
    """Return a text for the fault log that lists the conditions with non-default values."""
    values = msgspec.structs.asdict(conditions)
    fair = msgspec.structs.asdict(FAIR)
    changed = {name: value for name, value in values.items() if value != fair[name]}
    return ", ".join(f"{name} {value:.2g}" for name, value in changed.items())


Undo = Callable[[], None]
"""A function that undoes a fault. Calling it again has no effect."""


class Carrier(Protocol):
    """Takes frames over from the network, to show them or to decide the fate of each one."""

    def carry(
        self, source: str, target: str, frame: bytes, after: float, deliver: Callable[[], object]
    ) -> float | None:
        """Take a frame and return its arrival time, or return None to leave it to the network.

        The earlier frames of the connection arrive by the time `after`. Each call of `deliver`
        passes a copy of the frame to the receiver, unless the direction is cut by then.
        """


class NetworkStatistics(msgspec.Struct):
    """The number of frames and connections that were affected by faults."""

    sent: int = 0
    lost: int = 0
    duplicated: int = 0
    reordered: int = 0
    held_up: int = 0
    cut_off: int = 0
    resets: int = 0
    silences: int = 0


class SimulatedNetwork:
    """The hosts, and the conditions and faults between them."""

    def __init__(self, random: random_module.Random, conditions: Conditions | None = None) -> None:
        self.statistics: Final = NetworkStatistics()
        self._random = random
        self.conditions = conditions or FAIR
        """The conditions now in effect: the most recently set ones that were not undone."""
        self._conditions = [self.conditions]
        self._listeners: dict[str, _SimulatedListener] = {}
        self._transports: dict[str, list[_SimulatedTransport]] = {}
        self.cuts: Counter[tuple[str, str]] = Counter()
        """How many faults have cut each direction (source, target). Counts of 0 are removed."""
        self._slow: dict[tuple[str, str], float] = {}
        # The hosts that have crashed in silence, with the connections that they had.
        self._silent: dict[str, list[_SimulatedTransport]] = {}
        self._healed = asyncio.Event()
        self.carrier: Carrier | None = None
        """If set, it gets each frame first, also in a direction that is cut."""

    def host(self, name: str, machine: SimulatedMachine | None = None) -> Network:
        """Return the network as seen by the host with this name, whose code runs on `machine`."""
        return _Host(self, name, machine)

    # Faults.

    def set_conditions(self, conditions: Conditions) -> Undo:
        """Apply `conditions`, overriding earlier ones, and return a function that undoes this."""
        # Store a copy, so that `undo` can find it by identity even if the same object is set twice.
        mine = self.conditions = msgspec.structs.replace(conditions)
        self._conditions.append(mine)
        note(_described(mine))

        def undo() -> None:
            self._conditions[:] = [each for each in self._conditions if each is not mine]
            self.conditions = self._conditions[-1]

        return undo

    def cut(self, *directions: tuple[str, str]) -> Undo:
        """Drop every frame from source to target, for each pair (source, target).

        If several faults cut the same direction, frames pass again only after all are undone.
        """
        self.cuts.update(directions)
        for source, target in directions:
            note(Cut(source, target))
        pending = [directions]

        def undo() -> None:
            if pending:
                self.cuts -= Counter(pending.pop())
                self._notify_healed()

        return undo

    def slow_down(self, source: str, target: str, seconds: float) -> Undo:
        """Add a delay to every frame in this direction."""
        self._slow[source, target] = seconds
        note(f"{source} → {target}, {seconds:.2f} s")

        def undo() -> None:
            self._slow.pop((source, target), None)

        return undo

    def reset_connections(self, name: str) -> None:
        """Close every connection of a host; both ends notice it immediately."""
        note(name)
        for transport in self._open_transports(name):
            self.statistics.resets += 1
            transport.lose()
            transport.other.lose()

    def silence_connections(self, name: str) -> None:
        """Close every connection of a host on its own side only; its peers do not notice it."""
        note(name)
        for transport in self._open_transports(name):
            self.statistics.silences += 1
            transport.lose()

    def heal(self) -> None:
        """Undo all faults."""
        self.cuts.clear()
        self._slow.clear()
        del self._conditions[1:]
        self.conditions = self._conditions[0]
        self._notify_healed()

    def crash(self, name: str, *, is_silent: bool | None = None) -> None:
        """Close all connections of a crashed host. By default, the seed decides `is_silent`.

        A silent host answers nothing until it listens again, like a machine without power. Any
        other resets its connections and refuses new ones, like the kernel after `kill -9`.
        """
        if is_silent is None:
            is_silent = self._random.random() < 0.5
        self._listeners.pop(name, None)
        transports = self._open_transports(name)
        self._transports.pop(name, None)
        for transport in transports:
            transport.vanish(is_notified=not is_silent)
        if is_silent:
            self._silent.setdefault(name, []).extend(transports)

    # Methods that the simulated hosts and connections call.

    async def wait_healed(self) -> None:
        """Wait until any `cut` is undone, or a silent host listens again."""
        await self._healed.wait()

    def is_cut(self, source: str, target: str) -> bool:
        """Return whether frames in this direction are dropped."""
        return (source, target) in self.cuts

    def can_answer(self, source: str, target: str) -> bool:
        """Return whether the target accepts or refuses a connection, instead of staying silent."""
        is_cut = self.is_cut(source, target) or self.is_cut(target, source)
        return not is_cut and target not in self._silent

    def listener(self, name: str) -> "_SimulatedListener | None":
        """Return the listener of a host, or None."""
        return self._listeners.get(name)

    def listen(self, name: str, listener: "_SimulatedListener") -> None:
        """Accept connections to this host with `listener`."""
        if name in self._listeners:
            raise AddressError(f"memory:{name} is in use by another listener")
        self._listeners[name] = listener
        if name in self._silent:
            # A machine that has booted again answers the frames of old connections with a reset.
            for transport in self._silent.pop(name):
                transport.reset_peer()
            self._notify_healed()

    def unlisten(self, name: str, listener: "_SimulatedListener") -> None:
        """Accept no more connections with this listener."""
        if self._listeners.get(name) is listener:
            del self._listeners[name]

    def keep(self, transport: "_SimulatedTransport") -> None:
        """Register a connection with its host, and forget the host's closed connections."""
        transports = self._transports.setdefault(transport.local, [])
        transports[:] = [each for each in transports if not each.is_closed]
        transports.append(transport)

    def delay(self, source: str, target: str) -> float:
        """Draw the delay of a frame, in seconds."""
        conditions, draw = self.conditions, self._random
        # This code runs for every frame, so it avoids the cost of calling `Random.uniform`.
        span = conditions.delay_max - conditions.delay_min
        delay = conditions.delay_min + span * draw.random()
        if conditions.long_delay and draw.random() < conditions.long_delay:
            self.statistics.held_up += 1
            delay *= 10
        return delay + self._slow.get((source, target), 0.0) if self._slow else delay

    def delays_of_frame(self, source: str, target: str) -> tuple[float, ...]:
        """Draw the delay of each copy of a frame: none if it is lost, two if it is duplicated."""
        conditions, draw = self.conditions, self._random
        if draw.random() < conditions.loss:
            self.statistics.lost += 1
            return ()
        if draw.random() < conditions.duplicate:
            self.statistics.duplicated += 1
            return (self.delay(source, target), self.delay(source, target))
        return (self.delay(source, target),)

    def may_be_overtaken(self) -> bool:
        """Decide at random whether later frames may overtake the frame that is being sent."""
        is_free = self._random.random() < self.conditions.reorder
        self.statistics.reordered += is_free
        return is_free

    def _open_transports(self, name: str) -> list["_SimulatedTransport"]:
        return [
            transport for transport in self._transports.get(name, []) if not transport.is_closed
        ]

    def _notify_healed(self) -> None:
        self._healed.set()
        self._healed = asyncio.Event()


class _Host:
    """The network of one host."""

    def __init__(
        self, network: SimulatedNetwork, name: str, machine: SimulatedMachine | None
    ) -> None:
        self._network = network
        self._name = name
        self._machine = machine

    async def connect(self, address: Address) -> Transport:
        network, target = self._network, address.host
        await asyncio.sleep(2 * network.delay(self._name, target))
        while not network.can_answer(self._name, target):
            await network.wait_healed()
        listener = network.listener(target)
        if listener is None:
            raise NothingListens(f"no server listens at {address}")
        near = _SimulatedTransport(network, self._name, target, self._machine)
        far = _SimulatedTransport(network, target, self._name, listener.machine)
        near.other, far.other = far, near
        network.keep(near)
        network.keep(far)
        listener.accept(far)
        return near

    async def listen(self, address: Address, accept: Callable[[Transport], None]) -> Listener:
        listener = _SimulatedListener(self._network, address, accept, self._machine)
        self._network.listen(address.host, listener)
        return listener


class _SimulatedListener:
    def __init__(
        self,
        network: SimulatedNetwork,
        address: Address,
        accept: Callable[[Transport], None],
        machine: SimulatedMachine | None,
    ) -> None:
        self._network = network
        self.address = address
        self._accept = accept
        self.machine: Final = machine

    def accept(self, transport: "_SimulatedTransport") -> None:
        """Pass the connection to the server, in a callback that runs on the server's machine."""
        running_loop().call_soon(self._take, transport, context=transport.context)

    async def close(self) -> None:
        self._network.unlisten(self.address.host, self)

    def _take(self, transport: "_SimulatedTransport") -> None:
        if self._network.listener(self.address.host) is self:
            self._accept(transport)
        else:
            transport.close()


class _SimulatedTransport:
    """One end of a connection."""

    other: "_SimulatedTransport"

    def __init__(
        self, network: SimulatedNetwork, local: str, peer: str, machine: SimulatedMachine | None
    ) -> None:
        self.local: Final = local
        self.context: Final = Context() if machine is None else machine.context
        self._machine = machine
        self._network = network
        self._peer = peer
        self._loop = running_loop()
        self._receiver: Receiver | None = None
        self._outbox: list[bytes] = []
        self._inbox: list[bytes] = []
        self.is_closed = False
        self._is_read_due = False
        self._last_arrival = 0.0
        self._closed = self._loop.create_future()

    @property
    def certificate(self) -> Certificate | None:
        """The verified certificate of the other end, None if it has shown none."""
        return None

    @property
    def peer(self) -> str:
        return f"memory:{self._peer}"

    def start(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._schedule_read()

    def send(self, frame: Sendable, *, is_urgent: bool = False) -> None:
        if not self.is_closed:
            self._outbox.append(frame if type(frame) is bytes else joined(frame))
            if len(self._outbox) == 1:
                self._loop.call_soon(self._write, context=self.context)
        if is_urgent:
            self.flush()

    def limit_frames(self, bytes_max: int) -> None:
        """Do nothing, because the frames are in memory already."""

    def restrict(self, frame_bytes_max: int) -> None:
        """Do nothing, because the frames are in memory already."""

    def use_large_batches(self) -> None:
        """Do nothing, because `send` does not gather frames."""

    def prefer(self) -> None:
        """Do nothing, because received frames never wait for a scheduler."""

    def flush(self) -> None:
        """Let the frames leave during the machine's `work`. Otherwise they leave at once anyway."""
        if self._machine is not None and (reached := self._machine.busy_until) is not None:
            frames, self._outbox = self._outbox, []
            self._loop.call_at_true(reached, self._transmit, frames, context=Context())

    def close(self) -> None:
        if not self.is_closed:
            self._write()
            if not self._network.is_cut(self.local, self._peer):
                due = self._loop.true_time + self._network.delay(self.local, self._peer)
                # As with TCP, the end of the connection arrives after all frames.
                due = max(due, self._last_arrival)
                other = self.other
                self._loop.call_at_true(due, other.handle_peer_close, context=other.context)
            self._end(None)

    def abort(self) -> None:
        self.close()

    async def wait_closed(self) -> None:
        if not self._closed.done():
            await asyncio.wait([self._closed])

    def handle_peer_close(self) -> None:
        """Handle the peer's close, after all earlier frames have been read."""
        if self._is_read_due:
            self._loop.call_soon(self.lose, context=self.context)
        else:
            self.lose()

    def lose(self) -> None:
        """Close this end of the connection, and report `ConnectionLost` to its receiver."""
        self._end(ConnectionLost(f"{self.peer} closed the connection"))

    def vanish(self, *, is_notified: bool) -> None:
        """Close the connection of a crashed process, without calling its receiver."""
        if self.is_closed:
            return
        if is_notified:
            self.reset_peer()
        else:
            self._network.statistics.silences += 1
        self.is_closed = True
        self._outbox.clear()
        self._closed.set_result(None)

    def reset_peer(self) -> None:
        """Tell the other end that this end is gone, unless the direction is cut."""
        if not self._network.is_cut(self.local, self._peer):
            self._network.statistics.resets += 1
            self._arrive_after(self._network.delay(self.local, self._peer), self.other.lose)

    # Transmission.

    def _write(self) -> None:
        """Transmit all frames that `send` has queued since the last call."""
        frames, self._outbox = self._outbox, []
        self._transmit(frames)

    def _transmit(self, frames: list[bytes]) -> None:
        if self.is_closed or not frames:
            return
        network, conditions = self._network, self._network.conditions
        network.statistics.sent += len(frames)
        if network.carrier is not None:
            frames = [frame for frame in frames if not self._hand_over(network.carrier, frame)]
        if (self.local, self._peer) in network.cuts:
            network.statistics.cut_off += len(frames)
        elif conditions is not FAIR and not conditions.is_fair:
            for frame in frames:
                self._write_unreliably(frame)
        elif conditions.bytes_per_second < inf:
            self._write_slowly(frames, conditions.bytes_per_second)
        elif frames:
            self._arrive_in_order(network.delay(self.local, self._peer), frames)

    def _hand_over(self, carrier: Carrier, frame: bytes) -> bool:
        """Offer a frame to the carrier, and return whether the carrier took it."""
        deliver = partial(self._arrive_after, 0.0, self.other.arrive, (frame,))
        arrival = carrier.carry(self.local, self._peer, frame, self._last_arrival, deliver)
        if arrival is not None:
            self._last_arrival = max(self._last_arrival, arrival)
        return arrival is not None

    def _write_slowly(self, frames: Iterable[bytes], bytes_per_second: float) -> None:
        """Send frames one after the other, each with a delay that corresponds to its length."""
        for frame in frames:
            delay = self._network.delay(self.local, self._peer)
            begin = max(self._last_arrival, self._loop.true_time + delay)
            end = self._last_arrival = begin + len(frame) / bytes_per_second
            if len(frame) > HIGH_WATER_BYTES:
                self._notify_sending_paused(is_paused=True)
                self._loop.call_at_true(
                    end,
                    partial(self._notify_sending_paused, is_paused=False),
                    context=self.context,
                )
            for step in range(int((end - begin) / PROGRESS_INTERVAL)):
                self._loop.call_at_true(
                    begin + step * PROGRESS_INTERVAL,
                    self.other.report_progress,
                    context=self.other.context,
                )
            self._loop.call_at_true(end, self.other.arrive, (frame,), context=self.other.context)

    def _notify_sending_paused(self, *, is_paused: bool) -> None:
        if not self.is_closed and self._receiver is not None:
            if is_paused:
                self._receiver.sending_paused()
            else:
                self._receiver.sending_resumed()

    def report_progress(self) -> None:
        """Report that a part of a frame has arrived."""
        is_cut = self._network.is_cut(self._peer, self.local)
        if not self.is_closed and self._receiver is not None and not is_cut:
            self._receiver.bytes_received()

    def _write_unreliably(self, frame: bytes) -> None:
        network = self._network
        for delay in network.delays_of_frame(self.local, self._peer):
            if network.may_be_overtaken():
                self._arrive_after(delay, self.other.arrive, (frame,))
            else:
                self._arrive_in_order(delay, (frame,))

    def _arrive_in_order(self, delay: float, frames: Iterable[bytes]) -> None:
        due = self._last_arrival = max(self._last_arrival, self._loop.true_time + delay)
        self._loop.call_at_true(due, self.other.arrive, frames, context=self.other.context)

    def _arrive_after(self, delay: float, callback: Callable[..., None], *args: object) -> None:
        due = self._loop.true_time + delay
        self._loop.call_at_true(due, callback, *args, context=self.other.context)

    def arrive(self, frames: Iterable[bytes]) -> None:
        """Receive frames, unless the direction was cut while they were under way."""
        if self.is_closed or (self._peer, self.local) in self._network.cuts:
            return
        self._inbox += frames
        if not self._is_read_due:
            self._read()

    def _schedule_read(self) -> None:
        if self._inbox and self._receiver is not None and not self._is_read_due:
            self._is_read_due = True
            self._loop.call_soon(self._read, context=self.context)

    def _read(self) -> None:
        self._is_read_due = False
        if not self.is_closed and self._receiver is not None and self._inbox:
            frames, self._inbox = self._inbox, []
            self._receiver.frames_received(frames)

    def _end(self, reason: LiferaftError | None) -> None:
        if not self.is_closed:
            self.is_closed = True
            self._closed.set_result(None)
            self._loop.call_soon(self._notify_closed, reason, context=self.context)

    def _notify_closed(self, reason: LiferaftError | None) -> None:
        if self._receiver is not None:
            self._receiver.connection_closed(reason)
