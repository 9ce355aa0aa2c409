"""Stubs whose calls use lines behave as they do on their main connection."""

import asyncio
import contextlib
import itertools
import logging
import os
import sys
import textwrap
import time
from collections.abc import Callable
from types import FrameType
from typing import Any
from unittest import mock

import pytest

import liferaft
from liferaft.errors import (
    DeadlineExceeded,
    InvalidArgument,
    OutcomeUnknown,
    PermissionDenied,
    RemoteError,
    StubClosed,
    Unreachable,
)
from liferaft.rpc.client.line_calls import UNANSWERED_MAX, Line, LineCopy
from liferaft.rpc.client.lines import OPEN_AFTER, Lines
from liferaft.rpc.client.thread_calls import ThreadCall
from liferaft.rpc.runtime.stub import core_of
from liferaft.rpc.server.lines import ServedLine
from liferaft.rpc.server.served_connection import ServedConnection
from liferaft.rpc.transport import descriptors
from liferaft.rpc.transport.line_socket import LineSocket
from liferaft.rpc.transport.stream import StreamTransport
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame
from tests.rpc.lines import (
    KINDS,
    SECURITY,
    TIMEOUT,
    USER,
    ConcurrentTally,
    Scene,
    Tally,
    pass_on,
    until,
)
from tests.rpc.objects import connection_of
from tests.support.running import run_python

OBJECTS = pytest.mark.parametrize(
    ("served", "threads"),
    [(Tally, None), (ConcurrentTally, 1), (ConcurrentTally, 8), (Tally, 0)],
    ids=["serial", "one thread", "eight threads", "no thread"],
)


def spy(scene: Scene, owner: type, name: str) -> list[tuple[Any, ...]]:
    """Return a list that gets the arguments of each call of a method, when it returns."""
    calls = []
    method = getattr(owner, name)

    def noted(*arguments: Any) -> Any:
        result = method(*arguments)
        calls.append(arguments)
        return result

    scene.patch.setattr(owner, name, noted)
    return calls


def call_often(scene: Scene) -> None:
    """Make more calls than a stub needs to open a line."""
    for _ in range(10 * OPEN_AFTER):
        scene.call("zeros", 0)


def timeout_of(scene: Scene, seconds: float) -> Any:
    """Unlike a deadline, a timeout cannot pass before the call begins."""
    return mock.patch.object(core_of(scene.stub).connection, "timeout", seconds)


# Results and exceptions.


@KINDS
@SECURITY
def test_each_call_is_executed_and_counted_once(scene: Scene) -> None:
    scene.start()
    before = scene.callee.calls_served

    assert list(range(1, 141)) == [scene.call_on_line("add", number) for number in range(140)]
    assert 140 == scene.callee.calls_served - before


@OBJECTS
def test_each_call_on_a_line_has_its_own_context(scene: Scene, served: Any, threads: Any) -> None:
    scene.start(served(), threads=threads)

    assert [0] * 5 == [scene.call_on_line("swap", 1) for _ in range(5)]


def test_an_async_method_uses_a_line(scene: Scene) -> None:
    tally = scene.start()
    scene.warm("add_async")
    tally.numbers.clear()

    assert [1, 2] == [scene.call_on_line(name, 0) for name in ("add_async", "add")]


@KINDS
def test_a_blocking_method_may_return_an_awaitable(scene: Scene) -> None:
    scene.start().action = lambda: asyncio.sleep(0, 7)

    assert 7 == scene.call_on_line("act")


@KINDS
@pytest.mark.parametrize(
    ("call", "error"),
    [
        (("fail", True), KeyError),
        (("fail", False), ZeroDivisionError),
        (("erase",), PermissionDenied),
        (("zeros", 200_000), RemoteError),
        (("add", "one"), InvalidArgument),
    ],
    ids=["declared", "undeclared", "role", "large", "argument"],
)
def test_a_call_fails_as_it_does_on_the_main_connection(
    scene: Scene, call: Any, error: type[Exception]
) -> None:
    scene.start(limits=liferaft.Limits(frame_bytes_max=100_000))
    with pytest.raises(error):
        (scene.call if error is InvalidArgument else scene.call_on_line)(*call)

    assert 1 == scene.call_on_line("add", 1)


@KINDS
def test_an_undeclared_exception_is_logged_once_and_has_its_traceback(
    scene: Scene, caplog: pytest.LogCaptureFixture
) -> None:
    scene.start(tokens=None)
    with pytest.raises(ZeroDivisionError) as caught:
        scene.call_on_line("fail", False)

    assert "in fail" in caught.value.remote_traceback
    assert [logging.ERROR] == [each.levelno for each in caplog.records]


