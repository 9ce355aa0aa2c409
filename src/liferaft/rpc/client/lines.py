"""The lines of a stub: additional connections to its server, each for one plain call at a time.

Passing a call to an event loop and its reply back costs more than the rest of a small call, at each
end. So a stub that makes quick calls adds lines to its *main connection*, in four pools:

    pool          the client's end            the server's end
    `_threads`    the calling thread          the object's thread
    `_loop`       the calling thread          the event loop, for `async def` methods and queries
    `_commands`   the calling thread          the event loop of a leader; see `command_calls`
    `_tasks`      the event loop, for tasks   the object's thread

`Lines` opens and closes them, and keeps a call on a line from overtaking an earlier frame on the
main connection. All lines end with that connection.
"""

import asyncio
import contextvars
import logging
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any, Final, Generic, TypeVar

import msgspec

from liferaft.errors import ConnectionLost, LiferaftError, ProtocolError
from liferaft.rpc.client.command_calls import Loan
from liferaft.rpc.client.line_calls import PATIENCE, Line
from liferaft.rpc.client.task_calls import TaskLine
from liferaft.rpc.client.thread_calls import ThreadCall, ThreadLine
from liferaft.rpc.protocol.effects import Outcome
from liferaft.rpc.protocol.outgoing import OutgoingCalls
from liferaft.rpc.protocol.session import PendingCall
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.runtime.driver import CallDriver
from liferaft.rpc.runtime.threads import call_on_loop
from liferaft.rpc.transport import descriptors
from liferaft.rpc.transport.base import FRAME_BYTES_MAX, Transport
from liferaft.rpc.transport.stream import StreamTransport
from liferaft.rpc.transport.tls_stream import HANDSHAKE_TIMEOUT
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import may_have_large
from liferaft.rpc.wire.codec import decode_frame, encode
from liferaft.system.tasks import log_failure

logger = logging.getLogger("liferaft.rpc")

LineT = TypeVar("LineT")

THREAD_LINES_MAX: Final = 8
"""The lines of each pool for threads. Further threads use the main connection."""

OPEN_AFTER: Final = 4
"""A line is opened when this many calls have found none, so a stub for one call opens none."""

ALONE_AFTER: Final = 3
"""Tasks and commands use their line after this many calls in a row that have overlapped with no
other. Calls that overlap are cheaper on the main connection, where they share reads and writes."""

TIME_LEFT_MIN: Final = 2 * PATIENCE
"""A call with less time uses the main connection, which learns why a call waits."""

IDLE_MAX: Final = 20.0
"""A line is closed if it had no reply during one interval of this many seconds."""

PAUSE_AFTER_BREAK: Final = 1.0
PAUSE_AFTER_REFUSAL: Final = 600.0
"""Seconds without a new line after one has broken, or could not be opened."""

_CLAIM_BYTES_MAX: Final = 4 * wire.NAME_CHARACTERS_MAX + 128
"""A hand-over adds the names of the object and of the line to a frame."""


class _Pool(msgspec.Struct, Generic[LineT], eq=False):
    """The lines for one kind of call. `misses` counts the calls that have found no free one."""

    size: int
    lines: tuple[LineT, ...] = ()
    misses: int = 0


