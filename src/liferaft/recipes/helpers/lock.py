"""`Lock` and `AsyncLock`: the objects that a session returns for locks and semaphores.

The object only remembers which thread or task has taken which grant. Each `with` statement and each
`acquire` is a separate claim in the cluster, so threads that share an object exclude each other in
the same way as processes do.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Generic, TypeVar

from liferaft.errors import StubClosed, UsageError
from liferaft.recipes.errors import NotGranted
from liferaft.recipes.helpers.blocking import Blocking, calling_thread, this_thread
from liferaft.recipes.helpers.grant import Grant, guarded_by
from liferaft.system.durations import Duration, seconds_of

BlockT = TypeVar("BlockT")


def current_owner() -> object:
    """Return the running task, or the thread for which it runs a call of a blocking helper."""
    return calling_thread.get() or asyncio.current_task()


def _caller() -> object:
    """Return the `current_owner`, or None if no event loop runs yet."""
    try:
        return current_owner()
    except RuntimeError:
        return None


@contextmanager
def owned_by_thread() -> Iterator[None]:
    """Make this thread the `current_owner` in the calls of a blocking helper."""
    token = calling_thread.set(this_thread.identity)
    try:
        yield
    finally:
        calling_thread.reset(token)


@dataclass(eq=False)
class _Hold(Generic[BlockT]):
    """A grant from `acquire`, or from a `with` statement whose context manager is `block`."""

    owner: object
    grant: Grant
    block: BlockT | None = None
    pid: int = field(default_factory=os.getpid)


class _Holds(Generic[BlockT]):
    """The grants of one lock object. Threads share it without a mutex, which a fork could copy."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._holds: dict[_Hold[BlockT], bool] = {}

    def add(self, owner: object, grant: Grant, block: BlockT | None = None) -> None:
        self._holds[_Hold(owner, grant, block)] = True

    def is_acquired_by(self, owner: object) -> bool:
        # Only the owner's grants count, or `if lock.is_acquired: lock.release()` would release the
        # grant of another thread or task.
        return any(hold.owner == owner and not hold.grant.is_lost for hold in list(self._holds))

    def grant(self, owner: object) -> Grant:
        holds = [hold for hold in self._ordered(owner) if hold.pid == os.getpid()]
        if not holds:
            raise UsageError(f"{self._name!r} has no grant: call `acquire` first")
        # A guess could give the token of the present holder to one that has lost the lock.
        if holds[0].owner != owner and len({hold.grant for hold in holds}) > 1:
            raise UsageError(
                f"other threads or tasks have several grants of {self._name!r}: read `grant` where"
                " `acquire` was called"
            )
        return holds[0].grant

    def pop_acquired(self, owner: object) -> Grant:
        for hold in self._ordered(owner):
            if hold.block is None and hold.pid == os.getpid() and self._holds.pop(hold, False):
                return hold.grant
        raise UsageError(
            f"this process has not acquired {self._name!r} with this object; nothing was released."
            " Call `release` once for each `acquire` that returned True, and not for a `with` block"
        )

    def pop_block(self, owner: object) -> BlockT:
        for hold in self._ordered(owner):
            if hold.block is not None and self._holds.pop(hold, False):
                return hold.block
        raise UsageError(f"no `with` block holds {self._name!r}; nothing was released")

    def _ordered(self, owner: object) -> list[_Hold[BlockT]]:
        # The grants of other owners follow, because any thread may release a `threading.Lock`, and
        # a web framework may leave a block on another thread.
        holds = list(self._holds)
        own = [hold for hold in reversed(holds) if hold.owner == owner]
        return own + [hold for hold in holds if hold.owner != owner]


