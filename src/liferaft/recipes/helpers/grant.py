"""The client's side of a lease: its `Renewal`, and the `Grant` that the user's code gets.

A grant is lost before the cluster gives the same thing to another client. `Renewal` counts the
`ttl` from before its last successful call. If no renewal succeeds, this happens:

    25 %    The client begins to renew.
    50 %    The session is suspended.
    75 %    `cli.guard` sends SIGTERM to the command of `liferaft lock`.
    90 %    The grant is lost: async code is cancelled, and the guard sends SIGKILL.
    100 %   A timer in log time ends the session, and the next claim is granted.

A paused holder notices none of this. Only the protected resource can stop it, by checking the
grant's token.
"""

import asyncio
import math
import os
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final, Literal

from liferaft.recipes.errors import Lost
from liferaft.rpc.context.deadline import checked_seconds
from liferaft.system.durations import Duration

State = Literal["connected", "suspended", "lost"]

VALID_PART: Final = 0.9
"""The part of a lease on which its holder relies. The speeds of two clocks can differ by 8 % while
chrony corrects one of them."""

RENEWALS_PER_LEASE: Final = 4

LOSS_MARK: Final = "a grant was lost"
"""The message of the cancellation that a loss causes."""

_WAIT_SLICE: Final = 0.25
"""On Windows, Ctrl-C does not interrupt the wait for an event, so a long wait has such steps."""


