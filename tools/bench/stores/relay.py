"""A TCP relay that delays all data, like a connection between distant machines."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from typing import Final

READ_BYTES_MAX: Final = 2**20


@asynccontextmanager
async def relaying(address: str, target: str, round_trip: float) -> AsyncIterator[None]:
    """Forward the connections at `address` to `target`, which are both "host:port"."""
    connections: list[asyncio.Task[None]] = []

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = asyncio.create_task(_relay(reader, writer, target, round_trip))
        connection.add_done_callback(lambda _: writer.close())
        connections.append(connection)

    server = await asyncio.start_server(accept, *_host_and_port(address))
    try:
        yield
    finally:
        server.close()
        for each in connections:
            each.cancel()
        if connections:
            await asyncio.wait(connections)


async def _relay(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: str, round_trip: float
) -> None:
    await asyncio.sleep(round_trip)  # the handshake of TCP
    try:
        far_reader, far_writer = await asyncio.open_connection(*_host_and_port(target))
    except ConnectionError:
        return  # the node is still starting
    with closing(far_writer):
        await asyncio.gather(
            forward(reader, far_writer, round_trip / 2), forward(far_reader, writer, round_trip / 2)
        )


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    """Write each piece of data `delay` seconds after its arrival, and close `writer` at the end."""
    clock = asyncio.get_running_loop().time
    in_flight: asyncio.Queue[tuple[float, bytes] | None] = asyncio.Queue()

    async def receive() -> None:
        with suppress(ConnectionError):  # A reset ends the connection too.
            while data := await reader.read(READ_BYTES_MAX):
                in_flight.put_nowait((clock() + delay, data))
        in_flight.put_nowait(None)

    async def send() -> None:
        while piece := await in_flight.get():
            send_at, data = piece
            await asyncio.sleep(send_at - clock())
            if not writer.is_closing():
                writer.write(data)
        writer.close()

    await asyncio.gather(receive(), send())


def _host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)