@KINDS
@SECURITY
@pytest.mark.parametrize("size_bytes", [90_000, 6_000_000])
def test_a_large_reply_arrives_on_a_line(scene: Scene, size_bytes: int) -> None:
    scene.start()

    assert bytes(size_bytes) == scene.call_on_line("zeros", size_bytes)


@KINDS
def test_a_large_call_uses_the_main_connection_and_keeps_the_line(scene: Scene) -> None:
    scene.start()

    assert 1 == scene.call("add_padded", 1, bytes(wire.LINE_CALL_BYTES_MAX - 10))
    assert 2 == scene.call_on_line("add", 2)


def test_a_call_on_a_line_leaves_room_for_its_claim(scene: Scene) -> None:
    scene.start(limits=liferaft.Limits(frame_bytes_max=100_000))
    scene.patch.setattr(LineSocket, "send", lambda line, _: line.shut_down() or True)

    assert 1 == scene.call("add_padded", 1, bytes(99_960))


# Threads.


@pytest.mark.slow
@OBJECTS
def test_threads_can_share_a_stub_and_other_clients_are_served(
    scene: Scene, served: Any, threads: Any
) -> None:
    tally = scene.start(served(), threads=threads)
    stubs = [scene.stub, scene.stub, scene.stub, scene.connect()]

    def add_all(place: int) -> None:
        for number in range(place, 400, 4):
            assert bytes(number) == stubs[place].zeros(number)
            stubs[place].add(number)

    for future in [scene.submit(add_all, place) for place in range(4)]:
        future.result()

    for place in range(4):
        assert list(range(place, 400, 4)) == [each for each in tally.numbers if each % 4 == place]


@pytest.mark.parametrize("served", [Tally, ConcurrentTally])
def test_a_sqlite_connection_stays_in_one_thread(scene: Scene, served: Any) -> None:
    scene.start(served(), threads=1)

    assert 7 == scene.call_on_line("select", b"")
    assert 7 == scene.call("select", bytes(300_000))
    scene.connect()
    scene.warm()
    assert 7 == scene.call_on_line("select", b"")
    scene.call("close_database")


@pytest.mark.parametrize("threads", [1, 2])
def test_a_concurrent_method_on_a_line_can_call_its_own_object(scene: Scene, threads: int) -> None:
    scene.serve(ConcurrentTally(), threads=threads)
    other = scene.connect()
    scene.connect()
    scene.warm()
    scene.tally.action = lambda: other.add(0)

    assert 1 == scene.call_on_line("act")


def test_a_nested_call_on_a_line_of_a_serial_object_is_a_deadlock(scene: Scene) -> None:
    scene.patch.setattr("liferaft.rpc.runtime.workers.DEADLOCK_AFTER", 0.0)
    tally = scene.start()
    other = scene.stub
    scene.connect()
    scene.warm()
    scene.lose_patience()
    tally.action = lambda: other.add(0)

    with pytest.raises(Exception, match="deadlock"):
        scene.call("act")


@pytest.mark.slow
def test_a_deadlock_is_found_before_the_outer_call_is_handed_over(scene: Scene) -> None:
    scene.patch.setattr("liferaft.rpc.runtime.workers.DEADLOCK_AFTER", 0.0)
    scene.serve()
    without_line = scene.connect()
    scene.connect()
    scene.warm()
    scene.tally.action = lambda: without_line.add(0)

    with pytest.raises(Exception, match="deadlock"):
        scene.call_on_line("act")


# The hand-over.


@KINDS
@SECURITY
@pytest.mark.parametrize("cause", ["cut", "late"])
def test_a_running_call_is_handed_over_and_runs_once(scene: Scene, cause: str) -> None:
    tally = scene.start()
    claims = spy(scene, ServedLine, "claim")
    if cause == "late":
        scene.lose_patience()
    future = scene.hold(5)
    if cause == "cut":
        scene.cut_lines()
    scene.until(lambda: claims)
    tally.gate.set()

    assert 1 == future.result(TIMEOUT)
    assert 2 == scene.call("add", 6)
    assert [5, 6] == tally.numbers


@KINDS
@pytest.mark.parametrize("lost", [wire.Call, wire.Reply])
def test_a_call_runs_once_if_its_line_loses_a_frame(scene: Scene, lost: type) -> None:
    tally = scene.start()
    (served,) = scene.served
    if lost is wire.Call:
        scene.patch.setattr(LineSocket, "send", lambda line, _: line.shut_down() or True)
    else:
        scene.patch.setattr(
            served.end, "send", lambda _: served.loop.call_soon_threadsafe(served.close)
        )

    assert 1 == scene.call("add", 5)
    assert [5] == tally.numbers


