"""Stopping the background tasks of a node."""

import asyncio
from typing import Any


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel the tasks that are not None, and wait until they have ended.

    Their exceptions are not raised, so that a failed task cannot keep the node from stopping.
    """
    existing = [task for task in tasks if task is not None]
    for task in existing:
        task.cancel()
    await asyncio.gather(*existing, return_exceptions=True)
