"""`Worker`: runs the methods of actors, as an ordinary client of the cluster.

`_WorkerSession` does the work, on the background loop. It has one waiting query for new turns, and
one `commit` in flight with all reports since the last one. A `Pool`, which also serves jobs,
enforces the time limit and handles SIGTERM. A turn is a task of that pool, except while it only
needs a thread: a task would then cost more than a typical method.

A worker never concludes by its own clock that its lease has ended. In an outage it keeps its
reports until the store accepts or refuses them, so that no method runs twice.
"""

import asyncio
import contextvars
import math
import signal
import threading
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Collection, Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from liferaft.actors.classes import ActorClass
from liferaft.actors.context import Attempt
from liferaft.actors.mail import (
    BATCH_BYTES_MAX,
    BATCH_ITEMS_MAX,
    Done,
    Report,
    Returned,
    Slots,
    Stuck,
    Turn,
    TurnMail,
    Undone,
    answer_bytes,
    class_of,
)
from liferaft.actors.session import RETRIES, client_of, poll, run_together
from liferaft.actors.store import ActorStore
from liferaft.actors.threads import Inbox, Threads, threads_for
from liferaft.actors.turn import Host, RunningTurn, log
from liferaft.client.client import Client
from liferaft.errors import (
    ClusterReplaced,
    ConfigurationError,
    DeadlineExceeded,
    PermissionDenied,
    UsageError,
)
from liferaft.operating_system import new_event_loop
from liferaft.recipes.errors import Lost, TimeLimitExceeded, check_range, check_seconds
from liferaft.recipes.helpers.base import RELEASE_WAIT, AsyncHelper, persist
from liferaft.recipes.helpers.worker import Pool
from liferaft.replicated.object_api import actor_context
from liferaft.rpc.context import deadline
from liferaft.rpc.runtime.threads import complete
from liferaft.rpc.runtime.typed_calls import acall

CONCURRENCY: Final = 64
CONCURRENCY_MAX: Final = 1000
"""The limit for `concurrency`, and for the further slots of methods that wait for a query."""

RENEWAL_INTERVAL: Final = 1.0
GATHER_INTERVAL: Final = 0.001
GATHER_STEPS: Final = 5
OVERTIME: Final = 1.0
"""Seconds after its deadline at which a query is cancelled."""