@KINDS
def test_a_late_reply_does_not_answer_the_next_call(scene: Scene) -> None:
    scene.start()
    (served,) = scene.served
    scene.patch.setattr("liferaft.rpc.client.thread_calls.OPEN_FOR", TIMEOUT)
    late = served.last.reply
    future = scene.hold(5)
    reads = spy(scene, Line, "receive")
    scene.on_loop(served.end.send, late)
    until(lambda: reads)
    scene.tally.gate.set()

    assert 1 == future.result(TIMEOUT)


@KINDS
def test_a_line_that_stays_silent_is_closed(scene: Scene) -> None:
    tally = scene.start()
    line = scene.client_line
    scene.patch.setattr(line.socket, "send", lambda _: True)
    scene.lose_patience()
    for number in range(UNANSWERED_MAX):
        assert line is scene.client_line
        scene.call("add", number)

    scene.until(lambda: line.name not in scene.server.lines.open)
    assert list(range(UNANSWERED_MAX)) == tally.numbers


def test_a_thread_drops_a_late_reply_and_keeps_its_line(scene: Scene) -> None:
    scene.patch.setattr("liferaft.rpc.client.thread_calls.OPEN_FOR", -1)
    scene.start()
    (served,) = scene.served
    scene.on_loop(served.end.send, served.last.reply)
    assert scene.client_line.socket.wait(1000 * TIMEOUT)

    assert 1 == scene.call_on_line("add", 5)


def test_a_line_is_closed_if_its_claim_gets_no_answer(scene: Scene) -> None:
    """The server may not know of the claim yet, so the next call could overtake it."""
    scene.start()
    scene.lose_patience()
    scene.patch.setattr("liferaft.rpc.client.lines.TIME_LEFT_MIN", 0.0)
    line = scene.client_line
    scene.patch.setattr(line.socket, "send", lambda _: True)
    delay_main_connection(scene)
    with pytest.raises(DeadlineExceeded), timeout_of(scene, 0.01):
        scene.stub.hold(5)

    assert {0: None} == line.user
    scene.until(lambda: not scene.server.lines.open)


@pytest.mark.slow
def test_a_repeated_claim_of_a_refused_call_ends(scene: Scene) -> None:
    """A client sends a call again if it has sent it twice and gets a refusal."""
    scene.start()
    (served,) = scene.served
    (main,) = scene.server.connections.clients
    overload = mock.patch.object(served.dispatcher, "_is_too_full_for", return_value=True)
    replies: list[bytes] = []
    held: list[bytes] = []
    scene.patch.setattr(served.end, "send", replies.append)
    scene.lose_patience()
    with overload, mock.patch.object(main, "frames_received", held.extend):
        future = scene.submit(scene.call, "add", 5)
        until(lambda: replies and sum(b"add" in frame for frame in held) > 1)

    with pytest.raises(OutcomeUnknown, match="no longer has the reply"):
        future.result(TIMEOUT / 2)
    assert [] == scene.tally.numbers


@KINDS
def test_a_call_that_does_not_leave_the_line_is_handed_over(scene: Scene) -> None:
    scene.start()
    scene.patch.setattr(scene.client_line.socket, "send", lambda _: False)
    scene.patch.setattr(scene.client_line.socket, "flush", lambda _: False)

    assert 1 == scene.submit(scene.call, "add", 5).result(TIMEOUT)


@KINDS
def test_a_call_survives_the_loss_of_the_main_connection(scene: Scene) -> None:
    tally = scene.start()
    future = scene.hold(5)
    (main,) = scene.server.connections.clients
    scene.on_loop(main.transport.abort)
    scene.until(lambda: not scene.server.lines.open)
    tally.gate.set()

    assert 1 == future.result(TIMEOUT)
    assert [5] == tally.numbers


