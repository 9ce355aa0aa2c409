"""How commands connect: the options for address, TLS and token, and the search for the leader."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from itertools import compress
from typing import Final, TypeVar

from cyclopts import Parameter

from liferaft.api import aclose, aconnect
from liferaft.cluster.admin.interface import ADMIN_OBJECT, NodeAdmin, NodeStatus
from liferaft.errors import ConnectionLost, DeadlineExceeded, NoLeader
from liferaft.ops.client import Client
from liferaft.ops.settings import ClientSettings
from liferaft.transport.address import parse_address

ResultT = TypeVar("ResultT")

POLL_INTERVAL: Final = 0.1
"""Seconds between two requests to a node that is not the leader."""

PROBE_TIMEOUT: Final = 1.0
"""Seconds in which a running node accepts a connection, and in which it reacts to its end."""

SILENT: Final = (
    "accepts connections but does not answer: its process is stuck or paused. See its log, and"
    " docs/guides/stuck.md"
)


@Parameter(name="*", group="Connection options")
@dataclass(frozen=True, kw_only=True)
class ConnectionOptions(ClientSettings):
    """The options of all commands that connect to a server. `main` adds the configured values."""

    config: str = ""
    """Configuration file (TOML), whose keys are the names of these options; by default
    liferaft.toml."""

    def client(self) -> Client:
        """Return a client with these settings, for the recipes' helpers."""
        return Client(**asdict(self))


UNSET: Final = ConnectionOptions()
"""cyclopts requires a default for a group of options. It is never used: `main` adds an address."""


async def ask_leader(
    connection: ConnectionOptions,
    work: Callable[[NodeAdmin], Awaitable[ResultT]],
) -> ResultT:
    """Call `work` with a connection to the leader, and return its result.

    Raises `NoLeader` if the nodes at the address have no leader within the timeout.
    """
    admin = await _connect(await _leader_address(connection.address, connection), connection)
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