class Worker:
    """Runs actors of these classes: `liferaft.Worker([Cart, Mailer]).run()`.

    In an application, `with` or `async with` runs the worker during a block. `def` methods run on
    threads. `async def` methods run on the event loop of `arun` or `async with`, or else on a loop
    of their own. The worker waits for the cluster, and survives its outages.

    Args:
        classes: classes that can be made without arguments.
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.
        concurrency: the number of actors that run a command at a time. As many queries can run.
        time_limit: seconds after which a method has failed. An `async def` method is cancelled. If
            a `def` method has not ended a second later, the other methods are finished, and **the
            process exits** with status 1.

    Raises:
        InterfaceError: if the methods of a class cannot be an actor's interface.
        ConfigurationError: if there is no class, two have the same name, or one cannot be an actor,
            for example because its `__init__` raises.
        BadInput: if `concurrency` or `time_limit` is out of range.
    """

    def __init__(
        self,
        classes: Iterable[type],
        *,
        cluster: str | Client = "",
        concurrency: int = CONCURRENCY,
        time_limit: float | None = None,
    ) -> None:
        check_range("concurrency", concurrency, 1, CONCURRENCY_MAX)
        if time_limit is not None:
            check_seconds("time_limit", time_limit, 0.001)
        self._classes: dict[str, ActorClass] = {}
        for cls in [classes] if isinstance(classes, type) else classes:
            found = contextvars.copy_context().run(_checked, cls)
            if self._classes.setdefault(found.name, found).cls is not cls:
                raise ConfigurationError(
                    f"two classes are called {found.name}: give one another `liferaft_name`"
                )
        if not self._classes:
            raise ConfigurationError("the worker has no class: pass one, as in Worker([Cart])")
        self._cluster, self._concurrency, self._time_limit = cluster, concurrency, time_limit
        self._session: _WorkerSession | None = None
        self._is_stopped = False

    def run(self) -> None:
        """Work until `stop`, SIGTERM or Ctrl-C, and then finish and commit the running methods.

        A second signal interrupts them, and ends the process if a `def` method continues.

        Raises:
            PermissionDenied: if the client's token lacks the role `worker`.
            UsageError: if this worker is running already.
        """
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            try:
                runner.run(self.arun())
            except KeyboardInterrupt:
                # After the second Ctrl-C, the runner would wait for a `def` method without end.
                if session := self._session:
                    session.abort()
                raise

    async def arun(self) -> None:
        """Do the same as `run` on this event loop. A cancellation counts like a signal."""
        client = client_of(self._cluster)
        # The pool runs on the background thread, which cannot set the handler of a signal.
        with client.catching_sigterm(lambda _: None):
            await self._work(client)

    def stop(self) -> None:
        """Begin no more methods, from any thread. `run` returns when the others are committed."""
        self._is_stopped = True
        if session := self._session:
            session.inbox.post(session.stop)

    def __enter__(self) -> None:
        self._is_stopped, self._ended = False, Future[None]()
        self._ended.add_done_callback(_log_failure)
        self._thread = threading.Thread(
            target=complete, args=(self.run, self._ended), name="liferaft-worker", daemon=True
        )
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self.stop()
        self._thread.join()
        self._ended.result()

    async def __aenter__(self) -> None:
        # Without a result, a worker can be the lifespan of a FastAPI application.
        # Signals are left to the application, which ends the block.
        self._is_stopped = False
        self._task = asyncio.create_task(self._work(client_of(self._cluster)))
        self._task.add_done_callback(_log_failure)

    async def __aexit__(self, *_: object) -> None:
        self.stop()
        await self._task

    async def _work(self, client: Client) -> None:
        if self._session is not None:
            raise UsageError("this worker is running already: make another Worker")
        threads = threads_for(client)
        with threads.background_loop() as loop:
            session = self._session = _WorkerSession(
                client, threads, loop, self._classes, self._concurrency, self._time_limit
            )
            try:
                if not self._is_stopped:
                    await session.run()
            finally:
                self._session = None
                threads.close()


def _checked(cls: type) -> ActorClass:
    actor_context.set(Attempt(None, ""))
    try:
        instance = cls()
    except Exception as error:
        raise ConfigurationError(
            f"{getattr(cls, '__name__', cls)}() raised {type(error).__name__}: {error}. An actor is"
            ' made without arguments, and once with the key "" when its worker starts'
        ) from error
    return ActorClass(instance)


def _log_failure(ended: Future[None] | asyncio.Task[None]) -> None:
    # The block raises the error only at its end, which may be weeks later.
    if not ended.cancelled() and (error := ended.exception()):
        log.error("the worker has stopped: %s", error)


async def _repeat_through_outage(commit: Callable[[], Awaitable[list[int]]]) -> list[int]:
    """Log the first failure: an expired certificate looks like an outage that never ends."""
    try:
        return await commit()
    except RETRIES.errors as error:
        log.warning("the cluster accepts no commit of this worker, which keeps trying: %s", error)
        await RETRIES.asleep(error)
    void = await RETRIES.arepeat(commit)
    log.info("the cluster accepts commits again")
    return void


