"""A task that is kept for its later cancellation still reports its exception."""

import asyncio
import logging

import pytest

from liferaft.system.tasks import log_failure


async def divide(divisor: int) -> float:
    return 1 / divisor


async def test_only_the_task_that_raises_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    divisors = {"returns": 1, "raises": 0, "is cancelled": 0}
    tasks = {name: asyncio.create_task(divide(each)) for name, each in divisors.items()}
    for name, task in tasks.items():
        log_failure(task, logging.getLogger("liferaft"), name)
    tasks["is cancelled"].cancel()
    await asyncio.wait(tasks.values())

    assert ["raises: ZeroDivisionError('division by zero')"] == caplog.messages
    assert "return 1 / divisor" in caplog.text
