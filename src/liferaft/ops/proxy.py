"""Proxies that simulate a bad network in front of a server: `liferaft leaky`.

`ByteProxy` works with any TCP protocol. It can delay, throttle, hold back, reset and refuse
connections. It never loses, duplicates or reorders data, because a TCP stream has no such errors.
It buffers a limited amount and then stops reading, which slows down fast senders as TCP does.

`FrameProxy` works only with liferaft's protocol. It loses, delays, duplicates and reorders frames,
using `liferaft.transport.leaky`.

`ProxyControl` is the remote interface through which another process changes a running proxy.
"""

import asyncio
import contextlib
import math
import socket
import struct
from collections import deque
from random import Random
from typing import Final, Protocol, Self

import msgspec

from liferaft.errors import AddressError, ConfigurationError, LiferaftError
from liferaft.rpc.schema.interface import raises
from liferaft.transport.address import Address
from liferaft.transport.base import Listener, Transport
from liferaft.transport.leaky import Leak, LeakyNetwork, LeakyStatistics
from liferaft.transport.stream import stop_accepting
from liferaft.transport.system import SystemNetwork
from liferaft.transport.tcp import reason_of

READ_BYTES: Final = 64 * 1024
HELD_BYTES_MAX: Final = 1024 * 1024
"""Maximum number of buffered bytes for each direction of a connection."""
CONNECT_TIMEOUT: Final = 10.0
_RESET_AT_CLOSE: Final = struct.pack("ii", 1, 0)


class Conditions(msgspec.Struct, frozen=True, kw_only=True):
    """The faults that a `ByteProxy` applies to every connection. By default there are none.

    Raises `ConfigurationError` if a value is out of range.
    """

    delay: float = 0.0
    """Delay of bytes in each direction, in seconds."""
    jitter: float = 0.0
    """Maximum additional random delay, in seconds. The order of bytes is kept."""
    bytes_per_second: float = 0.0
    """Bandwidth of each connection in each direction. 0 means unlimited."""
    is_cut_up: bool = False
    """Hold back all bytes from clients to the target, as if a cable were unplugged."""
    is_cut_down: bool = False
    """Hold back all bytes from the target to clients."""
    is_refusing: bool = False
    """Whether the proxy resets each new connection instead of forwarding it."""

    def __post_init__(self) -> None:
        for name in ("delay", "jitter", "bytes_per_second"):
            value = getattr(self, name)
            if not 0 <= value < math.inf:
                raise ConfigurationError(f"{name} is {value}: give a number from 0 up")


class ProxyStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The number of connections and bytes so far, and the current conditions."""

    conditions: Conditions
    connections_open: int
    connections_made: int
    connections_refused: int
    connections_reset: int
    bytes_up: int
    bytes_down: int


class ByteProxy:
    """Forwards connections to another address, under conditions that can be changed.

    Random delays are drawn from `seed`, so that they are the same in every run. Use the proxy on a
    running event loop, with `async with` or with `start` and `stop`.
    """

    def __init__(
        self,
        listen: Address,
        target: Address,
        *,
        conditions: Conditions | None = None,
        seed: int = 0,
    ) -> None:
        self.conditions = conditions or Conditions()
        self.target = target
        self._listen = listen
        self._seed = seed
        self._server: asyncio.Server | None = None
        self._connections: dict[_Connection, None] = {}
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._made = self._refused = self._reset = 0
        self._bytes = {"up": 0, "down": 0}

    @property
    def address(self) -> Address:
        """The address on which the proxy listens, with the actual port after `start`."""
        if self._server is None or self._listen.kind == "unix":
            return self._listen
        port: int = self._server.sockets[0].getsockname()[1]
        return Address(kind="tcp", host=self._listen.host, port=port)

    async def start(self) -> Self:
        """Start to listen; raise `AddressError` if the address cannot be used."""
        try:
            if self._listen.kind == "unix":
                self._server = await asyncio.start_unix_server(self._accepted, self._listen.host)
            else:
                self._server = await asyncio.start_server(
                    self._accepted, self._listen.host, self._listen.port
                )
        except OSError as error:
            raise AddressError(f"cannot listen on {self._listen}: {reason_of(error)}") from error
        return self

    async def stop(self) -> None:
        """Stop listening and close all connections. May be called again."""
        server, self._server = self._server, None
        if server is None:
            return
        await stop_accepting(server)
        for connection in list(self._connections):
            connection.end()
        for task in list(self._tasks):
            task.cancel()
        if self._tasks:
            await asyncio.wait(list(self._tasks))

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def change(self, conditions: Conditions) -> None:
        """Change the conditions, also for existing connections."""
        self.conditions = conditions
        for connection in self._connections:
            connection.conditions_changed()

    def reset_all(self) -> int:
        """Reset all connections at both ends, and return their number."""
        found = list(self._connections)
        for connection in found:
            connection.reset()
        self._reset += len(found)
        return len(found)

    def status(self) -> ProxyStatus:
        """Return the connection and byte counters, and the current conditions."""
        return ProxyStatus(
            conditions=self.conditions,
            connections_open=len(self._connections),
            connections_made=self._made,
            connections_refused=self._refused,
            connections_reset=self._reset,
            bytes_up=self._bytes["up"],
            bytes_down=self._bytes["down"],
        )

    def passed(self, direction: str, count: int) -> None:
        """Count bytes that were forwarded "up" to the target, or "down" from it."""
        self._bytes[direction] += count

    def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Create the task here. If asyncio's server created it, asyncio would log an error when
        # `stop` cancels it.
        task = asyncio.get_running_loop().create_task(self._serve(reader, writer))
        self._tasks[task] = None

        def ended(_: asyncio.Task[None]) -> None:
            del self._tasks[task]
            writer.close()  # the task may have been cancelled before it started

        task.add_done_callback(ended)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self.conditions.is_refusing:
            self._refused += 1
            _reset(writer)
            return
        number, self._made = self._made, self._made + 1
        await self._pass_on(reader, writer, number)

    async def _pass_on(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int
    ) -> None:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                target_reader, target_writer = await self._connect()
        except (OSError, TimeoutError):
            _reset(writer)  # the target is unreachable, so make the client's connection fail too
            return
        connection = _Connection(self, (reader, writer), (target_reader, target_writer), number)
        self._connections[connection] = None
        try:
            await connection.run()
        finally:
            del self._connections[connection]
            connection.end()

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if self.target.kind == "unix":
            return await asyncio.open_unix_connection(self.target.host)
        return await asyncio.open_connection(self.target.host, self.target.port)


Ends = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class _Connection:
    """A forwarded connection, with a pipe for each direction."""

    def __init__(self, proxy: ByteProxy, client: Ends, target: Ends, number: int) -> None:
        self._writers = (client[1], target[1])
        seed = f"{proxy._seed} {number}"  # noqa: SLF001 - the class is in this module
        self._pipes = (
            _Pipe(proxy, "up", client[0], target[1], Random(f"{seed} up")),
            _Pipe(proxy, "down", target[0], client[1], Random(f"{seed} down")),
        )

    async def run(self) -> None:
        """Forward bytes until both directions have ended, or one of the two sockets has failed."""
        tasks = [asyncio.ensure_future(pipe.run()) for pipe in self._pipes]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            if any(task.exception() for task in done if not task.cancelled()):
                # One end was closed abruptly, so close the other one in the same way.
                self.reset()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def conditions_changed(self) -> None:
        """Apply new conditions to both directions."""
        for pipe in self._pipes:
            pipe.conditions_changed()

    def reset(self) -> None:
        """Reset both ends."""
        for writer in self._writers:
            _reset(writer)

    def end(self) -> None:
        """Close both ends."""
        for writer in self._writers:
            writer.close()


class _Pipe:
    """One direction of a connection."""

    def __init__(
        self,
        proxy: ByteProxy,
        direction: str,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        random: Random,
    ) -> None:
        self._proxy = proxy
        self._direction = direction
        self._reader = reader
        self._writer = writer
        self._random = random
        self._loop = asyncio.get_running_loop()
        # Buffered chunks as (earliest time to send, data). Empty data marks the end of the stream.
        self._held: deque[tuple[float, bytes]] = deque()
        self._held_bytes = 0
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Forward bytes until the source ends; raise `OSError` if a socket fails."""
        reading = asyncio.ensure_future(self._read())
        try:
            await self._write()
            await reading
        finally:
            reading.cancel()

    def conditions_changed(self) -> None:
        """Apply new conditions to the buffered data."""
        self._changed.set()

    async def _read(self) -> None:
        due = 0.0
        data = b"more"
        while data:
            while self._held_bytes >= HELD_BYTES_MAX:
                await self._wait()
            try:
                data = await self._reader.read(READ_BYTES)
            except OSError:
                self._held.append((due, _BROKEN))
                self._changed.set()
                raise
            conditions = self._proxy.conditions
            pause = conditions.delay + conditions.jitter * self._random.random()
            due = max(due, self._loop.time() + pause)
            self._held.append((due, data))
            self._held_bytes += len(data)
            self._changed.set()

    async def _write(self) -> None:
        while True:
            while not self._held or self._is_cut:
                await self._wait()
            due, data = self._held[0]
            pause = due - self._loop.time()
            if pause > 0:
                await self._wait(pause)
                continue
            self._held.popleft()
            if data is _BROKEN:
                return
            if not data:
                if self._writer.can_write_eof():
                    self._writer.write_eof()
                return
            await self._pass(data)

    async def _pass(self, data: bytes) -> None:
        self._writer.write(data)
        await self._writer.drain()
        self._held_bytes -= len(data)
        self._proxy.passed(self._direction, len(data))
        self._changed.set()
        rate = self._proxy.conditions.bytes_per_second
        if rate:
            await asyncio.sleep(len(data) / rate)

    @property
    def _is_cut(self) -> bool:
        conditions = self._proxy.conditions
        return conditions.is_cut_up if self._direction == "up" else conditions.is_cut_down

    async def _wait(self, seconds: float | None = None) -> None:
        """Wait until the buffer or the conditions change, but for at most `seconds`."""
        self._changed.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._changed.wait()