class Lines:
    """The lines of one main connection; implements `driver.LinePool`.

    `connect` makes a further connection to the same server.
    """

    def __init__(
        self,
        driver: CallDriver,
        calls: OutgoingCalls[Any],
        connect: Callable[[], Awaitable[Transport]],
    ) -> None:
        self._opening: asyncio.Task[None] | None = None
        self.interrupted: Final[set[ThreadCall]] = set()
        """The calls that their threads have left, until the loop has cancelled them."""
        self._driver = driver
        self._calls = calls
        self._connect = connect
        self._event_loop = asyncio.get_running_loop()
        self._threads = _Pool[ThreadLine](THREAD_LINES_MAX)
        self._loop = _Pool[ThreadLine](THREAD_LINES_MAX)
        self._commands = _Pool[ThreadLine](1)
        self._tasks = _Pool[TaskLine](1)
        self._pools: tuple[_Pool[Any], ...] = self._threads, self._loop, self._commands, self._tasks
        self._loan: Loan | None = None
        # The line for commands, while the loop reads it in place of its thread.
        self._late_line: ThreadLine | None = None
        handshake = calls.handshake
        self._pool_of = {
            name: self._threads if name in (handshake.thread_methods or ()) else self._loop
            for name, method in driver.interface.methods.items()
            if method.fits_line and method.key not in handshake.adapters.calls
        }
        if handshake.is_durable:
            queries = handshake.thread_methods or ()
            self._pool_of = {
                name: self._loop if name in queries else self._commands
                for name in self._pool_of
                if name in queries or handshake.has_command_lines
            }
        # Once the server has answered a call from this number on, it has all earlier frames.
        self._barrier = calls.session.next_number
        self._is_clear = False
        self._alone_count = 0
        self._next_attempt_at = 0.0
        self._idle_timer: asyncio.TimerHandle | None = None

    @property
    def _thread_lines(self) -> tuple[ThreadLine, ...]:
        return *self._threads.lines, *self._loop.lines, *self._commands.lines

    @property
    def _is_session_idle(self) -> bool:
        # A waiting query needs a new number whenever it must be sent again.
        return not self._calls.session.pending and not self._calls.waiting.calls

    @property
    def running_count(self) -> int:
        """The number of calls on lines that the main connection does not know."""
        calls = [line.user.get(0) for line in self._thread_lines]
        count = sum(call is not None and call.driver is None for call in calls)
        return count + sum(line.running is not None for line in self._tasks.lines)

    # Methods for threads.

    def try_call(self, call: ThreadCall) -> Outcome | None:
        """Make a call and return its answer; or None if the loop must make or finish it.

        Afterwards, the thread must pass a call that has a `line` to `give_back`.
        """
        request = call.request
        pool = self._pool_of.get(request.method.name)
        left = request.time_left
        if pool is None or (left is not None and left < TIME_LEFT_MIN):
            return None
        if self._is_clear and not self.interrupted:
            for line in pool.lines:
                if line.user.setdefault(0, call) is call:
                    call.line = line
                    if pool is not self._commands:
                        return line.exchange(call)
                    loan = self._loan
                    return None if loan is None else loan.exchange(line, call)
        pool.misses += 1
        return None

    def give_back(self, call: ThreadCall, line: ThreadLine) -> None:
        """Free the line of a call that has ended."""
        # Without an answer, the server may not know yet that the call was handed over.
        if line.is_broken or (call.copy is not None and isinstance(call.outcome, BaseException)):
            line.user[0] = None
        else:
            line.user.clear()
            if not line.is_closing:
                return
        call_on_loop(self._event_loop, self._discard, line)

    # Methods for the event loop.

    def give_up(self, call: ThreadCall) -> None:
        """Cancel the call of a thread that was interrupted, and close its line."""
        self._end_loan()
        for line in self._thread_lines:
            if line.user.get(0) is call:
                if call.copy is not None:
                    call.begin(self._driver)
                line.user[0] = None
            if line.is_closing or line.user.get(0, call) is None:
                self._discard(line)
        call.cancel()
        self.interrupted.discard(call)

    def continue_command(self, call: ThreadCall) -> None:
        """Take over a call from its thread, if it has been on the line for commands."""
        line = call.line
        if line is None or line not in self._commands.lines:
            return
        self._end_loan()
        if call.pending is None or call.done():
            return
        if line.is_broken:
            # A busy leader may still defer that copy. Unless the call learns of each deferral, it
            # cannot end with `Overloaded`, which says that nothing was executed.
            self._late_line = line
            self._event_loop.add_reader(line.socket.descriptor, self._read_late_answer, call, line)
        self._driver.continue_adopted(call.pending, call.line_answer)

    def line_for(self, request: CallRequest) -> TaskLine | None:
        """See `LinePool`."""
        method = request.method
        left = request.time_left
        if self._pool_of.get(method.name) is not self._threads or request.object_name is not None:
            return None
        line = self._tasks.lines[0] if self._tasks.lines else None
        if not self._is_clear or (line is not None and line.running is not None):
            self._alone_count = 0
            return None
        self._alone_count += 1
        if self._alone_count < ALONE_AFTER or (left is not None and left < TIME_LEFT_MIN):
            return None
        if line is None:
            self._tasks.misses += 1
        elif monotonic() - line.answered_at > IDLE_MAX:
            # If the loop has not run meanwhile, the server may have forgotten the line.
            line.close()
            return None
        elif isinstance(values := request.arguments, tuple) and not (
            method.has_buffers and may_have_large(values)
        ):
            request.arguments = method.arguments.encode(values)
        return line

    def note_start(self) -> None:
        """See `LinePool`."""
        if self._calls.handshake.is_durable:
            self._end_loan()
            self._alone_count += 1
            if not self._is_session_idle:
                self._alone_count = 0
                self._commands.misses = 0  # The line would stay unused.

    def keep_order(self) -> None:
        """See `LinePool`."""
        self._end_loan()
        for line in self._tasks.lines:
            line.hand_over()
        self._is_clear = False
        self._barrier = self._calls.session.next_number

    def note_outcome(self, call: PendingCall[Any], outcome: Outcome) -> None:
        """See `LinePool`."""
        if isinstance(outcome, BaseException) or self._driver.may_be_called_back:
            # The call may still be on its way, or the server may call back before it answers.
            self._is_clear = False
            self._barrier = self._calls.session.next_number
            return
        self._is_clear |= call.number >= self._barrier
        if self._commands.lines and self._alone_count >= ALONE_AFTER:
            self._lend_numbers()
        now = self._event_loop.time()
        if self._opening is None and now >= self._next_attempt_at:
            for pool in self._pools:
                if now - call.made_at > PATIENCE / 2:
                    pool.misses = 0  # Such a call would often be handed over.
                elif pool.misses >= OPEN_AFTER and len(pool.lines) < pool.size:
                    if not descriptors.are_plentiful():  # The program needs them for its files.
                        self._pause(PAUSE_AFTER_BREAK)
                        return
                    self._opening = asyncio.create_task(
                        self._open(pool), name="liferaft line", context=contextvars.Context()
                    )
                    log_failure(self._opening, logger, "the stub opens no further line")
                    return

    def close(self) -> asyncio.Task[None] | None:
        """End all lines, and hand over their calls. Return the task that was opening a line."""
        self._is_clear = False
        self._end_loan()
        if self._opening is not None:
            self._opening.cancel()
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        for task_line in self._tasks.lines:
            task_line.close()
        for line in self._thread_lines:
            line.is_closing = True
            if (call := line.user.get(0)) is not None and call.copy is not None:
                call.begin(self._driver)
            line.socket.shut_down()
            self._discard(line)
        return self._opening

    def _lend_numbers(self) -> None:
        # One read may end several calls, and then the session. A thread can use the loan meanwhile.
        if self._is_session_idle and self._loan is None and self._driver.is_bound:
            self._loan = Loan(self._calls.session)

    def _end_loan(self) -> None:
        if (loan := self._loan) is not None:
            self._loan = None
            loan.end(self._driver)

    def _read_late_answer(self, call: ThreadCall, line: ThreadLine) -> None:
        self._stop_reading(line)
        answer = line.receive()
        # After the end of the main connection, the number may belong to another session.
        if answer is not None and call.pending is not None and not line.is_closing:
            self._driver.continue_adopted(call.pending, answer)

    def _stop_reading(self, line: ThreadLine) -> None:
        if line is self._late_line:
            self._late_line = None
            self._event_loop.remove_reader(line.socket.descriptor)

    def _discard(self, line: ThreadLine) -> None:
        """Close a line, unless a thread uses it."""
        if line.user.setdefault(0, None) is None:
            self._stop_reading(line)
            line.socket.close()
            self._forget(line)

    def _forget(self, line: Line) -> None:
        for pool in self._pools:
            pool.lines = tuple(each for each in pool.lines if each is not line)
        self._pause(PAUSE_AFTER_BREAK)

    def _pause(self, seconds: float) -> None:
        self._next_attempt_at = max(self._next_attempt_at, self._event_loop.time() + seconds)

    def _close_idle(self) -> None:
        idle_before = monotonic() - IDLE_MAX
        for task_line in self._tasks.lines:
            if task_line.answered_at < idle_before and task_line.running is None:
                task_line.close()
        for line in self._thread_lines:
            if line.answered_at < idle_before:
                self._discard(line)
        self._idle_timer = None
        self._watch_idle()

    def _watch_idle(self) -> None:
        if any(pool.lines for pool in self._pools) and self._idle_timer is None:
            self._idle_timer = self._event_loop.call_later(IDLE_MAX, self._close_idle)

    async def _open(self, pool: _Pool[Any]) -> None:
        calls = self._calls
        transport = None
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                transport = await self._connect()
                transport.start(handshake := _Handshake())
                transport.send(encode(calls.handshake.hello(calls.session.session_id)))
                attach = wire.Attach(
                    calls.handshake.object_name,
                    has_thread=pool in (self._threads, self._tasks),
                    is_for_commands=pool is self._commands,
                )
                transport.send(encode(attach))
                name = await handshake.name
            assert isinstance(transport, StreamTransport), "only the system's network has lines"
            pool.lines += (self._line_on(transport, name, pool),)
            self._watch_idle()
        except (TimeoutError, LiferaftError) as error:
            logger.debug("the %s stub gets no line: %r", self._driver.interface.name, error)
            self._pause(PAUSE_AFTER_REFUSAL)
        finally:
            pool.misses = 0
            if transport is not None:
                transport.abort()
                await transport.wait_closed()
        self._opening = None

    def _line_on(self, transport: StreamTransport, name: str, pool: _Pool[Any]) -> Line:
        frame_bytes_max = self._calls.frame_bytes_max
        if (socket := transport.detach(max(frame_bytes_max, FRAME_BYTES_MAX))) is None:
            raise ConnectionLost("the line has ended, or the process has no free descriptor")
        bytes_max = min(wire.LINE_CALL_BYTES_MAX, frame_bytes_max - _CLAIM_BYTES_MAX)
        if pool is self._tasks:
            return TaskLine(socket, name, bytes_max, self._driver, self._forget)
        handshake = self._calls.handshake
        object_name = handshake.object_name if handshake.is_durable else ""
        return ThreadLine(socket, name, bytes_max, object_name)


class _Handshake:
    """The `Receiver` of a connection that is to become a line."""

    def __init__(self) -> None:
        self.name: Final[asyncio.Future[str]] = asyncio.get_running_loop().create_future()
        # The task may have been cancelled, and asyncio must not log an error that it never reads.
        self.name.add_done_callback(lambda name: name.cancelled() or name.exception())

    def frames_received(self, frames: list[bytes]) -> None:
        try:
            frame = decode_frame(frames[-1])
        except ProtocolError as error:
            self.connection_closed(error)
        else:
            if type(frame) is wire.Attached and not self.name.done():
                self.name.set_result(frame.name)

    def connection_closed(self, reason: LiferaftError | None) -> None:
        if not self.name.done():
            self.name.set_exception(ConnectionLost(f"the server has refused it: {reason}"))

    def bytes_received(self) -> None:
        """Do nothing."""

    frame_is_slow = sending_paused = sending_resumed = bytes_received
