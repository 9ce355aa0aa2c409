"""The admission of threads, with a clock that shows how long the GIL was away."""

import asyncio
import itertools
import threading
from functools import partial
from types import SimpleNamespace
from unittest import mock

import pytest

from liferaft.actors.threads import Threads


@pytest.mark.slow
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


@pytest.mark.parametrize(
    ("cpu_seconds", "gil_wait", "has_capacity"),
    [(0.0, 0.0, True), (0.01, 0.0, False), (0.0, 0.05, False)],
)
def test_only_a_quick_method_gets_a_fifth_thread_at_once_and_only_while_the_gil_is_free(
    monkeypatch: pytest.MonkeyPatch, cpu_seconds: float, gil_wait: float, has_capacity: bool
) -> None:
    clock = SimpleNamespace(
        perf_counter=itertools.count(0, gil_wait).__next__,
        thread_time=itertools.count(0, cpu_seconds).__next__,
    )
    monkeypatch.setattr("liferaft.actors.threads.time", clock)
    threads = Threads()
    with mock.patch.object(threads._pool, "start") as start:
        threads.start("method", mock.Mock())
        start.call_args.args[0]()  # Only this run ends.
        for _ in range(4):
            assert threads.has_capacity("method")
            threads.start("method", mock.Mock())

    assert has_capacity == threads.has_capacity("method")