_BROKEN: Final = bytes(bytearray(b"broken"))
"""A marker in a pipe's buffer: reading from the source failed at this point."""


def _reset(writer: asyncio.StreamWriter) -> None:
    """Close a socket so that the other end sees a reset."""
    if writer.transport.is_closing():
        return
    found: socket.socket | None = writer.get_extra_info("socket")
    if found is not None and found.family in (socket.AF_INET, socket.AF_INET6):
        with contextlib.suppress(OSError):
            found.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_AT_CLOSE)
    writer.transport.abort()


class FrameProxy:
    """Forwards connections to another address. `network` determines the faults."""

    def __init__(
        self, listen: Address, target: Address, *, leak: Leak | None = None, seed: int = 0
    ) -> None:
        self._inner = SystemNetwork(is_insecure=True)
        self.network = LeakyNetwork(self._inner, seed=seed, outgoing=leak, incoming=leak)
        self.target = target
        self._listen = listen
        self._listener: Listener | None = None
        self._tasks: dict[asyncio.Task[None], None] = {}

    @property
    def address(self) -> Address:
        """The address on which the proxy listens, with the actual port after `start`."""
        return self._listen if self._listener is None else self._listener.address

    async def start(self) -> Self:
        """Start to listen; raise `AddressError` if the address cannot be used."""
        self._listener = await self._inner.listen(self._listen, self._accepted)
        return self

    async def stop(self) -> None:
        """Stop listening and close all connections. May be called again."""
        listener, self._listener = self._listener, None
        if listener is None:
            return
        await listener.close()
        for task in list(self._tasks):
            task.cancel()
        if self._tasks:
            await asyncio.wait(list(self._tasks))

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def reset_all(self) -> int:
        """Close all connections without notice, and return their number."""
        transports = self.network.transports
        for transport in transports:
            transport.abort()
        return len(transports)

    def statistics(self) -> LeakyStatistics:
        """Return how many frames were sent, lost, duplicated and so on."""
        return self.network.statistics()

    def _accepted(self, transport: Transport) -> None:
        task = asyncio.get_running_loop().create_task(self._pass_on(transport))
        self._tasks[task] = None

        def ended(_: asyncio.Task[None]) -> None:
            del self._tasks[task]
            transport.abort()  # the task may have been cancelled before it started

        task.add_done_callback(ended)

    async def _pass_on(self, client: Transport) -> None:
        try:
            target = await self.network.connect(self.target)
        except LiferaftError:
            client.abort()
            return
        ended = asyncio.Event()
        client.start(_Side(target, ended))
        target.start(_Side(client, ended))
        try:
            await ended.wait()
        finally:
            for transport in (client, target):
                transport.close()
            for transport in (client, target):
                await transport.wait_closed()


class _Side:
    """Forwards frames in one direction: from the client to the target, or the reverse."""

    def __init__(self, other: Transport, ended: asyncio.Event) -> None:
        self._other = other
        self._ended = ended

    def frames_received(self, frames: list[bytes]) -> None:
        """See `Receiver`."""
        for frame in frames:
            self._other.send(frame)

    def connection_closed(self, reason: LiferaftError | None) -> None:
        """See `Receiver`."""
        del reason
        self._ended.set()

    def bytes_received(self) -> None:
        """See `Receiver`. Only whole frames are forwarded."""

    def sending_paused(self) -> None:
        """See `Receiver`. Do nothing: the accepted transport pauses its own reading."""

    def sending_resumed(self) -> None:
        """See `Receiver`."""


CONTROL_OBJECT: Final = "leaky"


