"""Makes calls over a connection: the asyncio driver of `OutgoingCalls`.

`CallDriver` reports events to `OutgoingCalls`, sends the resulting frames, and wakes the waiting
tasks and threads. A driver is used on one event loop only. Derived classes make the connection:
`client.connection.ClientConnection` connects to a server, and `callbacks.CallbackConnection` uses
the connection that a client opened.

`ConnectionReferences` and `ReferenceConnection` handle calls to objects that the other end passed
by reference.
"""

import asyncio
import contextlib
import threading
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

import msgspec

from liferaft.errors import (
    DeadlineExceeded,
    InvalidArgument,
    LiferaftError,
    NoSuchObject,
    Overloaded,
    ProtocolError,
    Refused,
    StubClosed,
)
from liferaft.rpc.context import call_chain
from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.protocol.outgoing import OutgoingCalls, PendingCall, unsent_error
from liferaft.rpc.runtime.bridge import LoopRunner
from liferaft.rpc.runtime.interception import Connection, InterceptedConnection, Interceptor
from liferaft.rpc.runtime.references import RELEASE, RELEASE_OBJECT, ReferenceTable
from liferaft.rpc.runtime.streams import StreamedCall
from liferaft.rpc.runtime.stub import reference_stub
from liferaft.rpc.schema.interface import Interface, MethodSignature
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.rpc.wire.codec import decode_failure, error_by_name, mark_as_call_error


