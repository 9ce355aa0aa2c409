"""The methods over gRPC. grpclib and h2 implement the protocol.

This module uses private names of both, because their public API can neither share a port, nor
answer an unknown method, nor limit the size of a message. pyproject.toml pins their versions.
"""

import asyncio
import struct
from collections.abc import AsyncIterator, Iterable
from functools import partial
from typing import Any, Final

from grpclib import GRPCError
from grpclib.const import Cardinality, Handler, Status
from grpclib.encoding.base import CodecBase
from grpclib.server import Server, Stream
from h2.settings import SettingCodes
from hyperframe.frame import GoAwayFrame
from typing_extensions import override

import liferaft
from liferaft.etcd.backend import MESSAGE_BYTES_MAX, Backend
from liferaft.etcd.errors import EtcdError, invalid, problem_of
from liferaft.etcd.messages import Message, from_bytes
from liferaft.etcd.methods import Streaming, Unary, run_stream, unimplemented

STREAMS_MAX: Final = 1000
"""The concurrent calls on one connection. A client waits before it begins another one."""

_PREFIX: Final = struct.Struct(">?I")  # whether a message is compressed, and its length


class _Codec(CodecBase):
    __content_subtype__ = "proto"

    @override
    def encode(self, message: Any, message_type: Any) -> bytes:
        return bytes(message.SerializeToString())

    @override
    def decode(self, data: bytes, message_type: Any) -> Any:
        return from_bytes(message_type, data)


class _Handlers(dict[str, Handler]):
    """The handlers by path, and one for each unknown path."""

    @override
    def get(self, key: str, _: object = None, /) -> Handler:
        async def refuse(_: object) -> None:
            raise GRPCError(*problem_of(unimplemented(key)))

        return self[key] if key in self else Handler(refuse, Cardinality.STREAM_STREAM, None, None)


class GrpcServer:
    """Serves the methods on connections that begin with the preface of HTTP/2."""

    def __init__(self, backend: Backend, methods: Iterable[Unary | Streaming]) -> None:
        self._backend = backend
        self._server = Server([], codec=_Codec())
        self._server._mapping = _Handlers(  # noqa: SLF001
            (f"/etcdserverpb.{each.name}", self._handler(each)) for each in methods
        )

    def accept(self, transport: asyncio.Transport) -> asyncio.Protocol:
        """Return the connected protocol for a new connection."""
        protocol = self._server._protocol_factory()  # noqa: SLF001
        protocol.connection_made(transport)
        settings: dict[int, int] = {SettingCodes.MAX_CONCURRENT_STREAMS: STREAMS_MAX}
        connection = protocol.connection._connection  # noqa: SLF001
        connection.update_settings(settings)
        # Apply the limit now. h2 would keep its own of 100 until the client has confirmed this one.
        connection.local_settings.acknowledge()
        # A client may send GOAWAY and still finish its calls (RFC 9113, 6.8), as grpc-js does. h2
        # would end them, so it must not see the frame. The client closes the connection later.
        connection._frame_dispatch_table[GoAwayFrame] = lambda _: ([], [])  # noqa: SLF001
        protocol.connection.flush()
        return protocol

    def _handler(self, method: Unary | Streaming) -> Handler:
        is_unary = isinstance(method, Unary)
        cardinality = Cardinality.UNARY_UNARY if is_unary else Cardinality.STREAM_STREAM
        return Handler(partial(self._handle, method), cardinality, method.request, None)

    async def _handle(self, method: Unary | Streaming, stream: Stream[Any, Any]) -> None:
        needs_leader = stream.metadata is not None and stream.metadata.get("hasleader") == "true"
        try:
            if needs_leader:
                self._backend.require_leader()
            if isinstance(method, Streaming):
                await stream.send_initial_metadata()
                responses = method.call(_requests(stream, method.request))
                await run_stream(
                    self._backend, responses, stream.send_message, needs_leader=needs_leader
                )
            elif (request := await _receive(stream, method.request)) is not None:
                await stream.send_message(await method.call(request))
            else:
                raise invalid("the call has no request")
        except liferaft.LiferaftError as error:
            raise GRPCError(*problem_of(error)) from error


async def _requests(stream: Stream[Any, Any], kind: Any) -> AsyncIterator[Message]:
    while (request := await _receive(stream, kind)) is not None:
        yield request


async def _receive(stream: Stream[Any, Any], kind: Any) -> Message | None:
    """Return the next request, or None after the last one."""
    read = stream._stream.recv_data  # noqa: SLF001
    try:
        if not (prefix := await read(_PREFIX.size)):
            return None
        is_compressed, size = _PREFIX.unpack(prefix)
        if is_compressed:
            raise EtcdError(Status.UNIMPLEMENTED, "liferaft accepts no compressed requests")
        if size > MESSAGE_BYTES_MAX:
            text = f"grpc: received message larger than max ({size} vs. {MESSAGE_BYTES_MAX})"
            raise EtcdError(Status.RESOURCE_EXHAUSTED, text)
        data = await read(size)
    except AssertionError as error:  # grpclib's report of an early end
        raise invalid("the request is incomplete") from error
    if len(data) != size:
        raise invalid("the request is incomplete")
    return from_bytes(kind, data)
