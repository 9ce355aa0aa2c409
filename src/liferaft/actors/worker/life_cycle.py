"""`LifeCycle`: one run of a worker, which passes through the phases of `held_turns.Phase`.

    WORKING  --stop-->  FINISHING  --the last method has ended-->  LEAVING

A worker ends in one of two ways:

- A *stop* commits all running methods, and waits for the cluster if necessary. Its causes are
  `Worker.stop`, the first signal or cancellation, and an error of the exchange.
- An *interruption* cancels the running methods, and waits for the cluster only briefly. Its cause
  is the second signal or cancellation.

A thread cannot be cancelled. If a `def` method continues after the second signal or after its time
limit, the runner's `Pool` ends the process.

    event                             first time            second time
    `Worker.stop`, end of a block     `stop`                nothing more
    cancellation of `Worker.arun`     `_stop_with_notice`   `_interrupt`
    Ctrl-C in `Worker.run`            `_stop_with_notice`   `abort`
    SIGTERM                           `Pool.stop`           `Pool.abort`
"""

import asyncio
import signal
from contextlib import suppress

from liferaft.actors.worker.exchange import Exchange
from liferaft.actors.worker.held_turns import HeldTurns
from liferaft.actors.worker.outbox import Outbox
from liferaft.actors.worker.runner import WorkerSetup
from liferaft.actors.worker.turn import log
from liferaft.recipes.helpers.base import RELEASE_WAIT


class LifeCycle:
    """Starts a worker on the background loop, and stops or interrupts it.

    The application calls the public methods. The private methods run on the background loop.
    """

    _main: asyncio.Task[None]

    def __init__(self, setup: WorkerSetup) -> None:
        self._setup = setup
        self._outbox = Outbox()
        # `_work` sets this, because `HeldTurns` must be created on the background loop.
        self._turns: HeldTurns | None = None
        self._is_stop_requested = asyncio.Event()

    async def run(self) -> None:
        """Start the work on the background loop, and wait for its end."""
        ended = asyncio.Event()
        cancellations: list[asyncio.CancelledError] = []

        def start() -> None:
            self._main = asyncio.create_task(self._work())
            self._main.add_done_callback(lambda _: self._setup.application.post(ended.set))

        self._setup.background.post(start)
        while not ended.is_set():
            try:
                await ended.wait()
            except asyncio.CancelledError as error:
                step = self._interrupt if cancellations else self._stop_with_notice
                self._setup.background.post(step)
                cancellations.append(error)
        if cancellations:
            raise cancellations[0]
        self._main.result()

    def stop(self) -> None:
        """Stop the worker, from any thread."""
        self._setup.background.post(self._is_stop_requested.set)

    def abort(self) -> None:
        """Interrupt the worker after the second Ctrl-C, and exit if a `def` method continues."""
        # This thread is about to cancel the tasks of the `async def` methods. Mark their turns as
        # interrupted first, or the cancellation would count as a failure of each method.
        if self._turns is not None and self._turns.interrupt():
            self._setup.background.post(self._turns.runner.pool.abort, 128 + signal.SIGINT)

    def _stop_with_notice(self) -> None:
        if self._turns is not None and self._turns.is_busy:
            log.info("finishing the running methods; a second Ctrl-C interrupts them")
        self._is_stop_requested.set()

    def _interrupt(self) -> None:
        self._main.cancel()

    async def _work(self) -> None:
        turns = self._turns = HeldTurns(self._setup, self._outbox)
        pool = turns.runner.pool
        exchange = Exchange(self._setup, turns, self._outbox)
        exchanging = asyncio.create_task(exchange.run())
        exchanging.add_done_callback(lambda _: self._is_stop_requested.set())
        try:
            # This returns when `_finish_at_stop` and all turns have ended.
            await pool.run(lambda: self._finish_at_stop(turns), 1)
        finally:
            turns.leave()
            try:
                is_interrupted = self._main.cancelling() > 0 or pool.is_interrupted
                await self._commit_last_reports(exchange, is_interrupted=is_interrupted)
                if (worker_id := exchange.worker_id) is not None:
                    await turns.wait_relayed()
                    exchanging.cancel()
                    await exchange.unregister(worker_id)
            finally:
                exchanging.cancel()
                await asyncio.wait([exchanging])
                await exchange.close()
        if not exchanging.cancelled():
            exchanging.result()

    async def _finish_at_stop(self, turns: HeldTurns) -> None:
        try:
            await self._is_stop_requested.wait()
        finally:  # The pool cancels this at SIGTERM.
            await turns.finish()

    async def _commit_last_reports(self, exchange: Exchange, *, is_interrupted: bool) -> None:
        """Wait until the remaining reports are committed.

        If the worker is interrupted, wait only briefly, and then abandon the reports and the lease.
        """

        def on_sigterm(count: int) -> None:
            if count > 1:
                self._setup.background.post(exchange.forget_lease)

        is_committed = self._outbox.is_committed
        with suppress(TimeoutError):
            await asyncio.wait_for(is_committed.wait(), RELEASE_WAIT)
        if is_committed.is_set():
            return
        if is_interrupted:
            exchange.forget_lease()
            return
        log.warning("waiting for the cluster to commit finished methods; a signal ends this")
        with self._setup.client.process.catching_sigterm(on_sigterm):
            await is_committed.wait()
