"""The connections between the nodes, and the Raft messages on them.

Raft messages are one-way calls of the interface `RaftPeer`. `Peers` sends the messages of a node;
`Mailbox` receives them, and drops those that are not for this node. Raft repeats its messages
itself, so a lost one is not sent again here. `envelope` has the format. Both ends skip the general
code for calls (stub, argument checks, worker job), which would take about a tenth of a node's CPU
time when one command is in flight.

Each node has two connections to each other node. One connection carries log entries, and the second
carries all other messages, so a heartbeat, a vote or a reply never waits behind a large value.

The log has the addresses of the members. A node that is far behind may not have those addresses
yet, but must still answer a leader that is not listed in its log. So each envelope has the address
of its sender, and the node also connects to addresses that it knows only from envelopes
(`connect_announced`).

`connect` gives a stub for any other object of a node, such as the source of its snapshots.
"""

import asyncio
import logging
import random as random_module
import re
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any, Final, Protocol, TypeVar

import msgspec
from typing_extensions import TypeForm, override

from liferaft.cluster.members.envelope import (
    Delivery,
    NodeInfo,
    decode_envelope,
    detach_large_data,
    encode_envelope,
)
from liferaft.cluster.members.member_table import MemberTable
from liferaft.cluster.status.report import ConnectionStatus
from liferaft.errors import AddressError, ProtocolError, Unauthenticated, Unreachable
from liferaft.raft.messages import AppendEntries, Message
from liferaft.raft.types import NodeId
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.protocol.dispatch import Sender, is_allowed
from liferaft.rpc.protocol.liveness import Timing
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.runtime.stub import borrowing_stub
from liferaft.rpc.schema.decorators import oneway, role
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.transport.address import parse_addresses
from liferaft.rpc.transport.base import Network
from liferaft.rpc.transport.tls import PEER_ROLE
from liferaft.rpc.wire.buffers import LARGE_BYTES, encode_without_copy, mark_large_bytes
from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.frames import Notify

StubT = TypeVar("StubT")

PEER_TIMING: Final = Timing(
    ping_busy=0.15, silence_busy_max=2.0, ping_idle=0.5, silence_idle_max=2.0
)
"""One-way calls have no replies, so only pings detect that a node's machine has disappeared. After
an unanswered ping, others follow at the interval `ping_busy`. With 30 % loss in both directions,
ten successive pings fail once in 800 cases."""

ANNOUNCED_MAX: Final = 16
"""The maximum number of connected nodes that are not in the log; the oldest is dropped first. The
limit is needed because any client can announce addresses if the nodes use no tokens."""

NAME_SHOWN_MAX: Final = 80
"""Names from other processes are cut to this many characters in log lines."""

WARNINGS_MAX: Final = 100
"""A node logs at most this many different reasons for dropped messages."""

_DISK_SUFFIX: Final = re.compile(r"\.[0-9a-f]{4}$")
"""After the loss of its disk, `auto_join` renames n1 to a name such as n1.e3be."""

_log = logging.getLogger("liferaft.cluster")


def printable(name: str) -> str:
    """Return text received from another process in a form that is safe in a log line."""
    return ascii(name if len(name) <= NAME_SHOWN_MAX else f"{name[:NAME_SHOWN_MAX]}...")