@KINDS
@pytest.mark.parametrize("is_crash", [False, True], ids=["stop", "crash"])
def test_a_call_on_a_line_is_not_repeated_at_a_restarted_server(
    scene: Scene, is_crash: bool
) -> None:
    old = scene.start()
    address = scene.callee.address
    future = scene.hold(5)
    # The line outlasts the main connection, so the claim cannot reach the old server.
    with (
        mock.patch.object(scene.server.lines, "close"),
        mock.patch.object(scene.server.lines, "forget"),
        mock.patch.object(StreamTransport, "send") if is_crash else contextlib.nullcontext(),
    ):
        asyncio.run_coroutine_threadsafe(scene.server.stop(), scene.server.loop).result()
    until(lambda: scene.lines is None)
    scene.cut_lines()
    # Like version 0.1.0, the new server would take the claim for an ordinary call.
    with mock.patch("liferaft.rpc.server.callee_stub.has_lines", return_value=False):
        scene.serve(address=address)

    with pytest.raises(OutcomeUnknown):
        future.result(TIMEOUT)
    assert ([5], []) == (old.numbers, scene.tally.numbers)


@KINDS
def test_a_call_whose_client_is_revoked_meanwhile_may_have_run(scene: Scene) -> None:
    scene.start()
    future = scene.hold(5)
    scene.server.access._tokens = liferaft.Tokens({})
    scene.on_loop(scene.server.access.reload_tokens)

    with pytest.raises(OutcomeUnknown):
        future.result(TIMEOUT)


@KINDS
def test_closing_a_stub_ends_its_lines_and_their_calls(scene: Scene) -> None:
    scene.start()
    future = scene.hold(5)
    liferaft.close(scene.stub)

    with pytest.raises((StubClosed, OutcomeUnknown)):
        future.result(TIMEOUT)
    scene.until(lambda: not scene.server.lines.open)


# Restarts and draining.

CALLS: dict[str, Callable[[Any], int]] = {
    "small": lambda stub: stub.add(0),
    "large": lambda stub: stub.add_padded(0, bytes(300_000)),
    "reference": lambda stub: stub.add_with(0, print),
    "stream": lambda stub: sum(stub.add_as_stream(0)),
    "awaited": lambda stub: asyncio.run(liferaft.acall(stub.add, 0)),
}


@SECURITY
@pytest.mark.parametrize("is_crash", [False, True], ids=["stop", "crash"])
@pytest.mark.parametrize("call", CALLS)
def test_a_call_after_a_restart_reaches_the_new_server(
    scene: Scene, call: str, is_crash: bool
) -> None:
    scene.start()
    address = scene.callee.address
    with mock.patch.object(StreamTransport, "send") if is_crash else contextlib.nullcontext():
        scene.callee.stop()
    until(lambda: scene.lines is None)
    scene.serve(address=address)

    assert 1 == CALLS[call](scene.stub)
    scene.warm()


@SECURITY
def test_a_thread_sends_nothing_on_a_line_that_the_server_has_closed(scene: Scene) -> None:
    scene.patch.setattr("liferaft.rpc.client.thread_calls.OPEN_FOR", -1)
    scene.start()
    scene.cut_lines()
    assert scene.client_line.socket.wait(1000 * TIMEOUT)
    claims = spy(scene, LineCopy, "hand_over")

    assert 1 == scene.call("add", 5)
    assert [] == claims


def test_a_thread_sends_nothing_on_a_line_that_the_loop_is_closing(scene: Scene) -> None:
    """The loop has found no call to hand over, so a later claim could reach another server."""
    scene.start()
    scene.client_line.is_closing = True
    sent = spy(scene, LineSocket, "send")

    assert 1 == scene.call("add", 5)
    assert [] == sent


def test_the_loop_hands_over_the_call_of_a_thread_before_it_reconnects(scene: Scene) -> None:
    tally = scene.start()
    future = scene.hold(5)
    connection = connection_of(scene.stub)
    claims = spy(scene, LineCopy, "hand_over")
    begins = spy(scene, ThreadCall, "begin")
    counts = []
    core_of(scene.stub).runner.do(lambda: (connection._close_lines(), counts.append(len(claims))))
    until(lambda: len(begins) == 2)
    tally.gate.set()

    assert [1] == counts
    assert 1 == len(claims)
    assert 1 == future.result(TIMEOUT)


def test_a_call_after_the_server_has_stopped_is_known_not_to_be_executed(scene: Scene) -> None:
    scene.start()
    scene.callee.stop()
    until(lambda: scene.lines is None)

    with pytest.raises(Unreachable), timeout_of(scene, 0.01):
        scene.stub.add(1)


@KINDS
def test_a_draining_server_answers_the_call_on_a_line(scene: Scene) -> None:
    tally = scene.start()
    future = scene.hold(5)
    stopped = scene.submit(lambda: scene.callee.stop(drain=TIMEOUT))
    until(lambda: not scene.server.lines.open)
    tally.gate.set()

    assert 1 == future.result(TIMEOUT)
    stopped.result(TIMEOUT)


