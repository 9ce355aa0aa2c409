"""`RetryPolicy`: which failed calls a client repeats, and how long it pauses before that.

The interceptor `retry`, watches, the helpers of the recipes and the etcd API all pause by this
policy, and the HTTP gateway passes it on in `Retry-After`. It is not concerned with lost packets:
a stub resends a call until the deadline without it (`rpc.protocol.retransmission`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from random import Random
from typing import Final, TypeVar

import msgspec

from liferaft.errors import (
    ChangeRefused,
    ConnectionLost,
    DeadlineExceeded,
    NoLeader,
    NoSuchObject,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    ReadOnly,
    Unauthenticated,
)
from liferaft.rpc.context.deadline import time_left

ResultT = TypeVar("ResultT")

PERMANENT: Final = (ChangeRefused, NoSuchObject, PermissionDenied, ReadOnly, Unauthenticated)
"""The refusals that the same call would get again."""

_OUTAGE: Final = (ConnectionLost, DeadlineExceeded, NoLeader, OutcomeUnknown, Overloaded)

_log: Final = logging.getLogger("liferaft.rpc")


class RetryPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """The pauses between the attempts of a call. No pause is shorter than a server's `retry_after`.

    - `backoff`: seconds to pause after the first failure.
    - `backoff_max`: the pause doubles with each further failure, up to this many seconds. By
      default it does not grow.
    - `random`: the source of jitter, which keeps clients that were refused at the same time from
      returning at the same time. It reduces the backoff, and extends `retry_after`, by up to half.
      Without it the pauses are exact, so that a simulation can be reproduced.
    - `errors`: the errors after which `arepeat` calls again. By default these are the errors of an
      outage, after some of which the call may have been executed.
    """

    backoff: float = 0.2
    backoff_max: float | None = None
    random: Random | None = None
    errors: tuple[type[Exception], ...] = _OUTAGE

    def pause(self, error: BaseException, failures: int = 1) -> float:
        """Return the seconds to pause after `failures` attempts, of which the last had `error`."""
        backoff = self.backoff
        if self.backoff_max is not None:
            # Limit the exponent, because a long outage would make the power overflow.
            backoff = min(backoff * 2.0 ** min(failures - 1, 64), self.backoff_max)
        retry_after = (error.retry_after or 0.0) if isinstance(error, Overloaded) else 0.0
        if self.random is None:
            return max(backoff, retry_after)
        jitter = self.random.random() / 2
        return max(backoff * (0.5 + jitter), retry_after * (1.0 + jitter))

    async def asleep(self, error: Exception, failures: int = 1) -> None:
        """Pause before the next attempt; raise `error` if a `liferaft.deadline` leaves no time."""
        pause = self.pause(error, failures)
        left = time_left()
        if left is not None and left <= pause:
            raise error
        _log.debug("retrying in %.2f s after: %s", pause, error)
        await asyncio.sleep(pause)

    async def arepeat(self, call: Callable[[], Awaitable[ResultT]]) -> ResultT:
        """Repeat a call that is safe to execute twice, until it returns or the deadline passes."""
        failures = 0
        while True:
            try:
                return await call()
            except self.errors as error:
                failures += 1
                await self.asleep(error, failures)