class _WorkerSession(AsyncHelper[ActorStore]):
    """One run of a worker. It is made on the application's loop, which calls `run` and `abort`."""

    _pool: Pool
    _main: asyncio.Task[None]

    def __init__(
        self,
        client: Client,
        threads: Threads,
        loop: asyncio.AbstractEventLoop,
        classes: dict[str, ActorClass],
        concurrency: int,
        time_limit: float | None,
    ) -> None:
        super().__init__(ActorStore, client)
        context = contextvars.copy_context()
        context.run(deadline.clear)
        self.inbox: Final = context.run(Inbox, loop)
        self._application = context.run(Inbox, asyncio.get_running_loop())
        self._host = Host(
            client,
            threads.generator,
            partial(self.inbox.post, self._note_report),
            partial(self.inbox.post, self._note_waiting),
        )
        self._threads, self._classes = threads, classes
        self._concurrency, self._time_limit = concurrency, time_limit
        self._id = 0
        self._turns: dict[RunningTurn, asyncio.Task[None] | None] = {}
        # The turns that run on a thread without a task, also after their lease has ended.
        self._without_task: dict[RunningTurn, None] = {}
        # The commands that still run after their lease has ended, by actor.
        self._lost: dict[str, set[RunningTurn]] = {}
        # One timer serves the deadlines of all turns, because few calls wait until theirs.
        self._drop_timer: asyncio.TimerHandle | None = None
        self._drop_at = math.inf
        # The turns that use no slot: they wait for this many queries, or are abandoned queries.
        self._waiting = Counter[RunningTurn]()
        # The turns that were running at the stop; None before it.
        self._last_turns: list[RunningTurn] | None = None
        self._outbox: deque[tuple[RunningTurn, Report]] = deque()
        self._offered = Slots(0, 0)
        self._is_stop_requested = asyncio.Event()
        self._has_turn_ended = asyncio.Event()
        self._may_poll = asyncio.Event()
        self._needs_commit = asyncio.Event()
        self._is_committed = asyncio.Event()
        self._is_committed.set()

    # Starting and stopping.

    async def run(self) -> None:
        """Start the work on the background loop, and wait for its end."""
        ended = asyncio.Future[None]()
        cancellations: list[asyncio.CancelledError] = []

        def start() -> None:
            self._main = asyncio.create_task(self._work())
            self._main.add_done_callback(lambda _: self._application.post(ended.set_result, None))

        self.inbox.post(start)
        while not ended.done():
            try:
                await asyncio.shield(ended)
            except asyncio.CancelledError as error:
                self.inbox.post(self._interrupt if cancellations else self._stop_with_notice)
                cancellations.append(error)
        if cancellations:
            raise cancellations[0]
        self._main.result()

    def stop(self) -> None:
        """Stop in order."""
        self._is_stop_requested.set()

    def _stop_with_notice(self) -> None:
        if self._turns:
            log.info("finishing the running methods; a second Ctrl-C interrupts them")
        self.stop()

    def abort(self) -> None:
        """Interrupt the methods, and exit as after Ctrl-C if a `def` method continues."""
        turns = self._turns.copy()
        # Mark them on this thread: it cancels their tasks next, which must not look like failures.
        for turn in turns:
            turn.interrupt(asyncio.CancelledError())
        if turns:
            self.inbox.post(self._pool.abort, 128 + signal.SIGINT)

    def _interrupt(self) -> None:
        self._main.cancel()

    async def _work(self) -> None:
        self._pool = Pool(self._client, self._time_limit, self._without_task)
        exchange = asyncio.create_task(self._exchange())
        exchange.add_done_callback(lambda _: self.stop())
        try:
            await self._pool.run(self._wait_for_stop, 1)
        finally:
            self._last_turns = []
            try:
                await self._leave(exchange)
            finally:
                exchange.cancel()
                await asyncio.wait([exchange])
                await self.close()
        if not exchange.cancelled():
            exchange.result()

    async def _wait_for_stop(self) -> None:
        try:
            await self._is_stop_requested.wait()
        finally:  # The pool cancels this at SIGTERM.
            self._last_turns = list(self._turns)
            if actors := [turn.actor for turn in self._last_turns]:
                log.info("waiting for %d running methods, such as of %r", len(actors), actors[0])
            for turn in self._turns:
                turn.is_stopping = True
            self._needs_commit.set()
            if self._without_task:
                # This task stands in for theirs, so that the pool awaits or interrupts them.
                self._pool.begin_work()
                wait, give_up = self._wait_for_threads, lambda _: self._is_committed.wait()
                await self._pool.call(wait, self._without_task, "", give_up, is_blocking=True)

    async def _wait_for_threads(self, turns: Collection[RunningTurn]) -> None:
        while turns:
            for turn in turns if self._pool.is_interrupted else ():
                turn.interrupt(asyncio.CancelledError())
            self._has_turn_ended.clear()
            with suppress(asyncio.CancelledError):  # The pool has set `is_interrupted`.
                await self._has_turn_ended.wait()

    async def _leave(self, exchange: asyncio.Task[None]) -> None:
        """Commit the last reports, and give back the turns that have not begun."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._is_committed.wait(), RELEASE_WAIT)
        if not self._is_committed.is_set():
            if self._main.cancelling() or self._pool.is_interrupted:
                return
            log.warning("waiting for the cluster to commit finished methods; a signal ends this")
            with self._client.catching_sigterm(self._abandon_reports):
                await self._is_committed.wait()
        if worker_id := self._id:
            exchange.cancel()
            await self._deliver(partial(acall, (await self._connected()).remove_worker, worker_id))

    def _abandon_reports(self, signals: int) -> None:
        if signals > 1:
            self.inbox.post(self._forget_turns)

    # The exchange with the store.

    async def _exchange(self) -> None:
        store, name = await self._connected(None), self._client.new_name()
        codes = {each.name: each.code for each in self._classes.values()}
        descriptions = {each.name: each.description for each in self._classes.values()}
        while True:
            try:
                self._id = await persist(
                    partial(acall, store.add_worker, name, codes, descriptions)
                )
                log.info("worker %s runs %s", name, ", ".join(codes))
                await run_together(self._take_turns(store), self._commit(store))
            except (Lost, ClusterReplaced) as error:
                log.warning("this worker has lost its turns, and registers again: %s", error)
            except PermissionDenied as error:
                advice = "Use the credentials from `liferaft init --worker NAME`"
                raise PermissionDenied(f"{error}. {advice}") from None
            finally:
                self._forget_turns()

    def _forget_turns(self) -> None:
        for turn in self._turns:
            turn.is_stopping = True
            self._cancel(turn)
            if not turn.is_query:
                self._lost.setdefault(turn.actor, set()).add(turn)
        self._id = 0
        self._turns.clear()
        self._plan_drop(math.inf)
        self._outbox.clear()
        self._is_committed.set()

    async def _take_turns(self, store: ActorStore) -> None:
        loop, last = asyncio.get_running_loop(), 0
        while True:
            turns = await poll(store.turns, self._id, last)
            last, received = turns[-1].number, self._client.monotonic()
            for turn in turns:
                self._begin(turn, received)
            # A poll takes longer than a quick method, so it follows the commit of that method.
            self._may_poll.clear()
            timer = loop.call_later(GATHER_INTERVAL, self._may_poll.set)
            await self._may_poll.wait()
            timer.cancel()

    async def _commit(self, store: ActorStore) -> None:
        loop = asyncio.get_running_loop()
        while True:
            self._needs_commit.clear()
            renewal = loop.call_later(RENEWAL_INTERVAL, self._needs_commit.set)
            self._offered = self._slots()
            call = partial(acall, store.commit, self._id, self._offered, self._next_reports())
            loop.call_soon(self._may_poll.set)
            if void := await _repeat_through_outage(call):
                for turn in self._turns:
                    if turn.number in void and turn.interruption is None:
                        (self._expire if turn.is_query else self._cancel)(turn)
            if not self._outbox:
                self._is_committed.set()
                await self._needs_commit.wait()
            renewal.cancel()
            await self._gather_reports()

    async def _gather_reports(self) -> None:
        """Wait while further reports keep arriving: a commit costs as much as a dozen of them."""
        for _ in range(GATHER_STEPS):
            count = len(self._outbox)
            if not 0 < count < BATCH_ITEMS_MAX or not any(
                each.needs_return for each in self._turns
            ):
                return
            await asyncio.sleep(GATHER_INTERVAL)
            if len(self._outbox) == count:
                return

    def _next_reports(self) -> list[Report]:
        reports: list[Report] = []
        # The last report with a state of each turn, and its place in `reports`.
        last_states: dict[int, tuple[int, Done]] = {}
        items = size_bytes = 0
        while self._outbox and size_bytes < BATCH_BYTES_MAX:
            turn, report = self._outbox[0]
            effects = report.effects if isinstance(report, Done) else None
            sent = effects.messages + effects.timers if effects else ()
            # The store's work for a report grows with its messages, and with the actor's timers.
            items += 1 + len(sent) + len(turn.timers) // 8
            if turn.timers or (isinstance(report, Undone) and report.error):
                items += 2  # Moving an alarm costs about as much as two plain reports.
            if reports and items > BATCH_ITEMS_MAX:
                break
            self._outbox.popleft()
            for each in sent:
                size_bytes += len(each.arguments)
            if isinstance(report, Undone):
                size_bytes += answer_bytes(report.answer) + len(report.traceback)
            elif isinstance(report, Done):
                size_bytes += answer_bytes(report.answer)
                if report.state is not None:
                    size_bytes += len(report.state)
                    # A commit is atomic, so it needs only the last state of each actor.
                    if report.turn in last_states:
                        place, earlier = last_states[report.turn]
                        size_bytes -= len(earlier.state or b"")
                        reports[place] = replace(earlier, state=None)
                    last_states[report.turn] = len(reports), report
            reports.append(report)
        return reports

    def _slots(self) -> Slots:
        """Return how many turns the worker can hold for commands, and for queries."""
        queries = sum(turn.is_query for turn in self._waiting)
        for_commands = self._concurrency + min(len(self._waiting) - queries, CONCURRENCY_MAX)
        for_queries = self._concurrency + min(queries, CONCURRENCY_MAX)
        if self._last_turns is None:
            return Slots(for_commands, for_queries)
        # A method that has to finish may wait for a query that no other worker can run.
        is_needed = any(turn in self._waiting for turn in self._last_turns)
        return Slots(0, for_queries if is_needed else 0)

    def _note_waiting(self, turn: RunningTurn, change: int) -> None:
        self._waiting[turn] += change
        if not self._waiting[turn]:
            del self._waiting[turn]
        elif len(self._turns) >= min(self._offered.commands, self._offered.queries):
            self._needs_commit.set()

    def _note_report(self, turn: RunningTurn, report: Report) -> None:
        if turn in self._turns:  # Otherwise it belongs to a lease that has ended.
            self._add_report(turn, report)

    def _add_report(self, turn: RunningTurn, report: Report) -> None:
        self._outbox.append((turn, report))
        self._is_committed.clear()
        self._needs_commit.set()

    # Running turns.

    def _begin(self, given: Turn, received: float) -> None:
        turn = RunningTurn(given, self._classes[class_of(given.actor)], self._host, received)
        if self._last_turns is not None and not (turn.is_query and self._slots().queries):
            self._add_report(turn, Returned(turn.number))
            return
        if turn.late_at < self._drop_at:
            self._plan_drop(turn.late_at)
        if (mail := turn.next_mail()) and self._needs_only_thread(turn, mail):
            self._turns[turn] = None
            self._start_thread(turn, mail, partial(self._thread_ended, turn))
            self._without_task[turn] = None  # A stop must not wait for a thread that did not start.
        else:
            self._start_task(turn)

    def _needs_only_thread(self, turn: RunningTurn, mail: TurnMail) -> bool:
        """Return whether a mail can begin at once, and runs without a limit on its time."""
        if self._time_limit is not None or turn.is_query or turn.actor in self._lost:
            return False
        return not turn.is_async(mail) and self._threads.has_room((turn.code.name, mail.method))

    def _thread_ended(self, turn: RunningTurn) -> None:
        del self._without_task[turn]
        if turn.next_mail():
            self._start_task(turn)
        else:
            self._end(turn)

    def _start_task(self, turn: RunningTurn) -> None:
        task = self._turns[turn] = self._pool.start(self._run_turn(turn))
        task.add_done_callback(lambda _: self._end(turn))
        if turn.is_query and turn.late_at < math.inf:
            seconds = max(turn.late_at - self._client.monotonic(), 0) + OVERTIME
            expiry = task.get_loop().call_later(seconds, self._expire, turn)
            task.add_done_callback(lambda _: expiry.cancel())

    def _cancel(self, turn: RunningTurn) -> None:
        if task := self._turns[turn]:
            task.cancel()
        else:
            turn.interrupt(asyncio.CancelledError())

    def _expire(self, turn: RunningTurn) -> None:
        """End a query whose caller has left. A thread may continue, but without its slot."""
        if task := self._turns.get(turn):
            turn.interrupt(DeadlineExceeded("the caller no longer waits for this query"))
            task.cancel()
            self._note_waiting(turn, 1)
            task.add_done_callback(lambda _: self._note_waiting(turn, -1))

    def _end(self, turn: RunningTurn) -> None:
        if lost := self._lost.get(turn.actor):
            lost.discard(turn)
            if not lost:
                del self._lost[turn.actor]
        if turn.needs_return:
            self._note_report(turn, Returned(turn.number))
        self._turns.pop(turn, None)
        self._has_turn_ended.set()

    def _plan_drop(self, at: float) -> None:
        if self._drop_timer is not None:
            self._drop_timer.cancel()
        self._drop_timer, self._drop_at = None, at
        if at < math.inf:
            seconds = max(at - self._client.monotonic(), 0.001)
            self._drop_timer = asyncio.get_running_loop().call_later(seconds, self._drop_late)

    def _drop_late(self) -> None:
        """Tell the callers whose calls wait in this worker, in time, that they will not run."""
        now = self._client.monotonic()
        for turn in self._turns:
            for report in turn.drop_late(now) if turn.late_at <= now else ():
                self._add_report(turn, report)
        self._plan_drop(min((turn.late_at for turn in self._turns), default=math.inf))

    async def _run_turn(self, turn: RunningTurn) -> None:
        while not turn.is_query and turn.actor in self._lost:
            self._has_turn_ended.clear()
            await self._has_turn_ended.wait()
        while mail := turn.next_mail():
            is_async = turn.is_async(mail)
            if not is_async:
                await self._threads.admit((turn.code.name, mail.method))
            run = partial(self._run_async if is_async else self._run_blocking, turn)
            give_up = partial(self._give_up, turn, mail)
            try:
                await self._pool.call(
                    run, mail, turn.subject(mail), give_up, is_blocking=not is_async
                )
            except TimeLimitExceeded:
                continue  # The turn has reported it.

    def _following(self, turn: RunningTurn, *, is_async: bool) -> TurnMail | None:
        """Return the next mail if it can run in the same place, which saves two thread switches."""
        if self._time_limit is None and (mail := turn.next_mail()):
            return mail if turn.is_async(mail) == is_async else None
        return None

    def _start_thread(self, turn: RunningTurn, first: TurnMail, on_end: Callable[[], None]) -> None:
        def run() -> None:
            mail: TurnMail | None = first
            try:
                while mail is not None:
                    contextvars.copy_context().run(turn.run, mail)
                    mail = self._following(turn, is_async=False)
            finally:
                self.inbox.post(on_end)

        self._threads.start((turn.code.name, first.method), run)

    def _run_blocking(self, turn: RunningTurn, first: TurnMail) -> Awaitable[None]:
        ended = asyncio.Event()
        self._start_thread(turn, first, ended.set)
        return self._wait_for_method(turn, ended, lambda: None)

    def _run_async(self, turn: RunningTurn, first: TurnMail) -> Awaitable[None]:
        ended = asyncio.Event()
        tasks: list[asyncio.Task[None]] = []

        def start(mail: TurnMail | None) -> None:
            if mail is None:
                self.inbox.post(ended.set)
            else:
                tasks[:] = [asyncio.create_task(turn.arun(mail))]
                tasks[0].add_done_callback(lambda _: start(self._following(turn, is_async=True)))

        self._application.post(start, first)
        cancel = partial(self._application.post, lambda: tasks[0].cancel())  # noqa: PLW0108
        return self._wait_for_method(turn, ended, cancel)

    async def _wait_for_method(
        self, turn: RunningTurn, ended: asyncio.Event, cancel: Callable[[], None]
    ) -> None:
        """Pass cancellations on, but keep the turn until its method has really ended."""
        while not ended.is_set():
            try:
                await ended.wait()
            except asyncio.CancelledError as error:
                turn.interrupt(self._pool.exceeded_limit() or error)
                cancel()

    async def _give_up(self, turn: RunningTurn, mail: TurnMail, error: Exception | None) -> None:
        """Report a stuck method. Its turn moves when the lease ends, after the process has."""
        if error is not None:
            error.add_note(turn.stack())
            self._note_report(turn, turn.failure(mail, error, Stuck))
        await self._is_committed.wait()
