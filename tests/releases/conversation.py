"""Records the frames between a client and a server, and plays one side of a recording.

A recording has a line for each frame: `C` or `S` for its sender, and its bytes in hexadecimal.
This module reads frames as plain MessagePack, as docs/reference/wire.md describes them, so that a
change of liferaft's own frame classes cannot change both sides of a comparison.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

TIMEOUT: Final = 20.0

_FAILURE: Final = 8
_GOODBYE: Final = 15
_KEEPALIVE: Final = (10, 13, 14)  # Working, Ping and Pong depend on timing.
_VARYING: Final = {
    1: (3,),  # Hello: session
    2: (2,),  # Welcome: incarnation
    4: (4,),  # Bound: epoch
    6: (2, 5, 7),  # Call: acked_below, time_left, metadata
    8: (5,),  # Failure: traceback
    15: (1,),  # Goodbye: reason
    19: (4,),  # Credit: until
}
"""By the kind of a frame, the positions of the fields in which only the type must be equal."""

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Frame(NamedTuple):
    sender: str
    data: bytes

    @property
    def fields(self) -> list[Any]:
        return list(msgspec.msgpack.decode(self.data))

    def is_like(self, recorded: "Frame") -> bool:
        """Return whether this frame means the same. It may have more fields at its end."""
        old, new = recorded.fields, self.fields
        varying = _VARYING.get(old[0], ())
        return len(new) >= len(old) and all(
            type(each) is type(new[place]) if place in varying else each == new[place]
            for place, each in enumerate(old)
        )


def save(file: Path, frames: list[Frame]) -> None:
    file.write_text("".join(f"{each.sender} {each.data.hex()}\n" for each in frames))


def load(file: Path) -> list[Frame]:
    lines = map(str.split, file.read_text().splitlines())
    return [Frame(sender, bytes.fromhex(text)) for sender, text in lines]


def send(writer: asyncio.StreamWriter, data: bytes) -> None:
    writer.write(len(data).to_bytes(4, "big") + data)


async def receive(reader: asyncio.StreamReader) -> AsyncGenerator[bytes, None]:
    while first := await reader.read(1):
        yield await reader.readexactly(int.from_bytes(first + await reader.readexactly(3), "big"))


@asynccontextmanager
async def connected(address: str) -> AsyncIterator[Connection]:
    host, port = address.split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    try:
        yield reader, writer
    finally:
        writer.close()


async def with_client(
    client: Callable[[str], Awaitable[None]], handle: Callable[[Connection], Awaitable[None]]
) -> None:
    """Run a client against a new address, at which `handle` gets its first connection."""
    accepted: asyncio.Queue[Connection] = asyncio.Queue()

    async def serve() -> None:
        reader, writer = await accepted.get()
        try:
            await handle((reader, writer))
        finally:
            writer.close()

    server = await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1", 0)
    async with server, asyncio.TaskGroup() as tasks:
        tasks.create_task(serve())
        await client(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")


async def record(client: Callable[[str], Awaitable[None]], server: str) -> list[Frame]:
    """Return the frames between a client and a server, without repetitions and keepalive."""
    frames: list[Frame] = []

    async def forward(sender: str, source: Connection, target: Connection) -> None:
        async for data in receive(source[0]):
            frame = _without_traceback(Frame(sender, data))
            is_repeated = any(each.sender == sender and frame.is_like(each) for each in frames)
            if frame.fields[0] not in _KEEPALIVE and not is_repeated:
                frames.append(frame)
            send(target[1], data)
            if frame.fields[0] == _GOODBYE:
                return

    async def relay(near: Connection) -> None:
        async with connected(server) as far:
            answering = asyncio.create_task(forward("S", far, near))
            await forward("C", near, far)
            answering.cancel()

    await with_client(client, relay)
    return frames


def _without_traceback(frame: Frame) -> Frame:
    """Replace the traceback of a `Failure`, which has the paths of the recording machine."""
    if frame.fields[0] != _FAILURE:
        return frame
    old, new = map(msgspec.msgpack.encode, (frame.fields[5], "a traceback"))
    return Frame(frame.sender, frame.data.replace(old, new))


async def play(frames: list[Frame], side: str, connection: Connection) -> None:
    """Send the frames of one side, each after the other side has sent all that precede it.

    The other side may send its frames in another order, and further ones.
    """
    reader, writer = connection
    received: list[Frame] = []
    async with aclosing(receive(reader)) as incoming:
        for frame in frames:
            if frame.sender == side:
                send(writer, frame.data)
                continue
            try:
                async with asyncio.timeout(TIMEOUT):
                    while not any(each.is_like(frame) for each in received):
                        received.append(Frame(frame.sender, await anext(incoming)))
            except (TimeoutError, StopAsyncIteration):
                got = "\n".join(str(each.fields) for each in received)
                raise AssertionError(f"{frame.fields} is not among these frames:\n{got}") from None
