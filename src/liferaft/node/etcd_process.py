"""`--etcd-listen`: a node starts the process that serves etcd's API, and again if it ends.

The API needs several times as much CPU time per request as the node, so it must not share the
node's event loop. The node owns the listening socket: a wrong address fails at its start, and
clients wait instead of being refused while the process starts. The process is `cli.etcd_front`.
"""

import asyncio
import importlib.util
import logging
import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from liferaft.client.settings import ClientSettings
from liferaft.cluster.config import NodeConfig
from liferaft.cluster.members.revocation import Revocations
from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import NodeStatus
from liferaft.errors import AddressError, ConfigurationError
from liferaft.node.child import ChildProcess
from liferaft.operating_system import refuse_on_windows
from liferaft.transport.address import parse_address
from liferaft.transport.descriptors import close_on_fork
from liferaft.transport.exposure import Exposure
from liferaft.transport.tcp import open_listener
from liferaft.transport.tls import Tls

CALL_TIMEOUT: Final = 7.0
"""Seconds after which a request fails with "request timed out", as in etcd."""

STOP_TIMEOUT: Final = CALL_TIMEOUT + 4.0
"""Seconds after SIGTERM at which the process is killed. It ends earlier unless it is stuck."""

RESTART_PAUSE: Final = 0.5
"""Seconds before the next start, so that a process that fails at once does not occupy a core."""

_PACKAGES: Final = ("jh2", "google", "google.protobuf", "prometheus_client", "starlette", "uvicorn")

_log: Final = logging.getLogger("liferaft.node")


class FrontSettings(msgspec.Struct, frozen=True):
    """The first line on the standard input of the process. `listener` is a file descriptor.

    Each further line is a new value of `revoked`, as a JSON list.
    """

    listener: int
    cluster: str
    node: str
    client: ClientSettings
    tls: Tls | None
    log_level: int
    log_format: str
    revoked: frozenset[str]


def check_available() -> None:
    """Raise `ConfigurationError` on Windows, and if a package of the extra `etcd` is missing."""
    refuse_on_windows(
        "the etcd API",
        "its process inherits the node's socket as a file descriptor",
        "use `liferaft kv` or liferaft.recipes",
    )
    for package in _PACKAGES:
        if importlib.util.find_spec(package) is None:
            raise ConfigurationError(
                f"the etcd API needs the package {package}: pip install 'liferaft[etcd]'"
            )


