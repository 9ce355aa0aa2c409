"""`TurnRunner`: runs `def` methods on threads, and `async def` methods on the application's loop.

The class `Pool`, which the workers of job queues use too, enforces the time limit and handles
SIGTERM. A turn normally runs as an asyncio task of the pool. But a `def` command that has no time
limit and can begin at once gets only a thread, because a task costs more than a typical method.
"""

import asyncio
import contextvars
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct

from liferaft.actors.classes import ActorClass
from liferaft.actors.mail import Report, Stuck, TurnMail
from liferaft.actors.threads import Inbox, Threads
from liferaft.actors.worker.hang_watch import HangWatch
from liferaft.actors.worker.outbox import Outbox
from liferaft.actors.worker.turn import RunningTurn
from liferaft.client.client import Client
from liferaft.recipes.errors import TimeLimitExceeded
from liferaft.recipes.helpers.worker import Pool
from liferaft.rpc.context.django import as_request


class WorkerSetup(Struct, frozen=True):
    """The settings of one run of a worker, its threads, and the inboxes of its two event loops."""

    client: Client
    classes: Mapping[str, ActorClass]
    concurrency: int
    time_limit: float | None
    threads: Threads
    background: Inbox
    application: Inbox
    on_registered: Callable[[], object]
    """Called on the application's loop each time that the cluster has accepted the worker."""


