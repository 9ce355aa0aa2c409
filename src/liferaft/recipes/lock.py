"""A lock with leases and fencing tokens.

A client may be paused for longer than its lease, continue, and still act as the holder. No lock can
prevent that, but the protected resource can: each acquisition returns a greater token than the one
before, and the resource rejects a token that is smaller than one it has seen (`Fence`). Without
this check a lock makes collisions rare, but not impossible.

A timer ends each lease. Timers use log time, so no wall clock can end or prolong a lease.
Log time does not advance while there is no leader, so an election prolongs a lease.
"""

from dataclasses import dataclass
from typing import Protocol

from liferaft import after, cancel_timer, generation, monotonic, query, raises

LEASE_SECONDS_MAX = 10**10
"""The longest lease: the limit of `liferaft.after`."""


@dataclass(frozen=True)
class Held:
    """An acquired lock: its fencing token, the owner's name, and the end of the lease.

    `until` is in seconds of log time, which only commands can read. The holder measures its lease
    on its own clock, starting before its call of `acquire` or `renew`, and must stop its work
    after 90 % of the lease (docs/guides/timers.md).
    """

    token: int
    owner: str
    until: float


class LockTaken(RuntimeError):
    """Another client holds the lock. Nothing was changed; try again later."""

    held: Held

    def __init__(self, held: Held) -> None:
        owner = held.owner or "another client"
        super().__init__(f"{owner} holds the lock with token {held.token}")
        self.held = held


class LockLost(RuntimeError):
    """The client no longer holds the lock: its lease has expired, or it released the lock."""

    token: int

    def __init__(self, token: int) -> None:
        super().__init__(
            f"token {token} no longer holds the lock: stop the work that the lock protects"
        )
        self.token = token


class StaleToken(RuntimeError):
    """The lock was acquired again after this token was issued. Nothing was changed."""

    token: int
    greatest: int

    def __init__(self, token: int, greatest: int) -> None:
        super().__init__(
            f"token {token} is older than token {greatest}, so its client has lost the lock"
        )
        self.token = token
        self.greatest = greatest


class Lock(Protocol):
    """The interface for clients."""

    @raises(LockTaken, ValueError)
    def acquire(self, owner: str, seconds: float) -> Held:
        """Acquire the lock for `seconds`; raises `LockTaken` at once if another client holds it."""

    @raises(LockLost, ValueError)
    def renew(self, token: int, seconds: float) -> Held:
        """Extend the lease to `seconds` from now; raises `LockLost` if it has expired."""

    def release(self, token: int) -> bool:
        """Release the lock; return whether this token held it."""

    def held(self) -> Held | None:
        """Return the present acquisition, None if the lock is free."""


class LeaseLock:
    """The replicated object. Each acquisition has a greater token than the one before."""

    def __init__(self) -> None:
        self._held: Held | None = None
        self._last_token: int = 0

    @raises(LockTaken, ValueError)
    def acquire(self, owner: str, seconds: float) -> Held:
        """Acquire the lock for `seconds`."""
        until = _end_of(seconds)
        if self._held is not None:
            raise LockTaken(self._held)
        after(seconds, self._expire)
        self._last_token = max(self._last_token + 1, generation())
        self._held = Held(self._last_token, owner, until)
        return self._held

    @raises(LockLost, ValueError)
    def renew(self, token: int, seconds: float) -> Held:
        """Extend the lease.

        An expired lease cannot be renewed, even if no other client has taken the lock.
        """
        until = _end_of(seconds)
        if self._held is None or self._held.token != token:
            raise LockLost(token)
        after(seconds, self._expire)
        self._held = Held(token, self._held.owner, until)
        return self._held

    def release(self, token: int) -> bool:
        """Release the lock."""
        is_held = self._held is not None and self._held.token == token
        if is_held:
            cancel_timer(self._expire)
            self._held = None
        return is_held

    @query
    def held(self) -> Held | None:
        """Return the present acquisition."""
        return self._held

    def _expire(self) -> None:
        self._held = None


@dataclass
class Fence:
    """The greatest token that a protected object has seen. Make it an attribute of that object."""

    greatest: int = 0

    def check(self, token: int) -> None:
        """Accept the token, or raise `StaleToken` if a newer one was used before."""
        if token < self.greatest:
            raise StaleToken(token, self.greatest)
        self.greatest = token


def _end_of(seconds: float) -> float:
    if not 0 < seconds <= LEASE_SECONDS_MAX:
        raise ValueError(
            f"the lease is {seconds} seconds: it must be a positive number of at most"
            f" {LEASE_SECONDS_MAX:,}"
        )
    return monotonic() + seconds