class EtcdProcess:
    """Listens at `address` until `close`. Raises `ConfigurationError` and `AddressError`."""

    def __init__(self, address: str, config: NodeConfig, objects: Mapping[str, object]) -> None:
        check_available()
        at, own = parse_address(address), parse_address(config.peers[config.node_id])
        if at.kind != "tcp" or not at.port:
            raise AddressError(f"--etcd-listen is {address}: give host:port")
        if "KeyValue" not in objects:
            raise ConfigurationError(
                "--etcd-listen needs the object KeyValue: add --recipes (liferaft.RECIPES in Node)"
            )
        checks_clients = bool(config.tls and config.tls.authority)
        if config.tokens and not (config.insecure or checks_clients):
            raise ConfigurationError(
                "etcd's clients send no token, so --etcd-listen would bypass --tokens: require"
                " client certificates with --tls-authority. On 127.0.0.1, --insecure also allows it"
            )
        exposure = Exposure(
            name="the etcd API",
            advice="Use TLS with client certificates (see `liferaft init`), or listen on 127.0.0.1",
            # Without tokens, it offers no more than the node's own port would.
            lends_credentials=bool(config.tokens),
            is_encrypted=config.tls is not None,
            checks_clients=checks_clients,
            allows_plaintext=config.insecure,
        )
        self._listener = open_listener(at, exposure)
        self._closed = close_on_fork(self._listener.fileno())
        self._config = config
        self._failure = ""
        self._process: ChildProcess | None = None
        self._is_closed = False
        is_wildcard = at.host in ("0.0.0.0", "::") and own.kind == "tcp"
        reachable = msgspec.structs.replace(at, host=own.host) if is_wildcard else at
        self.url: Final = f"{'https' if config.tls else 'http'}://{reachable}"
        """The address that MemberList gives to clients."""

    def close(self) -> None:
        """Stop listening, and start no further process."""
        if not self._is_closed:
            self._is_closed = True
            self._listener.close()
            self._closed()

    async def stop(self) -> None:
        """Let the process send its clients elsewhere and finish their calls, and wait for it."""
        self.close()  # Otherwise new clients would wait for a process that never comes.
        if (process := self._process) is not None:
            process.send_signal(signal.SIGTERM)
            # `ChildProcess.stop` would close the pipe of `_send` while `run` may still use it.
            await asyncio.wait([asyncio.wrap_future(process.ended)], timeout=STOP_TIMEOUT)

    async def run(self, log_format: str, revocations: Revocations) -> None:
        """Keep the process running until `stop`. A cancellation kills it."""
        while not self._is_closed:
            try:
                failure = await self._run_once(log_format, revocations)
            except OSError as error:  # A lack of memory or of descriptors may pass.
                failure = f"could not be started: {error}"
            if not self._is_closed:
                self._failure = failure
                _log.error("the process of the etcd API %s", failure)
                await asyncio.sleep(RESTART_PAUSE)

    async def _run_once(self, log_format: str, revocations: Revocations) -> str:
        """Start the process, and return how it has ended."""
        # The process also ends if this one is killed, because its standard input is then closed.
        process = self._process = await ChildProcess.start(
            [sys.executable, "-P", "-m", "liferaft.cli.etcd_front"],
            log=subprocess.PIPE,
            pass_fds=[self._listener.fileno()],
        )
        send = partial(_send, process)
        revocations.listeners.append(send)
        try:
            send(self._settings(log_format, revocations.names))
            # From now on, a stuck process must not block the node.
            assert process.stdin is not None
            os.set_blocking(process.stdin.fileno(), False)
            _, last_line = await asyncio.gather(self._await_start(process), _copy_log(process))
            await asyncio.wrap_future(process.ended)  # `wait` would close the pipe of `send`.
        finally:
            revocations.listeners.remove(send)
            status = await process.kill()  # It stores nothing.
        # A traceback ends with the error. After a signal, the last line is an unrelated one.
        reason = f": {last_line[:500]}" if status > 0 and last_line else ""
        return f"ended with status {status}{reason}"

    async def _await_start(self, process: ChildProcess) -> None:
        # The process writes one line when it serves. A process that cannot start never does.
        if await process.read_line():
            _log.info("the etcd API is at %s, process %d", self.url, process.pid)
            self._failure = ""

    def complete(self, status: NodeStatus) -> NodeStatus:
        """Add the address of the API to the node's status, and why it is not served."""
        problems = status.problems
        if self._failure:
            cause = f"its process {self._failure}"
            problems += (ProblemKind.ETCD_API_DOWN.of(status.node_id, cause=cause, url=self.url),)
        return msgspec.structs.replace(status, etcd_url=self.url, problems=problems)

    def _settings(self, log_format: str, revoked: frozenset[str]) -> FrontSettings:
        config, tls = self._config, self._config.tls or Tls()
        addresses = dict.fromkeys([config.peers[config.node_id], *config.peers.values()])
        client = ClientSettings(
            address=",".join(addresses),
            timeout=CALL_TIMEOUT,
            tls_certificate=tls.certificate,
            tls_key=tls.key,
            tls_authority=tls.authority,
            token_file=config.token,
            insecure=config.insecure,
        )
        listener, level = self._listener.fileno(), _log.getEffectiveLevel()
        return FrontSettings(
            listener,
            config.cluster_name,
            config.node_id,
            client,
            config.tls,
            level,
            log_format,
            revoked,
        )


async def _copy_log(process: ChildProcess) -> str:
    """Copy the log of the process to that of the node until it ends; return its last line."""
    line = ""
    async for line in process.error_lines():
        with suppress(OSError):  # Like a log handler, continue if the terminal is closed.
            sys.stderr.write(f"{line}\n")
    return line


def _send(process: ChildProcess, value: object) -> None:
    """Write a line to the process. A process that has not read earlier lines is ended."""
    if not process.write_line(msgspec.json.encode(value).decode()):
        process.send_signal(signal.SIGKILL)
