"""`SimulatedWorker`: a `liferaft.Worker` on a simulated machine of its own."""

import asyncio
from collections.abc import Iterable
from typing import Final

from liferaft.actors.worker.worker import Worker, check_new_classes
from liferaft.recipes.errors import TimeLimitExceeded
from liferaft.system.durations import Duration
from liferaft.testing.sim.client import SimulatedClient, kill_machine
from liferaft.testing.sim.environment.loop import running_loop


class SimulatedWorker:
    """A worker process in a simulation, from `SimulatedCluster.worker`.

    Its methods return at once, and do nothing after it has ended. If an actor kills or pauses its
    own worker, its code continues until it waits, but sends nothing.
    """

    def __init__(
        self,
        client: SimulatedClient,
        classes: Iterable[type],
        concurrency: int,
        time_limit: Duration | None,
    ) -> None:
        self.client: Final = client
        """The worker's access to the cluster."""
        self._loop = running_loop()
        self._worker = Worker(
            classes, cluster=client, concurrency=concurrency, time_limit=time_limit
        )
        check_new_classes(self._worker)
        self._task = asyncio.create_task(self._worker.arun(), context=client.machine.context)
        self._task.add_done_callback(self._ended, context=client.machine.context)

    @property
    def is_running(self) -> bool:
        """Whether the process exists. That includes one that is paused, or finishes its methods."""
        return not self.client.machine.is_killed

    def kill(self) -> None:
        """End the process, as SIGKILL does. Its actors move on when its lease ends, after 5 s."""
        kill_machine(self.client, self._loop)

    def pause(self) -> None:
        """Stop the process until `resume`. Its clock continues."""
        self._loop.pause(self.client.machine)

    def resume(self) -> None:
        """Let a paused process continue."""
        self._loop.resume(self.client.machine)

    def stop(self) -> None:
        """Let the worker commit its running methods and then end, as SIGTERM does."""
        self._worker.stop()

    def _ended(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if self.is_running and error and not isinstance(error, TimeLimitExceeded):
            message = f"{self.client.machine.name} has failed"
            self._loop.call_exception_handler({"message": message, "exception": error})
        self.kill()
