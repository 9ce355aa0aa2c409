"""A cluster of `liferaft node` processes on this machine, for `liferaft up`, the demo and tests.

Each node has its own process and data directory, and connections with configurable faults.
`LocalCluster` is an async context manager. The node processes always stop when the block exits, and
also if this process is killed (see `liferaft.node.child`).
"""

import asyncio
import itertools
import random as random_module
import shutil
import socket
import sys
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from subprocess import PIPE
from types import TracebackType
from typing import Final, Self

from liferaft import api
from liferaft.client.settings import environment_without_settings
from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import NODE_OBJECT, NodeStatus
from liferaft.errors import (
    ConfigurationError,
    InvariantViolated,
    LiferaftError,
    NoLeader,
    OutcomeUnknown,
    Refused,
    UsageError,
)
from liferaft.node.child import TERMINATE_TIMEOUT, ChildProcess
from liferaft.node.network_control import CONTROL_OBJECT, ConnectionControl
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import checked_seconds, deadline
from liferaft.rpc.transport.leaky import Leak
from liferaft.storage.wal.log import SEGMENT_BYTES
from liferaft.system.durations import Duration, seconds_of
from liferaft.system.hash_seed import seed_variables
from liferaft.system.operating_system import HAS_UNIX_SOCKETS
from liferaft.system.user_paths import user_path

START_TIMEOUT: Final = 30.0
"""Seconds that a node may take to start listening. Reading a long log is the slowest part."""

STOP_TIMEOUT: Final = 30.0
"""Seconds from SIGTERM until `stop_node` uses SIGKILL."""

POLL_INTERVAL: Final = 0.05
"""Seconds between two requests for the status, for example to find the leader."""

STATUS_TIMEOUT: Final = 1.0

CATCH_UP_TIMEOUT: Final = 5.0
"""Seconds for which the final check waits for a node that is behind, and may be cut off."""

_CRASHED: Final = 70
"""The exit status of a node after an unexpected error."""

PORTS: Final = range(10_000, 32_000)
"""Ports for the nodes, below the system's ephemeral range. If a node used an ephemeral port, an
outgoing connection could take that port while the node is down. A peer that connects to the node
could even get it as its source port, and connect to itself.
"""


class NodeDidNotStart(LiferaftError):
    """The process of a node ended or hung before it listened. The message has its last error."""


