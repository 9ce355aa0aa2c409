"""`Session`: the calls, messages and watches of one event loop to the actors of one cluster.

A session has one `submit` in flight with all its new requests, and one waiting query for all
answers. So ten thousand watches cost the leader one waiting query, also after an election.

All `Actors` share the sessions of their process. A session begins with its first request, and ends
when it has been idle for a while, or with its event loop.
"""

import asyncio
import itertools
import math
import os
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from liferaft.actors.mail import BATCH_BYTES_MAX, BATCH_ITEMS_MAX, MailAnswer, MailRequest
from liferaft.actors.store import ActorStore
from liferaft.client.client import Client, identity_of
from liferaft.errors import (
    ClusterReplaced,
    DeadlineExceeded,
    LiferaftError,
    Refused,
    StubClosed,
    Unreachable,
)
from liferaft.recipes.errors import SECONDS_MAX, Lost
from liferaft.recipes.helpers.base import AsyncHelper
from liferaft.rpc.client.retry_policy import RetryPolicy
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.runtime.bridge import Bridge
from liferaft.rpc.runtime.typed_calls import acall, call_as_poll

ResultT = TypeVar("ResultT")

RETRIES: Final = RetryPolicy()

RENEWAL_INTERVAL: Final = 5.0
IDLE_SECONDS: Final = 20.0
POLL_SECONDS: Final = 30.0

MARGIN_PART: Final = 0.2
MARGIN_MAX: Final = 0.5
"""A call must begin this part of its time, but at most this many seconds, before its deadline. The
rest is needed to tell its caller that it has not begun."""

_sessions: Final[dict[tuple[int, asyncio.AbstractEventLoop, Hashable], "Session"]] = {}
"""The key has the id of the process, because a forked child must be a new client."""

default_clients: Final[list[Client]] = []
"""The last one takes the place of the configured cluster. Test fixtures add theirs."""


def client_of(cluster: str | Client) -> Client:
    """Return the client for the parameter `cluster`."""
    if not isinstance(cluster, str):
        return cluster
    return default_clients[-1] if default_clients and not cluster else Client(cluster)


def session_for(client: Client) -> "Session":
    """Return the session of the running event loop, and begin it if necessary."""
    key = os.getpid(), asyncio.get_running_loop(), identity_of(client)
    if (session := _sessions.get(key)) is None:
        session = _sessions[key] = Session(client, partial(_sessions.pop, key))
    return session


async def close_if_idle(client: Client) -> None:
    """End the session of the running event loop, unless it is in use."""
    if session := _sessions.get((os.getpid(), asyncio.get_running_loop(), identity_of(client))):
        await session.end_if_idle()


async def poll(query: Callable[[int, int], ResultT], holder: int, position: int) -> ResultT:
    """Wait for the result of a query of the store, through all outages."""
    while True:
        try:
            return await call_as_poll(query, (holder, position), POLL_SECONDS)
        except DeadlineExceeded:
            continue
        except RETRIES.errors as error:
            await RETRIES.asleep(error)


async def run_together(*loops: Coroutine[Any, Any, None]) -> None:
    """Run coroutines until the first has ended, and raise its exception."""
    tasks = [asyncio.create_task(each) for each in loops]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
    for outcome in outcomes:
        if isinstance(outcome, Exception):
            raise outcome


class _Pending(Struct, eq=False):
    """A request without an answer. `shared` is the key under which equal ones can join it."""

    request: MailRequest
    begin_by: float
    shared: MailRequest | None
    waiters: dict[asyncio.Future[MailAnswer], None] = {}
    # Whether the store may have the request.
    is_sent: bool = False


