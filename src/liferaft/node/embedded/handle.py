"""`liferaft.Node`: the application's handle for its own node."""

import os
import sys
import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NoReturn, Self, TypeVar

from typing_extensions import TypeForm

from liferaft.client.node_settings import MEMORY, NodeSettings
from liferaft.client.settings import named_config, read_settings
from liferaft.errors import ConfigurationError, LiferaftError, NoLeader, StubClosed, UsageError
from liferaft.node.config import node_config
from liferaft.node.embedded.classes import source_of
from liferaft.node.embedded.messages import Start
from liferaft.node.embedded.process import NodeProcess, new_socket_path
from liferaft.rpc.client.stub_creator import CallerStubCreator
from liferaft.rpc.context.deadline import checked_seconds
from liferaft.rpc.context.reads import Reads
from liferaft.rpc.runtime.interception import Interceptor
from liferaft.rpc.runtime.stub import core_of
from liferaft.rpc.server.access import read_token
from liferaft.rpc.transport.address import parse_address
from liferaft.system.durations import Duration
from liferaft.system.operating_system import refuse_on_windows

InterfaceT = TypeVar("InterfaceT")

STOP_TIMEOUT: Final = 120.0
"""Seconds after which a stopping node is killed. The limit is high because the node writes a
snapshot before it exits, which is slow for a large state."""

_IN_MEMORY: Final = {"segment_bytes": 1024 * 1024, "compare_interval": 0.0}
"""The default settings of a node without a data directory."""