class Renewal:
    """Renews a lease of `seconds` until it is lost, which also loses its `grants`.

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
    ) -> None:
        self._clock = clock
        self._seconds = seconds
        self._began = began
        self._renew = renew
        self.on_state: Callable[[State], None] = lambda _: None
        # Unlike a set, a dict loses the grants in an order that a simulation repeats.
        self.grants: dict[Grant, None] = {}
        self._state: State = "connected"
        self._pid = os.getpid()

    @property
    def seconds_left(self) -> float:
        """The time for which the holder can rely on the lease. Any thread may read it."""
        # A forked child would not learn of a release, after which another client holds the grant.
        if self._state == "lost" or self._pid != os.getpid():
            return 0.0
        return max(0.0, self._began + VALID_PART * self._seconds - self._clock())

    @property
    def state(self) -> State:
        """The state, which is "lost" after a pause even before `run` has noticed that."""
        return self._state if self.seconds_left else "lost"

    async def run(self, interval: float) -> None:
        """Renew the lease every `interval` seconds until it is lost, or this is cancelled."""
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
            # `lose` removes the grant from the dict, so the loop needs a copy.
            for grant in list(self.grants) if state == "lost" else ():
                lose(grant)
            self.on_state(state)

    def stop(self) -> None:
        """End the renewals, and lose the grants."""
        # The task handles its cancellation only later, but the grants must be lost at once.
        self.task.cancel()
        self.set_state("lost")

    async def _renew_once(self, interval: float) -> None:
        suspension = asyncio.get_running_loop().call_later(interval, self.set_state, "suspended")
        began = self._clock()
        try:
            # `_renew` repeats its call for as long as an outage lasts. Only this limit ends it.
            async with asyncio.timeout(self.seconds_left):
                if self.seconds_left:
                    await self._renew()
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

    `token` is the fencing token: pass it to the protected resource. A grant belongs to its process:
    in a forked child it is lost.
    """

    def __init__(self, token: int, renewal: Renewal, subject: str, error: type[Lost]) -> None:
        self.token = token
        self._renewal = renewal
        self._subject = subject
        self._error = error
        # Not an event of asyncio: blocking code waits for it on its own thread.
        self._lost = threading.Event()
        self._guards: list[_Guard] = []
        renewal.grants[self] = None

    def __repr__(self) -> str:
        return f"<{self._subject}, token {self.token}{'' if self.seconds_left else ', lost'}>"

    @property
    def seconds_left(self) -> float:
        """The time for which no other client can get this grant, even without another renewal."""
        return 0.0 if self._lost.is_set() else self._renewal.seconds_left

    @property
    def is_lost(self) -> bool:
        """Whether the grant was lost or given back. It reads the clock, and makes no call."""
        return not self.seconds_left

    def check(self) -> None:
        """Raise an error if `is_lost` is true. Call this between the steps of the work.

        Raises:
            LockLost: for a lock, a semaphore or a leadership.
            JobLost: for a job.
            LeaseLost: for a lease of the key-value store.
        """
        if self.is_lost:
            raise self._error(f"{self._subject} was lost: stop the work that depends on it")

    def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Block this thread until the grant is lost. Use it in place of `time.sleep`.

        Args:
            timeout: the longest wait in seconds; None sets no limit.

        Returns:
            Whether the grant is lost.
        """
        timeout = checked_seconds("timeout", timeout)
        if self.seconds_left:
            end = math.inf if timeout is None else time.monotonic() + timeout
            while not self._lost.is_set() and (left := end - time.monotonic()) > 0:
                self._lost.wait(min(left, _WAIT_SLICE))
        return self.is_lost

    def _lose(self) -> None:
        if not self._lost.is_set():
            self._lost.set()
            del self._renewal.grants[self]
            for guard in self._guards:
                guard.trigger()


def lose(grant: Grant) -> None:
    """Mark a grant as lost, and cancel the blocks that it guards. Call it on the event loop."""
    grant._lose()  # noqa: SLF001 - users must not call it


class _Guard:
    """Cancels the current task at a loss, and tells that from the cancellation by another caller.

    `asyncio.timeout` does this by `Task.cancelling`. But before Python 3.13, a failed `TaskGroup`
    leaves that count raised, so the timeout would take its own cancellation for another caller's.
    """

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._entry_count = task.cancelling()
        self._loss_count = 0
        self._handle: asyncio.Handle | None = None

    def trigger(self) -> None:
        # The loss of an outer block's grant must pass through this block, so it does not count.
        losses = sum(each._task is self._task for each in _cancelling.copy())  # noqa: SLF001
        self._loss_count = self._task.cancelling() - losses
        # Not at once: the task itself may be running, and leave the block before it awaits.
        self._handle = asyncio.get_running_loop().call_soon(self._cancel)

    def _cancel(self) -> None:
        _cancelling.add(self)
        self._task.cancel(LOSS_MARK)

    def has_caused(self, error: asyncio.CancelledError) -> bool:
        """Return whether this guard is the only reason for the cancellation."""
        count = self._entry_count
        if sys.version_info < (3, 13) and _is_only_loss(error):
            count = max(count, self._loss_count)
        return self in _cancelling and self._task.cancelling() - 1 <= count

    def close(self) -> None:
        if self in _cancelling:
            _cancelling.remove(self)
            self._task.uncancel()
        elif self._handle is not None:
            self._handle.cancel()


_cancelling: Final[set[_Guard]] = set()
"""The guards of all threads that have cancelled their blocks, until these end."""


def _is_only_loss(error: BaseException) -> bool:
    """Return False if the loss has interrupted the cleanup after another caller's cancellation."""
    if isinstance(error, asyncio.CancelledError) and error.args != (LOSS_MARK,):
        return False
    return error.__context__ is None or _is_only_loss(error.__context__)


@asynccontextmanager
async def guarded_by(grant: Grant) -> AsyncIterator[None]:
    """Cancel the block when the grant is lost, and raise the grant's error instead."""
    grant.check()
    guards = grant._guards  # noqa: SLF001 - as in `lose`
    guards.append(guard := _Guard())
    try:
        yield
    except asyncio.CancelledError as error:
        if not guard.has_caused(error):
            raise
    finally:
        guards.remove(guard)
        guard.close()
    # This also covers a block that never awaited, and so could not be cancelled.
    grant.check()