class PeerConnections:
    """One connection to the `RaftPeer` of each other node, by node id."""

    def __init__(
        self,
        addresses: Mapping[NodeId, str],
        *,
        network: Network,
        random: random_module.Random,
        token: str = "",
    ) -> None:
        self.addresses: Final[dict[NodeId, str]] = {}
        self._network = network
        self._random = random
        self._token = token
        self._announced: dict[NodeId, None] = {}
        self._connections: dict[NodeId, ClientConnection] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._is_started = False
        # `Peers.start` sets this hook later: it posts to the driver, which needs the connections.
        self.on_refused: Callable[[NodeId], None] = lambda _: None
        """Called each time that the address of a node refuses the connection."""
        self.connect_peers(addresses)

    def start(self) -> None:
        """Start to connect in the background; attempts are repeated without a limit."""
        self._is_started = True
        for connection in self._connections.values():
            connection.open()

    def deliver(self, node_id: NodeId, cluster: str, envelope: bytes, data: bytes) -> None:
        """Call `RaftPeer.deliver` on a node. Without a connection the call is lost."""
        connection = self._connections.get(node_id)
        if connection is None:
            return
        # The arguments are encoded below, in one pass with the frame.
        arguments: Any = (cluster, envelope, data)
        is_large = bool(data) or len(envelope) >= LARGE_BYTES
        if is_large:
            arguments = mark_large_bytes(arguments)
        call = Notify(PEER_OBJECT, "deliver", arguments, None)
        frame = encode_without_copy(call) if is_large else encode(call)
        # Send at once, because the node may next block on its disk, or apply many entries.
        connection.send_now(frame)

    def is_connected(self, node_id: NodeId) -> bool:
        """Return whether the connection to a node is established."""
        connection = self._connections.get(node_id)
        return connection is not None and connection.is_bound

    def unreached(self, voters: Sequence[NodeId]) -> list[str]:
        """Return the voters without a connection, each with its address and the reason.

        A removed node has a connection too, through which it can learn of its removal.
        """
        found = sorted(self._connections.items())
        return [
            f"{node_id} at {self.addresses[node_id]} ({each.failure})"
            for node_id, each in found
            if each.failure is not None and node_id in voters
        ]

    def status_of(self, node_id: NodeId) -> ConnectionStatus:
        """Return whether the connection to a node works, or why it does not."""
        if (connection := self._connections.get(node_id)) is None:
            return ConnectionStatus("network", f"no address of node {node_id} is known")
        return ConnectionStatus.after(connection.failure)

    def refusing(self) -> list[str]:
        """Return the addresses of the nodes that refuse the credentials of this node."""
        found = sorted(self._connections.items())
        return [self.addresses[n] for n, each in found if isinstance(each.failure, Unauthenticated)]

    def connect_peers(self, addresses: Mapping[NodeId, str]) -> None:
        """Connect to these nodes if they are new or their address has changed.

        No node is disconnected: a removed node must still be able to learn that it was removed.
        """
        for node_id, address in sorted(addresses.items()):
            self._announced.pop(node_id, None)
            if self.addresses.get(node_id) == address:
                continue
            self._disconnect(node_id)
            self.addresses[node_id] = address
            connection = self._connection(address, Interface.of(RaftPeer), PEER_OBJECT)
            self._connections[node_id] = connection
            connection.on_refused = partial(self._report_refusal, node_id)
            if self._is_started:
                connection.open()

    def _report_refusal(self, node_id: NodeId, _: Unreachable) -> None:
        self.on_refused(node_id)

    def connect_announced(self, node_id: NodeId, address: str) -> bool:
        """Connect to the address that an unknown node announced.

        Return False, and do not connect, if the node is already known or the address is invalid.
        """
        if node_id in self.addresses:
            return False
        try:
            parse_addresses(address)
        except AddressError as error:
            _log.warning("the address of node %s cannot be read: %s", printable(node_id), error)
            return False
        if len(self._announced) >= ANNOUNCED_MAX:
            oldest = next(iter(self._announced))
            del self._announced[oldest]
            self._disconnect(oldest)
        self.connect_peers({node_id: address})
        self._announced[node_id] = None
        return True

    def connect_to_node(
        self, interface: TypeForm[StubT], name: str, node_id: NodeId
    ) -> AbstractAsyncContextManager[StubT]:
        """Call `connect` with the address of a node. Raises `Unreachable` if that is unknown."""
        address = self.addresses.get(node_id)
        if address is None:
            raise Unreachable(f"no address of node {node_id} is known")
        return self.connect(interface, name, address)

    @asynccontextmanager
    async def connect(
        self, interface: TypeForm[StubT], name: str, address: str, *, waits_for_start: bool = False
    ) -> AsyncIterator[StubT]:
        """Connect to the object `name` on a separate connection, so that no heartbeat is delayed.

        Unless `waits_for_start` is set, a call raises `NothingListens` as soon as the address
        refuses the connection. So a generous deadline costs no time if the node has ended.
        """
        connection = self._connection(address, Interface.of(interface), name)
        if not waits_for_start:
            connection.on_refused = connection.fail_calls
        connection.open()
        try:
            yield borrowing_stub(connection)
        finally:
            await connection.aclose()
            connection.dispose()

    async def stop(self) -> None:
        """Close all connections."""
        for connection in self._connections.values():
            await connection.aclose()
        await asyncio.gather(*self._closing)

    def _connection(self, address: str, interface: Interface, name: str) -> ClientConnection:
        return ClientConnection(
            parse_addresses(address),
            interface=interface,
            object=name,
            network=self._network,
            random=self._random,
            timing=PEER_TIMING,
            token=self._token,
        )

    def _disconnect(self, node_id: NodeId) -> None:
        self.addresses.pop(node_id, None)
        old = self._connections.pop(node_id, None)
        if old is not None:
            task = asyncio.get_running_loop().create_task(old.aclose())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)


