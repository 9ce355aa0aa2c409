"""A stopped clock for tests with threads or sockets, during whose work looptime would advance."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest import mock


@asynccontextmanager
async def stopped_clock(until: threading.Event | None = None) -> AsyncIterator[None]:
    """Stop the clock of the running loop until the block ends or the event is set.

    No deadline passes and no call is sent again in that time, however busy the machine is.
    """
    loop = asyncio.get_running_loop()
    real_time = loop.time
    stopped_at = real_time()

    def time() -> float:
        return real_time() if until is not None and until.is_set() else stopped_at

    with mock.patch.object(loop, "time", time):
        yield