@KINDS
def test_a_method_on_a_line_can_stop_its_server_and_still_reply(scene: Scene) -> None:
    def stop() -> int:
        scene.callee.stop()
        for _ in range(20):  # The loop may begin the stop meanwhile.
            scene.on_loop(int)
        return 7

    scene.start().action = stop

    assert 7 == scene.call("act")
    scene.callee.wait()


# Deadlines and cancellation.


@pytest.mark.slow
@KINDS
def test_a_call_on_a_line_is_cancelled_at_its_deadline(scene: Scene) -> None:
    tally = scene.start()
    scene.patch.setattr("liferaft.rpc.client.lines.TIME_LEFT_MIN", 0.0)
    # On a busy machine, the deadline can pass before the method begins.
    while not tally.begun.acquire(blocking=False):
        scene.warm()
        served = scene.served[-1]
        number = served.last.number
        with pytest.raises(DeadlineExceeded), liferaft.deadline(0.1):
            scene.call("until_cancelled")

    assert tally.was_cancelled.wait(TIMEOUT)
    scene.until(lambda: served.last.number > number)


@KINDS
def test_the_deadline_counts_from_the_copy_on_the_line(scene: Scene) -> None:
    scene.start()
    future = scene.hold(5)
    later = time.monotonic() + 2 * TIMEOUT
    scene.patch.setattr("liferaft.rpc.client.line_calls.monotonic", lambda: later)
    scene.cut_lines()

    with pytest.raises(DeadlineExceeded):
        future.result(TIMEOUT / 2)


@KINDS
def test_a_call_with_little_time_uses_the_main_connection(scene: Scene) -> None:
    scene.start()
    scene.patch.setattr("liferaft.rpc.client.lines.TIME_LEFT_MIN", 2 * TIMEOUT)
    before = scene.answer_count

    assert 1 == scene.call("add", 5)
    assert before == scene.answer_count


@pytest.mark.parametrize("kind", ["task"])
async def test_cancelling_a_task_cancels_its_call_on_a_line(scene: Scene) -> None:
    tally = await asyncio.to_thread(scene.start)
    task = asyncio.create_task(liferaft.acall(scene.stub.until_cancelled))
    assert await asyncio.to_thread(tally.begun.acquire, timeout=TIMEOUT)
    until(lambda: scene.client_line.running)
    task.cancel()
    await asyncio.wait([task])

    assert await asyncio.to_thread(tally.was_cancelled.wait, TIMEOUT)
    await asyncio.to_thread(scene.stack.close)


def interrupt_at(step: int) -> Callable[..., Any]:
    """Return a trace function that raises `KeyboardInterrupt` before one line of a call."""
    steps = itertools.count()

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if event == "line" and "/liferaft/rpc/" in frame.f_code.co_filename and next(steps) == step:
            raise KeyboardInterrupt
        return trace

    return trace


@pytest.mark.slow
@SECURITY
@pytest.mark.parametrize("is_cut", [False, True])
def test_ctrl_c_at_each_line_of_a_call_leaves_the_stub_usable(scene: Scene, is_cut: bool) -> None:
    scene.patch.setattr("liferaft.rpc.client.thread_calls.OPEN_FOR", TIMEOUT)
    tally = scene.start()

    def is_interrupted(step: int) -> bool:
        tracer = sys.gettrace()
        sys.settrace(interrupt_at(step))
        try:
            scene.stub.add(2 * step)
        except KeyboardInterrupt:
            return True
        finally:
            sys.settrace(tracer)
        return False

    for step in itertools.count():
        if is_cut:
            scene.cut_lines()
        # A trace function that raises inside a handler leaves `sys.exc_info` set on its thread.
        if not scene.submit(is_interrupted, step).result(TIMEOUT):
            break
        scene.stub.add(2 * step + 1)
        scene.warm()
        assert 0 == connection_of(scene.stub).pending_count

    assert step > 50
    assert sorted(set(tally.numbers)) == tally.numbers


def test_ctrl_c_cancels_a_call_on_a_line(scene: Scene) -> None:
    tally = scene.start()

    def interrupt(_milliseconds: float) -> None:
        assert tally.begun.acquire(timeout=TIMEOUT)
        raise KeyboardInterrupt

    scene.patch.setattr("liferaft.rpc.client.thread_calls.OPEN_FOR", TIMEOUT)
    scene.client_line.socket.wait = interrupt
    with pytest.raises(KeyboardInterrupt):
        scene.stub.until_cancelled()

    assert tally.was_cancelled.wait(TIMEOUT)


# Order.


