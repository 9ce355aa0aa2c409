"""`retry`: repeat calls that were refused, or that may safely be executed twice.

You do not need this interceptor to handle lost packets, because stubs resend calls until the
deadline. A call that may have been executed is repeated only if its method is idempotent. A call
with streams is never repeated.
"""

from random import Random
from typing import Any

from liferaft.errors import (
    CommandTimedOut,
    ConfigurationError,
    OutcomeUnknown,
    Refused,
    Unreachable,
)
from liferaft.rpc.client.retry_policy import PERMANENT, RetryPolicy
from liferaft.rpc.context.deadline import checked_seconds
from liferaft.rpc.runtime.interception import Interceptor, Invocation, Proceed
from liferaft.system.durations import Duration


def retry(
    attempts: int = 3,
    *,
    backoff: Duration = 0.05,
    backoff_max: Duration = 2.0,
    random: Random | None = None,
) -> Interceptor:
    """Return an interceptor for clients that makes up to `attempts` attempts.

    The interceptor repeats calls that were not executed and may succeed later (such as
    `Unreachable`, `NoLeader` and `Overloaded`), and idempotent calls with an unknown outcome. It
    does not repeat a permanent refusal, such as `PermissionDenied`. The deadline applies to all
    attempts together: if the next pause would exceed it, the last error is raised. Raises
    `ConfigurationError` for fewer than one attempt, or a pause that is not a number.

    Pauses double from `backoff` to `backoff_max` seconds, and each is reduced by up to half at
    random. If the server's `retry_after` is longer, the pause is 1 to 1.5 times `retry_after`.
    Without this jitter, clients that were refused at the same time would all retry at the same
    time.
    """
    if attempts < 1:
        raise ConfigurationError(f"attempts is {attempts}: it must be at least 1")
    backoff = checked_seconds("backoff", backoff)
    backoff_max = checked_seconds("backoff_max", backoff_max)
    policy = RetryPolicy(backoff=backoff, backoff_max=backoff_max, random=random or Random())

    async def intercept(invocation: Invocation, proceed: Proceed) -> Any:
        unknown: OutcomeUnknown | None = None
        try:
            for attempt in range(1, attempts):
                try:
                    return await proceed(invocation)
                except (Refused, OutcomeUnknown, Unreachable) as error:
                    if not _may_repeat(error, invocation):
                        raise
                    if isinstance(error, OutcomeUnknown):
                        unknown = error
                    await policy.asleep(error, attempt)
            return await proceed(invocation)
        except (Refused, Unreachable) as error:
            if unknown is None:
                raise
            # The last error says that nothing was executed, but an earlier attempt may have been.
            raise unknown from error

    return intercept


def _may_repeat(error: Exception, invocation: Invocation) -> bool:
    if invocation.has_streams:
        return False  # The first attempt has consumed a part of the stream.
    if isinstance(error, CommandTimedOut):
        return False  # The call has used up its time, as a late query has.
    if isinstance(error, OutcomeUnknown):
        return invocation.is_idempotent
    return not isinstance(error, PERMANENT)