class LocalCluster:
    """Nodes n1, n2, ... as processes on the loopback interface.

    `objects` are the objects to serve, as for `liferaft node --object`. `directory` contains the
    nodes' data and logs (n1.log, ...); by default it is temporary. `leak` sets the faults for
    outgoing frames, and `seed` makes them reproducible. `options` are additional options of
    `liferaft node`. `addresses` replaces free ports.

    Without `has_faults`, the nodes use the network directly, and `leak`, `cut` and the other faults
    of connections are not available. With `is_checked`, the end of the block raises
    `InvariantViolated` for a mistake of a hosted class.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        objects: Sequence[str],
        directory: Path | None = None,
        leak: Leak | None = None,
        seed: int = 0,
        segment_bytes: int = SEGMENT_BYTES,
        options: Sequence[str] = (),
        addresses: Sequence[str] = (),
        has_faults: bool = True,
        is_checked: bool = False,
    ) -> None:
        if size < 1:
            raise ConfigurationError(f"a cluster of {size} nodes: give 1 or more")
        self.nodes: tuple[NodeId, ...] = tuple(f"n{n}" for n in range(1, size + 1))
        self.addresses: Final = dict(
            zip(self.nodes, addresses or free_addresses(size), strict=True)
        )
        self._peers = {node: dict(self.addresses) for node in self.nodes}
        self._joining: set[NodeId] = set()
        self._objects = tuple(objects)
        self._leak = leak or Leak()
        self._seed = seed
        self._segment_bytes = segment_bytes
        self._options = tuple(options)
        self._has_faults = has_faults
        self._is_checked = is_checked
        self._mistakes: list[str] = []
        # Unix socket paths have a short length limit, which a path in `directory` may exceed. So
        # the control sockets always go into a temporary directory.
        name = f"liferaft-{random_module.SystemRandom().randbytes(6).hex()}"
        self._scratch = Path(tempfile.gettempdir()) / name
        self.directory: Final = Path(user_path(directory)) if directory else self._scratch
        self._is_kept = False
        self._tcp_controls: dict[NodeId, str] = {}
        self._children: dict[NodeId, ChildProcess] = {}
        self._admins: dict[NodeId, NodeAdmin] = {}
        self._left: list[NodeAdmin] = []

    @property
    def address(self) -> str:
        """The addresses of all nodes, as `liferaft.connect` takes them."""
        return ",".join(self.addresses.values())

    async def __aenter__(self) -> Self:
        try:
            await self.start_all()
        except BaseException:
            await self.stop()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if isinstance(error, LiferaftError):
            self.keep()  # the logs may explain the error
        try:
            if self._is_checked:
                await self._check(has_failed=error is not None)
        finally:
            await self.stop()

    def is_running(self, node: NodeId) -> bool:
        """Whether the node's process runs or is paused."""
        child = self._children.get(node)
        return child is not None and child.returncode is None

    def pid(self, node: NodeId) -> int:
        """Return the process id of the node, or of its last process if it is down."""
        return self._children[node].pid

    def data(self, node: NodeId) -> Path:
        """Return the node's data directory."""
        return self.directory / node

    def log_file(self, node: NodeId) -> Path:
        """Return the file with the node's stderr since its first start."""
        return self.directory / f"{node}.log"

    def keep(self) -> Path:
        """Keep the directory when the cluster stops, and return it."""
        self._is_kept = True
        return self.directory

    async def start_all(self) -> None:
        """Start every node that is down, and wait until all of them listen."""
        if not self._scratch.exists():
            self._scratch.mkdir(mode=0o700)
        starting = [node for node in self.nodes if not self.is_running(node)]
        # Start all processes before the first wait, so that they start in parallel.
        for node in starting:
            await self.spawn(node)
        for node in starting:
            await self._wait_listening(node)

    async def start(self, node: NodeId) -> None:
        """Start a node that is down, and wait until it listens.

        Raises `NodeDidNotStart`.
        """
        await self.spawn(node)
        await self._wait_listening(node)

    async def spawn(self, node: NodeId, *, is_log_piped: bool = False) -> ChildProcess:
        """Start the process of a node that is down, without waiting for it.

        With `is_log_piped`, the result's `error_lines` yields the log, and no file is written.
        """
        if self.is_running(node):
            raise UsageError(f"{node} is running already: stop or kill it first")
        # The new process replaces the old one in `_children`, and with it the exit status.
        self._note_crash(node)
        if not is_log_piped:
            self.directory.mkdir(parents=True, exist_ok=True)
        log = PIPE if is_log_piped else self.log_file(node)
        # The user's LIFERAFT_ variables may describe another cluster.
        env = environment_without_settings() | seed_variables(self._objects)
        self._children[node] = await ChildProcess.start(self._command(node), log=log, env=env)
        return self._children[node]

    async def kill(self, *nodes: NodeId) -> None:
        """Kill nodes with SIGKILL. All signals are sent before the first process is waited for."""
        await self._note_problems(nodes)
        for node in nodes:
            self._children[node].send_kill()
        for node in nodes:
            await self._children[node].wait()

    async def stop_node(self, node: NodeId) -> int:
        """Stop a node with SIGTERM, and return its exit status."""
        await self._note_problems([node])
        return await self._children[node].stop(STOP_TIMEOUT)

    async def wait_ended(self, node: NodeId) -> int:
        """Wait until a node's process ends, and return its exit status: -9 for SIGKILL."""
        return await self._children[node].wait()

    def last_log_line(self, node: NodeId) -> str:
        """Return the last line of the node's log."""
        return _lines_of(self.log_file(node))[-1]

    def replace_node(self, old: NodeId) -> NodeId:
        """Replace a node that is down for good by a new one at the same address; return its name.

        The old node is removed from `nodes`. The new node has an empty data directory, and starts
        as a node that waits to be added.
        """
        if self.is_running(old):
            raise UsageError(f"{old} is still running: stop or kill it first")
        # A name is never used twice, and `_peers` still has those of the replaced nodes.
        new = f"n{len(self._peers) + 1}"
        if old in self._admins:
            # Close the stub only in `stop`, because a request may still be using it.
            self._left.append(self._admins.pop(old))
        self._note_crash(old)
        self._children.pop(old, None)
        self.addresses[new] = self.addresses.pop(old)
        self.nodes = tuple(new if node == old else node for node in self.nodes)
        self._peers[new] = {node: self.addresses[node] for node in self.nodes}
        self._joining.add(new)
        return new

    def pause(self, node: NodeId) -> None:
        """Freeze a node with SIGSTOP."""
        self._children[node].pause()

    def resume(self, node: NodeId) -> None:
        """Continue a paused node."""
        self._children[node].resume()

    async def cut(
        self,
        node: NodeId,
        *,
        peers: Sequence[NodeId] | None = None,
        outgoing: bool = True,
        incoming: bool = True,
    ) -> None:
        """Isolate a node: drop all frames in the given directions, without closing connections.

        Without `peers`, this affects all its connections, also those of clients. With `peers`, it
        affects only connections that this node has opened to them; to separate two nodes, call
        `cut` for each of them.
        """
        known = self.addresses
        addresses = None if peers is None else [known[peer] for peer in peers if peer in known]
        async with _connection_control(self._control(node)) as control:
            await control.cut(peers=addresses, outgoing=outgoing, incoming=incoming)

    async def heal(self, node: NodeId) -> None:
        """Undo every `cut` of a node."""
        async with _connection_control(self._control(node)) as control:
            await control.heal()

    async def set_leak(self, node: NodeId, leak: Leak) -> None:
        """Change the faults for a node's outgoing frames, until its process ends."""
        async with _connection_control(self._control(node)) as control:
            await control.set_leak(leak)

    async def reset(self, node: NodeId) -> None:
        """Close all connections of a node. They can be opened again immediately."""
        async with _connection_control(self._control(node)) as control:
            await control.reset()

    async def admin(self, node: NodeId) -> NodeAdmin:
        """Return a stub of the node's `_node` object; raises `Unreachable`."""
        if node not in self._admins:
            self._admins[node] = await api.aconnect(
                NodeAdmin, self.addresses[node], name=NODE_OBJECT
            )
        return self._admins[node]

    async def status(self, node: NodeId, after_event: int | None = None) -> NodeStatus | None:
        """Return `StatusSource.status`, or None without an answer within `STATUS_TIMEOUT`."""
        if not self.is_running(node):
            return None
        try:
            with deadline(STATUS_TIMEOUT):
                return await (await self.admin(node)).status(after_event)
        except (ConnectionError, TimeoutError, OutcomeUnknown, Refused):
            return None  # the node is down, has just restarted, or is stopping

    async def wait_leader(self, timeout: Duration = 30.0) -> NodeStatus:  # noqa: ASYNC109 - its error
        """Wait until a majority follows a leader, and return the leader's status.

        Raises `NoLeader` after `timeout` seconds.
        """
        timeout = checked_seconds("timeout", timeout)
        try:
            async with asyncio.timeout(timeout):
                leader = None
                while leader is None:
                    await asyncio.sleep(POLL_INTERVAL)
                    leader = agreed_leader(await self.statuses(), len(self.nodes))
        except TimeoutError:
            raise NoLeader(
                f"no node leads after {timeout:g} s; the nodes' logs are in {self.directory}"
            ) from None
        return leader

    async def statuses(self) -> list[NodeStatus]:
        """Return the statuses of the nodes that answer, in the order of the nodes."""
        found = await asyncio.gather(*(self.status(node) for node in self.nodes))
        return [status for status in found if status is not None]

    async def stop(self, timeout: Duration = TERMINATE_TIMEOUT) -> None:  # noqa: ASYNC109 - then killed
        """Stop all processes, and remove the temporary directory unless `keep` was called.

        It is safe to call this method more than once.
        """
        timeout = checked_seconds("timeout", timeout)
        for admin in (*self._admins.values(), *self._left):
            await api.aclose(admin)
        self._admins.clear()
        self._left.clear()
        await asyncio.gather(*(child.stop(timeout) for child in self._children.values()))
        if not self._is_kept:
            shutil.rmtree(self._scratch, ignore_errors=True)

    def _note_crash(self, node: NodeId) -> None:
        """Remember if the node's last process has ended with an unexpected error."""
        child = self._children.get(node)
        if self._is_checked and child is not None and child.returncode == _CRASHED:
            self._mistakes.append(f"node {node} has crashed: {self.last_log_line(node)}")

    async def _note_problems(self, nodes: Sequence[NodeId]) -> None:
        """Remember the mistakes of a class that these nodes know; they end with their processes."""
        if not self._is_checked:
            return
        for status in filter(None, await asyncio.gather(*map(self.status, nodes))):
            if problem := ProblemKind.REPLICAS_DIFFER.among(status.problems):
                self._mistakes.append(f"equal replicas: {problem.text}")
            if problem := ProblemKind.SNAPSHOT_FAILED.among(status.problems):
                self._mistakes.append(f"no snapshot could be taken: {problem.text}")
            if problem := ProblemKind.STATE_INVALID.among(status.problems):
                self._mistakes.append(f"valid state: {problem.text}")

    async def _check(self, *, has_failed: bool) -> None:
        """Raise `InvariantViolated` if a node has crashed, or a state differs or is invalid.

        If the block `has_failed`, the nodes are not asked. A crash is still reported as the cause.
        """
        statuses = [] if has_failed else await self.statuses()
        for node in self.nodes:
            self._note_crash(node)
        if len(statuses) > len(self.nodes) // 2:
            # A short test takes no snapshot. After this one, the status names an invalid value.
            with suppress(LiferaftError):
                leader = await self.wait_leader()  # The test may have ended during an election.
                await (await self.admin(leader.node_id)).take_snapshot()
        await self._note_problems([each.node_id for each in statuses])
        if self._mistakes:
            raise InvariantViolated(self._mistakes[0])
        await self._compare([each.node_id for each in statuses])

    async def _compare(self, nodes: Sequence[NodeId]) -> None:
        """Raise `InvariantViolated` if two nodes have different states after the same entry.

        A follower applies the last command only after its call has returned. So the nodes are asked
        again until all are at the same entry.
        """
        loop = asyncio.get_running_loop()
        until = loop.time() + CATCH_UP_TIMEOUT
        found: dict[int, tuple[NodeId, str]] = {}
        while True:
            indexes = set()
            for node in nodes:
                state = await (await self.admin(node)).digest()
                indexes.add(state.applied_index)
                first, digest = found.setdefault(state.applied_index, (node, state.digest))
                if digest != state.digest:
                    raise InvariantViolated(
                        f"equal replicas: {first} and {node} have different states after entry"
                        f" {state.applied_index}. A test with `simulated_cluster` names the call"
                    )
            if len(indexes) <= 1 or loop.time() >= until:
                return
            await asyncio.sleep(POLL_INTERVAL)

    def _command(self, node: NodeId) -> list[str]:
        peers = ",".join(f"{name}={address}" for name, address in self._peers[node].items())
        command = [sys.executable, "-P", "-m", "liferaft", "node", "--stop-with-stdin"]
        command += ["--id", node, "--peers", peers]
        command += ["--data", str(self.data(node)), f"--segment-bytes={self._segment_bytes}"]
        if self._has_faults:
            command += ["--control", self._control(node), f"--seed={self._seed}"]
            command += [
                f"--loss={self._leak.loss}",
                f"--delay-max={seconds_of(self._leak.delay_max)}",
            ]
            command += [f"--duplicate={self._leak.duplicate}"]
        command += ["--join"] if node in self._joining else []
        for spec in self._objects:
            command += ["--object", spec]
        return [*command, *self._options]

    def _control(self, node: NodeId) -> str:
        if HAS_UNIX_SOCKETS:
            return f"unix:{self._scratch / node}.sock"
        while node not in self._tcp_controls:
            (address,) = free_addresses(1)
            # The ports of a node that is down are free too.
            if address not in (*self.addresses.values(), *self._tcp_controls.values()):
                self._tcp_controls[node] = address
        return self._tcp_controls[node]

    async def _wait_listening(self, node: NodeId) -> None:
        child = self._children[node]
        try:
            async with asyncio.timeout(START_TIMEOUT):
                line = await child.read_line()  # A node prints its first line when it listens.
        except TimeoutError:
            await child.kill()
            raise NodeDidNotStart(
                f"node {node} did not start within {START_TIMEOUT:g} s: the machine may be too"
                f" busy. The last line of its log is: {self.last_log_line(node)}"
            ) from None
        if not line:
            await child.stop()
            raise NodeDidNotStart(f"node {node} did not start: {_last_error(self.log_file(node))}")


