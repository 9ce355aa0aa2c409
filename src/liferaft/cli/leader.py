"""`ask_leader`: sends a request to the leader of a cluster."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from msgspec.structs import replace

from liferaft.api import aclose, aconnect
from liferaft.cli.access import Access
from liferaft.cluster.admin.interface import ADMIN_OBJECT, NodeAdmin, NodeStatus
from liferaft.errors import ConnectionLost, DeadlineExceeded, NoLeader

ResultT = TypeVar("ResultT")


async def ask_leader(
    addresses: str, access: Access | None, work: Callable[[NodeAdmin], Awaitable[ResultT]]
) -> ResultT:
    """Call `work` with a connection to the leader, and return its result.

    Raises `NoLeader` if none of the nodes at `addresses` knows the leader.
    """
    access = access or Access()
    admin = await _connect(await _leader_address(addresses, access), access)
    try:
        return await work(admin)
    finally:
        await aclose(admin)


async def _leader_address(addresses: str, access: Access) -> str:
    """Ask all nodes at the same time, and return the first answer that names the leader."""
    asked = [each.strip() for each in addresses.split(",")]
    requests = [asyncio.create_task(_status(each, access)) for each in asked]
    answers: list[NodeStatus] = []
    errors: list[str] = []
    try:
        for answered in asyncio.as_completed(requests):
            try:
                status = await answered
            except (ConnectionLost, DeadlineExceeded) as error:
                errors.append(str(error))
                continue
            if status.leader_address:
                return status.leader_address
            answers.append(status)
    finally:
        for task in requests:
            task.cancel()
        await asyncio.gather(*requests, return_exceptions=True)
    if not answers:
        raise NoLeader(f"no node answers at {addresses}: {'; '.join(errors)}")
    names = ", ".join(sorted(each.node_id for each in answers))
    members = ", ".join(max(answers, key=lambda each: each.last_index).members)
    others = f". The others did not answer: {'; '.join(errors)}" if errors else ""
    raise NoLeader(
        f"the cluster has no leader at present: {names} answered, and a majority of its members"
        f" ({members or 'none known'}) must run and reach each other{others}"
    )


async def _status(address: str, access: Access) -> NodeStatus:
    """Return the status of a node. If it is the leader, its address is the leader's address."""
    admin = await _connect(address, access)
    try:
        status = await admin.status()
    finally:
        await aclose(admin)
    return replace(status, leader_address=address) if status.role == "leader" else status


async def _connect(address: str, access: Access) -> NodeAdmin:
    return await aconnect(
        NodeAdmin,
        address,
        name=ADMIN_OBJECT,
        timeout=access.timeout,
        tls=access.credentials(),
        token=access.token(),
        is_insecure=access.insecure,
    )