def delay_main_connection(scene: Scene) -> None:
    """Hold back the client's frames until a call of `add` follows them."""
    (main,) = scene.server.connections.clients
    held: list[bytes] = []

    def hold_back(frames: list[bytes]) -> None:
        held.extend(frames)
        calls = [each for each in map(decode_frame, frames) if isinstance(each, wire.Call)]
        if any(each.method == "add" for each in calls):
            del main.frames_received
            main.frames_received(held)

    main.frames_received = hold_back


@KINDS
@pytest.mark.parametrize("earlier", ["one-way", "stream"])
def test_a_call_does_not_overtake_a_frame_on_the_main_connection(
    scene: Scene, earlier: str
) -> None:
    tally = scene.start()
    delay_main_connection(scene)
    if earlier == "one-way":
        scene.call("post", 1)
    else:
        stream = scene.stub.add_as_stream(1)
        until(lambda: connection_of(scene.stub).pending_count)
    scene.call("add", 2)

    assert [1, 2] == tally.numbers
    assert earlier == "one-way" or [1] == list(stream)
    scene.warm()


def test_an_older_reply_does_not_let_a_call_overtake(scene: Scene) -> None:
    tally = scene.start()
    with mock.patch("liferaft.rpc.client.lines.TIME_LEFT_MIN", 2 * TIMEOUT):
        older = scene.hold(1)
    delay_main_connection(scene)
    scene.stub.post(2)
    tally.gate.set()
    older.result(TIMEOUT)
    scene.stub.add(3)

    assert [1, 2, 3] == tally.numbers


def test_a_call_does_not_overtake_one_that_has_timed_out(scene: Scene) -> None:
    scene.start()
    delay_main_connection(scene)
    with pytest.raises(DeadlineExceeded), timeout_of(scene, 0.01):
        scene.stub.hold(1)
    scene.tally.gate.set()
    before = scene.answer_count
    scene.stub.add(2)

    assert before == scene.answer_count


def test_no_call_uses_a_line_before_the_loop_has_seen_an_interrupt(scene: Scene) -> None:
    scene.start()
    scene.lines.interrupted.add(mock.Mock())
    before = scene.answer_count
    scene.stub.add(1)

    assert before == scene.answer_count


@pytest.mark.parametrize("second", ["add", "post"])
async def test_tasks_keep_the_order_in_which_they_began_their_calls(
    scene: Scene, second: str
) -> None:
    await asyncio.to_thread(scene.serve)
    stub = await liferaft.aconnect(Tally, scene.callee.address, token=USER, timeout=TIMEOUT)
    for _ in range(10_000):
        if scene.answer_count:
            break
        await liferaft.acall(stub.zeros, 0)
    delayed: list[Any] = []
    scene.patch.setattr(LineSocket, "send", lambda _, frame: delayed.append(frame) or True)
    calls = [(stub.add, 1), (getattr(stub, second), 2), (stub.add, 3)]
    async with asyncio.timeout(TIMEOUT):
        await asyncio.gather(*itertools.starmap(liferaft.acall, calls))
    await liferaft.aclose(stub)
    await asyncio.to_thread(scene.stack.close)

    assert 1 == len(delayed)
    assert [1, 2, 3] == scene.tally.numbers


def test_a_method_whose_signature_differs_uses_no_line(scene: Scene) -> None:
    class Older:
        def add_padded(self, _padding: bytes, number: int) -> int: ...

        def zeros(self, count: int) -> bytes: ...

    scene.serve()
    scene.stub = liferaft.connect(Older, scene.callee.address, name="Tally", token=USER)
    scene.stack.callback(liferaft.close, scene.stub)
    scene.warm()

    assert 1 == scene.stub.add_padded(b"", 5)
    assert [5] == scene.tally.numbers


def test_a_stub_that_may_be_called_back_uses_no_line(scene: Scene) -> None:
    listeners = []

    class Keeping(Tally):
        def add_with(self, number: int, _listener: Callable[[], None]) -> int:
            listeners.append(_listener)
            return number

    scene.start(Keeping())
    scene.stub.add_with(1, print)
    before = scene.answer_count
    call_often(scene)

    assert before == scene.answer_count


# When a stub opens and closes lines.


def test_a_stub_opens_no_line_while_descriptors_are_scarce(scene: Scene) -> None:
    scene.serve()
    scene.connect()
    limit = 4 * len(descriptors._sockets)
    with scene.patch.context() as patch:
        patch.setattr(descriptors, "open_files_max", lambda: limit)
        for _ in range(100):
            scene.call("zeros", 0)
        assert (None, []) == (scene.lines._opening, scene.served)

    scene.warm()


