"""The services Lock and Election, with the keys of `etcdctl lock` and `etcdctl elect`.

A *claim* is the key NAME/LEASE, with the id of its lease in hexadecimal. The claim with the lowest
`create_revision` holds the lock, or leads. Each other one waits for the deletion of the claim
before it. The front stores nothing, so a client may release its lock at another front.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple

from liferaft.errors import LiferaftError
from liferaft.recipes.kv import (
    Compare,
    Delete,
    Entry,
    Outcome,
    Page,
    Put,
    Range,
    Transaction,
    end_of,
)
from liferaft_etcd import errors
from liferaft_etcd.backend import Backend
from liferaft_etcd.errors import RETRIES, EtcdError, invalid, log
from liferaft_etcd.keys import Keys
from liferaft_etcd.leases import Leases
from liferaft_etcd.messages import Message, pb
from liferaft_etcd.streams import Stream
from liferaft_etcd.watches import Feed

DEFAULT_TTL: Final = 60
"""Seconds of the lease that a request without one gets, as in etcd. It is not renewed."""

_DELETE: Final = 1
_created: Final = attrgetter("create_revision")


class _Queue(NamedTuple):
    """The `create_revision` and the key of each claim of a name, in order."""

    header: Message
    claims: list[tuple[int, bytes]]

    def key_before(self, claim: Entry) -> bytes | None:
        """Return the key before `claim`, if there is one. Raises `EtcdError` if `claim` is gone."""
        own = claim.create_revision, claim.key
        place = bisect_left(self.claims, own)
        if self.claims[place : place + 1] != [own]:
            raise EtcdError(*errors.SESSION_EXPIRED)
        return self.claims[place - 1][1] if place else None


class Locks:
    """The methods of both services."""

    def __init__(self, backend: Backend, keys: Keys, leases: Leases, feed: Feed) -> None:
        self._backend = backend
        self._keys = keys
        self._leases = leases
        self._feed = feed
        self._reads: dict[bytes, asyncio.Task[_Queue]] = {}
        self._withdrawals: set[asyncio.Task[None]] = set()

    async def lock(self, request: Message) -> Message:
        """Wait for a lock, and return the key that holds it."""
        header, claim = await self._claim(request.name, request.lease, b"")
        return pb.LockResponse(header=header, key=claim.key)

    async def unlock(self, request: Message) -> Message:
        """Release a lock."""
        deleted = await self._keys.delete_range(pb.DeleteRangeRequest(key=request.key))
        return pb.HeaderResponse(header=deleted.header)

    async def campaign(self, request: Message) -> Message:
        """Wait until the client leads an election."""
        header, claim = await self._claim(request.name, request.lease, request.value)
        return pb.CampaignResponse(header=header, leader=claim)

    async def proclaim(self, request: Message) -> Message:
        """Change the value of a leader."""
        leader = request.leader
        put = {"key": leader.key, "value": request.value, "lease": leader.lease}
        outcome = await self._if_claimed(request, {"request_put": put})
        if not outcome.succeeded:
            raise EtcdError(*errors.NOT_ELECTED)
        return pb.HeaderResponse(header=outcome.header)

    async def resign(self, request: Message) -> Message:
        """End a leadership, unless it has ended already."""
        delete = {"request_delete_range": {"key": request.leader.key}}
        return pb.HeaderResponse(header=(await self._if_claimed(request, delete)).header)

    async def leader(self, request: Message) -> Message:
        """Return the claim that leads an election."""
        found = await self._claims(request.name, has_values=True)
        if not found.kvs:
            raise EtcdError(*errors.NONE_ELECTED)
        return pb.LeaderResponse(header=found.header, kv=min(found.kvs, key=_created))

    async def observe(self, stream: Stream) -> None:
        """Send the leader of an election, and then each new leader and each new value."""
        if not (requests := await stream.receive()):
            raise invalid("the call has no request")
        name = requests[0].name
        sent = (b"", 0)

        def send(header: Message, leader: Message) -> None:
            nonlocal sent
            if (leader.key, leader.mod_revision) != sent:
                sent = leader.key, leader.mod_revision
                stream.send(pb.LeaderResponse(header=header, kv=leader))

        while True:
            await stream.wait_for_space()
            found = await RETRIES.arepeat(lambda: self._claims(name, has_values=True))
            if stream.is_full:
                del found  # Other observers of the connection have filled it during the read.
                continue
            create = {"start_revision": found.header.revision + 1}
            if found.kvs:
                send(found.header, min(found.kvs, key=_created))
                create["key"] = min(found.kvs, key=_created).key
            else:
                create |= {"key": name + b"/", "range_end": end_of(name + b"/")}
            del found  # It has the values of all candidates.
            await self._follow_leader(create, send, stream)

    async def _follow_leader(
        self, create: Mapping[str, object], send: Callable[[Message, Message], None], stream: Stream
    ) -> None:
        """Send the values of the first key that a watcher sees, until that key is deleted."""
        key = b""

        def has_ended(response: Message) -> bool:
            nonlocal key
            for event in response.events:
                key = key or event.kv.key
                if event.kv.key == key:
                    if event.type == _DELETE:
                        return True
                    send(self._backend.header(event.kv.mod_revision), event.kv)
            return False

        await self._watch_until([create], has_ended, stream)

    async def _if_claimed(self, request: Message, step: Mapping[str, object]) -> Message:
        if not request.HasField("leader"):
            raise EtcdError(*errors.NO_LEADER_KEY)
        leader = request.leader
        compare = {"key": leader.key, "target": "CREATE", "create_revision": leader.rev}
        # For the revision 0, the comparison would hold for a key that does not exist.
        exists = {"key": leader.key, "target": "VERSION", "result": "GREATER", "version": 0}
        return await self._keys.txn(pb.TxnRequest(compare=[compare, exists], success=[step]))

    async def _claims(self, name: bytes, *, has_values: bool) -> Message:
        prefix = name + b"/"
        request = pb.RangeRequest(key=prefix, range_end=end_of(prefix), keys_only=not has_values)
        return await self._keys.range(request)

    async def _read_queue(self, name: bytes) -> _Queue:
        found = await self._claims(name, has_values=False)
        return _Queue(found.header, sorted((each.create_revision, each.key) for each in found.kvs))

    async def _queue(self, name: bytes) -> _Queue:
        """Return the claims of a name. The callers that arrive during a read share the next one."""
        if name in self._reads:
            await asyncio.wait([self._reads[name]])  # It may not show the caller's claim.
        if name not in self._reads:
            self._reads[name] = asyncio.create_task(self._read_queue(name))
            self._reads[name].add_done_callback(partial(self._forget_read, name))
        read = self._reads[name]
        await asyncio.wait([read])
        return read.result()

    def _forget_read(self, name: bytes, read: asyncio.Task[_Queue]) -> None:
        del self._reads[name]
        if not read.cancelled():
            read.exception()  # The callers get it. If all have left, asyncio would log it.

    # Waiting.

    async def _claim(self, name: bytes, lease: int, value: bytes) -> tuple[Message, Message]:
        """Return a header and a `LeaderKey` when the claim of this lease is the first."""
        lease = lease or (await self._leases.grant(pb.LeaseGrantRequest(TTL=DEFAULT_TTL))).ID
        key = b"%s/%x" % (name, lease)
        # A repeated request keeps the place of the first, but changes the key; see `_withdraw`.
        transaction = Transaction([], [Put(key, value, lease), Range(key)])
        adding = asyncio.ensure_future(
            self._backend.call(self._backend.store.transact, transaction)
        )
        is_waiting = False
        try:
            await asyncio.wait([adding])
            claim = _entry_in(adding.result().results[1])
            while True:
                found = await RETRIES.arepeat(lambda: self._queue(name))
                if (before := found.key_before(claim)) is None:
                    first = pb.LeaderKey(name=name, key=key, rev=claim.create_revision, lease=lease)
                    return found.header, first
                is_waiting = True
                since = {"start_revision": found.header.revision + 1, "filters": ["NOPUT"]}
                creates = [{"key": each, **since} for each in (before, key)]
                del found  # With many waiting calls, these lists would add up.
                await self._watch_until(creates, attrgetter("events"))
        except BaseException:
            # The client has left, or must go to another front. Its claim would block the others.
            task = asyncio.create_task(self._withdraw(adding, is_waiting=is_waiting))
            self._withdrawals.add(task)
            task.add_done_callback(self._withdrawals.discard)
            await asyncio.wait([task])
            task.result()
            raise

    async def _withdraw(self, adding: Awaitable[Outcome], *, is_waiting: bool) -> None:
        """Delete the claim of a failed call, unless it holds the lock or was requested again."""
        with suppress(LiferaftError):  # Nothing was added, or the client got this error.
            claim = _entry_in((await adding).results[1])
            # A claim that existed before may hold the lock. A later request changes its revision.
            if claim.version == 1 or is_waiting:
                unchanged = Compare(claim.key, "mod_revision", "==", claim.mod_revision)
                delete = Transaction([unchanged], [Delete(claim.key)])
                try:
                    await self._backend.call(self._backend.store.transact, delete)
                except LiferaftError as error:
                    log.warning("the claim %r stays until its lease ends: %s", claim.key, error)

    async def _watch_until(
        self,
        creates: Sequence[Mapping[str, object]],
        has_ended: Callable[[Message], object],
        outer: Stream | None = None,
    ) -> None:
        """Watch until `has_ended` is true for a response, or until a watcher is cancelled."""
        ended = asyncio.Event()

        def note(response: Message) -> None:
            if not ended.is_set() and (response.canceled or has_ended(response)):
                ended.set()

        watching = asyncio.create_task(self._feed.watch(_OwnStream(creates, note, outer)))
        watching.add_done_callback(lambda _: ended.set())
        try:
            await ended.wait()
            if watching.done():
                watching.result()
        finally:
            watching.cancel()


def _entry_in(page: object) -> Entry:
    assert isinstance(page, Page)
    return page.entries[0]


class _OwnStream:
    """The `Stream` of watchers that the front creates. It is full while `outer` is."""

    def __init__(
        self,
        creates: Sequence[Mapping[str, object]],
        send: Callable[[Message], None],
        outer: Stream | None = None,
    ) -> None:
        self._requests = [pb.WatchRequest(create_request=each) for each in creates]
        self._send = send
        self._outer = outer

    async def receive(self) -> list[Message]:
        requests = self._requests
        self._requests = []
        return requests

    def send(self, response: Message) -> None:
        self._send(response)

    @property
    def is_full(self) -> bool:
        return self._outer is not None and self._outer.is_full

    async def wait_for_space(self, *, is_urgent: bool = False) -> None:
        if self._outer is not None:
            await self._outer.wait_for_space(is_urgent=is_urgent)

    def try_hold(self, _size_bytes: int) -> bool:
        return True  # A call has at most two, and the number of calls has a limit.
