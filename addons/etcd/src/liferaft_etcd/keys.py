"""The service KV: Range, Put, DeleteRange, Txn and Compact.

A request is checked as etcd checks it, then converted to operations of `KeyValue`. That class
returns at most a page of keys per call, so this module repeats the calls. Puts,
transactions and reads of single keys are joined with those of other requests.
"""

import asyncio
from collections.abc import Awaitable, Iterator
from contextlib import suppress
from operator import attrgetter
from typing import Any, Final

from liferaft.errors import BadInput, LiferaftError
from liferaft.recipes.errors import Compacted
from liferaft.recipes.kv import (
    KEYS_MAX,
    OPERATIONS_MAX,
    Changed,
    Compare,
    Delete,
    Entry,
    KeyValue,
    Operation,
    Outcome,
    Page,
    Put,
    Range,
    Transaction,
)
from liferaft.rpc.context.deadline import deadline
from liferaft_etcd import errors
from liferaft_etcd.backend import REQUEST_BYTES_MAX, Backend, end_of, key_value
from liferaft_etcd.errors import EtcdError, invalid
from liferaft_etcd.joining import Joiner
from liferaft_etcd.messages import Message, pb

SERIALIZABLE_TIMEOUT: Final = 1.0
"""Seconds after which a serializable read stops waiting for the leader, and asks any node."""

RESULT_BYTES_MAX: Final = 16 * 1024 * 1024
"""When the ranges of a transaction have returned this much, no further one is completed."""

JOINED_MAX: Final = 32
"""With larger calls, the front and the leader would more often wait for each other."""

READS_MAX: Final = 8
"""The ranges that are read at a time. Each can have the size of the whole store."""

# The values of etcd's enums are the positions in these tuples.
_SORT_FIELDS: Final = ("key", "version", "create_revision", "mod_revision", "value")
_COMPARED_FIELDS: Final[Any] = ("version", "create_revision", "mod_revision", "value", "lease")
_RELATIONS: Final[Any] = ("==", ">", "<", "!=")
_UNSORTED, _ASCEND, _DESCEND = range(3)


