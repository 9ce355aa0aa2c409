"""Makes a blocking helper from an async one, so that each recipe's logic exists once.

The async helper runs on liferaft's background loop. The user's code, such as the body of a `with`
block or the handler of a job, runs on the user's thread: the async helper awaits a function that
hands its argument to that thread and waits for the answer (`_Call`).

A thread cannot be cancelled. If the async helper cancels the user's code, the grant is marked as
lost, and the cancellation takes effect when the code has returned. If the code is an *attempt* at a
job or at a run, its outcome takes the place of the cancellation, because it must be reported.
"""

import asyncio
import concurrent.futures
import functools
import inspect
import os
import queue
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    closing,
    contextmanager,
    nullcontext,
)
from contextvars import ContextVar
from typing import Any, Concatenate, Final, Generic, ParamSpec, Self, TypeAlias, TypeVar, cast

from liferaft.client.client import stand_in_for
from liferaft.errors import StubClosed, UsageError
from liferaft.recipes.errors import Lost
from liferaft.recipes.helpers.base import AsyncHelper, log, refuse_generator
from liferaft.recipes.helpers.grant import Grant, lose
from liferaft.recipes.helpers.outcome import HandlerExited, as_failure, ends_worker, is_interruption
from liferaft.rpc.context.django import like_a_request
from liferaft.rpc.runtime.bridge import BackgroundLoop, warn_if_loop_runs
from liferaft.rpc.runtime.threads import ThreadPool, with_decimal_context
from liferaft.system.iteration import never_cut_short

HelperT = TypeVar("HelperT", bound=AsyncHelper[Any])
ResultT = TypeVar("ResultT")
ValueT = TypeVar("ValueT")
Params = ParamSpec("Params")

HandOver: TypeAlias = Callable[[Any], Awaitable[Any]]


class _ThisThread(threading.local):
    """Gives each thread an `identity` that no later thread has.

    A new thread often gets the id of an ended one. If `threading` has not started it, as in the
    thread pool of gevent, it also gets the same `current_thread()`.
    """

    def __init__(self) -> None:
        self.identity = object()


this_thread: Final = _ThisThread()

calling_thread: Final[ContextVar[object]] = ContextVar("liferaft_thread", default=None)
"""The identity of the thread for which an async helper runs, or None if a task uses it directly."""

is_in_handler: Final = ContextVar("liferaft_is_in_handler", default=False)
"""Whether the running code is a worker's handler, or a blocking attempt at a job."""

current_attempts: Final[ContextVar[tuple[object, ...]]] = ContextVar(
    "liferaft_current_attempts", default=()
)
"""The `Task` or `Firing` of each attempt that the running code belongs to. Only the context can
tell a handler from a producer in the same process, because both may use any helper."""

_CLOSED: Final = "the helper is closed"
_SIGNAL_DELAY: Final = 0.25


