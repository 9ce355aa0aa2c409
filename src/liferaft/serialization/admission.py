"""The limits on a new value, which keep a few bytes from costing much time or memory.

They apply only where a call is admitted. A log, a state, a mail or a job is decoded without them,
because a refusal there would lose data, or change the result of a replay.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, TypeVar

DataT = TypeVar("DataT")
ValueT = TypeVar("ValueT")

_is_admitting: Final = ContextVar("liferaft_is_admitting", default=False)
_limits_decimals: Final = ContextVar("liferaft_limits_decimals", default=False)

is_admitting: Final = _is_admitting.get
"""Returns whether the value that is being decoded is new, so that a converter may refuse it."""
limits_decimals: Final = _limits_decimals.get
"""Returns whether that value is also an argument of a replicated object."""


def admit(decode: Callable[[DataT], ValueT], data: DataT) -> ValueT:
    """Return `decode(data)`, during which the converters apply the limits on a new value."""
    token = _is_admitting.set(True)
    try:
        return decode(data)
    finally:
        _is_admitting.reset(token)
