"""The handlers of queues and schedules that `LocalActors.work` runs, one attempt at a time."""

import asyncio
import inspect
import itertools
import math
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from typing_extensions import override

from liferaft.actors.threads import Threads
from liferaft.client.client import stand_in_for
from liferaft.client.process import Process
from liferaft.errors import UsageError
from liferaft.recipes.helpers.base import call_handler, refuse_generator
from liferaft.recipes.helpers.blocking import Blocking
from liferaft.recipes.helpers.cron import AsyncCron, Cron, Firing
from liferaft.recipes.helpers.jobs import AsyncJobs, Jobs
from liferaft.recipes.queue import JobQueue
from liferaft.replicated.log_time import MICROSECONDS
from liferaft.testing.django import SharedDatabase


class Handler(ABC):
    """A user's function, and the helper that is the source of its work."""

    subject: str

    def __init__(self, source: Any, function: Callable[[Any], Any]) -> None:
        self.source = source
        self._function = function
        self.is_blocking = isinstance(source, Blocking)
        self._helper = source._helper if self.is_blocking else source  # noqa: SLF001
        if not stand_in_for(self._helper._given):  # noqa: SLF001 - not a public attribute
            raise UsageError("this helper names a real cluster: make it without cluster=")
        if self.is_blocking and inspect.iscoroutinefunction(function):
            name = type(source).__name__
            raise UsageError(f"{name} cannot await a function: use Async{name}")

    @abstractmethod
    def delay(self) -> float:
        """Return the seconds until `run` has work, unless a timer of a recipe brings it earlier."""

    @abstractmethod
    def _next(self) -> Any:
        """Return a context manager, in the form of the helper, for the function's argument."""

    def run(self, database: SharedDatabase) -> None:
        """Run the function once. A blocking one runs on this thread."""
        if self.is_blocking:
            with self._next() as value, database.attempt():
                refuse_generator(self._function(value))
        else:
            Threads().wait(self.arun(database))

    async def arun(self, database: SharedDatabase) -> None:
        """Run the function once. An async one runs on this loop."""
        if self.is_blocking:
            await asyncio.to_thread(self.run, database)
        else:
            async with self._next() as value:
                await call_handler(self._function, value)


class JobHandler(Handler):
    """Takes each job as a worker does, so a failed one is repeated and becomes a dead letter."""

    def __init__(
        self, jobs: Jobs[Any] | AsyncJobs[Any], function: Callable[[Any], Any], queues: JobQueue
    ) -> None:
        super().__init__(jobs, function)
        self._queues = queues
        self._name = self._helper._queue  # noqa: SLF001 - not a public attribute
        self.subject = f"a job of {self._name!r}"

    @override
    def delay(self) -> float:
        return 0 if self._queues.counts(self._name).ready else math.inf

    @override
    def _next(self) -> Any:
        return self.source.take(timeout=0)


class ScheduleHandler(Handler):
    """Calls the function at each run time. It has no rival, so it claims nothing."""

    def __init__(
        self, cron: Cron | AsyncCron, function: Callable[[Any], Any], process: Process
    ) -> None:
        super().__init__(cron, function)
        self._process = process
        self._due = self._helper.next_runs(1)[0]
        self._tokens = itertools.count(1)
        self.subject = f"a run of {self._helper._name!r}"  # noqa: SLF001 - not a public attribute

    @override
    def delay(self) -> float:
        seconds: float = self._due.timestamp() - self._process.now()
        # Round up to the clock's resolution, so that the run time has passed for `next_runs`.
        return math.ceil(seconds * MICROSECONDS) / MICROSECONDS

    @override
    def _next(self) -> Any:
        firing = Firing(self._due, next(self._tokens))
        self._due = self._helper.next_runs(1)[0]
        return nullcontext(firing)
