"""`retry`: repeat calls that were refused, or that may safely be executed twice.

You do not need this interceptor to handle lost packets, because stubs resend calls until the
deadline. A call that may have been executed is repeated only if its method is idempotent. A call
with streams is never repeated.
"""

import asyncio
import random as random_module
from random import Random
from typing import Any, Final

from liferaft.errors import (
    ChangeRefused,
    ConfigurationError,
    NoSuchObject,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    ReadOnly,
    Refused,
    Unauthenticated,
    Unreachable,
)
from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.runtime.interception import Interceptor, Invocation, Proceed

_PERMANENT: Final = (ChangeRefused, NoSuchObject, PermissionDenied, ReadOnly, Unauthenticated)


def retry(
    attempts: int = 3,
    *,
    backoff: float = 0.05,
    backoff_max: float = 2.0,
    random: Random | None = None,
) -> Interceptor:
    """Return an interceptor for clients that makes up to `attempts` attempts.

    The interceptor repeats calls that were not executed and may succeed later (such as
    `Unreachable`, `NoLeader` and `Overloaded`), and idempotent calls with an unknown outcome. It
    does not repeat a permanent refusal, such as `PermissionDenied`. The deadline applies to all
    attempts together: if the next pause would exceed it, the last error is raised. Raises
    `ConfigurationError` for fewer than one attempt.

    Pauses double from `backoff` to `backoff_max` seconds, and each is reduced by up to half at
    random. If the server's `retry_after` is longer, the pause is 1 to 1.5 times `retry_after`.
    Without this jitter, clients that were refused at the same time would all retry at the same
    time.
    """
    if attempts < 1:
        raise ConfigurationError(f"attempts is {attempts}: it must be at least 1")
    source = random or random_module.Random()

    async def intercept(invocation: Invocation, proceed: Proceed) -> Any:
        pause = backoff
        unknown: OutcomeUnknown | None = None
        for left in range(attempts - 1, -1, -1):
            try:
                return await proceed(invocation)
            except (Refused, OutcomeUnknown, Unreachable) as error:
                jitter = source.random() / 2
                wait = max(pause * (0.5 + jitter), _retry_after(error) * (1.0 + jitter))
                if isinstance(error, OutcomeUnknown):
                    unknown = error
                if not left or not _may_repeat(error, invocation) or _exceeds_deadline(wait):
                    if unknown is None or unknown is error:
                        raise
                    # Raise the earlier `OutcomeUnknown`. The last error says that nothing was
                    # executed, but an earlier attempt may have been executed.
                    raise unknown from error
            await asyncio.sleep(wait)
            pause = min(2 * pause, backoff_max)
        raise AssertionError("the last attempt returned or raised")

    return intercept


def _retry_after(error: Exception) -> float:
    return (error.retry_after or 0.0) if isinstance(error, Overloaded) else 0.0


def _may_repeat(error: Exception, invocation: Invocation) -> bool:
    if invocation.has_streams:
        return False
    if isinstance(error, OutcomeUnknown):
        return invocation.is_idempotent
    return not isinstance(error, _PERMANENT)


def _exceeds_deadline(wait: float) -> bool:
    left = ambient.time_left()
    return left is not None and wait >= left
