"""Durations that a program passes: a number of seconds, or a `timedelta`.

A public function converts its duration with `seconds_of`, usually by way of the function that
checks it. All other code, each frame and each log entry has only seconds.
"""

from datetime import timedelta
from typing import TypeAlias, TypeVar

from liferaft.levels import EVERYDAY_LEVEL, is_in_force

OtherT = TypeVar("OtherT")

Duration: TypeAlias = float | timedelta


def seconds_of(duration: timedelta | OtherT) -> float | OtherT:
    """Return the seconds of a `timedelta`, and any other value as it is, for the caller to check.

    A command below `EVERYDAY_LEVEL` gets its `timedelta` back too. The caller then refuses it as
    older releases did, so a replay has the old result whichever function the command has called.
    """
    if isinstance(duration, timedelta) and is_in_force(EVERYDAY_LEVEL):
        return duration.total_seconds()
    return duration  # type: ignore[return-value]  # a `timedelta` only in such a command
