"""The exceptions of the recipes, and the checks of their input.

    LiferaftError
    |-- BadInput (ValueError)         an argument is invalid; nothing was changed
    |   |-- NoSuchLease (LookupError)
    |   |-- NoSuchKey (LookupError)
    |   |-- Compacted                 the revision is no longer in the history
    |   `-- FutureRevision            the revision does not exist yet
    |-- LimitReached                  the object is full; nothing was changed
    |   `-- QuotaExceeded             its quota in bytes has no room
    |-- NotGranted (TimeoutError)     no lock, job or permit within the timeout
    |-- TimeLimitExceeded             a handler ran for too long, and its attempt has failed
    |-- Lost                          stop the work: another client may do it now
    |   |-- LockLost
    |   |-- JobLost
    |   `-- LeaseLost
    `-- StaleToken                    a newer fencing token was used; nothing was changed

`liferaft.errors` defines `BadInput`, `LimitReached` and `QuotaExceeded`, which actors raise too.

A command that raises keeps its earlier changes. So each command checks all of its input first.
"""

from numbers import Real
from typing import Final

from liferaft.errors import BadInput, LiferaftError, LimitReached
from liferaft.system.durations import Duration, seconds_of

NAME_CHARACTERS_MAX: Final = 256

SECONDS_MAX: Final = 10**9
"""The longest duration, about 30 years."""


class NoSuchLease(BadInput, LookupError):
    """The lease has ended, or was never granted. Nothing was changed."""


class NoSuchKey(BadInput, LookupError):
    """A `Put` keeps the value or the lease of a key that does not exist. Nothing was changed."""


class Compacted(BadInput):
    """The revision is no longer in the history, which begins at the revision `oldest`."""

    oldest: int

    def __init__(self, revision: int, oldest: int) -> None:
        super().__init__(
            f"revision {revision} was compacted, and the history begins at {oldest}: read the keys"
            " again, and continue from the revision of that read"
        )
        self.oldest = oldest


class FutureRevision(BadInput):
    """The store has not reached the revision yet. Nothing was changed."""


class NotGranted(LiferaftError, TimeoutError):
    """The lock, job or permit was not available within the timeout. The client holds nothing."""


class TimeLimitExceeded(LiferaftError):
    """A handler has run for longer than its `time_limit`. Its attempt has failed."""


class Lost(LiferaftError):
    """The client no longer holds what it was granted, and must stop its work."""


class LockLost(Lost):
    """A lock, a leadership or a place in a semaphore was lost, with its session or by force."""


class JobLost(Lost):
    """The visibility timeout of a job has passed, or the job was deleted."""


class LeaseLost(Lost):
    """A lease of the key-value store has ended, and its keys are deleted."""


class StaleToken(LiferaftError):
    """The lock was granted again after this token was issued. Nothing was changed."""

    token: int
    greatest: int

    def __init__(self, token: int, greatest: int) -> None:
        super().__init__(
            f"token {token} is older than token {greatest}, so its client has lost the lock"
        )
        self.token = token
        self.greatest = greatest


def check_name(subject: str, name: str) -> None:
    """Raise `BadInput` unless the name has 1 to `NAME_CHARACTERS_MAX` characters."""
    if not 1 <= len(name) <= NAME_CHARACTERS_MAX:  # Only then is the text worth its time.
        check_range(f"the length of {subject}", len(name), 1, NAME_CHARACTERS_MAX)


def check_seconds(subject: str, seconds: float, least: float = 0) -> None:
    """Raise `BadInput` unless the duration is from `least` to `SECONDS_MAX`."""
    check_range(subject, seconds, least, SECONDS_MAX)


def check_duration(subject: str, duration: Duration, least: float = 0) -> float:
    """Check a helper's argument, whose type no stub has checked yet, and return its seconds."""
    seconds = seconds_of(duration)
    if not isinstance(seconds, float | Real):
        raise BadInput(f"{subject} is {seconds!r}: give a number of seconds. Nothing was changed")
    check_seconds(subject, seconds, least)
    return seconds


def check_range(subject: str, number: float, least: float, most: float) -> None:
    """Raise `BadInput` unless `least <= number <= most`, which NaN never fulfils."""
    if not least <= number <= most:
        raise BadInput(
            f"{subject} is {number:,}, but must be from {least:,} to {most:,}. Nothing was changed"
        )


def check_limit(subject: str, count: int, most: int) -> None:
    """Raise `LimitReached` if one more item would exceed the limit."""
    if count >= most:
        raise LimitReached(
            f"there are {count:,} {subject}, which is the limit. Nothing was changed: try again"
            " when there are fewer"
        )