class Node:
    """A cluster node that runs in a child process, and stops when the application exits.

    `with` and `async with` start the node, and stop it at the end of the block. Without `config`
    and `peers`, the node forms a single-node cluster. See
    docs/guides/replicated/nodes-in-your-application.md.

    Raises `ConfigurationError` or `AddressError` for invalid or missing settings. Also raises
    `ConfigurationError` if the child process cannot load a class, and on Windows, where `Node` is
    not supported.

    Args:
        objects: a mapping of object names to classes, or one class to host under its class name.
        config: the configuration file (TOML).
        data: the data directory; required unless LIFERAFT_DATA or the file gives it. For tests,
            `":memory:"` makes a single node that loses its state when it stops.
        settings: other options of `liferaft node`, such as `id`, `peers` or `log_level`. Arguments
            override the environment variables, and these override the file.
    """

    def __init__(
        self,
        objects: type | Mapping[str, type],
        *,
        config: str | os.PathLike[str] | None = None,
        data: str | os.PathLike[str] | None = None,
        **settings: object,
    ) -> None:
        refuse_on_windows(
            "liferaft.Node",
            "it uses Unix sockets and fork",
            "start `liferaft up`, and call liferaft.connect",
        )
        if isinstance(objects, Mapping):
            self._classes = {name: source_of(cls) for name, cls in objects.items()}
        else:
            source = source_of(objects)
            self._classes = {objects.__name__: source}
        if not self._classes:
            raise ConfigurationError("objects is empty: give liferaft.Node at least one class")
        if settings.get("recipes") or settings.get("object"):
            raise ConfigurationError("pass the classes, or liferaft.RECIPES, as the first argument")
        config = named_config(config)
        given = read_settings(config, data=data, **settings)
        self._is_in_memory = data == MEMORY
        self._socket_path = new_socket_path()
        self._settings = _completed(
            given,
            f"unix:{self._socket_path}",
            has_file=bool(config),
            is_in_memory=self._is_in_memory,
        )
        self._config = node_config(self._settings)
        address = parse_address(self._config.address)
        if address.kind == "tcp" and not address.port:
            raise ConfigurationError(
                f"the node cannot listen on {address}: it needs a fixed port, because it passes its"
                " address to clients and other nodes. Give a port other than 0"
            )
        self._process: NodeProcess | None = None
        self._stubs: weakref.WeakSet[object] = weakref.WeakSet()
        self._is_started = False

    def __repr__(self) -> str:
        return f"<Node {self.id} at {self.address} {'running' if self.is_running else 'stopped'}>"

    @property
    def id(self) -> str:
        """The configured name. After `auto_join` has replaced lost data, the node has another."""
        return self._settings.id

    @property
    def address(self) -> str:
        """The address of this node, for `liferaft.connect` and the command line."""
        return self._config.peers[self.id]

    @property
    def pid(self) -> int:
        """The id of the node's process. Raises `UsageError` if the node is not started."""
        return self._started().pid

    @property
    def is_running(self) -> bool:
        """Whether the node accepts connections. Always False in a fork of the application."""
        process = self._process
        if process is None or process.is_inherited or process.failure is not None:
            return False
        return process.has_listened and not process.has_ended

    @property
    def is_leader(self) -> bool:
        """Whether this node last reported that it is the leader.

        The value can be outdated, so two nodes can return True at the same time. Do not use
        `is_leader` for mutual exclusion.
        """
        return self._process is not None and self.is_running and self._process.is_leader

    @property
    def failure(self) -> LiferaftError | None:
        """The reason why the node has ended, or None if it runs or was stopped normally."""
        return None if self._process is None else self._process.failure

    # Start and stop.

    def start(self) -> Self:
        """Start the node, and return when it listens. The cluster may have no leader yet.

        If the start fails, raises the exception that occurred in the node's process, such as
        `AddressError`, `DataDirectoryError`, `DamagedLog`, `InterfaceError` or
        `ConfigurationError`; `NodeExited` if the process ended for another reason; and `UsageError`
        if the node is already running.
        """
        with self._starting() as process:
            process.wait(lambda: process.has_listened)
        return self

    async def astart(self) -> Self:
        """Start the node without blocking the event loop; see `start`."""
        with self._starting() as process:
            await process.wait_async(lambda: process.has_listened)
        return self

    @contextmanager
    def _starting(self) -> Iterator[NodeProcess]:
        """Start the process, and kill it if the `with` block is cancelled or interrupted."""
        if (previous := self._process) is not None and not previous.has_ended:
            if previous.failure is None or previous.is_inherited:
                raise UsageError(f"node {self.id} is running already: start it only once")
            previous.kill()
        start = Start(
            self._settings,
            self._classes,
            self._is_in_memory,
            self._socket_path,
            os.getpid(),
            sys.argv,
        )
        process = self._process = NodeProcess(start)
        try:
            yield process
        except BaseException:
            process.kill()
            raise
        if not process.has_listened:
            raise process.failure or StubClosed(f"node {self.id} was stopped during its start")
        self._is_started = True

    def stop(self) -> None:
        """Close the stubs, and stop the node gracefully. It is safe to call this twice.

        The node is killed if this call is interrupted, or after `STOP_TIMEOUT`. Killing the node
        loses no acknowledged write.
        """
        # The node belongs to the process that started it. A forked worker must not stop it.
        if (process := self._process) is None or process.is_inherited:
            return
        self._is_started = False
        try:
            for stub in list(self._stubs):
                core_of(stub).close()
            process.request_stop()
            process.wait(lambda: process.has_ended, STOP_TIMEOUT)
        finally:
            process.kill()

    async def astop(self) -> None:
        """Stop the node without blocking the event loop; see `stop`."""
        if (process := self._process) is None or process.is_inherited:
            return
        self._is_started = False
        try:
            for stub in list(self._stubs):
                await core_of(stub).aclose()
            process.request_stop()
            await process.wait_async(lambda: process.has_ended, STOP_TIMEOUT)
        finally:
            process.kill()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return await self.astart()

    async def __aexit__(self, *_: object) -> None:
        await self.astop()

    # Creating stubs and waiting for a leader.

    def stub(
        self,
        interface: TypeForm[InterfaceT],
        *,
        name: str = "",
        timeout: Duration | None = 10.0,
        reads: Reads = "linearizable",
        interceptors: Sequence[Interceptor] = (),
        token: str | None = None,
    ) -> InterfaceT:
        """Return a new blocking stub that finds the leader, and that is closed when the node stops.

        This method does not wait for a connection, so errors such as `NoLeader` or
        `InterfaceMismatch` appear only at the first call.

        The parameters are those of `liferaft.connect`. The stub uses the node's certificate, and
        the node's token unless you pass `token`. Raises `InterfaceError`, and `UsageError` before
        the node is started.
        """
        creator, address = self._stub_creator(interface, name, timeout, reads, interceptors, token)
        stub = creator.connect_in_background(address)
        self._stubs.add(stub)
        return stub

    async def astub(
        self,
        interface: TypeForm[InterfaceT],
        *,
        name: str = "",
        timeout: Duration | None = 10.0,  # noqa: ASYNC109 - it applies to each call of the stub
        reads: Reads = "linearizable",
        interceptors: Sequence[Interceptor] = (),
        token: str | None = None,
    ) -> InterfaceT:
        """Return a new stub for the running event loop, as `liferaft.aconnect` does; see `stub`."""
        creator, address = self._stub_creator(interface, name, timeout, reads, interceptors, token)
        stub = await creator.aconnect_in_background(address)
        self._stubs.add(stub)
        return stub

    def _stub_creator(
        self,
        interface: TypeForm[InterfaceT],
        name: str,
        timeout: Duration | None,
        reads: Reads,
        interceptors: Sequence[Interceptor],
        token: str | None,
    ) -> tuple[CallerStubCreator[InterfaceT], str]:
        """Return a creator with the node's credentials, and the addresses for its stub."""
        self._started()
        config = self._config
        if token is None:
            token = read_token(config.token) if config.token else ""
        # Give the stub the addresses of all peers, so that it keeps working if this node fails.
        # The Unix socket has no TLS, so a stub that has only a certificate cannot use it.
        is_refused = config.tokens and config.tls and not token
        own = config.peers[config.node_id] if is_refused else f"unix:{self._socket_path}"
        addresses = dict.fromkeys([own, *config.peers.values()])
        creator = CallerStubCreator(
            interface,
            name=name,
            timeout=timeout,
            is_cluster=True,
            reads=reads,
            interceptors=interceptors,
            tls=config.tls,
            token=token,
            insecure=config.insecure,
        )
        return creator, ",".join(addresses)

    def wait_leader(self, timeout: Duration | None = None) -> str:
        """Wait until this node knows a leader, and return the leader's name.

        Raises `NoLeader` after `timeout` seconds, the exception in `self.failure` if the node has
        failed, and `StubClosed` if the node is stopped during the wait.
        """
        timeout = checked_seconds("timeout", timeout)
        process = self._reporting()
        return process.wait(lambda: process.leader, timeout) or self._raise_no_leader(process)

    async def await_leader(self, timeout: Duration | None = None) -> str:  # noqa: ASYNC109 - raises NoLeader
        """Wait for a leader without blocking the event loop; see `wait_leader`."""
        timeout = checked_seconds("timeout", timeout)
        process = self._reporting()
        leader = await process.wait_async(lambda: process.leader, timeout)
        return leader or self._raise_no_leader(process)

    def _raise_no_leader(self, process: NodeProcess) -> NoReturn:
        if process.has_ended:
            raise process.failure or StubClosed(f"node {self.id} was stopped")
        raise NoLeader(
            f"node {self.id} knows no leader: a new cluster needs all its nodes, and an existing"
            f" one needs a majority. `liferaft status {self.address}` shows the missing nodes"
        )

    def _started(self) -> NodeProcess:
        if self._process is None or not self._is_started:
            raise UsageError(
                f"node {self.id} is not started: use it inside `with node:` or `async with node:`"
            )
        return self._process

    def _reporting(self) -> NodeProcess:
        process = self._started()
        if process.is_inherited:
            raise UsageError(
                f"node {self.id} reports its leader only to the process that started it: in a"
                " forked process, call a stub, which waits for the leader"
            )
        return process