class Blocking(Generic[HelperT]):
    """Base class of the blocking helpers. Threads can share one.

    It connects at the first call. A forked process gets its own connection and holds
    none of its parent's grants, so a helper can be a global variable of a web application.
    """

    def __init__(self, make: Callable[[], HelperT]) -> None:
        self._make = make
        # Make the helper now, so that a wrong argument raises here and not at the first call.
        self._helper = make()
        self._loop: BackgroundLoop | None = None
        self._pid = os.getpid()
        self._starting = threading.RLock()  # A signal handler may call the helper.
        self._calls: set[asyncio.Task[Any]] = set()
        self._is_closed = False

    def __enter__(self) -> Self:
        try:
            self._run(lambda helper: helper.__aenter__())
        except UsageError:
            raise  # Nothing was opened. A global helper must give each command the same error.
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the helper. Calls that other threads are in raise `liferaft.StubClosed`."""

        async def close() -> None:
            for task in self._calls:
                task.cancel()
            await self._helper.close()

        with self._starting:
            loop, self._loop = self._loop, None
            self._is_closed = True
        # After a fork, the inherited loop has no thread, and the grants belong to the parent.
        if loop is not None and self._pid == os.getpid():
            with closing(loop):
                loop.run(close())

    def _started(self) -> BackgroundLoop:
        stand_in = stand_in_for(self._helper._given)  # noqa: SLF001 - the same helper
        if stand_in is not None and stand_in._is_simulated:  # noqa: SLF001 - not public
            name = type(self).__name__
            raise UsageError(
                f"{name} cannot block in a simulation. Nothing was sent. Use Async{name}, or the"
                " fixture `local_actors`"
            )
        with self._starting:
            if self._is_closed:
                raise StubClosed(_CLOSED)
            # A fork copies the helper, but not the thread of its loop. And if both processes used
            # one session, both would hold its locks.
            if self._pid != os.getpid():
                of_parent = self._helper
                _inherited.append(of_parent)
                self._helper = self._make()
                self._helper._known = of_parent._known  # noqa: SLF001 - the same helper
                self._loop = None
                self._calls = set()
                self._pid = os.getpid()
            self._loop = self._loop or BackgroundLoop()
            return self._loop

    def _run(self, start: Callable[[HelperT], Awaitable[ResultT]]) -> ResultT:
        """Run a method of the async helper that calls no code of the user."""

        async def run() -> ResultT:
            self._track(asyncio.current_task())
            return await start(self._helper)

        warn_if_loop_runs()
        try:
            return self._started().run(run())
        except concurrent.futures.CancelledError:
            # `close` has cancelled the task. Blocking code does not expect a cancellation.
            raise StubClosed(_CLOSED) from None

    def _track(self, task: asyncio.Task[Any] | None) -> None:
        assert task is not None
        self._calls.add(task)
        task.add_done_callback(self._calls.discard)

    def _call_back(
        self,
        start: Callable[[HelperT, HandOver], Coroutine[Any, Any, object]],
        function: Callable[[Any], ResultT],
        threads: int = 1,
        *,
        is_attempt: bool = False,
    ) -> ResultT:
        """Run `start` with an async form of `function`, which runs here or on `threads`."""
        advice = f"{type(self).__name__} cannot await a function: use Async{type(self).__name__}"
        if inspect.iscoroutinefunction(function):
            raise UsageError(advice)

        def answer(request: _Request) -> None:
            with call.answering(request), _around_handler(request, is_attempt=is_attempt):
                request.result = function(request.value)
                refuse_generator(request.result)
                if inspect.iscoroutine(request.result):
                    # The work was not done, so it must not count as a success.
                    request.result.close()
                    raise UsageError(advice)

        def answer_on_pool(request: _Request) -> None:
            if request.claim.acquire(blocking=False):
                answer(request)

        # The pool starts its threads on first use. It is closed last, after the call has ended.
        pool = ThreadPool(threads, "liferaft-handler")
        try:
            with self._call(start, is_attempt=is_attempt) as call:
                for request in call.requests():
                    if threads == 1:
                        answer(request)
                    else:
                        work = functools.partial(answer_on_pool, request)
                        pool.submit(with_decimal_context(work))
                # `start` returns the result of `function`, unless its caller ignores that.
                return cast("ResultT", call.result())
        finally:
            pool.close()
            pool.join()

    @contextmanager
    def _enter(
        self,
        make: Callable[[HelperT], AbstractAsyncContextManager[ValueT]],
        *,
        is_attempt: bool = False,
    ) -> Iterator[ValueT]:
        """Hold an async context manager while the block runs on this thread."""

        async def hold(helper: HelperT, hand_over: HandOver) -> None:
            async with make(helper) as value:
                await hand_over(value)

        with self._call(hold, is_attempt=is_attempt) as call:
            for request in call.requests():
                with call.answering(request), _around_handler(request, is_attempt=is_attempt):
                    yield request.value
            call.result()

    @never_cut_short
    def _iterate(self, make: Callable[[HelperT], AsyncIterator[ValueT]]) -> Iterator[ValueT]:
        # After a fork, this replaces `self._helper`, so it must come first.
        self._started()
        values = make(self._helper)
        while True:
            try:
                yield self._run(lambda _: anext(values))
            except StopAsyncIteration:
                return

    @never_cut_short
    def _iterate_pages(
        self, make: Callable[[HelperT], AsyncIterator[Iterable[ValueT]]]
    ) -> Iterator[ValueT]:
        """Yield the values of each page. A switch of threads costs more than dozens of values."""
        for page in self._iterate(make):
            for value in page:
                yield value
                if self._is_closed:
                    raise StubClosed(_CLOSED)

    @contextmanager
    def _call(
        self,
        start: Callable[[HelperT, HandOver], Coroutine[Any, Any, ResultT]],
        *,
        is_attempt: bool,
    ) -> Iterator["_Call[ResultT]"]:
        """Start `start` as a `_Call`, and wait for its end when the block is left."""
        # Each call is a new task, so a reentrant lock must recognize its owner by the thread.
        thread = this_thread.identity

        begun: list[_Call[ResultT]] = []

        async def begin() -> _Call[ResultT]:
            calling_thread.set(thread)
            call = _Call(loop, functools.partial(start, self._helper), is_attempt=is_attempt)
            self._track(call.task)
            begun.append(call)
            return call

        self._started()
        # The call needs the loop until it has ended, even if another thread closes the helper.
        with closing(BackgroundLoop()) as loop:
            try:
                yield loop.run(begin())
            except BaseException as error:
                if not begun and ends_worker(error):
                    loop.run(asyncio.sleep(0))  # `begin` may still be about to run.
                raise
            finally:
                for call in begun:
                    call.finish()


def _around_handler(request: "_Request", *, is_attempt: bool) -> AbstractContextManager[None]:
    # Other blocks, such as that of a lock, are a part of their caller's request.
    return _as_handler(request.value) if is_attempt else nullcontext()


@contextmanager
def as_attempt(attempt: object) -> Iterator[None]:
    """Add an attempt to `current_attempts` during a block."""
    current_attempts.set((*current_attempts.get(), attempt))
    try:
        yield
    finally:
        # Blocks may end in any order, and in another context.
        current_attempts.set(tuple(each for each in current_attempts.get() if each is not attempt))


@contextmanager
def _as_handler(attempt: object) -> Iterator[None]:
    before = is_in_handler.get()
    is_in_handler.set(True)
    try:
        with like_a_request(), as_attempt(attempt):
            yield
    finally:
        is_in_handler.set(before)  # `reset` would fail for a block that ends on another thread.


_inherited: Final[list[object]] = []
"""The helpers of the parent process. Collecting one would run the cleanup of its tasks here."""


class _Request:
    """One run of the user's code: its argument, and its result or exception."""

    def __init__(self, value: object) -> None:
        self.value: Any = value
        self.result: object = None
        self.error: Exception | None = None
        self.has_outcome = False
        """False if the code was interrupted, or has never begun."""
        self.is_answered = asyncio.Event()
        self.claim = threading.Lock()
        """Decides whether a thread of the pool answers, or the loop after an interrupt."""


