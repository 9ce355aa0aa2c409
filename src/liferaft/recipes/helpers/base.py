"""What the async helpers share: the connection, retries, and the client's side of a lease.

A helper holds something for a limited time and renews it (`Renewal`). The user's code gets a
`Grant`, which is lost before the cluster gives the same thing to another client.
"""

import asyncio
import logging
import math
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Final, Generic, Literal, Self, TypeAlias, TypeVar

import liferaft
from liferaft.recipes.errors import Lost, NotGranted, check_seconds

ObjectT = TypeVar("ObjectT")
ResultT = TypeVar("ResultT")

Cluster: TypeAlias = "str | liferaft.Client"
"""The addresses of the nodes, "" for the configured ones, or a `liferaft.Client`."""

State = Literal["connected", "suspended", "lost"]

log: Final = logging.getLogger("liferaft.recipes")

TEMPORARY: Final = (
    liferaft.ClusterReplaced,
    liferaft.ConnectionLost,
    liferaft.DeadlineExceeded,
    liferaft.NoLeader,
    liferaft.OutcomeUnknown,
    liferaft.Overloaded,
)
"""The errors of an outage. The failed call may have been executed."""

RETRY_SECONDS: Final = 0.2

RELEASE_WAIT: Final = 1.0
"""Seconds to wait for a release. In an outage it continues in the background."""

VALID_PART: Final = 0.9
"""The part of a lease on which its holder relies. The speeds of two clocks can differ by 8 % while
chrony corrects one of them."""

RENEWALS_PER_LEASE: Final = 4


