"""Lets the threads of an object read lines and execute their calls, without the event loop.

An object with one thread may work only on that thread, like a SQLite connection. So that thread
reads all of the object's lines whenever it has no other work (`SharedReader`). With several
threads, a line gets a dedicated thread, until a call from the event loop needs that thread.

A thread executes only a plain call of a free object. It passes any other call to the loop, and so
needs no separate rules for refusals, queues and deadlines.
"""

import contextlib
import socket
from collections.abc import Callable
from typing import Final

from liferaft.errors import ProtocolError
from liferaft.rpc.runtime.threads import ThreadPool, call_on_loop
from liferaft.rpc.server.lines import LineRequest, ServedLine
from liferaft.rpc.transport.descriptors import close_on_fork
from liferaft.rpc.transport.line_socket import LineSocket
from liferaft.rpc.transport.stream import StreamTransport
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.system.arrivals import Arrivals


def give_to_thread(line: ServedLine, transport: StreamTransport) -> bool:
    """Let a thread of the line's object read the line; return False if none can."""
    workers = line.dispatcher.workers
    pool = workers.line_pool
    # Half of several threads stay free for the calls that arrive on the event loop.
    if pool.size == 0 or (pool.size > 1 and (pool.is_full or 2 * len(pool.lent) + 2 > pool.size)):
        return False
    try:
        pool.prepare()
        if pool.size == 1 and pool.reader is None:
            pool.reader = SharedReader(pool)
    except (OSError, RuntimeError):  # The process has no free descriptor or thread.
        return False
    line_socket = transport.detach(min(line.main.frame_bytes_max, wire.LINE_CALL_BYTES_MAX))
    if isinstance(reader := pool.reader, SharedReader):
        if line_socket is not None:
            reader.add(ThreadLine(line, line_socket, reader.remove))
        reader.close_if_unused()
    elif line_socket is not None:
        own = ThreadLine(line, line_socket, lambda _: pool.lent.remove(line.close))
        pool.lent.append(line.close)
        pool.start(own.serve_until_closed)
    return line_socket is not None


class ThreadLine:
    """The socket of a line that a thread reads; a `LineEnd` and an `Outlet`.

    `on_abort` runs on the event loop.
    """

    def __init__(
        self, line: ServedLine, line_socket: LineSocket, on_abort: Callable[["ThreadLine"], None]
    ) -> None:
        self.line: Final = line
        self.socket: Final = line_socket
        self._on_abort = on_abort
        self._is_aborted = False
        self.end_over_budget: Final = line.close
        line.end = self

    @property
    def unsent_bytes(self) -> int:
        """See `LineEnd`."""
        return self.socket.unsent_bytes

    def receive(self) -> LineRequest | None:
        """Return the call that has arrived, if there is one. Any thread may call this."""
        line = self.line
        with line.mutex:
            frames = self.socket.receive()
            # An arrival is reported only once, so read all of it.
            while frames == [] and self.socket.has_more:
                frames = self.socket.receive()
        if frames == []:
            return None
        if frames is not None and not line.loop.is_closed():
            try:
                return line.request_in(frames)
            except ProtocolError:
                pass  # The line ends like one that has broken.
        with line.mutex:
            self._is_aborted = True
            self.socket.shut_down()
        call_on_loop(line.loop, line.close)
        return None

    def serve(self) -> None:
        """Read a call, and execute and answer it on this thread if that is possible."""
        request = self.receive()
        if request is None:
            return
        line = self.line
        dispatcher = line.dispatcher
        execution = dispatcher.reserve(request)
        if execution is None:
            call_on_loop(line.loop, line.dispatch, request)
            return
        with line.mutex:
            if not line.begin(request):
                dispatcher.release(execution)
                return
            line.execution = execution
        outcome = dispatcher.workers.run_here(execution, line.loop)
        with line.mutex:
            if execution.handle is None and isinstance(outcome, CallFrame):
                dispatcher.calls_served += 1
                line.finish(request, outcome)
                dispatcher.release(execution)
                return
        call_on_loop(line.loop, dispatcher.continue_on_loop, execution, outcome)

    def serve_until_closed(self) -> None:
        """Occupy this thread with the line."""
        while not self._is_aborted:
            self.socket.wait()
            self.serve()
        with self.line.mutex:
            if self.line.end is self:  # The loop uses the descriptor until it has closed the line.
                call_on_loop(self.line.loop, self.socket.close)
            else:
                self.socket.close()

    def send(self, frame: CallFrame) -> None:
        """See `LineEnd`. The loop sends what the socket does not take, so no thread waits."""
        if self.socket.unsent_bytes:  # The client does not read its replies.
            call_on_loop(self.line.loop, self.line.close)
        elif not self.socket.send(frame):
            call_on_loop(self.line.loop, self._send_rest)

    def abort(self) -> None:
        """See `LineEnd`."""
        if self.socket.unsent_bytes:
            self.line.loop.remove_writer(self.socket.descriptor)
        self.line.budget.forget(self)
        self._is_aborted = True
        self.socket.shut_down()
        self._on_abort(self)

    def _send_rest(self) -> None:
        with self.line.mutex:
            if self._is_aborted:
                return
            if self.socket.send_rest():
                self.line.loop.remove_writer(self.socket.descriptor)
            else:
                self.line.loop.add_writer(self.socket.descriptor, self._send_rest)
        self.line.budget.note(self)


