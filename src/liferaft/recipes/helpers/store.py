"""`Store` and `AsyncStore`: the helpers of `KeyValue`. They add `str`, paging and renewals."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import AnyStr, Generic

from liferaft.errors import BadInput, ClusterReplaced
from liferaft.recipes.errors import Compacted, LeaseLost, NoSuchLease, check_duration
from liferaft.recipes.helpers.base import TEMPORARY, AsyncHelper, Cluster, pause_after, persist
from liferaft.recipes.helpers.blocking import Blocking, blocking, blocking_context
from liferaft.recipes.helpers.grant import Grant, guarded_by
from liferaft.recipes.kv import (
    KEYS_MAX,
    TTL_MIN,
    Compare,
    Entry,
    KeyEvent,
    KeyValue,
    Operation,
    Outcome,
    Put,
    Status,
    Transaction,
    end_of,
)
from liferaft.rpc.client.watch import watch
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.system.durations import Duration, seconds_of
from liferaft.system.iteration import never_cut_short


@dataclass(frozen=True)
class Change(Generic[AnyStr]):
    """A key and its new value, which is None if the key was deleted."""

    key: AnyStr
    value: AnyStr | None
    revision: int


class AsyncStore(AsyncHelper[KeyValue]):
    """The key-value store for asyncio.

    Keys and values are `bytes` or `str`, which is stored as UTF-8. Results have the type of the key
    or prefix in the call.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.

    Raises:
        ConfigurationError: if a setting of the client is invalid.
    """

    def __init__(self, cluster: Cluster = "") -> None:
        super().__init__(KeyValue, cluster)

    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        lease: Grant | int = 0,
        ttl: Duration | None = None,
    ) -> int:
        """Set a key. This also replaces its earlier `ttl` or lease.

        Args:
            key: 1 to 4,096 bytes.
            value: up to 1.5 MiB.
            lease: a grant from `lease`, or an id from `create_lease`. The key is deleted when that
                lease ends.
            ttl: seconds after which the key is deleted; at least 0.1.

        Returns:
            The new revision of the store.

        Raises:
            BadInput: if an argument is out of range, or both `lease` and `ttl` are given.
            NoSuchLease: if the lease has ended.
            LimitReached: if the quota is full, or the lease has 1,000 keys.
        """
        stub = await self._connected()
        lease_id = lease.token if isinstance(lease, Grant) else lease
        return await acall(stub.put, _encoded(key), _encoded(value), lease_id, seconds_of(ttl))

    async def get(self, key: AnyStr) -> AnyStr | None:
        """Read the value of a key.

        Args:
            key: the key, whose type is also that of the result.

        Returns:
            The value, or None if the key does not exist.

        Raises:
            BadInput: if a `str` is asked for, but the data is not UTF-8.
        """
        value = await acall((await self._connected()).get, _encoded(key))
        return None if value is None else _like(key, value)

    async def entry(self, key: str | bytes, *, revision: int = 0) -> Entry | None:
        """Read a key with its revisions, version and lease.

        Args:
            key: the key to read.
            revision: an earlier revision to read; by default the present one.

        Returns:
            The entry, whose key and value are `bytes`, or None if the key does not exist.

        Raises:
            Compacted: if the revision is no longer in the history.
            FutureRevision: if the store has not reached the revision.
        """
        page = await acall((await self._connected()).range, _encoded(key), None, revision)
        return next(iter(page.entries), None)

    async def delete(self, key: str | bytes) -> bool:
        """Delete a key.

        Args:
            key: the key to delete.

        Returns:
            Whether it existed.
        """
        return await acall((await self._connected()).delete, _encoded(key))

    async def delete_prefix(self, prefix: str | bytes) -> int:
        """Delete all keys with a prefix. This is not atomic: each revision deletes up to 1,000.

        Args:
            prefix: the beginning of the keys. An empty one deletes all keys.

        Returns:
            The number of deleted keys.
        """
        stub = await self._connected()
        start = _encoded(prefix)
        total = 0
        while True:
            count = await acall(stub.delete_page, start, end_of(start))
            total += count
            if count < KEYS_MAX:
                return total

    async def swap(
        self,
        key: str | bytes,
        expected: str | bytes | None,
        value: str | bytes,
        *,
        lease: Grant | int = 0,
    ) -> bool:
        """Set a key only if it has the expected value: compare-and-swap.

        Args:
            key: 1 to 4,096 bytes.
            expected: the value that the key must have, or None if it must not exist.
            value: the new value, of up to 1.5 MiB.
            lease: the lease with which the key ends, as in `put`.

        Returns:
            Whether the key was set.

        Raises:
            BadInput: if the size of the key or the value is out of range.
            NoSuchLease: if the lease has ended.
            LimitReached: if the quota is full, or the lease has 1,000 keys.
        """
        key = _encoded(key)
        lease_id = lease.token if isinstance(lease, Grant) else lease
        # As in etcd, a key that does not exist has the version 0.
        compare = (
            Compare(key, "version", "==", 0)
            if expected is None
            else Compare(key, "value", "==", _encoded(expected))
        )
        return (await self.transact([compare], [Put(key, _encoded(value), lease_id)])).succeeded

    async def transact(
        self,
        compare: Sequence[Compare] = (),
        success: Sequence[Operation] = (),
        failure: Sequence[Operation] = (),
    ) -> Outcome:
        """Compare keys, and execute one of two lists of operations, as one atomic change.

        Args:
            compare: the conditions. Their keys and values, and those of operations, are `bytes`.
            success: the operations to execute if all conditions hold.
            failure: the operations to execute otherwise.

        Returns:
            Whether the conditions held (`succeeded`), and the results of the operations.

        Raises:
            BadInput: if an operation is invalid, a key is changed twice, or the transaction is too
                large. Nothing was changed.
            NoSuchLease: if the lease has ended.
            LimitReached: if the quota is full, or the lease has 1,000 keys.
        """
        transaction = Transaction(list(compare), list(success), list(failure))
        return await acall((await self._connected()).transact, transaction)

    @never_cut_short
    async def items(
        self, prefix: AnyStr, *, revision: int = 0
    ) -> AsyncIterator[tuple[AnyStr, AnyStr]]:
        """Read all keys with a prefix, as they are at one revision.

        Args:
            prefix: the beginning of the keys. An empty one reads all keys.
            revision: an earlier revision to read; by default the present one.

        Yields:
            Each key with its value, in the order of the keys.

        Raises:
            Compacted: if the revision is no longer in the history.
            FutureRevision: if the store has not reached the revision.
            BadInput: if a `str` is asked for, but the data is not UTF-8.
        """
        async for page in self._item_pages(prefix, revision):
            for item in page:
                yield item

    async def _item_pages(
        self, prefix: AnyStr, revision: int
    ) -> AsyncIterator[Iterator[tuple[AnyStr, AnyStr]]]:
        stub = await self._connected()
        start: bytes | None = _encoded(prefix)
        end = end_of(_encoded(prefix))
        while start is not None:
            page = await acall(stub.range, start, end, revision)
            # Later pages use the revision of the first, so writes in between do not appear.
            start = page.next
            revision = page.revision
            # A page is lazy, so that an item that is not UTF-8 raises after the earlier items.
            yield ((_like(prefix, each.key), _like(prefix, each.value)) for each in page.entries)

    @never_cut_short
    async def watch(self, prefix: AnyStr, *, revision: int = 0) -> AsyncIterator[Change[AnyStr]]:
        """Follow the changes of the keys with a prefix, also through outages.

        Args:
            prefix: the beginning of the keys. An empty one follows all keys.
            revision: the revision of the first change. Without it, the watch first yields the
                present keys, and then all later changes.

        Yields:
            Each change once, in order.

        Raises:
            Compacted: if the history may have dropped one of the changes, or if `revision` is
                before a `compact`.
            ClusterReplaced: if the cluster was restored from a backup.
            BadInput: if a `str` is asked for, but the data is not UTF-8.
        """
        async for page in self._change_pages(prefix, revision):
            for change in page:
                yield change

    async def _change_pages(
        self, prefix: AnyStr, revision: int
    ) -> AsyncIterator[Iterator[Change[AnyStr]]]:
        stub = await self._connected(None)
        start = _encoded(prefix)
        position = 0
        if not revision:
            # Read all pages before the first `yield`, so that a retry yields no key twice.
            present, items = await persist(partial(self._read_all, prefix))
            yield (Change(key, value, present) for key, value in items)
            revision = present + 1
        else:
            status = await persist(partial(acall, stub.status))
            if revision < status.compacted:
                raise Compacted(revision, status.oldest)
        while True:
            try:
                page = await anext(watch(stub.changes, start, end_of(start), revision, position))
            # `TEMPORARY` includes this error, but a watch cannot continue: the restored cluster may
            # lack changes that were already yielded.
            except ClusterReplaced:
                raise
            except TEMPORARY as error:
                await pause_after(error)
                continue
            # A page can end inside a revision, so the revision alone does not locate the next.
            revision = page.revision
            position = page.position
            yield (_change_of(event, prefix) for event in page.events)

    @asynccontextmanager
    async def lease(self, ttl: Duration = 15.0) -> AsyncIterator[Grant]:
        """Hold a lease for `put`, and renew it. Its keys are deleted when the block ends.

        Args:
            ttl: seconds after which the keys are deleted if this process dies.

        Returns:
            A context manager that gives a `Grant`, whose `token` is the lease's id.

        Raises:
            LeaseLost: if the lease is lost. An async block is cancelled then; a blocking one must
                call `grant.check()`.
            BadInput: if `ttl` is out of range. The least is 0.1.
            LimitReached: if the store has too many leases.
        """

        async def call(method: Callable[[int], object]) -> None:
            try:
                await acall(method, lease)
            except NoSuchLease as error:
                # A background task may end with `Lost`. Any other error is logged as a failure.
                raise LeaseLost(str(error)) from error

        ttl = check_duration("ttl", ttl, TTL_MIN)
        stub = await self._connected()
        began = self._client.process.monotonic()
        lease = await acall(stub.grant, self._client.process.lease_seconds(ttl))
        renewal = self._keep(ttl, began, partial(call, stub.renew))
        grant = Grant(lease, renewal, f"lease {lease}", LeaseLost)
        try:
            async with guarded_by(grant):
                yield grant
        finally:
            renewal.stop()
            await self._deliver(partial(call, stub.revoke))

    async def create_lease(self, ttl: Duration) -> int:
        """Make a lease that is not renewed.

        Args:
            ttl: seconds after which the lease ends, and its keys are deleted.

        Returns:
            The id of the lease, for `put` and `revoke_lease`.

        Raises:
            BadInput: if `ttl` is out of range. The least is 0.1.
            LimitReached: if the store has too many leases.
        """
        return await acall((await self._connected()).grant, seconds_of(ttl))

    async def revoke_lease(self, lease: int) -> None:
        """End a lease now, and delete its keys.

        Args:
            lease: the id of the lease.

        Raises:
            NoSuchLease: if it has ended before.
        """
        await acall((await self._connected()).revoke, lease)

    async def status(self) -> Status:
        """Read the status of the store.

        Returns:
            The present revision, the oldest one, and the numbers of keys and leases.
        """
        return await acall((await self._connected()).status)

    async def compact(self, revision: int) -> None:
        """Drop the history before `revision`.

        Args:
            revision: the oldest revision that stays readable.

        Raises:
            Compacted: if an earlier `compact` had a higher revision.
            FutureRevision: if the store has not reached the revision.
        """
        await acall((await self._connected()).compact, revision)

    async def _read_all(self, prefix: AnyStr) -> tuple[int, list[tuple[AnyStr, AnyStr]]]:
        revision = (await self.status()).revision
        return revision, [item async for item in self.items(prefix, revision=revision)]


class Store(Blocking[AsyncStore]):
    """The key-value store for blocking code.

    Keys and values are `bytes` or `str`, which is stored as UTF-8. Results have the type of the key
    or prefix in the call.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.

    Raises:
        ConfigurationError: if a setting of the client is invalid.
    """

    def __init__(self, cluster: Cluster = "") -> None:
        super().__init__(partial(AsyncStore, cluster))

    def get(self, key: AnyStr) -> AnyStr | None:
        """Read the value of a key.

        Args:
            key: the key, whose type is also that of the result.

        Returns:
            The value, or None if the key does not exist.

        Raises:
            BadInput: if a `str` is asked for, but the data is not UTF-8.
        """
        return self._run(lambda store: store.get(key))

    def items(self, prefix: AnyStr, *, revision: int = 0) -> Iterator[tuple[AnyStr, AnyStr]]:
        """Read all keys with a prefix, as they are at one revision.

        Args:
            prefix: the beginning of the keys. An empty one reads all keys.
            revision: an earlier revision to read; by default the present one.

        Yields:
            Each key with its value, in the order of the keys.

        Raises:
            Compacted: if the revision is no longer in the history.
            FutureRevision: if the store has not reached the revision.
            BadInput: if a `str` is asked for, but the data is not UTF-8.
        """
        return self._iterate_pages(lambda store: store._item_pages(prefix, revision))  # noqa: SLF001 - its async form

    def watch(self, prefix: AnyStr, *, revision: int = 0) -> Iterator[Change[AnyStr]]:
        """Follow the changes of the keys with a prefix, also through outages.

        Args:
            prefix: the beginning of the keys. An empty one follows all keys.
            revision: the revision of the first change. Without it, the watch first yields the
                present keys, and then all later changes.

        Yields:
            Each change once, in order.

        Raises:
            Compacted: if the history may have dropped one of the changes, or if `revision` is
                before a `compact`.
            ClusterReplaced: if the cluster was restored from a backup.
            BadInput: if a `str` is asked for, but the data is not UTF-8.
        """
        return self._iterate_pages(lambda store: store._change_pages(prefix, revision))  # noqa: SLF001 - its async form

    put = blocking(AsyncStore.put)
    entry = blocking(AsyncStore.entry)
    delete = blocking(AsyncStore.delete)
    delete_prefix = blocking(AsyncStore.delete_prefix)
    swap = blocking(AsyncStore.swap)
    transact = blocking(AsyncStore.transact)
    lease = blocking_context(AsyncStore.lease)
    create_lease = blocking(AsyncStore.create_lease)
    revoke_lease = blocking(AsyncStore.revoke_lease)
    status = blocking(AsyncStore.status)
    compact = blocking(AsyncStore.compact)


def _change_of(event: KeyEvent, prefix: AnyStr) -> Change[AnyStr]:
    entry = event.entry
    new = None if event.is_delete else _like(prefix, entry.value)
    return Change(_like(prefix, entry.key), new, entry.mod_revision)


def _encoded(text: str | bytes) -> bytes:
    try:
        return text.encode() if isinstance(text, str) else text
    except UnicodeEncodeError as error:
        raise BadInput(f"the text is not valid Unicode: {error}. Nothing was changed") from None


def _like(key: AnyStr, data: bytes) -> AnyStr:
    """Return the data with the type of `key`."""
    if isinstance(key, bytes):
        return data
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise BadInput(f"{key!r} has data that is not UTF-8: read it with a key of bytes") from None
