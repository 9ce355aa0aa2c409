"""A gRPC client for one method with small requests, on HTTP/2 (RFC 9113).

grpcio needs more CPU time for a call than the three etcd nodes together, so a million writes would
take several minutes.
"""

import asyncio
import struct
from collections import deque
from typing import Final, cast

from liferaft.errors import ConfigurationError

DATA, HEADERS, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_HEADER: Final = struct.Struct(">3sBBI")
FRAME_BYTES_MAX: Final = 16_384
INITIAL_WINDOW_BYTES: Final = 65_535


def protobuf(*fields: bytes, first: int = 1) -> bytes:
    """Return protobuf fields with the numbers `first`, `first + 1` and so on."""
    message = bytearray()
    for number, value in enumerate(fields, first):
        message.append(number << 3 | 2)
        length = len(value)
        while length > 0x7F:
            message.append(length & 0x7F | 0x80)
            length >>= 7
        message += bytes([length]) + value
    return bytes(message)


def grpc_message(*fields: bytes) -> bytes:
    """Return a gRPC message with the protobuf fields 1, 2 and so on."""
    message = protobuf(*fields)
    return struct.pack(">BI", 0, len(message)) + message


class GrpcClient(asyncio.Protocol):
    """Sends requests and reports whether they succeed, without decoding the replies."""

    def __init__(self, address: str, method: str) -> None:
        headers = {":method": "POST", ":scheme": "http", ":path": method, ":authority": address}
        headers |= {"content-type": "application/grpc", "te": "trailers"}
        # Literal header fields without indexing (RFC 7541, section 6.2.2).
        self._headers = "".join(f"\0{len(k):c}{k}{len(v):c}{v}" for k, v in headers.items())
        self._received = bytearray()
        self._window_bytes = INITIAL_WINDOW_BYTES
        self._stream = -1
        self._unsent: deque[tuple[int, bytes]] = deque()
        self._calls: dict[int, asyncio.Future[None]] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the preface, and a window that is large enough for all replies."""
        # uvloop's transports have the interface of asyncio.Transport, but do not derive from it.
        self._transport = cast("asyncio.Transport", transport)
        window = _frame(WINDOW_UPDATE, 0, 0, (2**30).to_bytes(4))
        self._transport.write(PREFACE + _frame(SETTINGS, 0, 0, b"") + window)

    def call(self, message: bytes) -> asyncio.Future[None]:
        """Send a request. The future raises `ConnectionError` if the call fails."""
        if len(message) > FRAME_BYTES_MAX:
            raise ConfigurationError("the request was not sent: use values below 16,000 bytes")
        if self._transport.is_closing():
            raise ConnectionError("the request was not sent, because the connection is closed")
        loop = asyncio.get_running_loop()
        if not self._unsent:
            loop.call_soon(self._send)
        self._stream += 2
        self._unsent.append((self._stream, message))
        self._calls[self._stream] = loop.create_future()
        return self._calls[self._stream]

    def data_received(self, data: bytes) -> None:
        """Handle all complete frames."""
        received = self._received
        received += data
        while len(received) >= FRAME_HEADER.size:
            length, kind, flags, stream = FRAME_HEADER.unpack_from(received)
            end = FRAME_HEADER.size + int.from_bytes(length)
            if len(received) < end:
                return
            payload = bytes(received[FRAME_HEADER.size : end])
            del received[:end]
            if kind in {DATA, RST_STREAM} or (kind == HEADERS and flags & END_STREAM):
                self._end_call(stream, has_reply=kind == DATA)
            elif kind in {SETTINGS, PING} and not flags & ACK:
                self._transport.write(_frame(kind, ACK, 0, payload if kind == PING else b""))
            elif kind == WINDOW_UPDATE and stream == 0:
                self._window_bytes += int.from_bytes(payload)
                self._send()

    def connection_lost(self, _error: Exception | None) -> None:
        """Fail the calls in flight."""
        for stream in list(self._calls):
            self._end_call(stream, has_reply=False)

    def close(self) -> None:
        """Close the connection."""
        self._transport.close()

    def _send(self) -> None:
        frames = []
        while self._unsent and len(self._unsent[0][1]) <= self._window_bytes:
            stream, message = self._unsent.popleft()
            self._window_bytes -= len(message)
            frames.append(_frame(HEADERS, END_HEADERS, stream, self._headers.encode()))
            frames.append(_frame(DATA, END_STREAM, stream, message))
        if not self._transport.is_closing():
            self._transport.write(b"".join(frames))

    def _end_call(self, stream: int, *, has_reply: bool) -> None:
        call = self._calls.pop(stream, None)
        if call is None or call.done():
            return
        if has_reply:
            call.set_result(None)
        else:
            call.set_exception(ConnectionError("the call ended without a reply"))


async def connect_grpc(address: str, method: str) -> GrpcClient:
    """Connect to the server at "host:port"."""
    host, _, port = address.rpartition(":")
    client = GrpcClient(address, method)
    await asyncio.get_running_loop().create_connection(lambda: client, host, int(port))
    return client


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return FRAME_HEADER.pack(len(payload).to_bytes(3), kind, flags, stream) + payload