class ReferenceConnection:
    """Calls an object that the other end passed by reference, over the same connection.

    Implements `liferaft.rpc.runtime.interception.Connection` for the stub of the reference.
    """

    def __init__(
        self, driver: "CallDriver", object_name: str, number: int, interface: Interface, epoch: int
    ) -> None:
        self.interface = interface
        self.timeout = driver.timeout
        self._driver = driver
        self._object = object_name
        self._number = number
        self._epoch = epoch
        self._is_released = False

    @property
    def address_text(self) -> str:
        """The name of the referenced object."""
        return f"{self._object} of {self._driver.interface.name}"

    @property
    def is_closed(self) -> bool:
        """Whether the reference was released or its connection closed."""
        return self._is_released or self._driver.is_closed

    @property
    def is_in_use(self) -> bool:
        """See `CallDriver`."""
        return self._driver.is_in_use

    @property
    def takes_values(self) -> bool:
        """See `CallDriver`."""
        return False

    def open(self) -> None:
        """Do nothing: the connection is already open."""

    async def wait_bound(self) -> None:
        """Return at once: each call waits for the connection itself."""

    async def call(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """See `CallDriver`; raises `NoSuchObject` if the reference is no longer valid."""
        self._check(method)
        return await self._driver.call(
            method, arguments, time_left=time_left, metadata=metadata, object=self._object
        )

    async def call_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """See `CallDriver`."""
        self._check(method)
        return await self._driver.call_streaming(
            method, arguments, time_left=time_left, metadata=metadata, object=self._object
        )

    def start_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None,
        metadata: Mapping[str, str] | None = None,
    ) -> StreamedCall:
        """See `CallDriver`."""
        self._check(method)
        return self._driver.start_streaming(
            method, arguments, time_left=time_left, metadata=metadata, object=self._object
        )

    def notify(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        """See `CallDriver`."""
        self._check(method)
        self._driver.notify(method, arguments, metadata=metadata, object=self._object)

    def close(self) -> None:
        """Release the reference."""
        if not self._is_released:
            self._is_released = True
            if self._epoch == self._driver.epoch:
                self._driver.references.release_number(self._number)

    async def aclose(self) -> None:
        """Release the reference."""
        self.close()

    def _check(self, method: MethodSignature) -> None:
        where = f"{self.interface.name}.{method.name}"
        if self._is_released:
            raise StubClosed(f"{where}: the reference was closed; nothing was executed")
        if self._epoch != self._driver.epoch:
            text = f"{where}: the peer that the reference came from has forgotten it"
            raise mark_as_call_error(NoSuchObject(text))


class ConnectionReferences:
    """The references of one connection, created when the first reference is passed.

    `ReferenceTable` counts references but knows nothing about calls. This class uses the outcome of
    each call to find references that were never delivered. It also tells the other end which
    references this end has released. Calls to referenced objects go through the `interceptors`.
    """

    def __init__(
        self,
        driver: "CallDriver",
        calls: OutgoingCalls[Any],
        loop: asyncio.AbstractEventLoop,
        *,
        flush: Callable[[], None],
        interceptors: Sequence[Interceptor],
        first_number: int,
    ) -> None:
        self.table = ReferenceTable(
            make_stub=self._make_stub, on_release=self._release_soon, first_number=first_number
        )
        self._driver = driver
        self._calls = calls
        self._loop = loop
        self._runner = LoopRunner(loop)
        self._flush = flush
        self._interceptors = interceptors
        self._is_release_due = False

    def settle(self, call: PendingCall[Any], outcome: object) -> None:
        """Release the references that a finished call would otherwise leak.

        These are the references in arguments that were never delivered, or in the result of a
        cancelled call.
        """
        if isinstance(outcome, wire.Failure):
            is_lost = outcome.kind == "liferaft" and isinstance(
                error_by_name(outcome.type_name, ""), Refused | InvalidArgument
            )
        else:
            is_lost = not isinstance(outcome, wire.Reply) and not call.sent_count
        if is_lost:
            self.take_back(call.exported or [])
        elif call.waiter.done() and isinstance(outcome, wire.Reply):
            # The call was cancelled. Decoding the result releases the references in it.
            self._driver.read(call.method, outcome)

    def take_back(self, exported: list[int]) -> None:
        """Decrement the counts of references that never reached the peer."""
        if exported:
            self.table.take_back(exported)

    def clear(self) -> None:
        """Clear the table, because the other end has forgotten all references.

        References in the arguments of unsent calls stay in the table.
        """
        unsent = self._calls.session.pending.values()
        self.table.clear([number for call in unsent for number in call.exported or ()])

    def _make_stub(self, number: int, interface: Interface) -> Any:
        name = f"{self._calls.object_name}#{number}"
        reference: Connection = ReferenceConnection(
            self._driver, name, number, interface, self._calls.epoch
        )
        if self._interceptors:
            reference = InterceptedConnection(reference, self._interceptors)
        return reference_stub(reference, self._runner)

    def _release_soon(self) -> None:
        """Report released references at the end of this loop iteration; called from any thread."""
        if not self._is_release_due and not self._loop.is_closed():
            self._is_release_due = True
            self._loop.call_soon_threadsafe(self._release)

    def _release(self) -> None:
        dropped = [] if self._driver.is_closed else self.table.take_released()
        if not dropped:
            self._is_release_due = False
            return
        waiter: asyncio.Future[object] = self._loop.create_future()
        self._calls.call(
            RELEASE,
            (dropped,),
            now=self._loop.time(),
            deadline=None,
            waiter=waiter,
            object_name=f"{self._calls.object_name}{RELEASE_OBJECT}",
        )
        # Only one release call runs at a time. References that are released meanwhile are reported
        # in the next call.
        waiter.add_done_callback(lambda _: self._release())
        self._flush()


Waiter = Any
"""A future, or another object with `done` and `set_result`."""

UNANSWERED_MAX: Final = 16_384
"""Maximum number of unanswered calls on one connection, including the queued calls."""

SENT_TO_CLUSTER_MAX: Final = 2_048
"""Async calls to a cluster wait in a `CallQueue` while this many calls are unacknowledged.

A cluster stores 4,096 unacknowledged replies per client, and only later calls acknowledge them. So
it would refuse the rest of a larger burst. Calls to a plain server are queued only until the
handshake, because a running method may wait for a later call.
"""


class CallQueue:
    """Tasks that wait, in order of arrival, until a connection has room for their calls."""

    def __init__(self, calls: OutgoingCalls[Waiter]) -> None:
        self.count = 0
        """The number of tasks in `wait`, including those that were woken and have not run yet."""
        self._calls = calls
        self._sleeping: OrderedDict[asyncio.Future[None], None] = OrderedDict()

    async def wait(self) -> None:
        """Return when this task may send one call. It must do so before it awaits anything."""
        loop = asyncio.get_running_loop()
        woken = loop.create_future()
        self._sleeping[woken] = None
        self.count += 1
        try:
            await woken
        finally:
            self._sleeping.pop(woken, None)
            self.count -= 1
            # If this task fails before it sends its call, the next task must get the room.
            loop.call_soon(self.wake)

    def wake(self) -> None:
        """Wake as many tasks as there is room for."""
        room = self.count
        if self._calls.may_be_durable:
            room = SENT_TO_CLUSTER_MAX - self._calls.session.count_unacknowledged()
        while self._sleeping and self.count - len(self._sleeping) < room:
            woken, _ = self._sleeping.popitem(last=False)
            if not woken.cancelled():
                woken.set_result(None)


class ThreadWaiter:
    """A minimal future on which a thread waits for the outcome of its call."""

    __slots__ = ("_is_done", "_lock", "_outcome", "call", "driver")

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()
        self._is_done = False
        self._outcome: Any = None
        self.call: PendingCall[Any] | None = None
        self.driver: CallDriver | None = None

    def done(self) -> bool:
        """Return whether there is an outcome."""
        return self._is_done

    def set_result(self, outcome: Any) -> None:
        """Wake the thread; called once, on the event loop."""
        self._is_done = True
        self._outcome = outcome
        self._lock.release()

    def wait(self) -> Any:
        """Wait for the outcome and return it."""
        with self._lock:
            return self._outcome


class Successor(Connection, Protocol):
    """The connection that takes new calls while the previous server is shutting down."""

    def start_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None,
        metadata: Mapping[str, str] | None = None,
    ) -> StreamedCall:
        """See `CallDriver`."""

    def begin(
        self,
        waiter: ThreadWaiter,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        time_left: float | None,
    ) -> None:
        """See `CallDriver`."""


