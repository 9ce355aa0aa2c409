"""The base of the async helpers: the connection, background tasks, retries and timeouts."""

import asyncio
import inspect
import logging
import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Any, Final, Generic, Self, TypeAlias, TypeVar

from liferaft.client.client import Client, client_to_keep, stand_in_for, staying_with
from liferaft.errors import (
    ClusterReplaced,
    NoSuchObject,
    StubClosed,
    TlsFailed,
    Unreachable,
    UsageError,
)
from liferaft.recipes.errors import Lost, NotGranted, check_duration
from liferaft.recipes.helpers.grant import LOSS_MARK, RENEWALS_PER_LEASE, Renewal
from liferaft.rpc.client.retry_policy import RetryPolicy
from liferaft.rpc.context.deadline import deadline, time_left
from liferaft.rpc.protocol.handshake import KnownCluster
from liferaft.rpc.runtime.stub import noticing_wait

ObjectT = TypeVar("ObjectT")
ResultT = TypeVar("ResultT")

Cluster: TypeAlias = str | Client
"""The addresses of the nodes, "" for the configured ones, or a `liferaft.Client`."""

log: Final = logging.getLogger("liferaft.recipes")

# A helper also continues with a restored cluster, where it finds out that its grants are lost.
TEMPORARY: Final[tuple[type[Exception], ...]] = (
    *RetryPolicy().errors,
    ClusterReplaced,
)
"""The errors of an outage. The failed call may have been executed."""

_RETRIES: Final = RetryPolicy(errors=TEMPORARY)
persist: Final = _RETRIES.arepeat
pause_after: Final = _RETRIES.asleep

RELEASE_WAIT: Final = 1.0
"""Seconds to wait for a release. In an outage it continues in the background."""


inherited: Final[list[object]] = []
"""The state of the parent's helpers. Collecting it would run the cleanup of their tasks here."""