class Session(AsyncHelper[ActorStore]):
    """A client of the store. `on_end` is called when it accepts no more requests."""

    def __init__(self, client: Client, on_end: Callable[[], object]) -> None:
        super().__init__(ActorStore, client)
        self._on_end: Callable[[], object] | None = on_end
        self._own_loop = asyncio.get_running_loop()
        self._clock = self._own_loop.time
        self._pending: dict[int, _Pending] = {}
        self._shared: dict[MailRequest, _Pending] = {}
        self._outbox: dict[int, MailRequest] = {}
        self._unreported: ClusterReplaced | None = None
        self._needs_submit = asyncio.Event()
        self._has_pending = asyncio.Event()
        self._last_number = self._received = self._users = 0
        self._last_use = self._clock()
        self._main = client.start(self._run())
        # Each blocking call holds the background loop only for its own duration.
        if Bridge.is_running_here():
            bridge = Bridge.acquire()
            self._main.add_done_callback(lambda _: bridge.release())
        self._main.add_done_callback(lambda _: self._stop_accepting())

    async def use(self, call: Callable[[ActorStore], Awaitable[ResultT]]) -> ResultT:
        """Make a call of the store that involves no worker."""
        with self._in_use():
            return await call(await self._connected())

    async def ask(self, request: MailRequest, end: float) -> MailAnswer:
        """Give a request its number, send it, and wait for its answer until the loop time `end`.

        Raises `Unreachable` if the request was not sent, and `TimeoutError` if it may have been.
        """
        if error := self._unreported:
            self._unreported = None
            raise error
        if self._stub is None:
            with self._in_use():
                await self._connected(None if end == math.inf else max(end - self._clock(), 1e-3))
        seconds = end - self._clock()
        if seconds <= 0:
            return MailAnswer(0, "not_started", b"the deadline has passed. Nothing was sent")
        has_margin = request.kind != "wait"
        begin_by = end - min(MARGIN_PART * seconds, MARGIN_MAX) * has_margin
        pending, loop = self._add(request, begin_by), self._own_loop
        waiter: asyncio.Future[MailAnswer] = loop.create_future()
        pending.waiters[waiter] = None
        timer: asyncio.TimerHandle | None

        def withdraw() -> None:
            nonlocal timer
            timer = loop.call_at(end, self._time_out, pending, waiter)
            if has_margin and pending.begin_by <= begin_by:
                self._withdraw(pending)

        timer = loop.call_at(begin_by, withdraw) if seconds < SECONDS_MAX else None
        self._users += 1  # as `_in_use` does, which would cost a tenth of a call
        try:
            return await waiter
        finally:
            self._users, self._last_use = self._users - 1, self._clock()
            if timer is not None:
                timer.cancel()
            del pending.waiters[waiter]
            if not pending.waiters and pending.request.number in self._pending:
                self._withdraw(pending)
                self._remove(pending)

    async def end_if_idle(self) -> None:
        """End the session now, unless it is in use."""
        if not self._users:
            self._stop_accepting()
            self._main.cancel()
            await asyncio.wait([self._main])

    @contextmanager
    def _in_use(self) -> Iterator[None]:
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            self._last_use = self._clock()

    def _stop_accepting(self) -> None:
        if on_end := self._on_end:
            self._on_end = None
            on_end()

    # Requests.

    def _add(self, request: MailRequest, begin_by: float) -> _Pending:
        shared = request if request.kind in ("query", "wait") else None
        equal = None if shared is None else self._shared.get(shared)
        # A query that was sent may have read the state before this one began.
        if equal is not None and (request.kind == "wait" or not equal.is_sent):
            equal.begin_by = max(equal.begin_by, begin_by)
            if not equal.is_sent:
                self._queue(equal.request)  # Its first caller may have withdrawn it.
            return equal
        self._last_number += 1
        pending = _Pending(replace(request, number=self._last_number), begin_by, shared)
        self._pending[self._last_number] = pending
        if shared is not None:
            self._shared[shared] = pending
        self._queue(pending.request)
        self._has_pending.set()
        return pending

    def _queue(self, request: MailRequest) -> None:
        self._outbox[request.number] = request
        self._needs_submit.set()

    def _withdraw(self, pending: _Pending) -> None:
        request = pending.request
        if request.number in self._pending:
            if not pending.is_sent:
                self._outbox.pop(request.number, None)
            elif request.kind != "message":
                self._queue(MailRequest(request.number, "withdraw", request.actor))

    def _remove(self, pending: _Pending) -> None:
        self._pending.pop(pending.request.number, None)
        if pending.shared is not None and self._shared.get(pending.shared) is pending:
            del self._shared[pending.shared]

    def _time_out(self, pending: _Pending, waiter: asyncio.Future[MailAnswer]) -> None:
        if waiter.done():
            return
        if pending.is_sent or pending.request.kind == "wait":
            waiter.set_exception(TimeoutError())
        else:
            if len(pending.waiters) == 1:
                self._withdraw(pending)  # now, because a batch may leave before the caller wakes
            address = self._client.address
            text = f"the cluster at {address} did not answer in time. Nothing was executed"
            waiter.set_exception(Unreachable(text))

    def _resolve(self, number: int, outcome: MailAnswer | Exception) -> None:
        if pending := self._pending.get(number):
            self._remove(pending)
            for waiter in pending.waiters:
                if waiter.done():
                    continue
                if isinstance(outcome, Exception):
                    waiter.set_exception(outcome)
                else:
                    waiter.set_result(outcome)

    # The exchange with the store.

    async def _run(self) -> None:
        failure: Exception = StubClosed("the event loop of this call is ending")
        try:
            await run_together(self._exchange(), self._wait_until_idle())
        except Exception as error:  # noqa: BLE001 - the waiting calls raise it
            failure = error
        finally:
            self._stop_accepting()
            self._forget_client(failure)
            for number in list(self._pending):
                self._resolve(number, failure)
            await self.close()

    async def _wait_until_idle(self) -> None:
        while self._users or self._clock() < self._last_use + IDLE_SECONDS:
            await asyncio.sleep(RENEWAL_INTERVAL)
            self._needs_submit.set()  # This renews the lease.
        self._stop_accepting()

    async def _exchange(self) -> None:
        while True:
            while not self._outbox:
                self._needs_submit.clear()
                await self._needs_submit.wait()
            store = await self._connected()
            try:
                client_id = await RETRIES.arepeat(partial(acall, store.add_client))
                self._received = 0
                await run_together(self._submit(store, client_id), self._receive(store, client_id))
            except Lost as error:
                self._forget_client(error)
            except ClusterReplaced as error:
                # Acknowledged calls may be missing, so at least one caller must learn of this.
                self._unreported = None if self._pending else error
                self._outbox.clear()
                for number in list(self._pending):
                    self._resolve(number, error)

    def _forget_client(self, error: Exception) -> None:
        """Give up the commands that the store may have, and queue the other requests again."""
        self._outbox.clear()
        for number, pending in list(self._pending.items()):
            if pending.is_sent and pending.shared is None:
                text = f"the answer was lost ({error}). The method may have run, or may still run"
                self._resolve(number, MailAnswer(number, "unknown", text.encode()))
            else:
                pending.is_sent = False
                self._queue(pending.request)

    async def _receive(self, store: ActorStore, client_id: int) -> None:
        while True:
            # Without this pause, a single caller's poll would need a socket write of its own.
            while not self._pending:
                self._has_pending.clear()
                await self._has_pending.wait()
            try:
                answers = await poll(store.answers, client_id, self._received)
            except Lost:
                break
            self._received += len(answers)
            for answer in answers:
                self._resolve(answer.number, answer)
        # Leave the error to `_submit`, which may learn that its batch was not accepted.
        self._needs_submit.set()
        await asyncio.Future[None]()

    async def _submit(self, store: ActorStore, client_id: int) -> None:
        for batch in itertools.count(1):
            requests, refusals = await self._send(store, client_id, batch, self._next_requests())
            for answer in refusals:
                self._resolve(answer.number, answer)
            for request in requests:
                if request.kind == "message":
                    self._resolve(request.number, MailAnswer(request.number, "done"))
            if not self._outbox:
                await self._needs_submit.wait()

    def _next_requests(self) -> list[MailRequest]:
        self._needs_submit.clear()
        requests, size_bytes = [], 0
        for number in list(itertools.islice(self._outbox, BATCH_ITEMS_MAX)):
            requests.append(self._outbox.pop(number))
            size_bytes += len(requests[-1].arguments)
            if size_bytes >= BATCH_BYTES_MAX:
                break
        return requests

    async def _send(
        self, store: ActorStore, client_id: int, batch: int, requests: list[MailRequest]
    ) -> tuple[list[MailRequest], list[MailAnswer]]:
        """Repeat a batch until it is answered. Return what is left of it, and the refusals."""
        withdrawals = [each for each in requests if each.kind == "withdraw"]
        new = [self._pending[each.number] for each in requests if each.kind != "withdraw"]
        may_be_accepted = False
        while True:
            # A request whose caller has left must not begin after a long outage.
            now, new = self._clock(), [each for each in new if each.waiters]
            timed = []
            for pending in new:
                pending.is_sent = True
                seconds = min(max(0.0, pending.begin_by - now), SECONDS_MAX)
                timed.append(replace(pending.request, seconds=float(seconds)))
            # The stub resends the same bytes, so the deadlines in them age until it gives up.
            first = min((each.begin_by - now for each in new), default=math.inf)
            try:
                with deadline(min(max(first, MARGIN_MAX), POLL_SECONDS)):
                    sent = withdrawals + timed
                    return sent, await acall(store.submit, client_id, batch, self._received, sent)
            except LiferaftError as error:
                may_be_accepted |= not isinstance(error, Lost | Refused | Unreachable)
                for pending in new:
                    pending.is_sent = may_be_accepted
                if not isinstance(error, RETRIES.errors):
                    raise
                if not may_be_accepted:
                    self._put_back(new)
                    new = []
                await RETRIES.asleep(error)

    def _put_back(self, unsent: list[_Pending]) -> None:
        """Return requests to the front of the outbox, where their callers can withdraw them."""
        for pending in unsent:
            self._outbox.pop(pending.request.number, None)  # its withdrawal
        now = self._clock()
        wanted = [each.request for each in unsent if each.waiters and each.begin_by > now]
        self._outbox = {each.number: each for each in wanted} | self._outbox
