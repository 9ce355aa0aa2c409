"""The effects of `OutgoingCalls` and `OutgoingConnection`. A driver carries them out in order."""

from typing import Any

import msgspec

from liferaft.errors import LiferaftError
from liferaft.rpc.protocol.session import PendingCall
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import CallFrame

Outcome = wire.Reply | wire.Failure | LiferaftError


class Answered(msgspec.Struct, frozen=True):
    """A call has ended, with the server's answer or with a local error."""

    call: PendingCall[Any]
    outcome: Outcome


class Progressed(msgspec.Struct, frozen=True):
    """A call with streams was sent, or one of its streams has received a frame."""

    call: PendingCall[Any]


class ReferencesLost(msgspec.Struct, frozen=True):
    """The server no longer has the references of this session.

    `kept` has the numbers of the references in the arguments of unanswered calls.
    """

    kept: list[int]


class Connected(msgspec.Struct, frozen=True):
    """The handshake is complete."""


class MembersChanged(msgspec.Struct, frozen=True):
    """The server has named the addresses of all nodes of its cluster, and the revoked names."""

    addresses: tuple[str, ...]
    revoked: tuple[str, ...]


class ServerLeaving(msgspec.Struct, frozen=True):
    """The server is about to stop. It answers its running calls; new calls must go elsewhere."""


class Disconnect(msgspec.Struct, frozen=True):
    """Close the connection and connect again.

    `address` is the address to use, None for the next known one. `reason` is the error for calls
    that were never sent, if their deadline passes first. `is_permanent` means that reconnecting
    would fail in the same way, so unsent calls fail at once. `is_graceful` means that the driver
    must flush a queued `Goodbye` before it closes the socket. `stays` means that the same server
    must be tried again, because only that server can answer the calls that it got.
    `is_skipped` means that this server is of no use to the client, but another one may be.
    """

    reason: LiferaftError
    address: str | None = None
    is_permanent: bool = False
    is_graceful: bool = False
    stays: bool = False
    is_skipped: bool = False


ConnectionChange = Connected | ServerLeaving | MembersChanged | Disconnect
"""The effects that only the end that makes the connection can carry out."""

Effect = CallFrame | Answered | Progressed | ReferencesLost | ConnectionChange
"""A `CallFrame` is a frame to send."""
