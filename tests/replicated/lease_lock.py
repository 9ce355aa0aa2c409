"""A lock with one lease: the smallest class with a timer, for the tests of log time."""

from dataclasses import dataclass

from liferaft import after, monotonic, query, raises


@dataclass(frozen=True)
class Held:
    token: int
    owner: str
    until: float


class LockTaken(RuntimeError):
    pass


class LeaseLock:
    def __init__(self) -> None:
        self._held: Held | None = None
        self._last_token: int = 0

    @raises(LockTaken)
    def acquire(self, owner: str, seconds: float) -> Held:
        if self._held is not None:
            raise LockTaken(self._held.owner)
        self._last_token += 1
        return self._hold(self._last_token, owner, seconds)

    def renew(self, token: int, seconds: float) -> Held:
        assert self._held is not None, "the lease has expired"
        assert self._held.token == token
        return self._hold(token, self._held.owner, seconds)

    @query
    def held(self) -> Held | None:
        return self._held

    def _hold(self, token: int, owner: str, seconds: float) -> Held:
        after(seconds, self._expire)
        self._held = Held(token, owner, monotonic() + seconds)
        return self._held

    def _expire(self) -> None:
        self._held = None
