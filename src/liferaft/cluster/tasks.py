"""The background tasks of a node.

A task that the node needs starts with `Driver.spawn`, so that its exception ends the node.
`tests/architecture/test_tasks.py` lists the few tasks of this package that start in another way.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

Spawn = Callable[[Coroutine[None, None, None]], asyncio.Task[None]]
"""The type of `Driver.spawn`, for the parts of a node that need nothing else of the driver."""


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel the tasks that are not None, and wait until they have ended.

    Their exceptions are not raised, so that a failed task cannot keep the node from stopping.
    """
    existing = [task for task in tasks if task is not None]
    for task in existing:
        task.cancel()
    await asyncio.gather(*existing, return_exceptions=True)
