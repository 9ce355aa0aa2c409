"""One node of a cluster, from its data directory to the server that answers clients.

`ClusterNode.start` opens the log and the snapshots, restores the state machine, connects to the
other nodes, and starts the driver, which runs the Raft core. `ClusterNode.receive` checks the disk
ids and addresses in the messages of other nodes, and passes the messages to the driver. While it
runs, the node watches its data directory, reacts to changes of its role and of the members, and
reports its status. `ClusterNode.wait_failed` returns when the node cannot continue.
`ClusterNode.prepare_stop`, followed by `ClusterNode.stop`, shuts it down gracefully.

The network, the disk and the random generator are parameters, and the monotonic clock is that of
the event loop. So the simulator runs this class unchanged.
"""

import asyncio
import logging
import math
import random as random_module
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from liferaft.cluster.addresses import Addresses, is_usable, read_stored_peers, write_stored_peers
from liferaft.cluster.admin.interface import (
    ADMIN_OBJECT,
    NodeAdmin,
    NodeStatistics,
    NodeStatus,
    StateDigest,
)
from liferaft.cluster.admin.service import Admin
from liferaft.cluster.config import NodeConfig, checked
from liferaft.cluster.divergence import (
    COMPARISON_OBJECT,
    ComparedMachine,
    Comparison,
    ReplicaComparison,
)
from liferaft.cluster.driver import Driver, Halt, Observer, StateMachine
from liferaft.cluster.envelope import LEVEL, Delivery, NodeInfo
from liferaft.cluster.event_log import EventLog
from liferaft.cluster.founding import (
    IDENTITY_OBJECT,
    ClusterDiscovery,
    IdentitySource,
    replacement_advice,
    wrong_directory_error,
)
from liferaft.cluster.member_table import MemberTable
from liferaft.cluster.peers import PEER_OBJECT, Mailbox, MailboxDispatcher, Peers
from liferaft.cluster.peers_option import PeersOptionCheck
from liferaft.cluster.rollback import RollbackCheck
from liferaft.cluster.shutdown import SHUTDOWN_OBJECT, Shutdown, ShutdownPeer
from liferaft.cluster.snapshots import (
    SNAPSHOT_OBJECT,
    Position,
    SnapshotProvider,
    Snapshots,
    SnapshotSource,
)
from liferaft.cluster.state_transfer import OverridableMachine, StateTransfer
from liferaft.cluster.upgrade_coordinator import HostedCode, UpgradeCoordinator
from liferaft.errors import (
    ConfigurationError,
    DataDirectoryError,
    DiskFailed,
    LiferaftError,
    Removed,
    ReplicaDiverged,
    StorageError,
    StubClosed,
)
from liferaft.raft.configuration import members
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import ConfigurationChanged, RoleChanged
from liferaft.raft.events import Event, Founded, Received
from liferaft.raft.log import LogSummary
from liferaft.raft.types import Configuration, EntryId, NodeId, Snapshot
from liferaft.rpc.protocol.dispatch import Dispatcher
from liferaft.rpc.protocol.object_dispatcher import ObjectDispatcher
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.server.access import Tokens, read_token
from liferaft.rpc.server.directory import serve_directory
from liferaft.rpc.server.server import Server
from liferaft.storage.directory import (
    Directory,
    Founding,
    Identity,
    is_in_place,
    join_cluster,
    open_directory,
    rejoin_advice,
)
from liferaft.storage.disk import NO_DESCRIPTOR, Disk
from liferaft.storage.snapshots.store import SnapshotStore, open_snapshots
from liferaft.storage.wal.log import WriteAheadLog
from liferaft.storage.wal.recovery import Recovered
from liferaft.transport.address import parse_address
from liferaft.transport.base import Network

WATCH_INTERVAL: Final = 0.5
"""Seconds between two checks that the data directory is still in place."""

DUPLICATE_LOG_INTERVAL: Final = 60.0
"""Seconds between two log lines about two nodes with the same name."""

_log = logging.getLogger("liferaft.cluster")

