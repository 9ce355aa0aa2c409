"""`LocalActors`: actors in the test's process, on a clock that the test advances.

The stubs, the worker and the store are the real ones. Only the cluster is missing: `_LocalClient`
calls the store directly, on a `ManualClock` and under a lock.
"""

import asyncio
import threading
from collections.abc import Callable, Collection, Coroutine
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, Self, TypeVar

from typing_extensions import override

from liferaft.actors.mail import (
    Done,
    MailError,
    MailRequest,
    Receipt,
    Report,
    Request,
    Response,
    Slots,
    Turn,
    Undone,
    WorkerClass,
    class_of,
    subject_of,
)
from liferaft.actors.session import default_clients
from liferaft.actors.store import ActorStore
from liferaft.actors.threads import Threads, threads_for
from liferaft.actors.worker.worker import Worker
from liferaft.client.client import Client
from liferaft.client.process import Process
from liferaft.errors import NotYet, UsageError
from liferaft.recipes.errors import check_seconds
from liferaft.replicated.log_time import MICROSECONDS
from liferaft.replicated.timers import TIMER_SECONDS_MAX
from liferaft.rpc.runtime.threads import complete
from liferaft.rpc.schema.interface import Interface
from liferaft.settings import ClientSettings
from liferaft.testing.clock import ManualClock

ResultT = TypeVar("ResultT")

START_WALL: Final = 1_700_000_000.0
MAILS_MAX: Final = 10_000


class LocalActors:
    """Runs actors without a cluster during a block: `with LocalActors(Cart, Mailer) as world:`.

    Each `liferaft.Actors` without `cluster=` then uses these actors, on any thread and event loop.
    Calls and messages run at once. Timers, repetitions and `liferaft.now()` wait for `advance`. The
    end of the block calls `advance(0)`. Raises the errors of `liferaft.Worker`.

    Args:
        classes: the classes to run. Messages to other classes wait, and calls raise `NotStarted`.
        start_wall: the first value of `liferaft.now()`.
        allow_failures: if a message or timer fails, only add it to `failures`.
    """

    def __init__(
        self, *classes: type, start_wall: float = START_WALL, allow_failures: bool = False
    ) -> None:
        self._client = _LocalClient(start_wall)
        self._worker = Worker(classes, cluster=self._client)
        self._allow_failures = allow_failures
        self._reported = 0
        self._is_endless = False
        self._stack: ExitStack | None = None

    def __enter__(self) -> Self:
        client, threads = self._client, Threads()
        with ExitStack() as stack:
            stack.enter_context(threads.background_loop())
            stack.callback(lambda: threads.wait(client.process.end_tasks()))
            default_clients.append(client)
            stack.callback(default_clients.remove, client)
            stack.enter_context(self._worker)
            threads.wait(client.wait_for(client.store.check_worker))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        assert self._stack is not None
        try:
            with self._stack:
                if kind is None and not self._is_endless:
                    self.advance(0)
        finally:
            self._stack = None

    @property
    def now(self) -> float:
        """The value of `liferaft.now()` in the actors."""
        return self._client.process.now()

    @property
    def failures(self) -> list[str]:
        """The failed attempts of messages and timers, such as "Cart['a'].pay: OSError: down"."""
        return [summary for summary, _ in self._client.store.failures]

    def advance(self, seconds: float, *, mails_max: int = MAILS_MAX) -> None:
        """Let time pass, run each timer and repetition at its time, and wait until all is idle.

        `advance(0)` waits for the messages that were sent, and for those that they send.

        Raises `AssertionError` if a message or timer has failed; the clock then stays at that time.
        Also raises it after `mails_max` messages and timers, because a loop may be endless.
        """
        __tracebackhide__ = True
        if problem := Threads().wait(self._advance(seconds, mails_max)):
            raise AssertionError(problem)

    async def aadvance(self, seconds: float, *, mails_max: int = MAILS_MAX) -> None:
        """Do the same as `advance`, without blocking the event loop."""
        __tracebackhide__ = True
        if problem := await self._advance(seconds, mails_max):
            raise AssertionError(problem)

    async def _advance(self, seconds: float, mails_max: int) -> str:
        """Return a problem as text, so that its traceback has no frames of the event loop."""
        if self._stack is None:
            raise UsageError("these actors do not run: use `with LocalActors(...) as world:`")
        check_seconds("the time to advance", seconds)
        client, store = self._client, self._client.store
        end, before = round(client.process.monotonic() + seconds, 6), store.completed

        def step() -> str:
            while not store.is_busy():
                if (problem := self._new_failures()) or client.process.monotonic() >= end:
                    return problem
                client.move_clock(end)
            if store.completed - before <= mails_max:
                raise NotYet
            self._is_endless = True
            return (
                f"the actors are still busy after {mails_max:,} messages and timers; the last was"
                f" {store.last_completed}. If that is no endless loop, pass a greater `mails_max`"
            )

        return await client.wait_for(step)

    def _new_failures(self) -> str:
        new = self._client.store.failures[self._reported :]
        self._reported += len(new)
        if self._allow_failures or not new:
            return ""
        summary, traceback = new[0]
        others = f" So did {len(new) - 1:,} more." if new[1:] else ""
        return (
            f"{summary}\nThis message or timer failed, and was undone.{others} If the test expects"
            f" that, pass allow_failures=True.\n\n{traceback}"
        )


