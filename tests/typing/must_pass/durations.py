"""A duration may be a `timedelta`."""

from datetime import timedelta

import liferaft
from liferaft.interceptors import retry
from liferaft.recipes import Jobs, Session, Store
from liferaft.testing import ManualClock

MINUTE = timedelta(minutes=1)


class Seats:
    def reserve(self, seat: int) -> None:
        liferaft.after(MINUTE, self.reserve, seat)


def use() -> None:
    with liferaft.deadline(MINUTE):
        liferaft.connect(Seats, timeout=MINUTE, interceptors=[retry(backoff=MINUTE)])
    liferaft.serve(Seats(), limits=liferaft.Limits(silence_max=MINUTE)).stop(drain=MINUTE)
    Jobs("mail", str, visibility=MINUTE).put("hello", delay=MINUTE)
    Session(ttl=MINUTE).lock("a").acquire(timeout=MINUTE)
    Store().put("k", "v", ttl=MINUTE)
    ManualClock(Seats()).advance(MINUTE)