DispatcherMaker = Callable[[Driver, Mapping[NodeId, str]], Mapping[str, Dispatcher]]
"""Makes the dispatchers of the hosted objects, by the objects' names.

Its parameters are the driver and the addresses of all nodes, which change with the members."""


class InspectableStateMachine(StateMachine, ComparedMachine, OverridableMachine, Protocol):
    """The parts of a node's state machine that this package uses."""

    @property
    def versions(self) -> HostedCode:
        """The classes of this node, and the active code."""

    @property
    def is_initial(self) -> bool:
        """Whether the state is still the initial one, unchanged by any command or snapshot."""

    def time_status(self) -> tuple[float, int]:
        """Return log time in seconds, and the number of pending timers."""

    def digest(self) -> str:
        """Return the digest of the whole state."""

    def encoded_state(self, name: str) -> bytes:
        """Return the state of one object as bytes; raises `NoSuchObject`."""


class ClusterNode:
    """A member of a cluster. Create it in its event loop, start it once, and stop it once.

    `dispatchers` makes the objects that clients call. `level` is the feature level that the node
    announces (see `envelope.LEVEL`); tests override it.
    """

    member_table: MemberTable
    """The disks, addresses and feature levels of the members. Exists from `start` on."""

    comparison: Comparison
    """Compares the state with that of the other members. Exists from `start` on."""

    def __init__(
        self,
        config: NodeConfig,
        machine: InspectableStateMachine,
        *,
        dispatchers: DispatcherMaker,
        network: Network,
        disk: Disk,
        random: random_module.Random,
        observer: Observer | None = None,
        work_clock: Callable[[], float] = time.perf_counter,
        level: int = LEVEL,
    ) -> None:
        self.config = checked(config)
        self.on_role: Callable[[RoleChanged], None] | None = None
        """Called when the node's role, its term or its leader has changed."""
        self._level = level
        self._machine = machine
        self._dispatchers = dispatchers
        self._network = network
        self._disk = disk
        self._random = random
        self._observer = observer
        self._work_clock = work_clock
        self._loop = asyncio.get_running_loop()
        self._event_log = EventLog(config.node_id)
        self._failure: asyncio.Future[LiferaftError] = self._loop.create_future()
        self._duplicate_logged_at = float("-inf")
        self._directory: Directory | None = None
        self._driver: Driver | None = None
        self._tasks: list[asyncio.Task[None]] = []
        # The components that `stop` shuts down, in reverse order of their registration.
        self._parts = AsyncExitStack()

    # Start.

    async def start(self) -> None:
        """Restore the state from disk, listen, and take part in the cluster.

        If the cluster is new, this method does not wait for its first members to found it.

        Raises `DataDirectoryError` or `DamagedLog` if the data directory cannot be used,
        `ConfigurationError` if the cluster uses features that this program does not have, and
        `AddressError` if the node cannot listen. Everything that was started is then stopped.
        """
        try:
            await self._start()
        except BaseException:
            await self.stop()
            raise

    async def _start(self) -> None:
        config = self.config
        directory = self._directory = await open_directory(
            self._disk,
            config.data,
            Identity(cluster_id=config.cluster_id, node_id=config.node_id),
            disk_id=f"{self._random.getrandbits(128):032x}",
        )
        self._parts.callback(directory.close)
        store = self._store = await open_snapshots(self._disk, config.data, config.cluster_id)
        wal, recovered = await WriteAheadLog.open(
            self._disk,
            config.data,
            base=store.base,
            segment_bytes=config.segment_bytes,
            on_blocked=self._event_log.disk_full,
        )
        self._parts.push_async_callback(wal.close)
        if recovered.torn is not None:
            _log.warning("node %s cut a torn tail off its log: %s", config.node_id, recovered.torn)
        first = config.configuration if store.newest is None else store.newest.configuration
        if first.voters == (config.node_id,) and directory.founding is None:
            directory = self._directory = await self._found_alone(directory)
        self.member_table = MemberTable(
            config.node_id,
            NodeInfo(
                directory.disk_id,
                self._level,
                address=str(parse_address(config.peers[config.node_id])),
                boot_id=self._random.getrandbits(63),
            ),
        )
        core = await self._recover(directory.founding, recovered, store)
        peers_before = await self._recover_addresses(dict(core.configuration.addresses))
        self._check_level(core.configuration)

        peers = self._peers = Peers(
            {node: at for node, at in self.addresses.items() if node != config.node_id},
            network=self._network,
            random=self._random,
            member_table=self.member_table,
            token=read_token(config.token) if config.token else "",
        )
        self._event_log.unreached = lambda: peers.unreached
        self._parts.push_async_callback(peers.stop)
        server = self._server = Server(
            parse_address(config.address),
            network=self._network,
            random=self._random,
            tokens=Tokens.from_file(config.tokens) if config.tokens else None,
            redirect_reason=self._describe_reach,
        )
        self._parts.push_async_callback(server.stop)
        driver = self._make_driver(core, wal, peers)
        discovery = ClusterDiscovery(
            directory,
            founders=first.voters,
            addresses={**dict(first.addresses), **config.peers},
            disk=self._disk,
            reach=peers.reach_identity,
            membership=self,
            on_joined=self._joined,
            on_failure=driver.fail,
        )
        self._parts.push_async_callback(discovery.stop)
        self._make_parts(driver, peers)
        # The driver is stopped first. Otherwise it would keep running while the other components
        # stop, and could restart their tasks.
        self._parts.push_async_callback(self._stop_driver, driver)
        self._driver = driver

        self._host(server, driver, discovery)
        await server.start()
        self._event_log.started(
            core, cluster_id=config.cluster_id, data=config.data, address=config.address
        )
        peers.start()
        driver.start()
        discovery.start()
        check = PeersOptionCheck(
            config.node_id,
            self._cluster,
            config.peers,
            peers_before,
            addresses=self.addresses,
            driver=driver,
            reach=peers.reach_identity,
        )
        work = [
            self._watch_directory(directory, wal, driver),
            check.watch_addresses(),
            self._rollback.ask_members(),
        ]
        if directory.founding is not None:
            work.append(check.run())
        self._tasks = [self._loop.create_task(each) for each in work]

    async def _found_alone(self, directory: Directory) -> Directory:
        """Create a new cluster whose only member is this node."""
        founding = Founding.of(
            self.config.cluster_id,
            {self.config.node_id: directory.disk_id},
            origin=directory.origin,
        )
        return await join_cluster(self._disk, directory, founding)

    async def _recover(
        self, founding: Founding | None, recovered: Recovered, store: SnapshotStore
    ) -> RaftCore:
        """Restore the state machine, and return the Raft core in the state that the disk holds.

        The founders are the members until the log or a snapshot names others. A node that belongs
        to no cluster yet has no members, and does not take part until `_joined`.

        Raises `DamagedLog` if a damaged snapshot held entries that are nowhere else on the disk.
        """
        first, newest = Configuration(voters=()), store.newest
        if founding is not None:
            first = founding.configuration
            self.member_table.joined(founding)
        elif newest is not None:
            newest = replace(newest, configuration=first)
        core = self._make_core(first, recovered, newest)
        store.check_nothing_lost(core.state.log.has)
        if store.newest is not None:
            state = store.state(store.newest)
            prepared = await self._disk.run(partial(self._machine.prepare, state))
            prepared.install()
        self.member_table.learn(core.configuration)
        return core

    def _make_core(
        self, first: Configuration, recovered: Recovered, snapshot: Snapshot | None
    ) -> RaftCore:
        log = LogSummary(
            first=recovered.first,
            last=recovered.last,
            runs=recovered.runs,
            tail=recovered.tail,
            prior_term=recovered.prior_term,
            configurations=recovered.configurations,
        )
        return RaftCore(
            self.config.node_id,
            self.config.raft,
            first,
            recovered.hard_state,
            log,
            snapshot=snapshot,
            now=self._loop.time(),
            random=self._random,
        )

    async def _recover_addresses(self, log: Mapping[NodeId, str]) -> Mapping[NodeId, str]:
        """Choose the current addresses, store `--peers`, and return its previous value.

        `log` has the addresses of the latest configuration.
        """
        own, directory = self.config.node_id, self.config.data
        try:
            before = await self._disk.run(lambda: read_stored_peers(self._disk, directory))
        except OSError as error:
            raise DiskFailed(f"the addresses in {directory} could not be read: {error}") from error
        given = before.changed(self.config.peers, log)
        if given != before:
            try:
                await self._disk.run(lambda: write_stored_peers(self._disk, directory, given))
            except OSError as error:
                # The next start then treats --peers as changed once more, which does no harm.
                _log.warning("node %s could not keep its --peers in %s: %s", own, directory, error)
        addresses = self.member_table.addresses = Addresses(given)
        addresses.learn(log)
        addresses.announce(own, self.member_table.own.address, 0.0)
        return before.peers

    def _make_driver(self, core: RaftCore, wal: WriteAheadLog, peers: Peers) -> Driver:
        def snapshots(
            post: Callable[[Event], None],
            position: Callable[[], Position],
            wait_between_entries: Callable[[], Awaitable[None]],
        ) -> Snapshots:
            return Snapshots(
                self._store,
                self._machine,
                disk=self._disk,
                cluster=self._cluster,
                policy=self.config.snapshots,
                reach=peers.reach_snapshots,
                post=post,
                position=position,
                wait_between_entries=wait_between_entries,
                event_log=self._event_log,
            )

        return Driver(
            core=core,
            log=wal,
            machine=self._machine,
            deliver=peers.deliver,
            snapshots=snapshots,
            on_failure=self._fail,
            event_log=self._event_log,
            on_configuration=self._configuration_changed,
            on_halt=self._halted,
            on_role=self._role_changed,
            observer=self._observer,
            work_clock=self._work_clock,
        )

    def _make_parts(self, driver: Driver, peers: Peers) -> None:
        """Create the components that depend on the driver."""
        config = self.config
        self._rollback = RollbackCheck(config.data, self.member_table, driver, peers.reach_identity)
        self._upgrades = UpgradeCoordinator(
            driver,
            self._machine.versions,
            announce=self.member_table.announce_code,
            is_initial=lambda: self._machine.is_initial,
        )
        self._parts.push_async_callback(self._upgrades.stop)
        self._state_transfer = StateTransfer(
            config.node_id,
            self._cluster,
            driver,
            self._machine,
            reach=peers.reach_snapshots,
            can_use_leaders_state=self._upgrades.can_use_leaders_state,
        )
        self._parts.push_async_callback(self._state_transfer.stop)
        self.comparison = Comparison(
            config.node_id,
            self._cluster,
            self._machine,
            interval=config.compare_interval,
            disk=self._disk,
            reach=peers.reach_replica,
            configuration=lambda: driver.core.configuration,
            on_diverged=driver.fail,
        )
        self._parts.push_async_callback(self.comparison.stop)
        self._parts.push_async_callback(self.member_table.stop)
        self._shutdown = Shutdown(
            config.node_id,
            self._cluster,
            self.member_table.own.boot_id,
            driver,
            reach=peers.reach_shutdown,
            reach_snapshots=peers.reach_snapshots,
        )

    def _host(self, server: Server, driver: Driver, discovery: ClusterDiscovery) -> None:
        """Serve the internal objects for peers and operators, and the replicated objects."""
        serve_directory(server)
        mailbox = Mailbox(self._cluster, self.config.node_id, self, discovery.invited)
        reserved = {
            PEER_OBJECT: MailboxDispatcher(mailbox),
            IDENTITY_OBJECT: ObjectDispatcher(discovery, Interface.of(IdentitySource)),
            SNAPSHOT_OBJECT: ObjectDispatcher(self.snapshot_provider, Interface.of(SnapshotSource)),
            COMPARISON_OBJECT: ObjectDispatcher(self.comparison, Interface.of(ReplicaComparison)),
            SHUTDOWN_OBJECT: ObjectDispatcher(self._shutdown, Interface.of(ShutdownPeer)),
            ADMIN_OBJECT: ObjectDispatcher(
                Admin(self, reach=self._peers.reach_admin), Interface.of(NodeAdmin)
            ),
        }
        for name, dispatcher in reserved.items():
            server.host(name, dispatcher, is_reserved=True)
        for name, each in self._dispatchers(driver, self.addresses).items():
            server.host(name, each)

    # Stop and failure.

    async def prepare_stop(self) -> None:
        """Hand over leadership, wait until all commands are applied, and store the state.

        Without this step, a restart with changed classes may find commands in the log that the new
        code must not execute. See `shutdown`.
        """
        if self._driver is not None and not self._driver.is_stopped:
            await self._shutdown.run()
            # Take no snapshot before the first command. After an upgrade, it would restore the
            # values from the old `__init__`, while a newly added node would use the new `__init__`.
            # Also take no snapshot if this node's class is not the active one: the operator may
            # revert the node to the active class, which could misread the result of an edited
            # `snapshot()`.
            if not self._machine.is_initial and not self._machine.versions.is_inactive:
                await self._shutdown.store_state()

    async def stop(self) -> None:
        """Stop the node, and close all its tasks, timers, sockets and files."""
        for task in self._tasks:
            task.cancel()
        await self._parts.aclose()
        if not self._failure.done():
            self._failure.cancel()
        self._event_log.stopped()

    async def _stop_driver(self, driver: Driver) -> None:
        await driver.stop()
        self._driver = None
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _fail(self, error: LiferaftError) -> None:
        """Report that the node cannot continue; only the first error is kept.

        Nothing is stopped here: the code that awaits `wait_failed` stops the node.
        """
        # For these errors, the message is enough for an operator. Any other error is a bug in
        # liferaft, and needs its traceback.
        explained = StorageError | Removed | ReplicaDiverged | ConfigurationError
        shown = None if isinstance(error, explained) else error
        _log.critical("node %s ends: %s", self.config.node_id, error, exc_info=shown)
        if not self._failure.done():
            self._failure.set_result(error)

    async def wait_failed(self) -> LiferaftError:
        """Wait until the node cannot continue, and return the reason; it must still be stopped.

        Raises `asyncio.CancelledError` if the node is stopped instead.
        """
        return await asyncio.shield(self._failure)

    @property
    def failure(self) -> LiferaftError | None:
        """The reason why the node cannot continue, None while it can."""
        failure = self._failure
        return failure.result() if failure.done() and not failure.cancelled() else None

    async def _watch_directory(
        self, directory: Directory, wal: WriteAheadLog, driver: Driver
    ) -> None:
        """Stop the node if its data directory or its log was deleted, replaced or moved away."""
        while not driver.is_stopped:
            await asyncio.sleep(WATCH_INTERVAL)
            try:
                await self._check_directory(directory, wal, driver)
            except DataDirectoryError as error:
                driver.fail(error)
            except OSError as error:
                if error.errno not in NO_DESCRIPTOR:
                    driver.fail(DiskFailed(f"{directory.path} cannot be read any more: {error}"))

    async def _check_directory(
        self, directory: Directory, wal: WriteAheadLog, driver: Driver
    ) -> None:
        own = self.config.node_id
        if not await self._disk.run_concurrently(partial(is_in_place, self._disk, directory)):
            raise DataDirectoryError(
                f"{directory.path} was deleted, replaced or moved away while node {own} was"
                " running, so nothing more can be stored in it. Put the directory back and"
                f" start the node again, or {replacement_advice(own)}"
            )
        if not await wal.is_in_place():
            if members(driver.core.configuration) == (own,):
                # This node is the only member, so its memory holds the last copy of the data. Save
                # it in a snapshot before the node stops.
                await self.prepare_stop()
            raise DataDirectoryError(
                f"files *.log in {directory.path} were deleted or overwritten while node {own} was"
                " running. They contain its data: exclude them from log rotation and cleanup jobs."
                f" {rejoin_advice(directory.path)}"
            )
        # A halted node must not take a replacement snapshot, because its state may be incomplete.
        if driver.halt is None:
            await self._store.replace_deleted()

    # The node's view of itself and of the cluster.

    @property
    def driver(self) -> Driver:
        """The running driver; raises `StubClosed` if the node does not run."""
        if self._driver is None:
            raise StubClosed(f"node {self.config.node_id} is not running")
        return self._driver

    @property
    def is_running(self) -> bool:
        """Whether the node has restored its state, and was not stopped."""
        return self._driver is not None

    @property
    def is_in_cluster(self) -> bool:
        """Whether the node has founded or joined a cluster."""
        return self._directory is not None and self._directory.founding is not None

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log."""
        return self.driver.core.configuration

    @property
    def disks(self) -> Mapping[NodeId, str]:
        """The ids of the members' disks, as far as they are known."""
        return self.member_table.disks

    def acknowledged(self, node_id: NodeId) -> EntryId:
        """Return the latest term and log index that a member is known to have stored."""
        return self.member_table.acknowledged(node_id)

    @property
    def addresses(self) -> Mapping[NodeId, str]:
        """The addresses of all known nodes. The mapping is updated when the members change."""
        return self.member_table.addresses.current

    @property
    def snapshot_provider(self) -> SnapshotProvider:
        """Gives read access to the snapshots; raises `StubClosed` if the node is not running."""
        driver = self.driver
        return SnapshotProvider(
            self._store,
            self._cluster,
            applied_index=lambda: driver.applied_index,
            take=driver.take_snapshot,
        )

    def status(self) -> NodeStatus:
        """Return the node's view of itself and of the cluster."""
        driver = self.driver
        core = driver.core
        log_time, pending_timers = self._machine.time_status()
        return NodeStatus(
            node_id=self.config.node_id,
            cluster_id=self.config.cluster_id,
            role=core.role,
            current_term=core.current_term,
            leader=core.leader,
            commit_index=core.commit_index,
            applied_index=driver.applied_index,
            last_index=core.last_index,
            compared_index=self.comparison.compared_index,
            address=self.config.peers[self.config.node_id],
            leader_address="" if core.leader is None else self.addresses.get(core.leader, ""),
            members=members(core.configuration),
            reach=self._describe_reach(),
            cluster=self._cluster(),
            problem=self._upgrades.problem() if driver.halt is None else str(driver.halt.error),
            log_time=log_time,
            pending_timers=pending_timers,
            waiting_queries=driver.waiting_queries,
            disk_problem=self._event_log.disk_problem,
            versions=self._upgrades.status(),
        )

    async def hold_version(self, *, is_held: bool) -> None:
        """Block version upgrades of the hosted classes if `is_held`, or allow them again."""
        await self._upgrades.hold(is_held=is_held)

    def statistics(self) -> NodeStatistics:
        """Return the node's counters."""
        driver = self.driver
        return NodeStatistics(
            core=driver.core.statistics(),
            reads=dict(driver.reads_answered),
            age=driver.age if math.isfinite(driver.age) else None,
        )

    def digest(self) -> StateDigest:
        """Return the digest of the present state of the state machine."""
        return StateDigest(self.driver.applied_index, self._machine.digest())

    def encoded_state(self, name: str) -> bytes:
        """Return the present state of one object on this node."""
        return self._machine.encoded_state(name)

    def _cluster(self) -> str:
        """Return the identity of the node's cluster, empty while it belongs to none."""
        return self.member_table.cluster

    # Messages of the other nodes.

    def receive(self, delivery: Delivery) -> None:
        """Pass messages of a member to the Raft core, after checking the disks of both nodes."""
        source, messages = delivery.source, delivery.messages
        peer, table, rollback = messages[0].source, self.member_table, self._rollback
        if self._driver is None or table.is_other_disk(peer, source.disk_id):
            return
        if delivery.target_disk and not rollback.verify(delivery.acknowledged):
            return
        if source.address != table.addresses.current.get(peer) and source.address:
            source = self._take_address(peer, source)
        for node_id, address in delivery.moved.items():
            if (
                node_id != self.config.node_id
                and node_id in self.addresses
                and is_usable(address, self.addresses[node_id])
            ):
                table.addresses.note_forwarded(node_id, address)
                self._reach(node_id)
        table.note_stored(peer, source.disk_id, delivery.stored)
        table.note_acknowledged(source.disk_id, messages)
        table.note_message(peer, source, self._driver)
        if source.level:
            self._upgrades.note_message(peer, source.code)
            self._shutdown.note_message(peer, source.boot_id)
        for message in messages:
            if not (rollback.is_asking and rollback.must_drop(message)):
                self._driver.post(Received(message))

    def check_own_disk(self, disk_id: str) -> bool:
        """Return whether `disk_id` is the id of the node's own disk; report a failure if not.

        Each envelope contains the disk id that the cluster has recorded for the receiver. If this
        node's id differs, it has lost its log and its vote, and must not take part under this name.
        """
        if self.member_table.own.disk_id in ("", disk_id):
            return True
        self._fail(wrong_directory_error(self.config.data, self.config.node_id, self._cluster()))
        return False

    def _take_address(self, node_id: NodeId, info: NodeInfo) -> NodeInfo:
        """Connect to the address that a node announces, if it may be used.

        Returns `info` with the address that is valid now.
        """
        addresses = self.member_table.addresses
        known = addresses.current.get(node_id, "")
        if not known:
            if self._peers.reach_announced(node_id, info.address):
                addresses.announce(node_id, info.address, self._loop.time())
            return info
        if not info.level:
            # Ignore the address in a forwarded message: the forwarding node may know an old one.
            return info
        if not is_usable(info.address, known):
            return replace(info, address=known)
        is_new = self.member_table.is_new_process(node_id, info.boot_id)
        if addresses.announce(node_id, info.address, self._loop.time(), is_new_process=is_new):
            _log.debug("node %s moved from %s to %s", node_id, known, info.address)
            self._reach(node_id)
            return info
        if self._loop.time() >= self._duplicate_logged_at + DUPLICATE_LOG_INTERVAL:
            self._duplicate_logged_at = self._loop.time()
            _log.error(
                "two nodes run as %s of cluster %s, at %s and at %s: stop one of them, and start it"
                " with another --id and an empty data directory",
                node_id,
                self._cluster(),
                known,
                info.address,
            )
        return replace(info, address=known)

    def _reach(self, node_id: NodeId) -> None:
        self._peers.reach({node_id: self.addresses[node_id]})

    # Events of the driver.

    def _halted(self, _: Halt) -> None:
        self._state_transfer.begin()

    def _role_changed(self, effect: RoleChanged) -> None:
        if self.on_role is not None:
            self.on_role(effect)
        self._upgrades.role_changed()
        self._shutdown.role_changed()

    def _joined(self, directory: Directory) -> None:
        """Start taking part in Raft, now that the node has founded or joined its cluster."""
        founding = directory.founding
        assert founding is not None
        self._directory = directory
        self._event_log.joined(founding.cluster, founding.configuration)
        self.member_table.joined(founding)
        if self._driver is not None and founding.disks:
            newest = self._store.newest
            first = founding.configuration if newest is None else newest.configuration
            self._driver.post(Founded(first))

    def _configuration_changed(self, effect: ConfigurationChanged) -> None:
        configuration, own = effect.configuration, self.config.node_id
        self.member_table.learn(configuration)
        self.member_table.addresses.learn(dict(configuration.addresses))
        if self._driver is not None:
            self._upgrades.check()
        try:
            self._check_level(configuration)
        except ConfigurationError as error:
            self._fail(error)
        self._peers.reach(
            {node: self.addresses[node] for node, _ in configuration.addresses if node != own}
        )
        if effect.is_committed and own in configuration.retired:
            self._fail(
                Removed(
                    f"node {own} was removed from cluster {self.config.cluster_id}:"
                    f" its name cannot be used again, and {self.config.data} is no longer needed"
                )
            )

    def _describe_reach(self) -> str:
        if self._driver is None or self._peers is None:
            return f"{self.config.node_id} is stopping"
        return self._peers.describe_reach(self.config.node_id, self.configuration.voters)

    def _check_level(self, configuration: Configuration) -> None:
        """Raise `ConfigurationError` if the cluster uses features that this program lacks."""
        own = self.member_table.own.level
        is_removed = self.config.node_id in configuration.retired
        if configuration.level > own and not is_removed:
            raise ConfigurationError(
                f"cluster {self.config.cluster_id} uses features of level {configuration.level},"
                f" and this program has level {own}: start node {self.config.node_id}"
                " with a newer liferaft, as the other nodes are"
            )
