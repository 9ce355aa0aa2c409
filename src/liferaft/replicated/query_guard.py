"""Lets a second thread look after a query that blocks the event loop.

A client cannot tell a node that executes a slow query from one that is paused. It would leave the
silent node and send the query to the next leader, which the query would block too. So while a query
runs, a second thread tells its clients that the node is working, and they stay. Other clients leave
as usual. A query only reads, so that thread can also interrupt it.

In a node process, the thread is that of `node.watchdog.guarding`. The simulator calls
`QueryGuard.check` while it simulates a computation.

The thread interrupts a query with `PyThreadState_SetAsyncExc`, a function of CPython's C API that
raises an exception in another thread. The simpler ways to limit the time of a query fail:

- `asyncio.timeout` cancels a task only at an `await`. A query is a plain function, and the event
  loop runs no timer until the query returns.
- A timer signal, such as SIGALRM, does not reach the query. Python runs signal handlers only on the
  main thread, and a node has its own thread (`system.interrupts` gives the reason).
- A worker thread could execute the query while the node continues. But commands would then change
  the state while the query reads it, and an endless query would still have to be stopped.
- A trace function (`sys.settrace`) could read the clock at each line. But even an empty one makes a
  tight loop three to four times slower, and the fast queries would pay for that too.

The price is that Python raises the exception later, in whichever Python code the node's thread
executes next. If that code were a command, the command would fail on this node only, and the states
of the nodes would differ. `QueryGuard` therefore keeps the exception inside `QueryGuard.call`.
Also, a call of a C function, such as `time.sleep`, is not interrupted before it returns. If that
function holds the GIL, the second thread cannot even notify the clients.
"""

import ctypes
import math
import threading
from collections.abc import Callable, Iterable
from typing import Final, TypeVar

from typing_extensions import override

from liferaft.rpc.protocol.dispatch import Request

ResultT = TypeVar("ResultT")

QUERY_SECONDS_MAX: Final = 8.0
"""Seconds after which a query is interrupted. The error then arrives before a stub's default
timeout of 10 s has passed."""

OVERTIME: Final = 1.0
"""A query is also interrupted when it has run for this many seconds after its deadline."""

CHECK_INTERVAL: Final = 0.05
"""Seconds between two calls of `QueryGuard.check`. Clients get their first notice after at most two
intervals, and leave a node after 0.35 s of silence (`rpc.client.inquiry`)."""

_NO_THREAD: Final = 1
"""An id that no thread has. A thread that is about to start has the id 0."""


class QueryInterrupted(BaseException):
    """Raised inside a query that runs for too long. `except Exception` does not catch it."""

    @override
    def __str__(self) -> str:
        return (
            f"the query ran for {QUERY_SECONDS_MAX:g} s, or beyond its deadline, and blocked the"
            " node meanwhile. Nothing was changed. Correct the query, or let it do less in one call"
        )


class QueryGuard:
    """The query that one state machine is executing, shared between two threads.

    Clients are notified from `begin` to `end`. Invariant: `QueryInterrupted` is raised only inside
    `call`, so the node logs and counts outside of it.
    """

    def __init__(self) -> None:
        self.requests: Iterable[Request] = ()
        """The calls that wait for the running query."""
        # The thread that is inside a query. `check` passes this mutable value to the interpreter,
        # which reads it and sets the exception in one step. With a separate test, the query could
        # end between the two, and the exception would hit whichever code runs next.
        self._thread = ctypes.c_ulong(_NO_THREAD)
        # Held during `check`, so that the event loop cannot continue while its sockets are used.
        self._lock = threading.Lock()
        # How long the running query has been observed; None until `check` has seen it.
        self._seconds: float | None = None
        self._has_interrupted = False

    def begin(self, requests: Iterable[Request]) -> None:
        """Start to notify the clients of `requests`. The node must send no frame until `end`."""
        self.requests = requests

    def end(self) -> None:
        """Stop notifying the clients."""
        with self._lock:
            self.requests, self._seconds = (), None

    def call(self, query: Callable[..., ResultT], arguments: Iterable[object]) -> ResultT:
        """Call `query`, and return its result.

        `query` may stop at any line, so it must fill a cache only by storing a finished value.
        After an interruption, this method raises `QueryInterrupted` even if `query` has caught
        the exception: decoders and pydantic convert it to an error about the value.
        """
        try:
            try:
                self._thread.value = threading.get_ident()
                result = query(*arguments)
            finally:
                self._thread.value = _NO_THREAD
                _raise_pending()
        except BaseException as error:
            if not self._has_interrupted or isinstance(error, QueryInterrupted):
                raise
            raise QueryInterrupted from error
        else:
            if self._has_interrupted:
                raise QueryInterrupted
            return result
        finally:
            with self._lock:
                self._seconds, self._has_interrupted = None, False

    def check(self, elapsed: float) -> None:
        """Notify the clients of a slow query, and interrupt it if its time is up.

        `elapsed` is the number of seconds since the previous check. A query that catches the
        exception is interrupted again at each later check.
        """
        with self._lock:
            is_in_call = self._thread.value != _NO_THREAD
            if not is_in_call and not self.requests:
                return
            if self._seconds is None:
                self._seconds = 0.0
                return
            self._seconds += elapsed
            # One frame is enough for all calls of a client.
            for request in {each.session: each for each in self.requests}.values():
                request.working()
                request.flush()
            if is_in_call and self._seconds >= self._seconds_max():
                self._has_interrupted = True
                error = ctypes.py_object(QueryInterrupted)
                ctypes.pythonapi.PyThreadState_SetAsyncExc(self._thread, error)

    def _seconds_max(self) -> float:
        timeouts = (each.call.time_left for each in self.requests)
        longest = max((math.inf if each is None else each for each in timeouts), default=math.inf)
        return min(QUERY_SECONDS_MAX, longest + OVERTIME)


def _raise_pending() -> None:
    """Make Python raise an exception that another thread has set, if there is one.

    Python looks for such an exception only at certain points, such as the start of a function, so
    an empty function is enough. Resetting `QueryGuard._thread` prevents only further exceptions.
    One that is set already can outlast the query, for example if the query ends with the error of a
    C function. Without this call, it could be raised in the cleanup of `QueryGuard.call`.
    """