class AsyncHelper(Generic[ObjectT]):
    """Base class of the async helpers. It connects at the first call.

    A helper serves one event loop at a time. In a later `asyncio.run` or in a forked process it
    begins anew, even if it was closed. It then holds nothing from before, but stays with its
    cluster. A helper for the configured cluster also begins anew when a test replaces that cluster,
    and after the test.
    """

    def __init__(self, interface: type[ObjectT], cluster: Cluster) -> None:
        self._given: Final = client_to_keep(cluster)
        self._stand_in = stand_in_for(self._given)
        self._client = self._stand_in or self._given
        self._interface = interface
        self._known = KnownCluster()
        self._stub: ObjectT | None = None
        self._connecting: asyncio.Task[Exception | None] | None = None
        self._has_warned = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pid = os.getpid()
        # Unlike a set, a dict makes `close` cancel the tasks in an order that a simulation repeats.
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._reports: set[asyncio.Task[Any]] = set()
        self._is_closed = False

    async def __aenter__(self) -> Self:
        # Do not connect: only a call knows how long it may wait for the cluster.
        self._check_open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Stop all renewals, and close the connection."""
        self._adopt_loop()
        self._is_closed = True
        # Wait before the tasks are cancelled. If a release is not sent, the next client has to wait
        # until the lease runs out.
        if self._reports:
            await asyncio.wait(list(self._reports), timeout=RELEASE_WAIT)
        if own := self._cancel_tasks():
            await asyncio.wait(own)
        if self._stub is not None:
            await self._client.aclose(self._stub)

    def _cancel_tasks(self) -> list[asyncio.Task[Any]]:
        """Cancel the background tasks, and return those of the running loop."""
        own = []
        for task in list(self._tasks):
            if task.get_loop() is asyncio.get_running_loop():
                task.cancel()
                own.append(task)
            else:
                with suppress(RuntimeError):  # Its loop is closed.
                    task.get_loop().call_soon_threadsafe(task.cancel)
        return own

    def _adopt_loop(self) -> None:
        """Move to the running event loop. Call this before using state that belongs to a loop."""
        loop = asyncio.get_running_loop()
        is_forked = self._pid != os.getpid()
        if self._loop is not None and is_forked:
            inherited.append(dict(vars(self)))
            self._reset()
        elif self._loop is not None and self._loop is not loop:
            if self._loop.is_closed() or self._is_closed:
                self._reset()
            # A test and its actors have different loops, where a deployment has two processes.
            elif not (self._stand_in or stand_in_for(self._given)):
                raise UsageError(
                    f"this {type(self).__name__} is in use on another event loop; nothing was sent."
                    " Create one for each loop, or share the blocking form between threads"
                )
        if stand_in_for(self._given) is not self._stand_in:
            self._change_cluster()
        self._pid = os.getpid()
        self._loop = loop

    def _change_cluster(self) -> None:
        """Follow the beginning or the end of a test. The grants from before are lost."""
        self._stand_in = stand_in_for(self._given)
        self._client = self._stand_in or self._given
        self._known = KnownCluster()
        self._cancel_tasks()
        self._reset()  # A stub closes its connection when it is collected.

    def _reset(self) -> None:
        """Drop the state that belongs to the previous event loop or to the parent process."""
        self._stub = None
        self._connecting = None
        self._tasks = {}
        self._reports = set()
        self._is_closed = False
        self._has_warned = False

    def _check_open(self) -> None:
        self._adopt_loop()
        if self._is_closed:
            raise StubClosed(f"this {type(self).__name__} is closed; nothing was sent")

    async def _connected(self, timeout: float | None = 0) -> ObjectT:
        """Return the stub, and wait for the first connection for `timeout` seconds.

        None sets no limit. 0 is for a call that does not wait: it has the client's timeout.
        """
        self._check_open()
        if self._stub is None:
            await self._wait_for_cluster(timeout)
        assert self._stub is not None
        return self._stub

    async def _wait_for_cluster(self, timeout: float | None) -> None:
        loop = asyncio.get_running_loop()
        clock = loop.time
        ambient = time_left()
        limits = [each for each in (timeout or None, ambient) if each is not None]
        end = clock() + min(limits, default=math.inf if timeout is None else self._client.timeout)
        error: Exception = Unreachable(
            f"no leader answers at {self._client.address}. Start a cluster with `liferaft up`"
            " if none runs"
        )
        while True:
            left = end - clock()
            # Concurrent calls share one attempt, but each leaves at its own time.
            attempt = self._connecting
            if attempt is None or attempt.done() or attempt.get_loop() is not loop:
                seconds = min(left, self._client.timeout)
                is_first = attempt is None
                attempt = self._connecting = self._start(self._connect(seconds, is_first=is_first))
                await asyncio.wait([attempt])
            else:
                await asyncio.wait([attempt], timeout=None if left == math.inf else left)
            self._check_open()
            if self._stub is not None:
                return
            error = (attempt.result() if attempt.done() else None) or error
            is_wrong = isinstance(error, TlsFailed)
            is_over = clock() > end - 0.01  # A timer may fire a little early.
            if is_over or is_wrong or not isinstance(error, TEMPORARY):
                raise _with_advice(error)
            if not self._has_warned:
                # This call outlasts the timeout, so no exception tells the user the reason.
                self._has_warned = True
                log.warning("still waiting for the cluster at %s: %s", self._client.address, error)

    async def _connect(self, seconds: float, *, is_first: bool) -> Exception | None:
        """Try to connect for `seconds`. Return the error, because its callers may have left."""
        # Inside the task, only a real wait can cause the notice, and slow reflection cannot.
        notice = noticing_wait(f"the cluster at {self._client.address}", seconds)
        try:
            with deadline(seconds), notice if is_first else nullcontext():
                stub = await self._new_stub()
        except Exception as error:  # noqa: BLE001 - `_wait_for_cluster` raises it
            return error
        if self._stub is None:  # In a test, another loop may have connected meanwhile.
            self._stub = stub
        return None

    async def _new_stub(self) -> ObjectT:
        client = staying_with(self._client, self._known)
        return await client.aconnect(self._interface, self._interface.__name__)

    @asynccontextmanager
    async def _waiting_for(self, subject: str, timeout: float | None) -> AsyncIterator[ObjectT]:
        """Yield the stub. Raise `NotGranted` after `timeout` seconds; 0 and None set no limit."""
        check_duration("timeout", 0 if timeout is None else timeout)
        # A limit of 0 would cancel the first call before its reply. For 0, the block itself makes
        # only one attempt.
        end = asyncio.get_running_loop().time() + timeout if timeout else None
        stub = await self._connected(timeout)
        try:
            async with asyncio.timeout_at(end) as limit:
                yield stub
        except TimeoutError:
            # A timeout from inside the block, such as `DeadlineExceeded`, keeps its own meaning.
            if not limit.expired():
                raise
            raise NotGranted(f"{subject} was not available within {timeout:g} s") from None

    def _start(self, work: Coroutine[Any, Any, ResultT]) -> asyncio.Task[ResultT]:
        """Run `work` in the background until it ends or the helper is closed."""
        task = self._client.process.start(work)
        self._tasks[task] = None
        task.add_done_callback(self._forget)
        return task

    def _start_report(self, work: Coroutine[Any, Any, ResultT]) -> asyncio.Task[ResultT]:
        """Do the same as `_start`, but let `close` wait a moment for `work`."""
        task = self._start(work)
        self._reports.add(task)
        return task

    async def _deliver(
        self, call: Callable[[], Awaitable[object]], wait: float = RELEASE_WAIT
    ) -> bool:
        """Repeat a call in the background until it is answered, even if the caller is cancelled.

        Return whether it has succeeded within `wait` seconds.
        """
        task = self._start_report(persist(call))
        # Unlike `wait_for`, `wait` leaves the task running after a timeout or a cancellation.
        await asyncio.wait([task], timeout=wait)
        return has_succeeded(task)

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.pop(task, None)
        self._reports.discard(task)
        error = None if task.cancelled() else task.exception()
        # `Lost` is the normal end of a refused renewal. The holder learns it from its grant.
        if error is not None and not isinstance(error, Lost | StubClosed):
            log.error("%s failed in the background", type(self).__name__, exc_info=error)

    def _keep(
        self, seconds: float, began: float, renew: Callable[[], Awaitable[object]]
    ) -> Renewal:
        """Start to renew a lease that was requested at the time `began`."""
        process = self._client.process
        granted = process.lease_seconds(seconds)
        renewal = Renewal(process.monotonic, granted, began, lambda: persist(renew))
        renewal.task = self._start(renewal.run(seconds / RENEWALS_PER_LEASE))
        return renewal


def has_succeeded(task: asyncio.Future[Any]) -> bool:
    """Return whether a task has ended with a result."""
    return task.done() and not task.cancelled() and task.exception() is None


def describe(error: Exception) -> str:
    """Return the type and the message of an exception as a short text that can be sent."""
    try:
        message = str(error)
    except Exception:  # noqa: BLE001 - the failure must be reported nevertheless
        message = "(its __str__ has failed)"
    # A message can contain surrogates, for example from a file name. UTF-8 cannot encode them.
    return f"{type(error).__name__}: {message}"[:1000].encode(errors="replace").decode()


def _with_advice(error: Exception) -> Exception:
    if isinstance(error, NoSuchObject):
        return NoSuchObject(
            f"{error}. Actors and recipes need a cluster, such as that of `liferaft up`, and do not"
            " work with `liferaft serve`. If this is a cluster, start its nodes with --recipes"
            " (liferaft.RECIPES in Node)"
        )
    return error


async def call_handler(
    handler: Callable[[Any], object],
    value: object,
    *,
    is_attempt: bool = True,
    on_return: Callable[[], None] = lambda: None,
) -> Any:
    """Await a user's function in a task of its own, which is cancelled with the caller.

    The function may leave its task marked as cancelled, as a failed `TaskGroup` does before Python
    3.13. In the caller's task, that mark would turn the next loss of a grant into the worker's end.

    A cancellation can reach the caller just after the function has ended. The outcome of an attempt
    at a job or at a run then takes its place, because that outcome must be reported. `on_return` is
    called as soon as the function has returned, while the caller wakes up only in a later turn.
    """

    async def call() -> tuple[Any, BaseException | None]:
        try:
            result = await _await_handler(handler, value)
        except (SystemExit, KeyboardInterrupt) as error:  # In a task, these stop the event loop.
            return None, error
        on_return()
        return result, None

    task = asyncio.create_task(call())
    try:
        await task
    except asyncio.CancelledError as cancellation:
        if cancellation.args == (LOSS_MARK,):
            # The function may have hidden an earlier cancellation. Without the mark, `guarded_by`
            # relies on the count of the caller's task, which the function cannot have raised.
            cancellation.args = ()
        if task.cancelled() or not is_attempt:
            raise
    result, error = task.result()
    if error is not None:
        raise error
    return result


async def _await_handler(handler: Callable[[Any], object], value: object) -> Any:
    """Await a user's function. A plain `def` has done its work when it returns, so it succeeds."""
    result = handler(value)
    refuse_generator(result)
    if inspect.isawaitable(result):
        return await result
    log.warning(
        "%r was executed, but has blocked the event loop: use `async def`, or the helper without"
        " `Async` in its name",
        handler,
    )
    return result


def refuse_generator(result: object) -> None:
    """Raise `UsageError` if the call of a user's function has returned a generator."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        # A dead letter stores this text, and the `repr` of a handler may show its secrets.
        raise UsageError(
            f"the function has returned the generator {result.__qualname__}, which liferaft does"
            " not run: remove its `yield`, or consume it before you return"
        )