class LocalActorsFactory:
    """The type of the fixture `local_actors`."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack

    def __call__(
        self, *classes: type, start_wall: float = START_WALL, allow_failures: bool = False
    ) -> LocalActors:
        """Run actors until the end of the test; see `LocalActors`."""
        world = LocalActors(*classes, start_wall=start_wall, allow_failures=allow_failures)
        return self._stack.enter_context(world)


class _LocalStore(ActorStore):
    # Leases are renewed in real time, so each jump of the clock would end them.
    WORKER_LEASE = CLIENT_LEASE = TIMER_SECONDS_MAX


class _ObservedStore:
    """Passes calls to a store, and records the outcomes that no caller sees."""

    def __init__(self, store: ActorStore) -> None:
        self._store = store
        self.failures: list[tuple[str, str]] = []
        self.completed = 0
        self.last_completed = ""
        self._has_slots = False
        self._classes: Collection[str] = ()
        # The names of the messages and timers that the worker has got, by call id.
        self._subjects: dict[str, str] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def check_worker(self) -> None:
        if not self._has_slots:
            raise NotYet

    def is_busy(self) -> bool:
        return any(each.turns for each in self._store.status().workers)

    def add_worker(self, name: str, classes: dict[str, WorkerClass]) -> int:
        self._classes = classes.keys()
        return self._store.add_worker(name, classes)

    def submit(
        self, client_id: int, batch: int, received: int, requests: list[Request]
    ) -> list[Response]:
        """Refuse a call without a worker at once, because no worker will come."""
        accepted = []
        refusals = []
        for request in requests:
            name = class_of(request.actor)
            is_awaited = isinstance(request, MailRequest) and request.kind != "message"
            if is_awaited and name not in self._classes:
                advice = "Pass the class to `local_actors` or `LocalActors`"
                text = f"no worker runs {name}. Nothing was executed. {advice}"
                refusals.append(Response(request.number, MailError("not_started", text)))
            else:
                accepted.append(request)
        return refusals + self._store.submit(client_id, batch, received, accepted)

    def turns(self, worker_id: int, last: int, cold: tuple[int, ...]) -> list[Turn]:
        turns = self._store.turns(worker_id, last, cold)
        for turn in turns:
            for mail in turn.mails:
                if mail.kind in ("message", "timer"):
                    self._subjects[mail.call_id] = subject_of(turn.actor, mail.method)
        return turns

    def commit(self, worker_id: int, slots: Slots, reports: list[Report]) -> Receipt:
        self._has_slots = True
        # The store ignores the reports for actors that were deleted meanwhile.
        void = self._store.commit(worker_id, slots, []).void
        for report in reports:
            if isinstance(report, Done | Undone) and report.turn not in void:
                self._record(report)
        return self._store.commit(worker_id, slots, reports)

    def _record(self, report: Done | Undone) -> None:
        subject = self._subjects.pop(report.call_id, None)
        if subject is None:
            return
        if isinstance(report, Done):
            self.completed += 1
            self.last_completed = subject
        else:
            self.failures.append((f"{subject}: {report.error}", report.traceback))


class _LocalProcess(Process):
    """The test's process, with clocks that the test advances and tasks that end with the test."""

    def __init__(self, start_wall: float) -> None:
        self.microseconds = 0
        self._start_wall = start_wall
        self._tasks: set[asyncio.Task[Any]] = set()

    @override
    def monotonic(self) -> float:
        return self.microseconds / MICROSECONDS

    @override
    def now(self) -> float:
        return self._start_wall + self.monotonic()

    @override
    def start(self, work: Coroutine[Any, Any, ResultT]) -> asyncio.Task[ResultT]:
        task = super().start(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def end_tasks(self) -> None:
        """Cancel the sessions of all event loops, and wait for those of the running one."""
        tasks = self._tasks.copy()
        for task in tasks:
            with suppress(RuntimeError):  # Its loop is closed.
                task.get_loop().call_soon_threadsafe(task.cancel)
        if own := [each for each in tasks if each.get_loop() is asyncio.get_running_loop()]:
            await asyncio.wait(own)


class _LocalClient(Client):
    """A client whose cluster is one `_LocalStore`."""

    def __init__(self, start_wall: float) -> None:
        # The base class would read the configuration, which describes another cluster.
        self.address, self.timeout = "local_actors", ClientSettings.timeout
        self.process: _LocalProcess = _LocalProcess(start_wall)
        self._clock = ManualClock(_LocalStore(), start_wall=start_wall)
        self.store: Final = _ObservedStore(self._clock.stub)
        self._lock = threading.Lock()
        self._waiters: list[Future[None]] = []

    @override
    async def aconnect(self, interface: object, name: str = "") -> Any:
        methods = Interface.of(ActorStore).methods.values()
        calls = {each.name: partial(self._call, each.name, each.is_query) for each in methods}
        return SimpleNamespace(**calls)

    @override
    async def aclose(self, stub: object) -> None:
        pass

    async def wait_for(self, function: Callable[[], ResultT]) -> ResultT:
        """Call a function under the lock, and again after each change while it raises `NotYet`."""
        while True:
            with self._lock:
                with suppress(NotYet):
                    return function()
                self._waiters.append(change := Future[None]())
            await asyncio.wrap_future(change)

    def move_clock(self, end: float) -> None:
        """Move to the store's next timer, but at most to `end`. The caller holds the lock."""
        seconds = min(end - self.process.monotonic(), self._clock.next_timer_delay)
        microseconds = round(seconds * MICROSECONDS)
        self.process.microseconds += microseconds
        self._clock.advance(microseconds / MICROSECONDS)
        self._note_change()

    async def _call(self, name: str, is_query: bool, *arguments: object) -> object:
        def call() -> object:
            result = getattr(self.store, name)(*arguments)
            if not is_query:
                self._note_change()
            return result

        return await self.wait_for(call)

    def _note_change(self) -> None:
        # The store leaves a part of its work to timers without a delay.
        while self._clock.next_timer_delay == 0:
            self._clock.advance(0)
        while self._waiters:
            complete(lambda: None, self._waiters.pop())


class _JoinedThreads(Threads):
    """Threads that do not outlive their test."""

    @override
    def close(self) -> None:
        super().close()
        self._pool.join()


threads_for.register(_LocalProcess, lambda _: _JoinedThreads())
