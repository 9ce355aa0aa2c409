"""Servers with chosen certificates on a network in memory, also some that pose as nodes."""

from collections.abc import Sequence

import pytest

from liferaft.errors import LiferaftError
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.base import Network, Transport
from liferaft.rpc.transport.tls import Certificate
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame, encode
from tools.memory_network import MemoryTransport


def certify(monkeypatch: pytest.MonkeyPatch, **roles: Sequence[str]) -> None:
    """Let the server at memory:NAME present a certificate with these roles."""
    found = {
        f"memory:{name}": Certificate(name, 1, frozenset(each)) for name, each in roles.items()
    }
    monkeypatch.setattr(MemoryTransport, "certificate", property(lambda end: found.get(end.peer)))


class Scripted:
    """A server that records the tokens it gets, and answers each `Bind` with `answers`."""

    def __init__(self, *answers: wire.Frame) -> None:
        self.answers = answers
        self.tokens: list[str] = []
        self.transports: list[Transport] = []

    async def listen(self, network: Network, name: str) -> "Scripted":
        self.listener = await network.listen(parse_address(f"memory:{name}"), self._accept)
        return self

    async def stop(self) -> None:
        await self.listener.close()
        for transport in self.transports:
            transport.abort()

    def _accept(self, transport: Transport) -> None:
        self.transports.append(transport)
        transport.start(_Conversation(self, transport))


class _Conversation:
    def __init__(self, server: Scripted, transport: Transport) -> None:
        self._server = server
        self._transport = transport

    def frames_received(self, frames: list[bytes]) -> None:
        for frame in map(decode_frame, frames):
            answers: Sequence[wire.Frame] = ()
            if isinstance(frame, wire.Hello):
                self._server.tokens.append(frame.token)
                answers = [wire.Welcome(wire.PROTOCOL_VERSION, bytes(16), 2**20)]
            elif isinstance(frame, wire.Bind):
                answers = self._server.answers
            for answer in answers:
                self._transport.send(encode(answer))

    def bytes_received(self) -> None: ...
    def frame_is_slow(self) -> None: ...
    def connection_closed(self, reason: LiferaftError | None) -> None: ...
    def sending_paused(self) -> None: ...
    def sending_resumed(self) -> None: ...