PEER_OBJECT: Final = "_raft"
"""The name of the `RaftPeer` on every node. The underscore separates it from users' objects."""


@role(PEER_ROLE)
class RaftPeer(Protocol):
    """The receiver of Raft messages on a node."""

    @oneway
    def deliver(self, cluster: str, envelope: bytes, data: bytes = b"") -> None:
        """Receive an envelope of Raft messages. `cluster` identifies the sender's cluster.

        If the envelope has a single large entry, `data` is that entry's payload. Otherwise `data`
        is empty. `_decode_arguments` repeats the types of these parameters.
        """


class Receiver(Protocol):
    """The node to which a `Mailbox` passes its messages."""

    def receive(self, delivery: Delivery) -> None:
        """Process messages of one other node."""

    def check_own_disk(self, disk_id: str) -> bool:
        """Return whether `disk_id` is the id of the node's own disk; report a failure if not."""


class Mailbox:
    """Checks received messages, and passes those for this node to `receiver`.

    `cluster` returns the identity of the node's cluster, empty while it has none. While the node
    has no cluster, messages are dropped, and `invited` is called with the name and the address of
    their sender.
    """

    def __init__(
        self,
        cluster: Callable[[], str],
        node_id: NodeId,
        receiver: Receiver,
        invited: Callable[[NodeId, str], None],
    ) -> None:
        self._cluster = cluster
        self._invited = invited
        self._node_id = node_id
        self._receiver = receiver
        self._warned: set[str] = set()

    def deliver(self, cluster: str, envelope: bytes | memoryview, data: bytes = b"") -> None:
        """Pass on messages from the node's own cluster, and drop others."""
        try:
            delivery = decode_envelope(envelope, data)
        except ProtocolError as error:
            self._warn_once(printable(str(error)))
            return
        if delivery.unknown:
            self._warn_once("messages of an unknown kind")
        messages = delivery.messages
        if not messages:
            return
        own = self._cluster()
        source = messages[0].source
        if not own:
            self._invited(source, delivery.source.address)
            return
        if cluster != own:
            at = f" at {printable(delivery.source.address)}" if delivery.source.address else ""
            self._warn_once(
                f"messages of cluster {printable(cluster)}, from its node {printable(source)}{at},"
                f" which uses this address for its node {printable(messages[0].target)}"
            )
            return
        for message in messages:
            if message.target != self._node_id:
                # The others send to the name of a lost disk until they have replaced that member.
                if _DISK_SUFFIX.sub("", message.target) != _DISK_SUFFIX.sub("", self._node_id):
                    self._warn_once(f"messages for node {printable(message.target)}")
                return
            if message.source != source:
                self._warn_once("messages of several nodes in one envelope")
                return
        target_disk = delivery.target_disk
        if not target_disk or self._receiver.check_own_disk(target_disk):
            self._receiver.receive(delivery)

    def _warn_once(self, problem: str) -> None:
        if problem not in self._warned and len(self._warned) < WARNINGS_MAX:
            self._warned.add(problem)
            _log.warning(
                "node %s of cluster %s got %s, and dropped them: correct the address in --peers,"
                " or --data if a node has the directory of another cluster",
                self._node_id,
                self._cluster(),
                problem,
            )


_decode_arguments: Final = msgspec.msgpack.Decoder(tuple[str, memoryview, bytes]).decode
"""Decodes the arguments of `RaftPeer.deliver` without copying the envelope."""


class MailboxDispatcher(ObjectDispatcher):
    """Serves a `Mailbox` as the node's `RaftPeer`, on the event loop, in order of arrival."""

    def __init__(self, mailbox: Mailbox) -> None:
        super().__init__(mailbox, Interface.of(RaftPeer), threads=0)
        self._mailbox = mailbox
        self._signature = self.interface.methods["deliver"]

    @override
    def notify(self, notification: Notify, sender: Sender, size_bytes: int) -> None:
        if notification.method == "deliver" and is_allowed(self._signature.roles, sender.roles):
            try:
                arguments = _decode_arguments(notification.arguments)
            except (msgspec.DecodeError, UnicodeDecodeError, MemoryError) as error:
                _log.warning("a Raft message was dropped: %s", printable(str(error)))
            else:
                self._mailbox.deliver(*arguments)
        else:
            super().notify(notification, sender, size_bytes)  # This logs why the call is dropped.