class AsyncLock:
    """A lock or a semaphore of an `AsyncSession`. Tasks can share it, and use it again and again.

    `async with lock as grant` raises `NotGranted` after the lock's `timeout`. If the grant is lost,
    the block is cancelled, and the statement raises `LockLost`.
    """

    def __init__(
        self,
        name: str,
        timeout: Duration | None,
        take: Callable[[float | None, object], Awaitable[Grant]],
        give_back: Callable[[Grant], Awaitable[None]],
    ) -> None:
        self._name = name
        self._timeout = seconds_of(timeout)
        self._take = take
        self._give_back = give_back
        self._holds: _Holds[AbstractAsyncContextManager[Grant]] = _Holds(name)

    async def __aenter__(self) -> Grant:
        block = self._block()
        grant = await block.__aenter__()
        self._holds.add(current_owner(), grant, block)
        return grant

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._holds.pop_block(current_owner()).__aexit__(kind, error, traceback)

    @property
    def grant(self) -> Grant:
        """The grant of this task, or else of another. Raises `liferaft.UsageError` without one."""
        return self._holds.grant(current_owner())

    @property
    def is_acquired(self) -> bool:
        """Whether this task has a grant from this object that is not lost."""
        return self._holds.is_acquired_by(_caller())

    def acquire(
        self, blocking: bool = True, timeout: Duration | None = None
    ) -> Coroutine[Any, Any, bool]:
        """Wait for a grant, and hold it until `release`.

        A loss does not interrupt the work: call `lock.grant.check()` between its steps.

        Args:
            blocking: with False, the call does not wait.
            timeout: seconds to wait. By default the lock's own `timeout` applies, and -1 sets no
                limit.

        Returns:
            Whether the grant came in time.

        Raises:
            BadInput: if an argument is out of range, or the name is in use with another kind or
                size.
            LimitReached: if the session, the name or the quota has no room for another claim.
            LockLost: if a reentrant lock is taken again after its grant was lost.
        """
        # `asyncio.wait_for(lock.acquire(), 5)` may run the coroutine in another task, so the owner
        # is the task that makes it.
        owner = _caller()

        async def acquire() -> bool:
            holder = owner or current_owner()
            if (grant := await self._acquire(timeout if blocking else 0, holder)) is not None:
                self._holds.add(holder, grant)
            return grant is not None

        return acquire()

    def release(self) -> Coroutine[Any, Any, None]:
        """Give back the grant from this task's last `acquire`, or else from that of another task.

        Raises:
            LockLost: if the grant was lost before.
            UsageError: if this object has no grant from `acquire`.
        """
        owner = _caller()

        async def release() -> None:
            await self._release(self._holds.pop_acquired(owner or current_owner()))

        return release()

    async def _acquire(self, timeout: Duration | None, owner: object) -> Grant | None:
        # Only the number -1 means no limit, as in `threading`. A negative `timedelta` is refused.
        seconds = (
            self._timeout if timeout is None else None if timeout == -1 else seconds_of(timeout)
        )
        try:
            return await self._take(seconds, owner)
        except NotGranted:
            return None

    async def _release(self, grant: Grant) -> None:
        try:
            grant.check()
        finally:
            await self._give_back(grant)

    @asynccontextmanager
    async def _block(self) -> AsyncIterator[Grant]:
        grant = await self._take(self._timeout, None)
        try:
            async with guarded_by(grant):
                yield grant
        finally:
            await self._give_back(grant)


# ruff: noqa: SLF001 - `Lock` is the blocking form of `AsyncLock`, and a part of its session.


class Lock:
    """A lock or a semaphore of a `Session`. Threads can share it, and use it again and again.

    `with lock as grant` raises `NotGranted` after the lock's `timeout`, and `LockLost` at its end
    if the grant was lost. In a forked process, the object holds none of the parent's grants.
    """

    def __init__(self, session: Blocking[Any], make: Callable[[Any], AsyncLock]) -> None:
        # Each use makes a new `AsyncLock`, because a fork replaces the async session.
        self._session = session
        self._make = make
        self._holds: _Holds[AbstractContextManager[Grant]] = _Holds(make(session._helper)._name)

    def __enter__(self) -> Grant:
        block = self._session._enter(self._make)
        grant = block.__enter__()
        self._holds.add(this_thread.identity, grant, block)
        return grant

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._holds.pop_block(this_thread.identity).__exit__(kind, error, traceback)

    @property
    def grant(self) -> Grant:
        """The grant of this thread, or else of another; see `AsyncLock.grant`."""
        return self._holds.grant(this_thread.identity)

    @property
    def is_acquired(self) -> bool:
        """Whether this thread has a grant from this object that is not lost."""
        return self._holds.is_acquired_by(this_thread.identity)

    def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """Wait for a grant, and hold it until `release`.

        A loss does not interrupt the work: call `lock.grant.check()` between its steps.

        Args:
            blocking: with False, the call does not wait.
            timeout: seconds to wait. By default the lock's own `timeout` applies, and -1 sets no
                limit.

        Returns:
            Whether the grant came in time.

        Raises:
            BadInput: if an argument is out of range, or the name is in use with another kind or
                size.
            LimitReached: if the session, the name or the quota has no room for another claim.
            LockLost: if a reentrant lock is taken again after its grant was lost.
        """
        seconds = timeout if blocking else 0
        thread = this_thread.identity
        granted: list[Grant] = []

        async def take(lock: AsyncLock) -> None:
            if (grant := await lock._acquire(seconds, thread)) is not None:
                granted.append(grant)

        async def give_back(lock: AsyncLock) -> None:
            for grant in granted:
                await lock._give_back(grant)

        try:
            with owned_by_thread():
                self._session._run(lambda session: take(self._make(session)))
        except Exception:
            raise
        except BaseException:
            # The grant may have come just before the interrupt, and the caller cannot release it.
            with suppress(StubClosed):
                self._session._run(lambda session: give_back(self._make(session)))
            raise
        for grant in granted:
            self._holds.add(thread, grant)
        return bool(granted)

    def release(self) -> None:
        """Give back the grant from this thread's last `acquire`, or else from that of another.

        If Ctrl-C interrupts this call at its very start, the lock is held until the session ends.

        Raises:
            LockLost: if the grant was lost before.
            UsageError: if this object has no grant from `acquire`.
        """
        grant = self._holds.pop_acquired(this_thread.identity)
        try:
            self._session._run(lambda session: self._make(session)._release(grant))
        except StubClosed:
            grant.check()  # Closing the session has ended the grant.
            raise