class AsyncHelper(Generic[ObjectT]):
    """Base class of the async helpers. It connects at the first call, or in `async with`."""

    def __init__(self, interface: type[ObjectT], cluster: Cluster) -> None:
        self._client: Final = liferaft.Client(cluster) if isinstance(cluster, str) else cluster
        self._interface = interface
        self._stub: ObjectT | None = None
        self._connecting = asyncio.Lock()
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._reports: set[asyncio.Task[Any]] = set()
        self._is_closed = False

    async def __aenter__(self) -> Self:
        await self._connected()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Stop all renewals, and close the connection."""
        self._is_closed = True
        if self._reports:
            await asyncio.wait(list(self._reports), timeout=RELEASE_WAIT)
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(list(self._tasks))
        if self._stub is not None:
            await self._client.aclose(self._stub)

    async def _connected(self) -> ObjectT:
        async with self._connecting:
            if self._stub is None and not self._is_closed:
                self._stub = await self._connect()
        if self._stub is None or self._is_closed:
            raise liferaft.StubClosed(f"this {type(self).__name__} is closed; nothing was sent")
        return self._stub

    async def _connect(self) -> ObjectT:
        try:
            return await self._client.aconnect(self._interface, self._interface.__name__)
        except liferaft.Unreachable as error:
            raise liferaft.Unreachable(
                f"{error}. Start a cluster with `liferaft up`, or set LIFERAFT_ADDRESS"
            ) from error
        except liferaft.NoSuchObject as error:
            raise liferaft.NoSuchObject(f"{error}. Start the nodes with --recipes") from error

    def _start(self, work: Coroutine[Any, Any, ResultT]) -> asyncio.Task[ResultT]:
        """Run `work` in the background until it ends or the helper is closed."""
        task = self._client.start(work)
        self._tasks[task] = None
        task.add_done_callback(self._forget)
        return task

    async def _deliver(
        self, call: Callable[[], Awaitable[object]], wait: float = RELEASE_WAIT
    ) -> bool:
        """Repeat a call in the background until it is answered, even if the caller is cancelled.

        Return whether it has succeeded within `wait` seconds.
        """
        task = self._start(persist(call))
        self._reports.add(task)
        await asyncio.wait([task], timeout=wait)
        return task.done() and not task.cancelled() and task.exception() is None

    def _forget(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        self._reports.discard(task)
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, Lost | liferaft.StubClosed):
            log.error("%s failed in the background", type(self).__name__, exc_info=error)

    def _keep(
        self,
        seconds: float,
        began: float,
        renew: Callable[[], Awaitable[object]],
        on_state: Callable[[State], None],
    ) -> "Renewal":
        renewal = Renewal(self._client.monotonic, seconds, began, renew, on_state)
        renewal.task = self._start(renewal.run())
        return renewal


async def persist(call: Callable[[], Awaitable[ResultT]]) -> ResultT:
    """Repeat a call through outages, until it is answered or a `liferaft.deadline` has passed."""
    while True:
        try:
            return await call()
        except TEMPORARY as error:
            await pause_after(error)


async def pause_after(error: Exception) -> None:
    """Wait before a retry; raise the error if a `liferaft.deadline` leaves no time for one."""
    left = liferaft.time_left()
    if left is not None and left <= RETRY_SECONDS:
        raise error
    log.debug("retrying after: %s", error)
    await asyncio.sleep(RETRY_SECONDS)


def describe(error: Exception) -> str:
    """Return the type and the message of an exception as a short text that can be sent."""
    return f"{type(error).__name__}: {error}"[:1000].encode(errors="replace").decode()


@asynccontextmanager
async def waiting_for(subject: str, seconds: float | None) -> AsyncIterator[None]:
    """Raise `NotGranted` if the block takes longer than `seconds`. 0 and None set no limit."""
    check_seconds("timeout", seconds or 0)
    try:
        async with asyncio.timeout(seconds or None) as limit:
            yield
    except TimeoutError:
        if not limit.expired():
            raise
        raise NotGranted(f"{subject} was not available within {seconds:g} s") from None


class Renewal:
    """Renews a lease of `seconds` until it is lost, and reports each change of its state.

    The lease counts from the moment before the call that granted or renewed it (`began`), because
    the reply may have been delayed.
    """

    task: asyncio.Task[None]

    def __init__(
        self,
        clock: Callable[[], float],
        seconds: float,
        began: float,
        renew: Callable[[], Awaitable[object]],
        on_state: Callable[[State], None],
    ) -> None:
        self._clock = clock
        self._seconds = seconds
        self._began = began
        self._renew = renew
        self._on_state = on_state
        self._state: State = "connected"

    @property
    def seconds_left(self) -> float:
        """The time for which the holder can rely on the lease. Any thread may read it."""
        if self._state == "lost":
            return 0.0
        return max(0.0, self._began + VALID_PART * self._seconds - self._clock())

    @property
    def state(self) -> State:
        """The state, which is "lost" after a pause even before `run` has noticed that."""
        return self._state if self.seconds_left else "lost"

    async def run(self) -> None:
        """Renew the lease until it is lost. Cancelling this counts as a loss."""
        interval = self._seconds / RENEWALS_PER_LEASE
        try:
            while self.seconds_left:
                await asyncio.sleep(self._began + interval - self._clock())
                await self._renew_once(interval)
        finally:
            self.set_state("lost")

    def set_state(self, state: State) -> None:
        """Change the state and report that, unless the lease is already lost."""
        if self._state not in (state, "lost"):
            self._state = state
            self._on_state(state)

    async def _renew_once(self, interval: float) -> None:
        suspension = asyncio.get_running_loop().call_later(interval, self.set_state, "suspended")
        began = self._clock()
        try:
            async with asyncio.timeout(self.seconds_left):
                if self.seconds_left:
                    await persist(self._renew)
        except TimeoutError:
            self.set_state("lost")
        finally:
            suspension.cancel()
        # A late reply must not revive the lease: the holder may have been told that it is lost.
        if self.seconds_left:
            self._began = began
            self.set_state("connected")


class Grant:
    """A lock, a leadership, a job or a lease that this client holds. Any thread may use it.

    `token` is the fencing token: pass it to the protected resource.
    """

    def __init__(self, token: int, renewal: Renewal, subject: str, error: type[Lost]) -> None:
        self.token = token
        self._renewal = renewal
        self._subject = subject
        self._error = error
        self._lost = threading.Event()
        self._guards: list[asyncio.Timeout] = []

    def __repr__(self) -> str:
        return f"<{self._subject}, token {self.token}{', lost' if self.is_lost else ''}>"

    @property
    def seconds_left(self) -> float:
        """The time for which no other client can get this grant, even without another renewal."""
        return 0.0 if self._lost.is_set() else self._renewal.seconds_left

    @property
    def is_lost(self) -> bool:
        """Whether the grant was lost or given back. It reads the clock, and makes no call."""
        return not self.seconds_left

    def check(self) -> None:
        """Raise `LockLost`, `JobLost` or `LeaseLost` if `is_lost` is true."""
        if self.is_lost:
            raise self._error(f"{self._subject} was lost: stop the work that depends on it")

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Sleep for `timeout` seconds or until the grant is lost, and return `is_lost`."""
        self._lost.wait(timeout)
        return self.is_lost

    def _lose(self) -> None:
        if not self._lost.is_set():
            self._lost.set()
            for guard in self._guards:
                guard.reschedule(-math.inf)


def lose(grant: Grant) -> None:
    """Mark a grant as lost, and cancel the blocks that it guards. Call it on the event loop."""
    grant._lose()  # noqa: SLF001 - users must not call it


@asynccontextmanager
async def guarded_by(grant: Grant) -> AsyncIterator[None]:
    """Cancel the block when the grant is lost, and raise the grant's error instead."""
    grant.check()
    guards = grant._guards  # noqa: SLF001 - as in `lose`
    try:
        # A timeout cancels the task, and tells its own cancellation from that of another caller.
        async with asyncio.timeout(None) as guard:
            guards.append(guard)
            try:
                yield
            finally:
                guards.remove(guard)
    except TimeoutError:
        if not guard.expired():
            raise
    grant.check()