def test_a_stub_opens_no_line_for_few_or_slow_calls(scene: Scene) -> None:
    attempts = spy(scene, Lines, "_open")
    scene.serve()
    scene.connect()
    for _ in range(OPEN_AFTER - 1):
        scene.call("zeros", 0)
    scene.patch.setattr("liferaft.rpc.client.lines.PATIENCE", -1.0)
    call_often(scene)

    assert [] == attempts


@KINDS
@pytest.mark.parametrize("obstacle", ["balancer", "unreachable", "descriptors"])
def test_a_line_that_cannot_be_opened_costs_one_attempt(
    scene: Scene, obstacle: str, caplog: pytest.LogCaptureFixture
) -> None:
    attempts = spy(scene, Lines, "_open")
    other = scene.serve()
    scene.serve()
    scene.connect().zeros(0)
    network = connection_of(scene.stub)._network
    connect = network.connect
    if obstacle == "balancer":
        scene.patch.setattr(network, "connect", lambda _: connect(other._server.address))
    elif obstacle == "unreachable":
        scene.patch.setattr(network, "connect", mock.Mock(side_effect=Unreachable("no")))
    else:
        scene.patch.setattr(os, "dup", mock.Mock(side_effect=OSError))
    until(lambda: attempts and scene.lines._opening is None, lambda: scene.call("zeros", 0))
    call_often(scene)

    assert (1, 0) == (len(attempts), scene.answer_count)
    assert [] == caplog.records


@pytest.mark.parametrize("is_secure", [True], ids=["tls"])
def test_a_line_to_another_certificate_gets_no_token(scene: Scene) -> None:
    scene.serve()
    scene.connect().zeros(0)
    connection_of(scene.stub).transport.certificate = mock.Mock()
    attempts = spy(scene, Lines, "_open")
    hellos = spy(scene, ServedConnection, "_hello")
    until(lambda: attempts and scene.lines._opening is None, lambda: scene.call("zeros", 0))

    assert [] == hellos


@KINDS
def test_an_idle_line_is_closed_and_opened_again(scene: Scene) -> None:
    scene.start()
    runner = core_of(scene.stub).runner
    assert scene.lines._idle_timer is not None
    scene.patch.setattr("liferaft.rpc.client.lines.IDLE_MAX", 1000.0)
    runner.do(scene.lines._close_idle)
    scene.call_on_line("zeros", 0)
    with mock.patch("liferaft.rpc.client.lines.IDLE_MAX", -1.0):
        runner.do(scene.lines._close_idle)

    scene.until(lambda: not scene.server.lines.open)
    scene.warm()


def test_a_loop_that_has_rested_sends_nothing_on_its_old_line(scene: Scene) -> None:
    scene.serve()
    with asyncio.Runner() as runner:
        stub = runner.run(liferaft.aconnect(Tally, scene.callee.address, token=USER))
        until(lambda: scene.answer_count, lambda: runner.run(liferaft.acall(stub.zeros, 0)))
        connection_of(stub).lines._tasks.lines[0].answered_at -= 1000
        scene.on_loop(scene.server.lines.forget)

        assert 1 == runner.run(liferaft.acall(stub.add, 5))
        runner.run(liferaft.aclose(stub))


@KINDS
def test_a_line_with_a_running_call_is_not_idle(scene: Scene) -> None:
    tally = scene.start()
    future = scene.hold(5)
    before = scene.answer_count
    with mock.patch("liferaft.rpc.client.lines.monotonic", return_value=sys.float_info.max):
        core_of(scene.stub).runner.do(scene.lines._close_idle)
    assert 1 == connection_of(scene.stub).pending_count
    tally.gate.set()

    assert 1 == future.result(TIMEOUT)
    assert before + 1 == scene.answer_count


@pytest.mark.parametrize("side", ["server", "client"])
def test_a_custom_network_sees_every_frame(scene: Scene, side: str) -> None:
    attempts = spy(scene, Lines, "_open")
    options = {side: {"network": liferaft.LeakyNetwork(liferaft.SystemNetwork(), seed=1)}}
    scene.serve(**options.get("server", {}))
    scene.connect(**options.get("client", {}))
    call_often(scene)

    assert [] == attempts


def test_interceptors_see_each_call_once_and_no_name_of_a_line(scene: Scene) -> None:
    seen = []

    async def note(invocation: Any, proceed: Any) -> Any:
        seen.append((invocation.method, dict(invocation.metadata)))
        return await pass_on(invocation, proceed)

    scene.serve(interceptors=[note])
    scene.connect()
    scene.warm()
    seen.clear()
    scene.call_on_line("add", 1)
    scene.patch.setattr(LineSocket, "send", lambda line, _: line.shut_down() or True)
    scene.call("add", 2)

    assert [("add", {})] * 2 == seen