def _completed(
    given: dict[str, Any], local_address: str, *, has_file: bool, is_in_memory: bool
) -> NodeSettings:
    """Add the defaults for a cluster of one; raises `ConfigurationError` for a missing setting."""
    defaults: dict[str, Any] = {}
    if has_file or given.keys() & {"id", "peers", "join"}:
        # Require these settings instead of using the single-node defaults. Without `peers`, each
        # copy of the application would form its own cluster. Without `data`, a node would forget
        # its votes when it restarts.
        for name in ("id", "peers", "data"):
            if name not in given:
                raise ConfigurationError(
                    f"a node of a cluster needs the setting {name}: give it in the configuration"
                    f" file, as the variable LIFERAFT_{name.upper()}, or as the argument {name}="
                )
        if is_in_memory:
            raise ConfigurationError(
                f'data="{MEMORY}" is only for a single node without config, id, peers and join,'
                " because a node of a cluster must remember its votes: give a directory"
            )
    elif "data" not in given:
        raise ConfigurationError(
            'liferaft.Node needs a directory for its state: pass data="DIRECTORY", or set the'
            f' variable LIFERAFT_DATA. In a test, pass data="{MEMORY}", which keeps nothing'
        )
    else:
        defaults |= {"id": "n1", "peers": f"n1={given.get('listen') or local_address}"}
    if is_in_memory:
        if Path(MEMORY).is_dir():
            raise ConfigurationError(
                f'data="{MEMORY}" would ignore the directory of that name: rename it, and pass its'
                " new name as data, or delete it"
            )
        defaults |= _IN_MEMORY
        given = given | {"data": "(memory)"}  # The name in the node's status and log.
    return NodeSettings(**defaults | given)