class SharedReader:
    """Reads lines on the only thread of a pool; implements `threads.Reader`. Raises `OSError`."""

    def __init__(self, pool: ThreadPool) -> None:
        self.is_serving = False
        self._pool = pool
        self._lines: dict[int, ThreadLine] = {}
        self._is_waiting = False
        with contextlib.ExitStack() as resources:
            self._arrivals = resources.enter_context(contextlib.closing(Arrivals()))
            resources.callback(close_on_fork(self._arrivals.descriptor))
            self._bell, self._button = map(resources.enter_context, socket.socketpair())
            self._button.setblocking(False)
            # `queue_arrived` must not take this report away from the thread.
            self._arrivals.watch(self._bell.fileno(), is_reported_once=False)
            self._close: Final = resources.pop_all().close

    # Methods for the event loop.

    def add(self, line: ThreadLine) -> None:
        """Begin to read a line."""
        self._lines[line.socket.descriptor] = line
        self._arrivals.watch(line.socket.descriptor, is_reported_once=True)
        self._pool.start(lambda: None)  # The thread may wait at its queue.

    def remove(self, line: ThreadLine) -> None:
        """Close a line."""
        del self._lines[line.socket.descriptor]
        self._arrivals.forget(line.socket.descriptor)
        line.socket.close()
        self.close_if_unused()

    def close_if_unused(self) -> None:
        """Free the descriptors of a reader without lines, once its thread has left it."""
        if not self._lines:
            # The thread may close the reader at once, and must not find it in the pool afterwards.
            self._pool.reader = None
            self._pool.start(self._close)
            self.wake()

    def queue_arrived(self) -> None:
        """See `Reader`."""
        for descriptor in self._arrivals.take_all():
            if (line := self._lines.get(descriptor)) and (request := line.receive()):
                line.line.dispatch(request)

    # Methods for other threads.

    def run(self, has_no_work: Callable[[], bool]) -> None:
        """See `Reader`."""
        self._is_waiting = True
        while has_no_work():
            descriptor = self._arrivals.wait()
            if (line := self._lines.get(descriptor)) is not None:
                self._is_waiting = False
                self.is_serving = True
                line.serve()
                self.is_serving = False
                self._is_waiting = True
            elif descriptor == self._bell.fileno():
                self._bell.recv(4096)
        self._is_waiting = False

    def wake(self) -> None:
        """See `Reader`."""
        if self._is_waiting:
            with contextlib.suppress(OSError):  # It rings already, or the reader is closed.
                self._button.send(b"\0")
