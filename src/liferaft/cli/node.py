"""`liferaft node`: run one node of a cluster."""

import asyncio
import getpass
import logging
import os
import select
import signal
import socket
import sys
import threading
from pathlib import Path
from types import FrameType
from typing import Annotated, Final, Literal

from cyclopts import Parameter
from cyclopts.validators import Number
from msgspec.structs import replace
from typing_extensions import override

from liferaft.cli.connection import tls_from
from liferaft.cli.exits import ExitStatus
from liferaft.cluster.config import CLUSTER_ID_DEFAULT, NodeConfig, checked, parse_peers
from liferaft.cluster.divergence import COMPARE_INTERVAL
from liferaft.cluster.snapshots import SnapshotPolicy
from liferaft.errors import ConfigurationError
from liferaft.ops.node import NodeOptions, new_event_loop, serve_node
from liferaft.raft.config import PROFILES, RaftConfig
from liferaft.replicated.loader import load_objects
from liferaft.storage.wal.log import SEGMENT_BYTES
from liferaft.transport.descriptors import raise_limit
from liferaft.transport.leaky import Leak

_log: Final = logging.getLogger("liferaft.cli")

LOG_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"


def node(
    *,
    id: str,  # noqa: A002 - the option is called --id
    peers: str,
    data: Path,
    object: list[str],  # noqa: A002 - the option is called --object
    listen: str = "",
    join: bool = False,
    cluster: str = CLUSTER_ID_DEFAULT,
    segment_bytes: int = SEGMENT_BYTES,
    snapshot_entries: int = SnapshotPolicy().entries,
    snapshot_log_bytes: int = SnapshotPolicy().log_bytes,
    keep_entries: int = RaftConfig().keep_entries,
    compare_interval: float = COMPARE_INTERVAL,
    lease_clock_error: float | None = None,
    wait_max: float | None = None,
    profile: Literal["default", "lan", "wan"] = "default",
    log_level: Literal["debug", "info", "warning", "error"] = "info",
    loss: float = 0.0,
    delay_max: float = 0.0,
    duplicate: float = 0.0,
    seed: int = 0,
    control: str = "",
    tls_certificate: str = "",
    tls_key: str = "",
    tls_authority: str = "",
    tokens: str = "",
    token_file: str = "",
    insecure: bool = False,
    accept_changed_code: bool = False,
    skip_entry: Annotated[int, Parameter(validator=Number(gte=0))] = 0,
    stop_with_stdin: Annotated[bool, Parameter(show=False)] = False,
) -> int:
    """Run one node of a cluster until SIGTERM or Ctrl-C.

    Parameters
    ----------
    id
        Name of this node.
    peers
        Names and addresses of all nodes, including this one, for example
        n1=10.0.0.1:7400,n2=10.0.0.2:7400,n3=10.0.0.3:7400. At the first start these nodes form the
        cluster as soon as all of them run. Later the list only supplies addresses; use
        `liferaft member` to add and remove members.
    data
        Data directory of this node. It is created if it does not exist.
    object
        Class to host, as NAME=module:Class, or module:Class to use the class name. Repeat the
        option for several. All nodes of a cluster must host the same objects.
    listen
        Address to listen on; by default this node's address in --peers.
    join
        Join a running cluster: wait until `liferaft member add` adds this node. --peers then
        contains this node and some members. Only the first start needs this option.
    cluster
        Name of the cluster. After `liferaft snapshot restore` or `liferaft recover`, pass the new
        name.
    segment_bytes
        Size of a log file in bytes.
    snapshot_entries
        Take a snapshot after this number of log entries, and then delete older entries.
    snapshot_log_bytes
        Also take a snapshot after this number of bytes in the log.
    keep_entries
        Number of log entries to keep although a snapshot covers them, so that followers that are
        slightly behind can catch up without the snapshot.
    compare_interval
        Interval in seconds at which the nodes compare their states; a node that differs from the
        majority stops. 0 disables the comparison. Must be equal on all nodes.
    lease_clock_error
        Enable reads="lease", which the leader answers without a round of heartbeats. The value is
        the largest relative difference between the clock rates of two nodes, for example 0.1; a
        larger difference can cause stale reads. Must be equal on all nodes. See
        docs/explanation/reads.md.
    wait_max
        Maximum queueing delay of a command in seconds; the node refuses commands that would wait
        longer. By default the election timeout of --profile, and at least 0.25. See
        docs/reference/limits.md.
    profile
        Election timeout: 0.3 to 0.6 s (default), 0.1 to 0.2 s (lan) or 1.5 to 3 s (wan). Must be
        equal on all nodes.
    log_level
        Lowest level of log messages on stderr. "info" reports changes of the leader, the members
        and the disk. See docs/guides/operations.md.
    loss
        For tests: probability that a frame that this node sends is dropped, from 0 to 1.
    delay_max
        For tests: maximum random delay of the frames that this node sends, in seconds.
    duplicate
        For tests: probability that a frame that this node sends is duplicated, from 0 to 1.
    seed
        For tests: random seed of --loss, --delay-max and --duplicate.
    control
        For tests: address, such as unix:/tmp/n1.sock, at which other processes can change the
        faults of this node's connections.
    tls_certificate
        File with the certificate of this node (PEM), which enables TLS. The node reloads it when it
        changes.
    tls_key
        File with the key of the certificate (PEM).
    tls_authority
        File with the certificate authority (PEM) that must have signed the certificates of all
        clients and nodes.
    tokens
        JSON file with the accepted tokens and their roles: {"token": ["role", ...]}. Nodes need the
        role peer, and `liferaft member` needs the role admin. By default no token is required.
    token_file
        File with the token that this node sends to the other nodes.
    insecure
        Allow listening without TLS on an address that other machines can reach. They can then read
        the traffic and make calls.
    accept_changed_code
        Execute log entries that no node has executed yet, although the hosted classes have changed
        since the entries were written. Use it only if a log message asks for it. See
        docs/guides/upgrades.md.
    skip_entry
        Skip the command at this log index, which no node can execute. Use it only if a log message
        asks for it.
    """
    logging.basicConfig(level=log_level.upper(), format=LOG_FORMAT, stream=sys.stderr)
    raise_limit()
    sys.path.insert(0, str(Path.cwd()))  # find classes in the current directory
    config = NodeConfig(
        node_id=id,
        peers=dict(parse_peers(peers)),
        data=str(data),
        listen=listen,
        is_joining=join,
        cluster_id=cluster,
        segment_bytes=segment_bytes,
        raft=replace(
            PROFILES[profile], keep_entries=keep_entries, lease_clock_error=lease_clock_error
        ),
        snapshots=SnapshotPolicy(entries=snapshot_entries, log_bytes=snapshot_log_bytes),
        wait_max=wait_max,
        compare_interval=compare_interval,
        tls=tls_from(tls_certificate, tls_key, tls_authority),
        is_insecure=insecure,
        tokens=tokens,
        token=token_file,
        accepts_changed_code=accept_changed_code,
        skipped_entry=skip_entry,
    )
    check_directory(data)
    hosting = NodeOptions(
        config=checked(config),
        objects=load_objects(object),
        leak=Leak(loss=loss, delay_max=delay_max, duplicate=duplicate),
        seed=seed,
        control=control,
    )
    NodeThread(hosting, stop_with_stdin=stop_with_stdin).run_until_stopped()
    return ExitStatus.OK