@raises(ConfigurationError)
class ProxyControl(Protocol):
    """The remote interface that controls a proxy. "Up" means from the client to the target."""

    async def set(
        self,
        *,
        delay: float | None = None,
        jitter: float | None = None,
        bytes_per_second: float | None = None,
        loss: float | None = None,
        duplicate: float | None = None,
        reorder: float | None = None,
    ) -> None:
        """Change the given values, and keep the others.

        Times are in seconds, and the rate is in bytes per second. `loss`, `duplicate` and `reorder`
        are probabilities, which only a proxy started with `--frames` supports.
        """

    async def cut(self, *, up: bool = True, down: bool = True) -> None:
        """Stop forwarding in the given directions, without closing the connections."""

    async def heal(self) -> None:
        """Undo every `cut` and `refuse`."""

    async def reset(self) -> int:
        """Close all connections, and return their number."""

    async def refuse(self, *, is_refusing: bool = True) -> None:
        """Reset each new connection from now on; `is_refusing=False` accepts them again."""

    async def status(self) -> str:
        """Return the status as JSON."""


class ByteProxyControl:
    """Implements `ProxyControl` for a `ByteProxy`."""

    def __init__(self, proxy: ByteProxy) -> None:
        self._proxy = proxy

    async def set(
        self,
        *,
        delay: float | None = None,
        jitter: float | None = None,
        bytes_per_second: float | None = None,
        loss: float | None = None,
        duplicate: float | None = None,
        reorder: float | None = None,
    ) -> None:
        """See `ProxyControl`."""
        check_bytes_only(loss=loss, duplicate=duplicate, reorder=reorder)
        given = {"delay": delay, "jitter": jitter, "bytes_per_second": bytes_per_second}
        self._change(**{name: value for name, value in given.items() if value is not None})

    async def cut(self, *, up: bool = True, down: bool = True) -> None:
        """See `ProxyControl`."""
        self._change(is_cut_up=up, is_cut_down=down)

    async def heal(self) -> None:
        """See `ProxyControl`."""
        self._change(is_cut_up=False, is_cut_down=False, is_refusing=False)

    async def reset(self) -> int:
        """See `ProxyControl`."""
        return self._proxy.reset_all()

    async def refuse(self, *, is_refusing: bool = True) -> None:
        """See `ProxyControl`."""
        self._change(is_refusing=is_refusing)

    async def status(self) -> str:
        """See `ProxyControl`."""
        status: ProxyStatus = self._proxy.status()
        return msgspec.json.encode(status).decode()

    def _change(self, **changes: float | bool) -> None:
        before = msgspec.structs.asdict(self._proxy.conditions)
        self._proxy.change(Conditions(**(before | changes)))


class FrameProxyControl:
    """Implements `ProxyControl` for a `FrameProxy`."""

    def __init__(self, proxy: FrameProxy, leak: Leak) -> None:
        self._proxy = proxy
        self._leak = leak

    async def set(
        self,
        *,
        delay: float | None = None,
        jitter: float | None = None,
        bytes_per_second: float | None = None,
        loss: float | None = None,
        duplicate: float | None = None,
        reorder: float | None = None,
    ) -> None:
        """See `ProxyControl`."""
        given = {
            "bytes_per_second": bytes_per_second,
            "loss": loss,
            "duplicate": duplicate,
            "reorder": reorder,
        }
        changes = {name: value for name, value in given.items() if value is not None}
        if delay is not None or jitter is not None:
            least = self._leak.delay_min if delay is None else delay
            spread = self._leak.delay_max - self._leak.delay_min if jitter is None else jitter
            changes |= {"delay_min": least, "delay_max": least + spread}
        self._leak = Leak(**(msgspec.structs.asdict(self._leak) | changes))
        self._proxy.network.set(outgoing=self._leak, incoming=self._leak)

    async def cut(self, *, up: bool = True, down: bool = True) -> None:
        """See `ProxyControl`."""
        self._proxy.network.cut_all(outgoing=up, incoming=down)

    async def heal(self) -> None:
        """See `ProxyControl`."""
        self._proxy.network.heal_all()

    async def reset(self) -> int:
        """See `ProxyControl`."""
        return self._proxy.reset_all()

    async def refuse(self, *, is_refusing: bool = True) -> None:
        """See `ProxyControl`."""
        raise ConfigurationError(f"refuse({is_refusing}) is for proxies of bytes: cut instead")

    async def status(self) -> str:
        """See `ProxyControl`."""
        return msgspec.json.encode(self._proxy.statistics()).decode()


def check_bytes_only(*, loss: float | None, duplicate: float | None, reorder: float | None) -> None:
    """Raise `ConfigurationError` for faults that a byte stream cannot have."""
    for name, value in (("loss", loss), ("duplicate", duplicate), ("reorder", reorder)):
        if value:
            raise ConfigurationError(
                f"{name} is for frames of liferaft's own protocol only (--frames): TCP never"
                " loses, duplicates or reorders the bytes of a stream; use a delay,"
                " a rate, a cut or a reset"
            )
