"""The methods of etcd's API: their names in both protocols, their requests, and their functions."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Final

from grpclib.const import Status

from liferaft.etcd import errors
from liferaft.etcd.backend import Backend
from liferaft.etcd.errors import EtcdError
from liferaft.etcd.keys import Keys
from liferaft.etcd.leases import Leases
from liferaft.etcd.members import Members
from liferaft.etcd.messages import Message, pb
from liferaft.etcd.watches import Feed

_USERS: Final = "clients are admitted by their certificates, see `liferaft certs`"

# What replaces the methods that are missing, by a word in their name in either protocol.
_REPLACEMENTS: Final = {
    "auth": _USERS,
    "member": "change the members with `liferaft member`",
    "leader": "use `liferaft transfer`",
    "snapshot": "use `liferaft snapshot save`",
    "defragment": "the store is in memory and needs none; `liferaft status` shows the nodes",
    "hash": "the nodes compare their states by themselves, see `liferaft status`",
    "downgrade": "see `liferaft upgrade`",
    "lock": "use the locks of your etcd client, or `liferaft lock`",
    "election": "use the elections of your etcd client, or `liferaft elect`",
}


@dataclass(frozen=True)
class Unary:
    """A method with one request and one response. `paths` are those of the JSON gateway."""

    name: str
    paths: str
    request: Any
    call: Callable[[Message], Awaitable[Message]]


@dataclass(frozen=True)
class Streaming:
    """A method with a stream in each direction; see `Unary`."""

    name: str
    paths: str
    request: Any
    call: Callable[[AsyncIterator[Message]], AsyncGenerator[Message]]


def methods_of(backend: Backend, members: Members) -> list[Unary | Streaming]:
    """Return the implemented methods."""
    keys, leases = Keys(backend), Leases(backend)
    return [
        Unary("KV/Range", "kv/range", pb.RangeRequest, keys.range),
        Unary("KV/Put", "kv/put", pb.PutRequest, keys.put),
        Unary("KV/DeleteRange", "kv/deleterange", pb.DeleteRangeRequest, keys.delete_range),
        Unary("KV/Txn", "kv/txn", pb.TxnRequest, keys.txn),
        Unary("KV/Compact", "kv/compaction", pb.CompactionRequest, keys.compact),
        Streaming("Watch/Watch", "watch", pb.WatchRequest, Feed(backend).watch),
        Unary("Lease/LeaseGrant", "lease/grant", pb.LeaseGrantRequest, leases.grant),
        Unary("Lease/LeaseRevoke", "lease/revoke kv/lease/revoke", pb.LeaseID, leases.revoke),
        Streaming("Lease/LeaseKeepAlive", "lease/keepalive", pb.LeaseID, leases.keep_alive),
        Unary(
            "Lease/LeaseTimeToLive",
            "lease/timetolive kv/lease/timetolive",
            pb.LeaseTimeToLiveRequest,
            leases.time_to_live,
        ),
        Unary("Lease/LeaseLeases", "lease/leases kv/lease/leases", pb.Empty, leases.leases),
        Unary("Cluster/MemberList", "cluster/member/list", pb.Empty, members.member_list),
        Unary("Maintenance/Status", "maintenance/status", pb.Empty, members.status),
        Unary("Maintenance/Alarm", "maintenance/alarm", pb.AlarmRequest, members.alarm),
        Unary("Auth/Authenticate", "auth/authenticate", pb.Empty, _authenticate),
    ]


async def _authenticate(_: Message) -> Message:
    # After this error, clients that have a user name continue without it.
    raise EtcdError(*errors.NO_AUTHENTICATION)


def unimplemented(name: str) -> EtcdError:
    """Return the error for a method that is not in the table."""
    # The service comes first in a name: v3electionpb.Election/Leader is about elections.
    words = sorted((word for word in _REPLACEMENTS if word in name.lower()), key=name.lower().find)
    advice = _REPLACEMENTS[words[0]] if words else "see `liferaft --help` and docs/guides/etcd.md"
    return EtcdError(Status.UNIMPLEMENTED, f"liferaft does not implement {name[:100]}: {advice}")


async def run_stream(
    backend: Backend,
    responses: AsyncGenerator[Message],
    send: Callable[[Message], Awaitable[object]],
    *,
    needs_leader: bool,
) -> None:
    """Send the responses of a stream. With `needs_leader`, raise `EtcdError` once there is none."""

    async def forward() -> None:
        async with aclosing(responses):
            async for response in responses:
                await send(response)

    if not needs_leader:
        await forward()
        return
    tasks = asyncio.create_task(forward()), asyncio.create_task(backend.leader_lost.wait())
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if not tasks[0].done():
            raise EtcdError(*errors.NO_LEADER)
        tasks[0].result()
    finally:
        for task in tasks:
            task.cancel()
