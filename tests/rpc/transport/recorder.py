"""A receiver that records its callbacks, and helpers to make and close connections."""

import asyncio
from collections.abc import Callable

from liferaft.errors import LiferaftError
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import Listener, Network, Transport

TIMEOUT = 60.0
"""Seconds after which a test with real sockets fails if an expected event does not occur."""


class Recorder:
    """Records all callbacks of one connection in order."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self.batches: list[list[bytes]] = []
        self.times: list[float] = []
        self.ends: list[LiferaftError | None] = []
        self.pressure: list[str] = []
        self.parts = 0
        self.slow_frames = 0
        self._changed = asyncio.Event()
        transport.start(self)

    @property
    def frames(self) -> list[bytes]:
        return [frame for batch in self.batches for frame in batch]

    def frames_received(self, frames: list[bytes]) -> None:
        assert not self.ends, "connection_closed is the last callback"
        self.batches.append(frames)
        self.times.extend([asyncio.get_running_loop().time()] * len(frames))
        self._changed.set()

    def bytes_received(self) -> None:
        assert not self.ends, "connection_closed is the last callback"
        self.parts += 1
        self._changed.set()

    def frame_is_slow(self) -> None:
        assert not self.ends, "connection_closed is the last callback"
        self.slow_frames += 1
        self._changed.set()

    async def wait_slow_frame(self) -> None:
        while not self.slow_frames:
            self._changed.clear()
            await self._changed.wait()

    def connection_closed(self, reason: LiferaftError | None) -> None:
        self.ends.append(reason)
        self._changed.set()

    def sending_paused(self) -> None:
        assert not self.ends, "connection_closed is the last callback"
        self.pressure.append("paused")
        self._changed.set()

    def sending_resumed(self) -> None:
        assert not self.ends, "connection_closed is the last callback"
        self.pressure.append("resumed")
        self._changed.set()

    async def wait_until(self, is_reached: Callable[["Recorder"], bool]) -> None:
        """Wait until the recorded callbacks fulfil the condition."""
        async with asyncio.timeout(TIMEOUT):
            while not is_reached(self):
                self._changed.clear()
                await self._changed.wait()

    async def wait_frames(self, count: int) -> list[bytes]:
        """Wait until `count` frames have arrived, and return all of them."""
        await self.wait_until(lambda self: len(self.frames) >= count)
        return self.frames

    async def wait_end(self) -> LiferaftError | None:
        """Wait for the end of the connection and return its reason."""
        await self.wait_until(lambda self: bool(self.ends))
        return self.ends[0]


class Acceptor:
    """Collects the connections that a listener accepts."""

    def __init__(self) -> None:
        self._transports: asyncio.Queue[Transport] = asyncio.Queue()

    def __call__(self, transport: Transport) -> None:
        self._transports.put_nowait(transport)

    @property
    def waiting(self) -> int:
        """Number of accepted connections that `next_transport` has not returned yet."""
        return self._transports.qsize()

    async def next_transport(self) -> Transport:
        async with asyncio.timeout(TIMEOUT):
            return await self._transports.get()


async def make_pair(network: Network, address: Address) -> tuple[Transport, Transport, Listener]:
    """Connect a new listener; return the connecting end, the accepted end and the listener."""
    acceptor = Acceptor()
    listener = await network.listen(address, acceptor)
    connecting = await network.connect(listener.address)
    return connecting, await acceptor.next_transport(), listener


async def end_all(*transports: Transport) -> None:
    """Abort the connections and wait until their sockets are closed."""
    for transport in transports:
        transport.abort()
    for transport in transports:
        await transport.wait_closed()


async def yield_to_loop(count: int = 4) -> None:
    """Run the event loop `count` times, which is enough for memory connections to deliver."""
    for _ in range(count):
        await asyncio.sleep(0)
