"""The methods of etcd's API: their names in both protocols, their requests, and their functions."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from liferaft_etcd import errors
from liferaft_etcd.backend import Backend
from liferaft_etcd.errors import EtcdError, Status
from liferaft_etcd.keys import Keys
from liferaft_etcd.leases import Leases
from liferaft_etcd.locks import Locks
from liferaft_etcd.members import Members
from liferaft_etcd.messages import Message, pb
from liferaft_etcd.streams import Stream
from liferaft_etcd.watches import Feed

_USERS: Final = "clients are admitted by their certificates, see `liferaft certs`"

# What replaces the methods that are missing, by a word in their name in either protocol.
_REPLACEMENTS: Final = {
    "auth": _USERS,
    "member": "change the members with `liferaft member`",
    "leader": "use `liferaft transfer`",
    "snapshot": "use `liferaft snapshot save`",
    "hash": "the nodes compare their states by themselves, see `liferaft status`",
    "downgrade": "see `liferaft upgrade`",
}

_PACKAGES: Final = {"Lock": "v3lockpb", "Election": "v3electionpb"}


@dataclass(frozen=True)
class _Named:
    name: str
    paths: str
    request: Any

    @property
    def grpc_path(self) -> str:
        return f"/{_PACKAGES.get(self.name.partition('/')[0], 'etcdserverpb')}.{self.name}"


@dataclass(frozen=True)
class Unary(_Named):
    """A method with one request and one response. `paths` are those of the JSON gateway.

    One that `may_wait` has no time limit, and is cancelled when its client leaves.
    """

    call: Callable[[Message], Awaitable[Message]]
    may_wait: bool = False


@dataclass(frozen=True)
class Streaming(_Named):
    """A method with a stream of responses; see `Unary`."""

    call: Callable[[Stream], Awaitable[None]]
    may_wait: bool = True


Method: TypeAlias = Unary | Streaming


def methods_of(backend: Backend, members: Members) -> list[Method]:
    """Return the implemented methods."""
    keys = Keys(backend)
    leases = Leases(backend)
    feed = Feed(backend)
    locks = Locks(backend, keys, leases, feed)
    return [
        Unary("KV/Range", "kv/range", pb.RangeRequest, keys.range),
        Unary("KV/Put", "kv/put", pb.PutRequest, keys.put),
        Unary("KV/DeleteRange", "kv/deleterange", pb.DeleteRangeRequest, keys.delete_range),
        Unary("KV/Txn", "kv/txn", pb.TxnRequest, keys.txn),
        Unary("KV/Compact", "kv/compaction", pb.CompactionRequest, keys.compact),
        Streaming("Watch/Watch", "watch", pb.WatchRequest, feed.watch),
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
        Unary("Lock/Lock", "lock/lock", pb.LockRequest, locks.lock, may_wait=True),
        Unary("Lock/Unlock", "lock/unlock", pb.UnlockRequest, locks.unlock),
        Unary(
            "Election/Campaign",
            "election/campaign",
            pb.CampaignRequest,
            locks.campaign,
            may_wait=True,
        ),
        Unary("Election/Proclaim", "election/proclaim", pb.ProclaimRequest, locks.proclaim),
        Unary("Election/Leader", "election/leader", pb.LeaderRequest, locks.leader),
        Streaming("Election/Observe", "election/observe", pb.LeaderRequest, locks.observe),
        Unary("Election/Resign", "election/resign", pb.ResignRequest, locks.resign),
        Unary("Cluster/MemberList", "cluster/member/list", pb.Empty, members.member_list),
        Unary("Maintenance/Status", "maintenance/status", pb.Empty, members.status),
        Unary("Maintenance/Alarm", "maintenance/alarm", pb.AlarmRequest, members.alarm),
        Unary("Maintenance/Defragment", "maintenance/defragment", pb.Empty, members.acknowledge),
        Unary("Auth/AuthStatus", "auth/status", pb.Empty, members.acknowledge),
        Unary("Auth/Authenticate", "auth/authenticate", pb.Empty, _authenticate),
    ]


async def _authenticate(_: Message) -> Message:
    # After this error, clients that have a user name continue without it.
    raise EtcdError(*errors.NO_AUTHENTICATION)


def unimplemented(name: str) -> EtcdError:
    """Return the error for a method that is not in the table."""
    # The service comes first in a name, and decides.
    words = sorted((word for word in _REPLACEMENTS if word in name.lower()), key=name.lower().find)
    advice = (
        _REPLACEMENTS[words[0]]
        if words
        else "see `liferaft --help` and the README of liferaft-etcd"
    )
    return EtcdError(Status.UNIMPLEMENTED, f"liferaft does not implement {name[:100]}: {advice}")
