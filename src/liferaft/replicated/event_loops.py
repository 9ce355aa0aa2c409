"""Keeps replicated classes from using asyncio, through which they could run async clients.

A task would run after its command has ended, where `replica.check_outside` lets it make calls.
"""

import asyncio
import traceback
from typing import Any, Final

from liferaft.errors import UsageError
from liferaft.rpc.context import replica

_SUBJECT: Final = "asyncio or an async liferaft client"


class _TaskFactory:
    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __call__(self, loop: asyncio.AbstractEventLoop, work: Any, /, **options: Any) -> Any:
        try:
            replica.check_outside(_SUBJECT)
        except UsageError:
            work.close()
            raise
        if self._inner is None:
            return asyncio.Task(work, loop=loop, **options)
        return self._inner(loop, work, **options)


def refuse_tasks_of_classes(loop: asyncio.AbstractEventLoop) -> None:
    """Let `create_task` on a node's loop raise `UsageError` in code of a replicated class."""
    if not isinstance(inner := loop.get_task_factory(), _TaskFactory):
        loop.set_task_factory(_TaskFactory(inner))


def explained(error: BaseException) -> BaseException:
    """Return `UsageError` if asyncio refused to run a second loop, and otherwise `error`."""
    if type(error) is not RuntimeError:
        return error
    *_, (frame, _line) = traceback.walk_tb(error.__traceback__)
    if frame.f_globals.get("__name__", "").partition(".")[0] not in ("asyncio", "uvloop"):
        return error
    refusal = replica.not_allowed(_SUBJECT)
    refusal.__cause__ = error
    return refusal