class _Call(Generic[ResultT]):
    """A task on the loop that asks the calling thread to run the user's code."""

    def __init__(
        self,
        loop: BackgroundLoop,
        start: Callable[[HandOver], Coroutine[Any, Any, ResultT]],
        *,
        is_attempt: bool,
    ) -> None:
        self._loop = loop
        self._is_attempt = is_attempt
        self._pid = os.getpid()
        self._requests: queue.SimpleQueue[_Request | None] = queue.SimpleQueue()
        self._interrupt: BaseException | None = None
        self._unanswered: list[_Request] = []
        self._is_abandoned = False
        self.task = asyncio.create_task(start(self._hand_over))
        self.task.add_done_callback(lambda _: self._requests.put(None))

    def requests(self) -> Iterator[_Request]:
        """Yield the requests until the task has ended."""
        while True:
            try:
                # Python handles a signal that comes just before the wait only after the wait.
                request = self._requests.get(timeout=_SIGNAL_DELAY)
            except queue.Empty:
                continue
            if request is None:
                return
            yield request

    @contextmanager
    def answering(self, request: _Request) -> Iterator[None]:
        """Answer the request when the block ends. `result` raises the block's exception."""
        try:
            yield
        except BaseException as error:
            if self._is_forked:
                raise
            if isinstance(error, Exception) or (self._is_attempt and not is_interruption(error)):
                request.error = as_failure(error)
                request.has_outcome = True
            if not request.has_outcome or ends_worker(error):
                # The exception would stop the event loop if the task raised it. So cancel the
                # task, which gives back its grant, and let `result` raise the exception.
                self._interrupt = error
                if not self.task.done():
                    self._loop.run(self._cancel())
        else:
            request.has_outcome = True
        finally:
            if not self._is_forked:
                self._answer(request)
        if self._is_forked:
            if isinstance(request.value, Grant):
                request.value.check()
            raise UsageError("a forked child cannot continue its parent's work: exit it")

    @property
    def _is_forked(self) -> bool:
        """Whether this is a child that the user's code has forked. The task is the parent's."""
        return self._pid != os.getpid()

    def result(self) -> ResultT:
        """Return the result of the ended task, or raise its exception."""
        if self._interrupt is not None:
            raise self._interrupt
        if self.task.cancelled():
            raise StubClosed(_CLOSED)
        error = self.task.exception()
        if isinstance(error, HandlerExited) and error.__cause__ is not None:
            raise error.__cause__  # `sys.exit` in a `with` block
        return self.task.result()

    def _answer(self, request: _Request) -> None:
        if not self.task.done():
            self.task.get_loop().call_soon_threadsafe(request.is_answered.set)

    def finish(self) -> None:
        """Cancel the task if this thread was interrupted, and wait for its cleanup."""
        if not (self.task.done() or self._is_forked):
            self._loop.run(self._abandon())

    async def _abandon(self) -> None:
        self.task.cancel()
        self._is_abandoned = True
        # `_hand_over` waits for an answer even when it is cancelled, so each request needs one.
        # The thread may have been interrupted just after it took one from the queue.
        for request in self._unanswered:
            if request.claim.acquire(blocking=False):
                request.is_answered.set()
        await asyncio.wait([self.task])

    async def _cancel(self) -> None:
        self.task.cancel()

    async def _hand_over(self, value: object) -> object:
        request = _Request(value)
        cancellation = None
        if self._is_abandoned:
            request.is_answered.set()
        self._unanswered.append(request)
        self._requests.put(request)
        # Keep waiting after a cancellation. The cleanup releases the grant, and must not do that
        # while the thread still works under it.
        while not request.is_answered.is_set():
            try:
                await request.is_answered.wait()
            except asyncio.CancelledError as error:
                cancellation = cancellation or error  # `guarded_by` needs the first reason.
                if isinstance(value, Grant):
                    lose(value)
        self._unanswered.remove(request)
        if not request.has_outcome:
            # The thread has cancelled the call, but that may not have reached this task yet.
            raise cancellation or await asyncio.Future[BaseException]()
        if cancellation is not None and not self._is_attempt:
            # The cancellation must win, or a leader that is being stopped would stand again.
            if request.error is not None and not isinstance(request.error, Lost):
                log.error(
                    "an exception occurred while the work was stopped", exc_info=request.error
                )
            raise cancellation
        if request.error is not None:
            raise request.error
        return request.result


