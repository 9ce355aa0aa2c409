"""The admission of threads, with a clock that shows how long the GIL was away."""

import asyncio
import itertools
import threading
from functools import partial
from types import SimpleNamespace

import pytest

from liferaft.actors.threads import Threads


@pytest.mark.looptime
async def test_a_fifth_thread_is_delayed_while_the_gil_is_scarce(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = SimpleNamespace(
        perf_counter=itertools.count(0, 0.05).__next__, sleep=lambda _: None, thread_time=float
    )
    monkeypatch.setattr("liferaft.actors.threads.time", clock)
    threads, released = Threads(), threading.Event()

    def method() -> None:
        released.wait()

    try:
        for _ in range(4):
            await threads.admit("method")
            threads.start("method", partial(method))
        await asyncio.wait_for(threads.admit("other"), 1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(threads.admit("method"), 1)
        await asyncio.wait_for(threads.admit("method"), 3)

        clock.perf_counter = lambda: 0.0
        await asyncio.wait_for(threads.admit("method"), 1)
    finally:
        released.set()
        threads.close()
        threads._pool.join()
