"""How commands connect: the options for timeout, TLS and token, and the search for the leader.

A token is never a command-line option, because other users can list the arguments of processes.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import compress
from typing import Final, TypeVar

from cyclopts import Parameter

from liferaft.api import aclose, aconnect
from liferaft.cluster.admin.interface import ADMIN_OBJECT, NodeAdmin, NodeStatus
from liferaft.errors import ConnectionLost, DeadlineExceeded, NoLeader
from liferaft.rpc.server.access import read_token
from liferaft.transport.address import parse_address
from liferaft.transport.tls import Tls, tls_from

ResultT = TypeVar("ResultT")

POLL_INTERVAL: Final = 0.1
"""Seconds between two requests to a node that is not the leader."""

PROBE_TIMEOUT: Final = 1.0
"""Seconds in which a running node accepts a connection, and in which it reacts to its end."""

SILENT: Final = (
    "accepts connections but does not answer: its process is stuck or paused. See its log, and"
    " docs/guides/stuck.md"
)

TOKEN_VARIABLE: Final = "LIFERAFT_TOKEN"  # noqa: S105 - a name, not a secret
"""The environment variable with the token, used if `--token-file` is not given."""


@Parameter(name="*", group="Connection options")
@dataclass(frozen=True)
class ConnectionOptions:
    """The options of all commands that connect to a server."""

    timeout: float = 10.0
    """Time limit for connecting and for each call, in seconds. Streams have no limit."""

    tls: bool = False
    """Use TLS, and trust the certificate authorities of this system."""

    tls_authority: str = ""
    """Use TLS, and trust only the certificate authority in this file (PEM)."""

    tls_certificate: str = ""
    """File with the client certificate, if the server requires one (PEM)."""

    tls_key: str = ""
    """File with the key of the client certificate (PEM)."""

    tls_name: str = ""
    """Host name in the server's certificate, if it differs from the address."""

    token_file: str = ""
    """File with the token for the server. By default the variable LIFERAFT_TOKEN is used."""

    insecure: bool = False
    """Allow sending the token without TLS to another machine."""

    def credentials(self) -> Tls | None:
        """Return the TLS settings, or None for a connection without TLS."""
        found = tls_from(self.tls_certificate, self.tls_key, self.tls_authority, self.tls_name)
        return Tls() if found is None and self.tls else found

    def token(self) -> str:
        """Return the token, or "" if there is none; raises `ConfigurationError`."""
        if self.token_file:
            return read_token(self.token_file)
        return os.environ.get(TOKEN_VARIABLE, "")


async def ask_leader(
    addresses: str,
    connection: ConnectionOptions | None,
    work: Callable[[NodeAdmin], Awaitable[ResultT]],
) -> ResultT:
    """Call `work` with a connection to the leader, and return its result.

    Raises `NoLeader` if the nodes at `addresses` have no leader within the timeout.
    """
    connection = connection or ConnectionOptions()
    admin = await _connect(await _leader_address(addresses, connection), connection)
    try:
        return await work(admin)
    finally:
        await aclose(admin)


async def _leader_address(addresses: str, connection: ConnectionOptions) -> str:
    """Ask all nodes at the same time, until one of them is the leader or the timeout has passed.

    If a follower names a leader, that node is asked as well. The follower's answer is not enough,
    because the named leader may be dead.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + connection.timeout
    statuses: dict[str, NodeStatus] = {}
    errors: dict[str, str] = {}

    async def ask(address: str, pause: float) -> NodeStatus:
        await asyncio.sleep(pause)
        return await node_status(address, connection)

    asked = {each.strip() for each in addresses.split(",")}
    requests = {asyncio.create_task(ask(each, 0)): each for each in sorted(asked)}
    try:
        while requests:
            done, _ = await asyncio.wait(requests, return_when=asyncio.FIRST_COMPLETED)
            for request in done:
                address = requests.pop(request)
                try:
                    status = request.result()
                except (ConnectionLost, DeadlineExceeded) as error:
                    errors[address] = str(error)
                    continue
                if status.role == "leader":
                    return address
                statuses[status.node_id] = status
                if loop.time() < deadline:
                    requests[asyncio.create_task(ask(address, POLL_INTERVAL))] = address
                if (named := status.leader_address) and named not in asked:
                    asked.add(named)
                    requests[asyncio.create_task(ask(named, 0))] = named
    finally:
        for task in requests:
            task.cancel()
        await asyncio.gather(*requests, return_exceptions=True)
    silences = await asyncio.gather(*map(is_silent, errors))
    if silent := list(compress(errors, silences)):
        # Leave out what the other nodes say: they would blame the network.
        raise NoLeader(f"the cluster has no leader, and {' and '.join(silent)} {SILENT}")
    raise _no_leader(addresses, list(statuses.values()), list(errors.values()))


async def is_silent(address: str) -> bool:
    """Return whether a process listens at `address`, but does not react to a connection.

    The kernel accepts connections for a process that is stuck or paused. A running node closes a
    connection that ends without a handshake, with or without TLS.
    """
    at = parse_address(address.strip())
    opening = (
        asyncio.open_unix_connection(at.host)
        if at.kind == "unix"
        else asyncio.open_connection(at.host, at.port)
    )
    try:
        reader, writer = await asyncio.wait_for(opening, PROBE_TIMEOUT)
    except OSError:
        return False
    try:
        writer.write_eof()
        await asyncio.wait_for(reader.read(1), PROBE_TIMEOUT)
    except OSError as error:
        return isinstance(error, TimeoutError)
    finally:
        writer.close()
    return False


def _no_leader(addresses: str, answers: list[NodeStatus], errors: list[str]) -> NoLeader:
    if not answers:
        return NoLeader(f"no node answers at {addresses}: {'; '.join(errors)}")
    names = ", ".join(sorted(each.node_id for each in answers))
    reach = max(answers, key=lambda each: each.last_index).reach
    others = f". The others did not answer: {'; '.join(errors)}" if errors else ""
    return NoLeader(f"the cluster has no leader: {reach}. This command reached {names}{others}")


async def node_status(address: str, connection: ConnectionOptions) -> NodeStatus:
    """Return the status of the node at `address`."""
    admin = await _connect(address, connection)
    try:
        return await admin.status()
    finally:
        await aclose(admin)


async def _connect(address: str, connection: ConnectionOptions) -> NodeAdmin:
    return await aconnect(
        NodeAdmin,
        address,
        name=ADMIN_OBJECT,
        timeout=connection.timeout,
        tls=connection.credentials(),
        token=connection.token(),
        is_insecure=connection.insecure,
    )
