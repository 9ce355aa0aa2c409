"""Executes queries in time slices, so that heartbeats and commands never wait behind many of them.

One round of heartbeats confirms any number of queries, for example the 15,000 watches that return
to a new leader. `QueryQueue` executes queries at once until they have used a slice of time. The
others wait for later iterations of the event loop, and run round-robin by client. Commands do not
pass through this queue.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Final

from liferaft.cluster.engine.apply_queue import SLICE
from liferaft.errors import DeadlineExceeded
from liferaft.rpc.protocol.dispatch import Request
from liferaft.rpc.protocol.retransmission import ESTIMATE_MIN
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire.buffers import CallFrame, renumbered
from liferaft.rpc.wire.codec import encode_failure
from liferaft.rpc.wire.frames import LINE_KEY

SLOW_AFTER: Final = ESTIMATE_MIN
"""A query that takes this many seconds is slow: its client may have sent it again meanwhile."""

REST: Final = 0.02
"""Seconds without queries after a slow one. A heartbeat or a command needs several iterations of
the event loop, and would otherwise wait for one slow query in each of them."""

REPLIES_KEPT: Final = 10.0
REPLY_BYTES_MAX: Final = 64 * 1024 * 1024
"""The replies to slow queries are kept for `REPLIES_KEPT` seconds, up to this size in all."""

Answer = Callable[[Request], CallFrame | None]
"""Executes a query and answers it. Returns the reply, or None if the query has none yet."""

_NODE: Final = b""
"""Stands for the session of work that belongs to no single client."""

_Key = tuple[bytes, str, str, str]


def _key_of(request: Request) -> _Key:
    """Return what all copies of a query have in common. The name of a line is its session.

    With the method in the key, a client gets no kept reply for which it lacks the role.
    """
    call = request.call
    line, _, number = (call.metadata or {}).get(LINE_KEY, "").partition(" ")
    if line:
        return line.encode(), number, call.object, call.method
    return request.session, str(call.number), call.object, call.method


class QueryQueue:
    """The confirmed queries of one node. `work_clock` measures the slices; see `Driver`.

    `on_slow` is called with the seconds for which a slow slice has blocked the event loop.
    """

    def __init__(self, work_clock: Callable[[], float], on_slow: Callable[[float], None]) -> None:
        self._clock = work_clock
        self._on_slow = on_slow
        self._loop = asyncio.get_running_loop()
        # The work by session and call number, so that a resent call replaces its earlier copy.
        self._queued: OrderedDict[bytes, OrderedDict[int, Callable[[], None]]] = OrderedDict()
        self._spent = 0.0
        self._is_scheduled = False
        # The copies of a slow query that arrived while it ran must not block the node again.
        self._replies: dict[_Key, bytes] = {}
        self._reply_bytes = 0

    def run(self, request: Request, answer: Answer) -> None:
        """Call `answer` for a query: at once, or in a later slice."""
        if self._is_scheduled:
            work = partial(self._execute_late, request, answer)
            self._add(request.session, request.call.number, work)
            return
        self._spent += self._execute(request, answer)
        if self._spent >= SLICE:
            self._schedule()

    def answer_again(self, request: Request) -> bool:
        """Answer the copy of a slow query with the kept reply; return whether there is one."""
        if kept := self._replies.get(_key_of(request)):
            request.answer(renumbered(kept, request.call.number))
        return kept is not None

    def run_work(self, work: Callable[[], None]) -> None:
        """Do the same as `run_later`, but begin a slice at once unless one is scheduled."""
        self._add(_NODE, 0, work)
        if not self._is_scheduled:
            self._is_scheduled = True
            self._run_slice()

    def run_later(self, work: Callable[[], None]) -> None:
        """Call `work` in a later slice. It replaces earlier work that has not begun."""
        self._add(_NODE, 0, work)
        if not self._is_scheduled:
            self._schedule()

    def _add(self, session: bytes, number: int, work: Callable[[], None]) -> None:
        if session not in self._queued:
            self._queued[session] = OrderedDict()
        self._queued[session][number] = work

    def _schedule(self) -> None:
        self._is_scheduled = True
        if self._spent < SLOW_AFTER:
            self._loop.call_soon(self._run_slice)
        else:
            self._on_slow(self._spent)
            # Start the timer in the next iteration: the loop's clock has not seen the slow query.
            self._loop.call_soon(self._loop.call_later, REST, self._run_slice)

    def _run_slice(self) -> None:
        queued, began, self._spent = self._queued, self._clock(), 0.0
        try:
            while queued and self._spent < SLICE:
                session, calls = queued.popitem(last=False)
                _, work = calls.popitem(last=False)
                if calls:
                    queued[session] = calls
                work()
                self._spent = self._clock() - began
        finally:
            self._is_scheduled = False
            if queued or self._spent >= SLICE:
                self._schedule()

    def _execute_late(self, request: Request, answer: Answer) -> None:
        """Execute a query that has waited, unless its client has left or given up."""
        if request.deadline is not None and request.deadline <= self._loop.time():
            text = f"{request.call.method} waited behind other queries until its deadline"
            request.answer(encode_failure(request.call.number, DeadlineExceeded(text)))
        elif request.is_connected:
            self._execute(request, answer)

    def _execute(self, request: Request, answer: Answer) -> float:
        """Answer a query, and return how many seconds that took."""
        if self._replies and self.answer_again(request):
            return 0.0
        began = self._clock()
        reply = answer(request)
        seconds = self._clock() - began
        if seconds >= SLOW_AFTER and reply is not None:
            self._keep(_key_of(request), reply)
        return seconds

    def _keep(self, key: _Key, reply: CallFrame) -> None:
        if self._reply_bytes + len(reply) <= REPLY_BYTES_MAX:
            self._replies[key] = joined(reply)
            self._reply_bytes += len(reply)
            self._loop.call_soon(self._loop.call_later, REPLIES_KEPT, self._forget, key)

    def _forget(self, key: _Key) -> None:
        self._reply_bytes -= len(self._replies.pop(key))