def test_the_interceptors_of_a_client_see_calls_on_lines(scene: Scene) -> None:
    async def add_trace(invocation: Any, proceed: Any) -> Any:
        invocation.metadata["trace"] = invocation.method
        return await proceed(invocation)

    scene.serve()
    scene.connect(interceptors=[add_trace])
    scene.warm()
    begun = spy(scene, ServedLine, "begin")

    assert 1 == scene.call_on_line("add", 1)
    assert [{"trace": "add"}] == [request.call.metadata for _, request in begun]


@pytest.mark.parametrize("balance", ["round-robin", "least-pending"])
def test_a_balanced_stub_has_lines_to_each_server_and_survives_one(
    scene: Scene, balance: str
) -> None:
    servers = [(scene.serve(), scene.tally, scene.server) for _ in range(2)]
    scene.connect(",".join(callee.address for callee, _, _ in servers), balance=balance)

    def have_answered() -> bool:
        lines = [list(server.lines.open.values()) for _, _, server in servers]
        return all(each and each[0].last.number for each in lines)

    until(have_answered, lambda: scene.stub.zeros(0))
    for number in range(10):
        scene.call_on_line("add", number)
    assert [5, 5] == [len(tally.numbers) for _, tally, _ in servers]

    servers[0][0].stop()
    assert [b"\0"] * 10 == [scene.stub.zeros(1) for _ in range(10)]


def test_a_balanced_stub_claims_a_call_at_the_server_that_runs_it(scene: Scene) -> None:
    servers = [(scene.serve(), scene.tally, scene.server) for _ in range(2)]
    scene.connect(",".join(callee.address for callee, _, _ in servers), balance="round-robin")
    scene.warm()
    scene.patch.setattr("liferaft.rpc.client.thread_calls.OPEN_FOR", TIMEOUT)
    finish = ServedLine.finish
    cuts = []

    def cut_and_finish(line: ServedLine, *arguments: Any) -> None:
        cuts.append(line.end.socket.shut_down())
        finish(line, *arguments)

    scene.patch.setattr(ServedLine, "finish", cut_and_finish)
    numbers = itertools.count()
    until(lambda: cuts, lambda: scene.stub.add(next(numbers)))

    assert list(range(next(numbers))) == sorted(servers[0][1].numbers + servers[1][1].numbers)


# Whole programs.

PROGRAM = """
import os, liferaft
from liferaft.rpc.client import lines
lines.PATIENCE = 60

class Tally:
    count = 0

    def add(self) -> int:
        self.count += 1
        return self.count

server = liferaft.serve(Tally(), "127.0.0.1:0")
stub = liferaft.connect(Tally, server.address, timeout=60)
"""


def output_of(*parts: str) -> str:
    result = run_python("-c", "\n".join(map(textwrap.dedent, parts)))
    assert 0 == result.returncode, result.stderr
    return result.stdout.strip()


@pytest.mark.slow
@pytest.mark.processes
def test_a_forked_child_neither_uses_nor_ends_the_lines_of_its_parent() -> None:
    program = """
        served = server._server.lines.open
        while not any(line.last.number for line in list(served.values())):
            before = stub.add()
        (line,) = served.values()
        number = line.last.number
        if os.fork() == 0:
            try:
                stub.add()
            except liferaft.LiferaftError:
                pass
            raise SystemExit
        assert 0 == os.wait()[1]
        assert number == line.last.number
        stub.add()
        print(line.last.number - number, list(served.values()) == [line])
    """
    assert "1 True" == output_of(PROGRAM, program)


WITHOUT_LINES = {
    "gevent": "import gevent.monkey; gevent.monkey.patch_all(thread=False, queue=False)",
    "gevent later": """
        import liferaft.api, gevent.monkey
        gevent.monkey.patch_all(thread=False, queue=False)
    """,
    "windows": """
        import asyncio, select
        for name in ("epoll", "kqueue", "poll"):
            vars(select).pop(name, None)
    """,
}


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("system", WITHOUT_LINES)
def test_lines_are_off_where_a_thread_cannot_take_a_socket(system: str) -> None:
    program = """
        lines.Lines.__init__ = None
        print([stub.add() for _ in range(50)][-1], server._server._has_lines)
    """
    assert "50 False" == output_of(WITHOUT_LINES[system], PROGRAM, program)
