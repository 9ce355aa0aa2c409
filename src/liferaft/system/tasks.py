"""Reporting the exception of a background task.

asyncio logs such an exception only when the task is garbage-collected. A task that is kept, for
example to cancel it later, therefore fails in silence unless it gets one of these callbacks.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any


def on_failure(task: asyncio.Task[Any], report: Callable[[BaseException], object]) -> None:
    """Call `report` with the exception that ends `task`. A cancellation is no failure."""

    def check(ended: asyncio.Task[Any]) -> None:
        if not ended.cancelled() and (error := ended.exception()) is not None:
            report(error)

    task.add_done_callback(check)


def log_failure(task: asyncio.Task[Any], log: logging.Logger, consequence: str) -> None:
    """Log the exception that ends `task`, with its traceback. `consequence` says what stops."""
    on_failure(task, lambda error: log.error("%s: %r", consequence, error, exc_info=error))