class CallDriver:
    """Makes calls to one object and to objects that it refers to, over one connection at a time.

    Client and server each have a subclass that provides the connection. The subclass sets `_loop`
    and `_send`, reports events to `_calls`, and then calls `_flush`.
    """

    def __init__(
        self,
        calls: OutgoingCalls[Waiter],
        *,
        interface: Interface,
        timeout: float | None,
        interceptors: Sequence[Interceptor] = (),
        on_state_change: Callable[[], None] | None = None,
    ) -> None:
        """Create the driver. `interceptors` apply to the calls of referenced objects.

        `on_state_change` is called when the handshake has completed or the connection must be
        closed.
        """
        self._on_state_change = on_state_change
        self.interface = interface
        self._interceptors = interceptors
        self.timeout = timeout
        self._calls = calls
        self._loop: asyncio.AbstractEventLoop
        self._send: Callable[[CallFrame], None] | None = None
        self._is_closed = False
        self._why_closed = "is closed"
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at: float | None = None
        self._references: ConnectionReferences | None = None
        self._first_reference = 1
        self._queue = CallQueue(calls)
        # The connection that takes new calls once the current server announces that it is stopping.
        # Subclasses set this attribute.
        self._successor: Successor | None = None

    @property
    def is_in_use(self) -> bool:
        """Whether a call is running, or either end holds a reference to an object of its peer."""
        references = self._references
        has_references = references is not None and not references.table.is_empty
        return not self._is_closed and (has_references or self.pending_count > 0)

    @property
    def takes_values(self) -> bool:
        """False: this connection accepts arguments both as values and already encoded."""
        return False

    @property
    def unanswered(self) -> list[PendingCall[Waiter]]:
        """The calls without an answer, waiting queries included."""
        return [*self._calls.session.pending.values(), *self._calls.waiting.calls.values()]

    @property
    def pending_count(self) -> int:
        """The number of unanswered calls."""
        return len(self._calls.session.pending) + len(self._calls.waiting.calls) + self._queue.count

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._is_closed

    @property
    def epoch(self) -> int:
        """A counter that increases each time the other end forgets all references."""
        return self._calls.epoch

    async def call(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
        object: str | None = None,  # noqa: A002 - the name on the wire
    ) -> Any:
        """Make a call and return its result, or raise its exception.

        `arguments` has a value for each parameter in order (`MethodSignature.flatten`), or is the
        encoded tuple. `time_left`, in seconds, replaces the ambient deadline of this task. `object`
        is the name of a referenced object, if the call does not go to the connection's main object.

        At the deadline, a call that was sent raises `DeadlineExceeded`. A call that was never sent
        raises `Unreachable`, or the error that prevented sending. The call can also raise
        `OutcomeUnknown` and `StubClosed`. If the task is cancelled, the server cancels the call
        too.
        """
        calls = self._calls
        loop = self._loop
        if time_left is None and (time_left := ambient.time_left()) is None:
            time_left = self.timeout
        if calls.may_be_durable and (
            self._queue.count or calls.session.count_unacknowledged() >= SENT_TO_CLUSTER_MAX
        ):
            time_left = await self._wait_in_queue(method, time_left)
        # The conditions of `_check_callable` are repeated inline to save a function call per RPC.
        is_full = len(calls.session.pending) >= UNANSWERED_MAX
        is_moved = self._successor is not None or self._is_closed
        if is_moved or is_full or (time_left is not None and time_left <= 0):
            if self._successor is not None and object is None:
                return await self._successor.call(
                    method, arguments, time_left=time_left, metadata=metadata
                )
            self._check_callable(method, time_left)
        exported: list[int] | None = None
        chain = call_chain.current.get()
        if method.has_references:
            assert isinstance(arguments, tuple), "they are encoded here, with their references"
            # `values` keeps the stubs in the arguments alive until the reply arrives.
            # `ReferenceTable.result_out` explains why.
            values = arguments
            arguments, exported = self.references.arguments_out(method, values)
            chain += (call_chain.new_id(),) if exported else ()
        now = loop.time()
        waiter: Waiter = loop.create_future()
        try:
            call = calls.call(
                method,
                arguments,
                now=now,
                deadline=None if time_left is None else now + time_left,
                waiter=waiter,
                metadata=self._metadata(metadata, chain) if metadata or chain else None,
                object_name=object,
                exported=exported,
            )
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            self._take_back(exported)
            raise self._unfit(method, arguments, error) from error
        if exported:
            self.references.add_context(exported, chain[-1])
        self._flush()
        try:
            outcome = await waiter
        except asyncio.CancelledError:
            calls.cancel(call)
            self._flush()
            raise
        finally:
            if exported:
                self.references.remove_context(exported, chain[-1])
        if type(outcome) is wire.Reply:
            if method.has_references:
                return self.read(method, outcome)
            return read_result(self.interface.name, method, outcome)
        raise decode_failure(outcome, method.declared) if type(outcome) is wire.Failure else outcome

    async def _wait_in_queue(
        self, method: MethodSignature, time_left: float | None
    ) -> float | None:
        """Wait until a call to a cluster may be sent, and return the seconds that it has left."""
        self._check_callable(method, time_left)
        if time_left is None:
            await self._queue.wait()
            return None
        deadline = self._loop.time() + time_left
        # Keep half of the time for the cluster. Otherwise, under lasting overload, each call would
        # be sent just before its deadline, and would end with an unknown outcome.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(time_left / 2):
                await self._queue.wait()
            # The process may have been paused after this task was woken.
            if (remaining := deadline - self._loop.time()) > 0:
                return remaining
        if not self._calls.state.is_bound:
            raise unsent_error(self._calls.failure)
        text = (
            f"{method.name} was not sent: it waited behind other calls of this stub for half of its"
            " timeout. Make fewer calls at once, or use a longer timeout"
        )
        raise mark_as_call_error(Overloaded(text))

    def call_from_thread(
        self,
        method: MethodSignature,
        arguments: msgspec.Raw | tuple[Any, ...],
        *,
        time_left: float | None,
        call_soon: Callable[..., None],
    ) -> Any:
        """Make a call from a thread and return its result, without creating a task.

        `call_soon` schedules a function on the event loop, or raises. The calling thread decodes
        the result. Do not use this for methods with streams or references, or from the event loop's
        own thread.
        """
        waiter = ThreadWaiter()
        call_soon(self.begin, waiter, method, arguments, time_left)
        try:
            outcome = waiter.wait()
        except BaseException:  # interrupted while waiting, so the result is not needed
            call_soon(self._give_up, waiter)
            raise
        if type(outcome) is wire.Reply:
            return read_result(self.interface.name, method, outcome)
        raise decode_failure(outcome, method.declared) if type(outcome) is wire.Failure else outcome

    def begin(
        self,
        waiter: ThreadWaiter,
        method: MethodSignature,
        arguments: msgspec.Raw | tuple[Any, ...],
        time_left: float | None,
    ) -> None:
        """Start a call for a waiting thread. Errors are passed to the thread as its outcome."""
        if self._successor is not None:
            self._successor.begin(waiter, method, arguments, time_left)
            return
        now = self._loop.time()
        waiter.driver = self
        try:
            self._check_callable(method, time_left)
            waiter.call = self._calls.call(
                method,
                arguments,
                now=now,
                deadline=None if time_left is None else now + time_left,
                waiter=waiter,
                # This is the calling thread's chain, because the loop runs `begin` in a copy of
                # that thread's context.
                metadata=self._metadata(None, call_chain.current.get()),
            )
        except LiferaftError as error:
            waiter.set_result(error)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            waiter.set_result(
                error
                if isinstance(arguments, msgspec.Raw)
                else method.arguments.error(arguments, error)
            )
        else:
            self._flush()

    def _give_up(self, waiter: ThreadWaiter) -> None:
        driver = waiter.driver
        if driver is not None and waiter.call is not None and not waiter.done():
            driver._calls.cancel(waiter.call)  # noqa: SLF001 - an instance of this class
            driver._flush()  # noqa: SLF001

    def start_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None,
        metadata: Mapping[str, str] | None = None,
        object: str | None = None,  # noqa: A002 - as in call
    ) -> StreamedCall:
        """Start a call with streams; parameters and exceptions are those of `call`.

        The call stays open while its streams are running. If `time_left` is None, the call has no
        deadline. With or without a deadline, the call fails if nothing is received from the server
        for `timeout` seconds.
        """
        if self._successor is not None and object is None:
            return self._successor.start_streaming(
                method, arguments, time_left=time_left, metadata=metadata
            )
        if self._is_closed:
            raise StubClosed(f"{self.interface.name}.{method.name}: the stub {self._why_closed}")
        calls, now = self._calls, self._loop.time()
        begun: list[PendingCall[Waiter]] = []

        def flush() -> None:
            calls.send_streams(begun[0], self._loop.time())
            self._flush()

        def cancel() -> None:
            calls.cancel(begun[0])
            self._flush()

        streamed = StreamedCall(method, flush=flush, cancel=cancel)
        rest = streamed.write(arguments)
        try:
            call = calls.call(
                method,
                rest,
                now=now,
                deadline=None if time_left is None else now + time_left,
                waiter=streamed.outcome,
                streams=streamed.streams,
                silence_max=self.timeout,
                metadata=self._metadata(metadata, call_chain.current.get()),
                object_name=object,
            )
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            streamed.outcome.cancel()
            raise self._unfit(method, rest, error) from error
        begun.append(call)
        call.on_progress = streamed.progress.wake
        self._flush()
        return streamed

    async def call_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
        object: str | None = None,  # noqa: A002 - as in call
    ) -> Any:
        """Make a call with streams as arguments and return its result, as `call` does."""
        if time_left is None:
            time_left = ambient.time_left()
        streamed = self.start_streaming(
            method, arguments, time_left=time_left, metadata=metadata, object=object
        )
        outcome = await streamed.result()
        if type(outcome) is wire.Reply:
            return read_result(self.interface.name, method, outcome)
        raise decode_failure(outcome, method.declared) if type(outcome) is wire.Failure else outcome

    def notify(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        metadata: Mapping[str, str] | None = None,
        object: str | None = None,  # noqa: A002 - as in call
    ) -> None:
        """Send a one-way call. Without a connection it is lost."""
        if self._successor is not None and object is None:
            self._successor.notify(method, arguments, metadata=metadata)
            return
        if self._is_closed:
            raise StubClosed(f"{self.interface.name}.{method.name}: the stub {self._why_closed}")
        # The receiver uses the call chain to choose the `contextvars` context in which the callback
        # runs.
        if object is not None:
            metadata = self._metadata(metadata, call_chain.current.get())
        try:
            self._calls.notify(
                method, arguments, dict(metadata) if metadata else None, object_name=object
            )
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise self._unfit(method, arguments, error) from error
        self._flush()

    # Handling of the frames, answers and timers that `OutgoingCalls` produces.

    def _flush(self) -> None:
        calls = self._calls
        outgoing = calls.outgoing
        if outgoing:
            send = self._send
            if send is not None:
                for frame in outgoing:
                    send(frame)
            outgoing.clear()
        if calls.progressed:
            self._report_progress()
        if calls.answers:
            self._deliver_answers()
        if self._queue.count:
            self._queue.wake()
        if calls.has_lost_references:
            calls.has_lost_references = False
            self._clear_references()
        if calls.has_state_changed and self._on_state_change is not None:
            calls.has_state_changed = False
            self._on_state_change()
        due = calls.due
        if due is not None and (self._timer_at is None or due < self._timer_at):
            self._arm(due)

    def _deliver_answers(self) -> None:
        answers = self._calls.answers
        for call, outcome in answers:
            if call.exported is not None:
                self._connection_references().settle(call, outcome)
            if not call.waiter.done():
                call.waiter.set_result(outcome)
        answers.clear()

    def _report_progress(self) -> None:
        progressed, self._calls.progressed = self._calls.progressed, []
        for call in progressed:
            if call.on_progress is not None:
                call.on_progress()

    # References.

    @property
    def references(self) -> ReferenceTable:
        """The references between the two ends; created at the first use."""
        return self._connection_references().table

    def _connection_references(self) -> ConnectionReferences:
        if self._references is None:
            self._references = ConnectionReferences(
                self,
                self._calls,
                self._loop,
                flush=self._flush,
                interceptors=self._interceptors,
                first_number=self._first_reference,
            )
        return self._references

    def _take_back(self, exported: list[int] | None) -> None:
        if exported is not None:
            self._connection_references().take_back(exported)

    def _clear_references(self) -> None:
        """Clear the references, because the other end has forgotten them."""
        if self._references is not None:
            self._references.clear()

    def read(self, method: MethodSignature, reply: wire.Reply) -> Any:
        """Decode the result of a call, with stubs for references."""
        result = read_result(self.interface.name, method, reply)
        return self.references.result_in(method, result) if method.has_references else result

    def _arm(self, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._is_closed:
            self._timer_at = due
            self._timer = self._loop.call_at(due, self._time_passed)

    def _time_passed(self) -> None:
        self._timer = self._timer_at = None
        self._calls.time_passed(self._loop.time())
        self._flush()

    # Helpers.

    def _metadata(
        self, metadata: Mapping[str, str] | None, chain: call_chain.Chain
    ) -> dict[str, str] | None:
        # Do not send the call chain to a replicated object. Such an object makes no nested calls,
        # so the chain would only enlarge its log.
        if chain and not self._calls.is_durable:
            return call_chain.added_to(metadata, chain)
        return dict(metadata) if metadata else None

    def _check_callable(self, method: MethodSignature, time_left: float | None) -> None:
        if self._is_closed:
            raise StubClosed(f"{self.interface.name}.{method.name}: the stub {self._why_closed}")
        if len(self._calls.session.pending) + self._queue.count >= UNANSWERED_MAX:
            text = f"{UNANSWERED_MAX} calls of this stub are unanswered; this one was not sent"
            raise mark_as_call_error(Overloaded(text))
        if time_left is not None and time_left <= 0:
            raise DeadlineExceeded(f"{method.name}: the deadline had passed before the call")

    def _time_left(self) -> float | None:
        left = ambient.time_left()
        return self.timeout if left is None else left

    def _check_open(self) -> None:
        if self._is_closed:
            raise StubClosed(f"the {self.interface.name} stub {self._why_closed}")

    def _unfit(
        self, method: MethodSignature, arguments: tuple[Any, ...] | msgspec.Raw, error: Exception
    ) -> InvalidArgument:
        if isinstance(arguments, msgspec.Raw) or isinstance(error, LiferaftError):
            raise error
        return method.arguments.error(arguments, error)


def read_result(interface: str, method: MethodSignature, reply: wire.Reply) -> Any:
    """Decode a result; raises `ProtocolError` if it does not have the declared type."""
    try:
        return method.decode_result(reply.result)
    except Exception as error:  # the constructor of a user's class may raise anything
        text = f"{interface}.{method.name}: the result does not fit: {error}"
        raise ProtocolError(text) from error