class TurnRunner:
    """Runs each turn until it has no next mail, and then calls `on_end`.

    Invariant: `on_end` is called once, and only when no method of the turn runs any more. Two
    commands of one actor never overlap in this worker, not even across the end of a lease.
    """

    def __init__(
        self,
        setup: WorkerSetup,
        outbox: Outbox,
        on_report: Callable[[RunningTurn, Report], None],
        on_end: Callable[[RunningTurn], None],
        wait_relayed: Callable[[], Awaitable[None]],
    ) -> None:
        self._wait_relayed = wait_relayed
        self._setup = setup
        self._outbox = outbox
        self._on_report = on_report
        self._on_end = on_end
        self._tasks: dict[RunningTurn, asyncio.Task[None]] = {}
        self._without_task: dict[RunningTurn, None] = {}
        # The commands that still run after their lease has ended, by actor.
        self._lost: dict[str, set[RunningTurn]] = {}
        self._has_turn_ended = asyncio.Event()
        self.hang_watch: Final = HangWatch(
            setup.background, setup.application, outbox.needs_commit.set
        )
        self.pool: Final = Pool(setup.client.process, setup.time_limit, self._without_task)

    def start(self, turn: RunningTurn) -> None:
        """Begin to run a turn."""
        if (mail := turn.next_mail()) and self._needs_only_thread(turn, mail):
            self._start_thread(turn, mail, partial(self._thread_ended, turn))
            # Record the turn only now. If the thread fails to start, a stop must not wait for it.
            self._without_task[turn] = None
        else:
            self._start_task(turn)

    def cancel(self, turn: RunningTurn) -> None:
        """Cancel the running method of a turn. A `def` method may continue nevertheless."""
        if task := self._tasks.get(turn):
            task.cancel()
        else:
            turn.interrupt(asyncio.CancelledError())

    def note_lost(self, turn: RunningTurn) -> None:
        """Make later commands of the same actor wait until this turn has ended.

        The lease has ended, so the store can give out the actor again while the method still runs.
        """
        if not turn.is_query:
            self._lost.setdefault(turn.actor, set()).add(turn)

    async def join_threads(self) -> None:
        """Wait for the turns that have a thread but no task. Call this from a task of the pool."""
        if self._without_task:
            # The pool knows only tasks. The calling task therefore represents these turns, so that
            # the pool waits for them or interrupts them.
            self.pool.begin_work()
            await self.pool.call(
                self._wait_for_threads,
                self._without_task,
                subject="the running methods",
                give_up=lambda _: self._outbox.is_committed.wait(),
                is_blocking=True,
            )

    def _start_task(self, turn: RunningTurn) -> None:
        task = self._tasks[turn] = self.pool.start(self._run_turn(turn))
        task.add_done_callback(lambda _: self._end(turn))

    def _end(self, turn: RunningTurn) -> None:
        self._tasks.pop(turn, None)
        if lost := self._lost.get(turn.actor):
            lost.discard(turn)
            if not lost:
                del self._lost[turn.actor]
        self._on_end(turn)
        self._has_turn_ended.set()

    async def _wait_for_threads(self, turns: Collection[RunningTurn]) -> None:
        while turns:
            for turn in turns if self.pool.is_interrupted else ():
                turn.interrupt(asyncio.CancelledError())
            self._has_turn_ended.clear()
            with suppress(asyncio.CancelledError):  # The pool has set `is_interrupted`.
                await self._has_turn_ended.wait()

    def _needs_only_thread(self, turn: RunningTurn, mail: TurnMail) -> bool:
        """Return whether a mail is a `def` command that can begin now, and has no time limit."""
        if self._setup.time_limit is not None or turn.is_query or turn.actor in self._lost:
            return False
        return not turn.is_async(mail) and self._setup.threads.has_capacity(
            (turn.code.name, mail.method)
        )

    def _thread_ended(self, turn: RunningTurn) -> None:
        del self._without_task[turn]
        if turn.next_mail():
            self._start_task(turn)
        else:
            self._end(turn)

    async def _run_turn(self, turn: RunningTurn) -> None:
        while not turn.is_query and turn.actor in self._lost:
            self._has_turn_ended.clear()
            await self._has_turn_ended.wait()
        while mail := turn.next_mail():
            is_async = turn.is_async(mail)
            if not is_async:
                await self._setup.threads.admit((turn.code.name, mail.method))
            run = partial(self._run_async if is_async else self._run_blocking, turn)
            give_up = partial(self._give_up, turn, mail)
            try:
                await self.pool.call(
                    run, mail, turn.subject(mail), give_up, is_blocking=not is_async
                )
            except TimeLimitExceeded:
                continue  # The turn has reported it.

    def _following(self, turn: RunningTurn, *, is_async: bool) -> TurnMail | None:
        """Return the next mail if it can follow directly on the same thread or event loop.

        This saves two thread switches. With a time limit, each mail must go through the pool.
        """
        if self._setup.time_limit is None and (mail := turn.next_mail()):
            return mail if turn.is_async(mail) == is_async else None
        return None

    def _start_thread(self, turn: RunningTurn, first: TurnMail, on_end: Callable[[], None]) -> None:
        def run() -> None:
            mail: TurnMail | None = first
            try:
                while mail is not None:
                    contextvars.copy_context().run(as_request(partial(turn.run, mail)))
                    mail = self._following(turn, is_async=False)
            finally:
                self._setup.background.post(on_end)

        self._setup.threads.start((turn.code.name, first.method), run)

    def _run_blocking(self, turn: RunningTurn, first: TurnMail) -> Awaitable[None]:
        ended = asyncio.Event()
        self._start_thread(turn, first, ended.set)
        return self._wait_for_method(turn, ended, lambda: None)

    async def _run_async(self, turn: RunningTurn, first: TurnMail) -> None:
        ended = asyncio.Event()
        tasks: list[asyncio.Task[None]] = []

        async def run(mail: TurnMail) -> None:
            if self.hang_watch.may_begin(turn):
                await turn.arun(mail)
                self.hang_watch.note_waiting(turn)

        def start(mail: TurnMail | None) -> None:
            if mail is None:
                self._setup.background.post(ended.set)
            else:
                tasks[:] = [asyncio.create_task(run(mail))]
                tasks[0].add_done_callback(lambda _: start(self._following(turn, is_async=True)))

        self.hang_watch.add(turn, ended)
        self._setup.application.post(start, first)
        cancel = partial(self._setup.application.post, lambda: tasks[0].cancel())  # noqa: PLW0108
        await self._wait_for_method(turn, ended, cancel)
        self.hang_watch.remove(turn)

    async def _wait_for_method(
        self, turn: RunningTurn, ended: asyncio.Event, cancel: Callable[[], None]
    ) -> None:
        """Wait until the method has really ended, and forward each cancellation to it."""
        while not ended.is_set():
            try:
                await ended.wait()
            except asyncio.CancelledError as error:
                turn.interrupt(self.pool.exceeded_limit() or error)
                cancel()

    async def _give_up(self, turn: RunningTurn, mail: TurnMail, error: Exception | None) -> None:
        """Prepare for the exit of the process, because a method cannot be stopped.

        This reports the method's `error`, if there is one, and waits until all reports are
        delivered. The store reassigns the turn only when the lease expires after the exit, so that
        the next attempt does not overlap the stuck method.
        """
        if error is not None:
            error.add_note(turn.stack())
            self._on_report(turn, turn.failure(mail, error, Stuck))
        await self._wait_relayed()
        await self._outbox.is_committed.wait()