@asynccontextmanager
async def _connection_control(address: str) -> AsyncIterator[ConnectionControl]:
    control = await api.aconnect(ConnectionControl, address, name=CONTROL_OBJECT)
    try:
        yield control
    finally:
        await api.aclose(control)


def agreed_leader(statuses: Sequence[NodeStatus], size: int) -> NodeStatus | None:
    """Return the status of the leader that a majority of `size` nodes follows in its term."""
    for candidate in statuses:
        if candidate.role != "leader":
            continue
        agreeing = [
            status
            for status in statuses
            if (status.leader, status.current_term) == (candidate.node_id, candidate.current_term)
        ]
        if len(agreeing) > size // 2:
            return candidate
    return None


def free_addresses(count: int) -> list[str]:
    """Return loopback addresses with free ports, which other callers do not get for a while."""
    addresses: list[str] = []
    # Do not use the seed here: concurrent clusters with the same seed would pick the same ports.
    first = random_module.SystemRandom().randrange(len(PORTS))
    for port in itertools.chain(PORTS[first:], PORTS[:first]):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue  # the port is in use
            _reserve(probe)
        addresses.append(f"127.0.0.1:{port}")
        if len(addresses) == count:
            return addresses
    raise ConfigurationError(f"this machine does not have {count} free ports")


def _reserve(bound: socket.socket) -> None:
    """Leave a closed connection on the port, which Linux keeps for a minute (TIME_WAIT).

    A server needs time to start, and a parallel test could choose the same port meanwhile. Now only
    a socket with SO_REUSEADDR can bind it. Servers have that option, and the probe does not.
    """
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    bound.listen()
    with socket.create_connection(bound.getsockname()):
        bound.accept()[0].close()  # The side that closes first keeps the connection.


def _last_error(log: Path) -> str:
    """Return the last message of a log. The mistakes of a class follow it in indented lines."""
    lines = _lines_of(log)
    start = max((n for n, line in enumerate(lines) if not line.startswith(" ")), default=0)
    return "\n".join(lines[start:])


def _lines_of(log: Path) -> list[str]:
    lines = log.read_text("utf-8", errors="replace").splitlines() if log.exists() else []
    return lines or ["its log is empty"]