class Peers:
    """Sends the Raft messages of one node to the other nodes."""

    def __init__(
        self,
        addresses: Mapping[NodeId, str],
        *,
        network: Network,
        random: random_module.Random,
        member_table: MemberTable,
        token: str = "",
    ) -> None:
        self._member_table = member_table
        create = partial(PeerConnections, addresses, network=network, random=random, token=token)
        self._connections = create()
        self._entry_connections = create()
        self.connect: Final = self._connections.connect
        self.connect_to_node: Final = self._connections.connect_to_node
        self.status_of: Final = self._connections.status_of
        self.refusing: Final = self._connections.refusing
        self.unreached: Final = self._connections.unreached

    def describe_connectivity(self, own: NodeId, voters: Sequence[NodeId]) -> str:
        """Tell a client why this node knows no leader: how many of the voters it reaches."""
        count = sum(each == own or self._connections.is_connected(each) for each in voters)
        summary = f"{count} of {len(voters)} nodes {'answers' if count == 1 else 'answer'}"
        if not voters:
            summary = (
                f"{own} belongs to no cluster yet; a new cluster needs all nodes of --peers to run,"
                " and a node with --join must be added"
            )
        elif 2 * count > len(voters):
            summary += ", but no leader takes calls; the logs of the nodes tell why"
        else:
            summary += ", no majority; start the other nodes, or repair the network"
        unreached = ", ".join(self.unreached(voters))
        return f"{summary}. {own} cannot reach {unreached}" if unreached else summary

    def start(self, on_refused: Callable[[NodeId], None]) -> None:
        """Start to connect in the background, again and again; see `PeerConnections.on_refused`."""
        self._connections.on_refused = on_refused
        self._connections.start()
        self._entry_connections.start()

    def connect_peers(self, addresses: Mapping[NodeId, str]) -> None:
        """Connect to these nodes; see `PeerConnections.connect_peers`."""
        self._connections.connect_peers(addresses)
        self._entry_connections.connect_peers(addresses)

    def connect_announced(self, node_id: NodeId, address: str) -> bool:
        """Connect to an announced address; see `PeerConnections.connect_announced`."""
        self._entry_connections.connect_announced(node_id, address)
        return self._connections.connect_announced(node_id, address)

    async def stop(self) -> None:
        """Close all connections."""
        await self._connections.stop()
        await self._entry_connections.stop()

    def deliver(self, target: NodeId, messages: tuple[Message, ...]) -> None:
        """Send the messages, or drop them if there is no connection."""
        with_entries: list[Message] = []
        # The messages in `others` use a separate connection, so they may arrive before entries that
        # were sent earlier.
        others: list[Message] = []
        for message in messages:
            if type(message) is AppendEntries and not message.is_heartbeat:
                with_entries.append(message)
            else:
                others.append(message)
        if others:
            self._send(self._connections, target, tuple(others))
        if not with_entries:
            return
        # Use the heartbeat connection while the entry connection is down. Each connection has its
        # own reconnect backoff, and waiting for the entry connection could delay commits after the
        # target restarts.
        is_ready = self._entry_connections.is_connected(target)
        entry_connections = self._entry_connections if is_ready else self._connections
        gathered: list[Message] = []
        for message in with_entries:
            bare, data = detach_large_data(message)
            if data:
                self._send(entry_connections, target, tuple(gathered))
                self._send(entry_connections, target, (bare,), data)
                gathered = []
            else:
                gathered.append(message)
        self._send(entry_connections, target, tuple(gathered))

    def _send(
        self,
        connections: PeerConnections,
        target: NodeId,
        messages: tuple[Message, ...],
        data: bytes = b"",
    ) -> None:
        """Send the messages in one envelope, unless the node forwards messages of others.

        A forwarded message has an envelope with the address of its author, which the target may not
        know.
        """
        table = self._member_table
        if not (table.cluster and messages):
            return
        if not self._connections.is_connected(target):
            # The target may be restarting. Its first message should have the code, so that it ends
            # at once if its own code is outdated.
            table.confirmed_code.pop(target, None)
        disk_id = table.disks.get(target, "")
        for message in messages:
            if message.source != table.node_id:
                break
        else:
            envelope = encode_envelope(
                table.own_for(target),
                disk_id,
                messages,
                acknowledged=table.acknowledged(target),
                moved=table.addresses.announced,
                stored=table.stored,
                known_code=table.code_checksums.get(target),
            )
            connections.deliver(target, table.cluster, envelope, data)
            return
        for message in messages:
            forwarded = NodeInfo(address=connections.addresses.get(message.source, ""))
            source = table.own if message.source == table.node_id else forwarded
            envelope = encode_envelope(source, disk_id, (message,))
            connections.deliver(target, table.cluster, envelope, data)
