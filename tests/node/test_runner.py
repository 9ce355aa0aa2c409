"""The event loop of a node's process."""

import asyncio
import time

from liferaft.operating_system import new_event_loop


def test_the_loop_does_not_cache_its_clock() -> None:
    """The age of a lease or a state must not depend on when the loop iteration began."""

    async def passed() -> float:
        loop = asyncio.get_running_loop()
        before = loop.time()
        time.sleep(0.02)  # noqa: ASYNC251 - a long iteration, or a process that was stopped in it
        return loop.time() - before

    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        assert runner.run(passed()) >= 0.018