class Keys:
    """The methods of the service KV. Each one raises `LiferaftError`; see `errors.problem_of`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._store = backend.store
        self._call = backend.call
        timeout = backend.timeout
        most = JOINED_MAX
        self._finds = Joiner(self._find_each, self._find, timeout=timeout, items_max=most)
        self._puts = Joiner(self._put_each, self._put, timeout=timeout, items_max=most)
        self._transactions = Joiner(self._txn_each, self._txn, timeout=timeout, items_max=most)
        # A transaction with a range may need many calls, and must not delay the small ones.
        self._scans = Joiner(self._txn_each, self._txn, timeout=timeout, items_max=most)
        self._reads = {
            id(each): asyncio.Semaphore(READS_MAX) for each in (backend.store, backend.stale_store)
        }

    def range(self, request: Message) -> Awaitable[Message]:
        """Read a range at one revision."""
        first = _range(request)
        if request.serializable:
            return self._read_serializable(request)
        if first.end is None and not (first.revision or request.count_only or _has_filter(request)):
            return self._finds.submit(request, len(first.start))
        return self._read(self._store, request)

    async def _find_each(self, requests: list[Message]) -> list[Message]:
        revision, entries = await self._call(self._store.find_each, [r.key for r in requests])
        header = self._backend.header(revision)
        responses = []
        for request, entry in zip(requests, entries, strict=False):
            found = [key_value(entry, has_value=not request.keys_only)] if entry else []
            responses.append(pb.RangeResponse(header=header, kvs=found, count=len(found)))
        return responses

    async def _find(self, request: Message) -> Message:
        return (await self._find_each([request]))[0]

    async def _read_serializable(self, request: Message) -> Message:
        # A follower would often miss the client's own last write, which etcd's rarely do.
        if self._backend.has_leader:
            with suppress(*errors.OUTAGE, TimeoutError):
                async with asyncio.timeout(SERIALIZABLE_TIMEOUT):
                    return await self._read(self._store, request)
        return await self._read(self._backend.stale_store, request)

    def put(self, request: Message) -> Awaitable[Message]:
        """Set a key."""
        put = _put(request)
        size_bytes = _checked_size(request)
        if put.value is None or put.lease is None or put.with_previous:
            return self._put_in_transaction(request)
        return self._puts.submit((put.key, put.value, put.lease), size_bytes)

    async def _put_each(self, puts: list[tuple[bytes, bytes, int]]) -> list[Message | None]:
        header = self._backend.header
        revisions = await self._call(self._store.put_each, puts)
        return [pb.PutResponse(header=header(each)) if each else None for each in revisions]

    async def _put(self, put: tuple[bytes, bytes, int]) -> Message:
        return pb.PutResponse(header=self._backend.header(await self._call(self._store.put, *put)))

    async def _put_in_transaction(self, request: Message) -> Message:
        whole = pb.TxnRequest(success=[{"request_put": request}])
        item = whole, Transaction([], [_put(request)])
        outcome = await self._transactions.submit(item, request.ByteSize())
        response = outcome.responses[0].response_put
        response.header.CopyFrom(outcome.header)
        return response

    async def delete_range(self, request: Message) -> Message:
        """Delete a range at one revision, or refuse it if it is too large for a transaction."""
        transaction = Transaction([], [_delete(request)])
        _checked_size(request)
        try:
            outcome = await self._call(self._store.transact, transaction)
        except BadInput as error:
            # Several revisions would show readers a part of the deletion, which etcd never does.
            raise EtcdError(*errors.RANGE_TOO_LARGE) from error
        return _delete_response(outcome.results[0], self._backend.header(outcome.revision))

    def txn(self, request: Message) -> Awaitable[Message]:
        """Execute a transaction."""
        transaction = _transaction(request, OPERATIONS_MAX)
        size_bytes = _checked_size(request)
        for branch in (transaction.success, transaction.failure):
            _checked_writes(branch)
        joiner = self._scans if _has_range(transaction) else self._transactions
        return joiner.submit((request, transaction), size_bytes)

    async def _txn_each(self, items: list[tuple[Message, Transaction]]) -> list[Message]:
        outcomes = await self._call(self._store.transact_each, [each[1] for each in items])
        responses: list[Message] = []
        for (request, _), outcome in zip(items, outcomes, strict=True):
            try:
                responses.append(outcome and await self._txn_response(request, outcome))
            except EtcdError as error:
                responses.append(error)
        return responses

    async def _txn(self, item: tuple[Message, Transaction]) -> Message:
        return await self._txn_response(item[0], await self._call(self._store.transact, item[1]))

    async def _txn_response(self, request: Message, outcome: Outcome) -> Message:
        response = pb.TxnResponse()
        size_bytes = 0
        steps = list(_steps(request, outcome, response))
        changes = [at for at, (step, result, _) in enumerate(steps) if _has_changed(step, result)]
        for position, (step, result, target) in enumerate(steps):
            # The header of a step has the new revision only from the first change on.
            is_before = bool(changes) and position < changes[0]
            header = pb.Header(revision=outcome.revision - 1 if is_before else outcome.revision)
            if isinstance(result, Page):
                # No revision shows the state between two changes, so it cannot be read again.
                is_between = bool(changes) and changes[0] < position < changes[-1]
                is_readable = not is_between and size_bytes < RESULT_BYTES_MAX
                found = await self._rest(step.request_range, result, is_readable=is_readable)
                size_bytes += found.ByteSize()
                found.header.CopyFrom(header)
                target.response_range.CopyFrom(found)
            elif step.HasField("request_put"):
                target.response_put.CopyFrom(_put_response(result, header))
            else:
                target.response_delete_range.CopyFrom(_delete_response(result, header))
        response.header.CopyFrom(self._backend.header(outcome.revision))
        return response

    async def compact(self, request: Message) -> Message:
        """Drop the history before a revision."""
        status = await self._backend.status()
        if status.compacted and request.revision <= status.compacted:
            raise EtcdError(*errors.COMPACTED)
        await self._call(self._store.compact, request.revision)
        return pb.HeaderResponse(header=self._backend.header(status.revision))

    async def _rest(self, request: Message, page: Page, *, is_readable: bool) -> Message:
        """Complete a range of an executed transaction. No error may say that it was refused."""
        if not is_readable and page.next is not None and len(page.entries) < _needed(request):
            raise EtcdError(*errors.RESULT_LOST)
        try:
            return await self._complete(self._store, request, page)
        except LiferaftError as error:
            raise EtcdError(*errors.RESULT_LOST) from error

    async def _read(self, store: KeyValue, request: Message) -> Message:
        # The wait for other reads counts for the time of the request.
        with deadline(self._backend.timeout):
            async with self._reads[id(store)]:
                return await self._read_now(store, request)

    async def _read_now(self, store: KeyValue, request: Message) -> Message:
        first = _range(request)
        while True:
            page = await self._call(
                store.range, first.start, first.end, first.revision, first.limit
            )
            try:
                response = await self._complete(store, request, page)
            except Compacted:
                # A client that has asked for the present gets a later present instead of an error.
                if first.revision:
                    raise
            else:
                present = (
                    (await self._call(store.status)).revision if first.revision else page.revision
                )
                response.header.CopyFrom(self._backend.header(present))
                return response

    async def _complete(self, store: KeyValue, request: Message, page: Page) -> Message:
        """Read the rest of a range after its first page. Filter, sort and cut the entries."""
        response = pb.RangeResponse(count=page.count)
        needed = _needed(request)
        entries = page.entries
        while page.next is not None and len(entries) < needed:
            limit = min(KEYS_MAX, needed - len(entries))
            page = await self._call(
                store.range, page.next, end_of(request.range_end), page.revision, limit
            )
            entries += page.entries
        if _has_filter(request):
            entries = [each for each in entries if _passes_filter(request, each)]
        if request.sort_target or request.sort_order == _DESCEND:
            field = attrgetter(_SORT_FIELDS[request.sort_target])
            entries.sort(key=field, reverse=request.sort_order == _DESCEND)
        if 0 < request.limit < len(entries):
            entries = entries[: request.limit]
            response.more = True
        has_value = not request.keys_only
        response.kvs.extend(key_value(each, has_value=has_value) for each in entries)
        return response


# Requests as operations. These functions raise `EtcdError` for a request that etcd refuses.


def _checked_size(request: Message) -> int:
    size_bytes: int = request.ByteSize()
    if size_bytes > REQUEST_BYTES_MAX:
        raise EtcdError(*errors.TOO_LARGE)
    return size_bytes


def _key(request: Message) -> bytes:
    key: bytes = request.key
    if not key:
        raise EtcdError(*errors.EMPTY_KEY)
    return key


def _range(request: Message) -> Range:
    key = _key(request)
    if not (0 <= request.sort_order <= _DESCEND and 0 <= request.sort_target < len(_SORT_FIELDS)):
        raise EtcdError(*errors.INVALID_SORT)
    limit = min(KEYS_MAX, _needed(request))
    return Range(key, end_of(request.range_end), max(0, request.revision), limit)


def _has_range(transaction: Transaction) -> bool:
    """Return whether a transaction may read or delete more than single keys."""
    for step in (*transaction.success, *transaction.failure):
        if isinstance(step, Transaction):
            if _has_range(step):
                return True
        elif not isinstance(step, Put) and step.end is not None:
            return True
    return False


def _needed(request: Message) -> int:
    """Return how many entries must be read: one more than the limit shows whether more exist."""
    if request.count_only:
        return 0
    is_in_order = request.sort_order == _UNSORTED or (
        request.sort_order == _ASCEND and not request.sort_target
    )
    limit: int = request.limit
    return limit + 1 if limit > 0 and is_in_order and not _has_filter(request) else 2**63


def _has_filter(request: Message) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def _passes_filter(request: Message, entry: Entry) -> bool:
    bounds = (
        (request.min_mod_revision, entry.mod_revision, request.max_mod_revision),
        (request.min_create_revision, entry.create_revision, request.max_create_revision),
    )
    return all(least <= revision <= (most or revision) for least, revision, most in bounds)


def _put(request: Message) -> Put:
    key = _key(request)
    if request.ignore_value and request.value:
        raise EtcdError(*errors.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise EtcdError(*errors.LEASE_PROVIDED)
    value = None if request.ignore_value else request.value
    return Put(key, value, None if request.ignore_lease else request.lease, request.prev_kv)


def _delete(request: Message) -> Delete:
    return Delete(_key(request), end_of(request.range_end), request.prev_kv)


def _compare(compare: Message) -> Compare:
    key = _key(compare)
    if not (0 <= compare.result < len(_RELATIONS) and 0 <= compare.target < len(_COMPARED_FIELDS)):
        raise invalid("a comparison has an unknown result or target")
    field = _COMPARED_FIELDS[compare.target]
    relation = _RELATIONS[compare.result]
    return Compare(key, field, relation, getattr(compare, field), end_of(compare.range_end))


def _transaction(request: Message, operations_max: int) -> Transaction:
    count = max(len(request.compare), len(request.success), len(request.failure))
    if count > operations_max:
        raise EtcdError(*errors.TOO_MANY_OPERATIONS)

    def operation(step: Message) -> Operation:
        match step.WhichOneof("choice"):
            case "request_range":
                return _range(step.request_range)
            case "request_put":
                return _put(step.request_put)
            case "request_delete_range":
                return _delete(step.request_delete_range)
            case "request_txn":
                return _transaction(step.request_txn, operations_max - count)
        raise EtcdError(*errors.KEY_NOT_FOUND)  # etcd's error for an empty operation

    return Transaction(
        [_compare(each) for each in request.compare],
        [operation(each) for each in request.success],
        [operation(each) for each in request.failure],
    )


def _checked_writes(branch: list[Operation]) -> tuple[list[Put], list[Delete]]:
    """Return the changes that a branch may make. No key may be both put and changed again.

    `KeyValue` checks only the branches that it executes, but etcd refuses the request in any case.
    """
    puts: dict[bytes, Put] = {}
    deletes: list[Delete] = []
    for operation in branch:
        new_puts = [operation] if isinstance(operation, Put) else []
        new_deletes = [operation] if isinstance(operation, Delete) else []
        if isinstance(operation, Transaction):
            # The two branches of a nested transaction exclude each other.
            success_puts, success_deletes = _checked_writes(operation.success)
            failure_puts, failure_deletes = _checked_writes(operation.failure)
            new_puts = success_puts + failure_puts
            new_deletes = success_deletes + failure_deletes
        if any(put.key in puts or _is_deleted(put.key, deletes) for put in new_puts) or (
            new_deletes and any(_is_deleted(key, new_deletes) for key in puts)
        ):
            raise EtcdError(*errors.DUPLICATE_KEY)
        puts |= {put.key: put for put in new_puts}
        deletes += new_deletes
        if len(puts) + len(deletes) > KEYS_MAX:  # This bounds the time of the comparisons above.
            raise EtcdError(*errors.TOO_MANY_OPERATIONS)
    return list(puts.values()), deletes


def _is_deleted(key: bytes, deletes: list[Delete]) -> bool:
    return any(
        key == each.start if each.end is None else each.start <= key < (each.end or key + b"\0")
        for each in deletes
    )


# Results as responses.


def _steps(
    request: Message, outcome: Outcome, response: Message
) -> Iterator[tuple[Message, Changed | Page, Message]]:
    """Yield each executed step with its result and its place in `response`, also nested ones."""
    response.succeeded = outcome.succeeded
    response.header.SetInParent()
    branch = request.success if outcome.succeeded else request.failure
    for step, result in zip(branch, outcome.results, strict=True):
        target = response.responses.add()
        if isinstance(result, Outcome):
            yield from _steps(step.request_txn, result, target.response_txn)
        else:
            yield step, result, target


def _has_changed(step: Message, result: Changed | Page) -> bool:
    return isinstance(result, Changed) and (result.count > 0 or step.HasField("request_put"))


def _put_response(result: object, header: Message) -> Message:
    assert isinstance(result, Changed)
    return pb.PutResponse(header=header, prev_kv=next(map(key_value, result.previous), None))


def _delete_response(result: object, header: Message) -> Message:
    assert isinstance(result, Changed)
    previous = map(key_value, result.previous)
    return pb.DeleteRangeResponse(header=header, deleted=result.count, prev_kvs=previous)