def check_directory(data: Path) -> None:
    """Raise `ConfigurationError` if this user cannot create or write to the directory."""
    existing = next(path for path in (data, *data.absolute().parents) if path.exists())
    if not existing.is_dir():
        raise ConfigurationError(f"--data is {data}, but {existing} is not a directory: correct it")
    if os.access(existing, os.W_OK | os.X_OK):
        return
    reason = f"user {_user_name()} cannot write to {existing}, which belongs to {_owner(existing)}"
    if os.statvfs(existing).f_flag & os.ST_RDONLY:
        reason = f"{existing} is on a file system that is mounted read-only"
    if data.exists():
        raise ConfigurationError(
            f"--data is {data}, but {reason}. Correct this, and do not start the node with another"
            " directory: this one contains its votes and its log"
        )
    raise ConfigurationError(f"--data is {data}, which cannot be created: {reason}")


def _user_name() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        return str(os.geteuid())


def _owner(path: Path) -> str:
    try:
        return f"user {path.owner()}"
    except KeyError:
        return f"user {path.stat().st_uid}"


class NodeThread(threading.Thread):
    """Runs the node, while the main thread waits for signals.

    Python runs signal handlers in the main thread, between any two instructions. If commands ran
    there, a handler could interrupt a command on one replica and not on the others.
    """

    def __init__(self, hosting: NodeOptions, *, stop_with_stdin: bool) -> None:
        super().__init__(name="liferaft-node")
        self._hosting = hosting
        self._stop_with_stdin = stop_with_stdin
        self._is_stop_requested = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._must_stop: asyncio.Event | None = None
        self._error: BaseException | None = None
        self._has_ended = False
        self._wakeup_writer, self._wakeup_reader = socket.socketpair()
        self._wakeup_writer.setblocking(False)

    def run_until_stopped(self) -> None:
        """Run the node until SIGTERM or SIGINT; raises the error that stopped it."""
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self._request_stop)
        # The system may deliver a signal to any thread. A signal for a different thread would not
        # interrupt join(), so the main thread waits on this socket, to which Python writes at every
        # signal.
        signal.set_wakeup_fd(self._wakeup_writer.fileno())
        self.start()
        while not self._has_ended:
            try:
                select.select([self._wakeup_reader], [], [])
                self._wakeup_reader.recv(4096)
            except BaseException:  # noqa: BLE001 - a handler of the application may raise anything
                _log.exception("a signal handler of the application raised an exception; ignored")
        self.join()
        signal.set_wakeup_fd(-1)
        if self._error is not None:
            raise self._error

    @override
    def run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=new_event_loop) as runner:
                runner.run(self._host())
        except BaseException as error:  # noqa: BLE001 - the main thread raises it
            self._error = error
        finally:
            self._has_ended = True
            self._wakeup_writer.send(b"\0")

    async def _host(self) -> None:
        self._must_stop = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        if self._is_stop_requested:  # the signal came before the event loop existed
            return
        if self._stop_with_stdin:
            self._loop.add_reader(sys.stdin.fileno(), self._watch_stdin)
        await serve_node(self._hosting, stop=self._must_stop, on_listening=_announce)

    def _request_stop(self, _number: int, _frame: FrameType | None) -> None:
        """Stop the node at the first signal, and exit immediately at the second."""
        if self._is_stop_requested:
            os._exit(ExitStatus.INTERRUPTED)
        self._is_stop_requested = True
        if self._loop is not None and self._must_stop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._must_stop.set)

    def _watch_stdin(self) -> None:
        if not os.read(sys.stdin.fileno(), 4096):
            assert self._loop is not None
            assert self._must_stop is not None
            self._loop.remove_reader(sys.stdin.fileno())
            self._must_stop.set()


def _announce(message: str) -> None:
    print(message, flush=True)
