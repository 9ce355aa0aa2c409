"""Servers by name: `serve(register=...)` and `connect(..., "name:...")`, on the recipes' registry.

A server is a member of its name for as long as it serves, and its value is its address. A stub
watches the members. Only `api` uses this module, and imports it only when a program uses a name.
"""

import ipaddress
import logging
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager, nullcontext
from typing import Final

from liferaft.client.client import Client
from liferaft.errors import AddressError, ConfigurationError, DeadlineExceeded, Unreachable
from liferaft.recipes.coordination import Claim
from liferaft.recipes.helpers.session import AsyncSession
from liferaft.rpc.context.deadline import deadline, time_left
from liferaft.transport.address import Address, parse_address

_log: Final = logging.getLogger("liferaft.rpc")


@asynccontextmanager
async def registered(name: str, cluster: Client, address: str) -> AsyncIterator[None]:
    """Keep a server's address in the registry during a block. It waits for the cluster.

    Raises `ConfigurationError` for an address to which clients cannot connect.
    """
    if not _can_be_registered(parse_address(address)):
        raise ConfigurationError(
            f"{address} cannot be registered: listen on the host name or IP address by which"
            " clients reach this machine"
        )
    async with AsyncSession(cluster) as session:
        await session.register(name, address)
        yield


async def find(name: str, cluster: Client, timeout: float | None) -> str:  # noqa: ASYNC109 - as in `connect`
    """Wait for a server of this name, and return the addresses of all.

    Raises `Unreachable` if there is none after `timeout` seconds, and the errors of the cluster.
    """
    has_answered = False
    async with AsyncSession(cluster) as session, aclosing(session.watch(name)) as changes:
        try:
            with nullcontext() if timeout is None or time_left() is not None else deadline(timeout):
                while not (addresses := _addresses_of(name, await anext(changes))):
                    has_answered = True
        except (DeadlineExceeded, Unreachable) as error:
            if not has_answered:
                raise
            raise Unreachable(
                f"no server is registered as {name!r} in the cluster at {cluster.address}: start"
                f" one with `liferaft serve module:Class --register {name}`"
            ) from error
    return addresses


async def follow(name: str, cluster: Client) -> AsyncGenerator[str, None]:
    """Yield the addresses of the servers of this name, and again after each change."""
    async with AsyncSession(cluster) as session, aclosing(session.watch(name)) as changes:
        async for members in changes:
            # Servers that have only lost the cluster still work, so a stub keeps the last ones.
            if addresses := _addresses_of(name, members):
                yield addresses


def _addresses_of(name: str, members: list[Claim]) -> str:
    """Return the valid addresses, the oldest first. Any client of the cluster can register."""
    # A restarted server is a member twice, until its old session ends.
    values = dict.fromkeys(each.value for each in members if each.kind == "member")
    found: dict[Address, None] = {}
    for value in values:
        try:
            address = parse_address(value)
        except AddressError:
            address = None
        if address is not None and _can_be_registered(address) and "," not in value:
            found[address] = None
        else:
            _log.warning("the member %a of %r is not a server's host and port", value, name)
    return ",".join(map(str, found))


def _can_be_registered(address: Address) -> bool:
    # Only TCP has TLS, so another kind of address would avoid the check of the certificate.
    try:
        return address.kind == "tcp" and not ipaddress.ip_address(address.host).is_unspecified
    except ValueError:  # It is a host name.
        return True