def blocking(
    method: Callable[Concatenate[HelperT, Params], Awaitable[ResultT]],
) -> Callable[Concatenate[Blocking[HelperT], Params], ResultT]:
    """Return the blocking form of an async method."""

    @functools.wraps(method)
    def call(self: Blocking[HelperT], /, *args: Params.args, **kwargs: Params.kwargs) -> ResultT:
        return self._run(lambda helper: method(helper, *args, **kwargs))

    return call


def blocking_context(
    method: Callable[Concatenate[HelperT, Params], AbstractAsyncContextManager[ValueT]],
) -> Callable[Concatenate[Blocking[HelperT], Params], AbstractContextManager[ValueT, None]]:
    """Return the form for `with` of a method for `async with`."""

    @functools.wraps(method)
    def call(
        self: Blocking[HelperT], /, *args: Params.args, **kwargs: Params.kwargs
    ) -> AbstractContextManager[ValueT, Any]:
        return self._enter(lambda helper: method(helper, *args, **kwargs))

    return call


def blocking_iterator(
    method: Callable[Concatenate[HelperT, Params], AsyncIterator[ValueT]],
) -> Callable[Concatenate[Blocking[HelperT], Params], Iterator[ValueT]]:
    """Return the form for `for` of a method for `async for`."""

    @functools.wraps(method)
    def call(
        self: Blocking[HelperT], /, *args: Params.args, **kwargs: Params.kwargs
    ) -> Iterator[ValueT]:
        return self._iterate(lambda helper: method(helper, *args, **kwargs))

    return call
