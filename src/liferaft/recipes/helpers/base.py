"""The base of the async helpers: the connection, background tasks, retries and timeouts."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Final, Generic, Self, TypeAlias, TypeVar

import liferaft
from liferaft.recipes.errors import Lost, NotGranted, check_seconds
from liferaft.recipes.helpers.grant import Renewal

ObjectT = TypeVar("ObjectT")
ResultT = TypeVar("ResultT")

Cluster: TypeAlias = "str | liferaft.Client"
"""The addresses of the nodes, "" for the configured ones, or a `liferaft.Client`."""

log: Final = logging.getLogger("liferaft.recipes")

# A helper also continues with a restored cluster, where it finds out that its grants are lost.
TEMPORARY: Final[tuple[type[Exception], ...]] = (
    *liferaft.RetryPolicy().errors,
    liferaft.ClusterReplaced,
)
"""The errors of an outage. The failed call may have been executed."""

_RETRIES: Final = liferaft.RetryPolicy(errors=TEMPORARY)
persist: Final = _RETRIES.arepeat
pause_after: Final = _RETRIES.asleep

RELEASE_WAIT: Final = 1.0
"""Seconds to wait for a release. In an outage it continues in the background."""


class AsyncHelper(Generic[ObjectT]):
    """Base class of the async helpers. It connects at the first call, or in `async with`."""

    def __init__(self, interface: type[ObjectT], cluster: Cluster) -> None:
        self._client: Final = liferaft.Client(cluster) if isinstance(cluster, str) else cluster
        self._interface = interface
        self._stub: ObjectT | None = None
        self._connecting = asyncio.Lock()
        # Unlike a set, a dict makes `close` cancel the tasks in an order that a simulation repeats.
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
        # Wait before the tasks are cancelled. If a release is not sent, the next client has to wait
        # until the lease runs out.
        if self._reports:
            await asyncio.wait(list(self._reports), timeout=RELEASE_WAIT)
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(list(self._tasks))
        if self._stub is not None:
            await self._client.aclose(self._stub)

    async def _connected(self) -> ObjectT:
        # Concurrent first calls must share one stub, because `close` closes only one.
        async with self._connecting:
            if self._stub is None and not self._is_closed:
                self._stub = await self._connect()
        # Check again: the helper may have been closed during the wait for the connection.
        if self._stub is None or self._is_closed:
            raise liferaft.StubClosed(f"this {type(self).__name__} is closed; nothing was sent")
        return self._stub

    async def _connect(self) -> ObjectT:
        try:
            return await self._client.aconnect(self._interface, self._interface.__name__)
        except liferaft.Unreachable as error:
            raise liferaft.Unreachable(
                f"{str(error).rstrip('.')}. Start a cluster with `liferaft up`, or check the"
                " address in LIFERAFT_ADDRESS or liferaft.toml"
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
        # Unlike `wait_for`, `wait` leaves the task running after a timeout or a cancellation.
        await asyncio.wait([task], timeout=wait)
        return task.done() and not task.cancelled() and task.exception() is None

    def _forget(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        self._reports.discard(task)
        error = None if task.cancelled() else task.exception()
        # `Lost` is the normal end of a refused renewal. The holder learns it from its grant.
        if error is not None and not isinstance(error, Lost | liferaft.StubClosed):
            log.error("%s failed in the background", type(self).__name__, exc_info=error)

    def _keep(
        self, seconds: float, began: float, renew: Callable[[], Awaitable[object]]
    ) -> Renewal:
        """Start to renew a lease that was requested at the time `began`."""
        renewal = Renewal(self._client.monotonic, seconds, began, lambda: persist(renew))
        renewal.task = self._start(renewal.run())
        return renewal


def describe(error: Exception) -> str:
    """Return the type and the message of an exception as a short text that can be sent."""
    # A message can contain surrogates, for example from a file name. UTF-8 cannot encode them.
    return f"{type(error).__name__}: {error}"[:1000].encode(errors="replace").decode()


@asynccontextmanager
async def waiting_for(subject: str, seconds: float | None) -> AsyncIterator[None]:
    """Raise `NotGranted` if the block takes longer than `seconds`. 0 and None set no limit."""
    check_seconds("timeout", seconds or 0)
    try:
        # A limit of 0 would cancel the first call before its reply. For 0, the block itself makes
        # only one attempt.
        async with asyncio.timeout(seconds or None) as limit:
            yield
    except TimeoutError:
        # A timeout from inside the block, such as `DeadlineExceeded`, keeps its own meaning.
        if not limit.expired():
            raise
        raise NotGranted(f"{subject} was not available within {seconds:g} s") from None
