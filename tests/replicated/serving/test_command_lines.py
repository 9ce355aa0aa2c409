"""Commands on a line, with real nodes. Each reply names its command, and none runs twice."""

import contextlib
import gc
import itertools
import math
import os
import socket
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import msgspec
import pytest

import liferaft
from liferaft.node.local_cluster import LocalCluster
from liferaft.rpc.client import command_calls, lines
from liferaft.rpc.client.command_calls import Loan
from liferaft.rpc.client.thread_calls import ThreadCall, ThreadLine
from liferaft.rpc.protocol.handshake import Handshake
from liferaft.rpc.protocol.outgoing import OutgoingCalls
from liferaft.rpc.runtime.stub import core_of
from liferaft.rpc.transport.line_socket import LineSocket
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import Deferral, decode_frame, encode_deferral, encode_failure
from liferaft.testing.local import RunningCluster, object_options
from tests.rpc.lines import TIMEOUT, until
from tests.rpc.objects import connection_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]

ROOT = Path(__file__).parents[3]
TRACED = {"_call_from_thread", "try_call", "exchange", "next_frame", "send_and_wait", "give_back"}


class Ledger:
    def __init__(self) -> None:
        self.numbers: list[int] = []

    def add(self, number: int) -> int:
        self.numbers.append(number)
        liferaft.changed("numbers")
        return number

    def clear(self) -> None:
        self.numbers.clear()

    @liferaft.raises(KeyError)
    def add_and_fail(self, number: int) -> None:
        raise KeyError(self.add(number))

    @liferaft.query
    def read(self) -> list[int]:
        return self.numbers

    @liferaft.query
    def wait_for(self, number: int) -> int:
        liferaft.depends_on("numbers")
        if number not in self.numbers:
            raise liferaft.NotYet
        return number


class Writer:
    """Makes commands with different numbers, and counts the replies on its line."""

    def __init__(self, cluster, patch):
        self.cluster = cluster
        self.acknowledged = []
        self.line_count = 0
        self.numbers = itertools.count()
        exchange = Loan.exchange

        def counted(*arguments):
            reply = exchange(*arguments)
            self.line_count += reply is not None
            return reply

        patch.setattr(Loan, "exchange", counted)
        # On a busy machine, a stub would open no line, or leave it.
        patch.setattr(lines, "PATIENCE", TIMEOUT)
        patch.setattr("liferaft.rpc.client.thread_calls.PATIENCE", 0.5)
        patch.setattr(lines, "PAUSE_AFTER_BREAK", 0.0)
        patch.setattr(lines, "OPEN_AFTER", 1)
        self.stub = cluster.connect(Ledger, timeout=TIMEOUT)
        self.connection = connection_of(self.stub)

    @property
    def line(self):
        return self.connection.lines._commands.lines[0]

    def add(self):
        number = next(self.numbers)
        assert number == self.stub.add(number)
        self.acknowledged.append(number)

    def warm(self):
        until(self._is_on_line)

    def _is_on_line(self):
        before = self.line_count
        self.add()
        return self.line_count > before

    def on_loop(self, function):
        async def run():
            return function()

        return core_of(self.stub).runner.run(run())

    def executed(self):
        self.add()  # A query could overtake a second copy, but a command cannot.
        return self.stub.read()

    def check(self):
        numbers = self.executed()
        assert len(numbers) == len(set(numbers)), "a command ran twice"
        assert set(self.acknowledged) <= set(numbers), "an acknowledged command is missing"

    @contextlib.contextmanager
    def instead_of_sending(self, function):
        """Let `function` take the place of the line for one command. It can call the original."""
        original = ThreadLine.send_and_wait
        calls = []

        def once(*arguments):
            calls.append(arguments)
            return original(*arguments) if calls[1:] else function(lambda: original(*arguments))

        with mock.patch.object(ThreadLine, "send_and_wait", once):
            yield
        assert calls, "the command has not used the line"

    # Events.

    def interrupt(self):
        raise KeyboardInterrupt

    def call_from_another_thread(self):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(self.add).result()
            pool.submit(self.add).result()

    def answer_on_main_connection(self):
        self.call_from_another_thread()
        until(lambda: not self.on_loop(lambda: self.connection.unanswered))
        # These calls acknowledge the reply, and a new loan follows them.
        self.call_from_another_thread()
        self.call_from_another_thread()

    def cut_line(self):
        for line in self.connection.lines._commands.lines:
            line.socket.shut_down()

    def cut_main_connection(self):
        self.on_loop(self.connection.transport.abort)
        self.call_from_another_thread()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    local = LocalCluster(1, objects=object_options(Ledger), directory=tmp_path_factory.mktemp("n"))
    with mock.patch.dict(os.environ, PYTHONPATH=str(ROOT)), RunningCluster(local) as cluster:
        yield cluster


@pytest.fixture
def writer(node, monkeypatch):
    """A writer whose next command uses its line."""
    writer = Writer(node, monkeypatch)
    writer.stub.clear()
    writer.warm()
    yield writer
    liferaft.close(writer.stub)


@pytest.mark.parametrize(
    "event",
    [
        "interrupt",
        "call_from_another_thread",
        "answer_on_main_connection",
        "cut_line",
        "cut_main_connection",
    ],
)
def test_an_event_before_any_statement_of_a_command_is_harmless(writer, event):
    left = 0

    def trace(frame, kind, _):
        nonlocal left
        if kind == "line" and (left := left - 1) == 0:
            getattr(writer, event)()
        return trace if frame.f_code.co_name in TRACED else None

    for place in itertools.count(1):
        writer.warm()
        left = place
        with contextlib.suppress(KeyboardInterrupt):
            sys.settrace(trace)
            try:
                writer.add()
            finally:
                sys.settrace(None)
        if left > 0:
            break
    assert place > 50
    writer.check()


def test_commands_on_a_line_and_on_the_main_connection_take_turns(writer):
    for _ in range(3):
        writer.call_from_another_thread()
        with liferaft.deadline(TIMEOUT), mock.patch.object(lines, "TIME_LEFT_MIN", 2 * TIMEOUT):
            writer.add()
        writer.warm()
    assert writer.executed() == writer.acknowledged


def test_a_thread_sends_nothing_after_the_end_of_its_loan(writer):
    next_frame = ThreadLine.next_frame

    def end_first(*arguments, **options):
        writer.on_loop(writer.connection.lines.note_start)
        return next_frame(*arguments, **options)

    with (
        mock.patch.object(ThreadLine, "next_frame", end_first),
        mock.patch.object(ThreadLine, "send_and_wait") as send,
    ):
        writer.add()
    assert not send.called
    assert writer.executed() == writer.acknowledged


def test_a_command_whose_reply_is_lost_runs_once(writer):
    with writer.instead_of_sending(lambda send: send() and None):
        writer.add()
    assert writer.executed() == writer.acknowledged


def test_a_line_is_closed_if_its_command_had_no_answer(writer):
    line = writer.line
    with writer.instead_of_sending(lambda _: None):
        writer.add()
    until(lambda: line not in writer.connection.lines._commands.lines)
    assert writer.executed() == writer.acknowledged


def test_a_command_without_an_answer_is_repeated_at_once(writer):
    writer.connection._calls.round_trip.interval = 10 * TIMEOUT
    with writer.instead_of_sending(lambda _: None):
        writer.add()
    assert writer.executed() == writer.acknowledged


def test_the_loop_takes_the_reply_of_an_adopted_command_from_its_thread(writer, monkeypatch):
    monkeypatch.setattr(OutgoingCalls, "_send_call", lambda *_: None)  # It cannot repeat a call.

    def overlap(send):
        reply = send()
        writer.call_from_another_thread()
        return reply

    with writer.instead_of_sending(overlap):
        writer.add()
    assert [] == writer.on_loop(lambda: writer.connection.unanswered)
    writer.check()


def test_a_declared_exception_arrives_and_its_command_runs_once(writer):
    with writer.instead_of_sending(lambda send: send()), pytest.raises(KeyError, match="-1"):
        writer.stub.add_and_fail(-1)
    assert 1 == writer.executed().count(-1)


def failure_on(line, error):
    return decode_frame(encode_failure(line.number, error))


def test_the_refusal_of_the_only_copy_is_raised(writer):
    error = liferaft.Overloaded("not executed")
    refuse = writer.instead_of_sending(lambda _: failure_on(writer.line, error))
    with refuse, pytest.raises(liferaft.Overloaded):
        writer.add()
    assert writer.executed() == writer.acknowledged


@contextlib.contextmanager
def with_late_answer(writer, answer):
    """Let the line of a command become readable after its thread has left it, with `answer()`."""
    reader, other_end = socket.socketpair()
    line = writer.line
    line.socket.descriptor = reader.fileno()
    line.receive = answer
    with reader, other_end, writer.instead_of_sending(lambda _: other_end.send(b"x") and None):
        yield


def test_a_command_whose_copies_are_all_deferred_is_known_not_to_have_run(writer, monkeypatch):
    line = writer.line

    def deferral(time_left):
        return decode_frame(encode_deferral(line.number, "busy", Deferral(time_left, 10.0)))

    def defer_copy(calls, call, _interval, now):
        call.sent_count += 1
        calls.receive_answer(deferral(float(call.sent_count)), now)

    monkeypatch.setattr(OutgoingCalls, "_send_call", defer_copy)
    late = with_late_answer(writer, lambda: deferral(0.5))
    with late, liferaft.deadline(1), pytest.raises(liferaft.Overloaded):
        writer.add()


def test_a_late_answer_counts_only_while_its_connection_lasts(writer):
    line = writer.line

    def answer():
        writer.connection._close_lines()
        return wire.Reply(line.number, msgspec.Raw(b"\xff"))

    with (
        mock.patch.object(OutgoingCalls, "repeat_now"),
        with_late_answer(writer, answer),
    ):
        writer.add()
    assert writer.executed() == writer.acknowledged


def test_the_loop_stops_reading_a_line_before_it_closes_it(writer):
    line, loop = writer.line, writer.connection._loop
    with writer.instead_of_sending(lambda _: None):
        writer.add()
    until(lambda: line not in writer.connection.lines._commands.lines)
    assert not writer.on_loop(lambda: loop.remove_reader(line.socket.descriptor))


def expired(line):
    return wire.Failure(line.number, wire.EXPIRED, "", "idle for too long", "", wire.NOTHING)


def test_a_command_that_meets_an_expired_session_runs_in_a_new_one(writer, monkeypatch):
    session = writer.connection._calls.session
    # The machine has slept before the command, which does not make the command older.
    monkeypatch.setattr(command_calls, "suspended_seconds", lambda: 100.0)
    writer.connection._calls._suspended = lambda: 100.0
    with writer.instead_of_sending(lambda _: expired(writer.line)):
        writer.add()
    assert session is not writer.connection._calls.session
    assert writer.executed() == writer.acknowledged


def test_a_command_is_not_repeated_in_a_new_session_if_it_may_have_run(writer, monkeypatch):
    def run_long_ago(send):
        send()
        monkeypatch.setattr(command_calls, "monotonic", lambda: 1e12)
        return expired(writer.line)

    with (
        writer.instead_of_sending(run_long_ago),
        liferaft.deadline(2e12),
        pytest.raises(liferaft.SessionExpired),
    ):
        writer.add()
    writer.check()


def test_a_command_is_not_repeated_in_a_new_session_after_the_machine_has_slept(writer):
    def sleep(send):
        send()
        writer.connection._calls._suspended = lambda: 1e6
        return expired(writer.line)

    with writer.instead_of_sending(sleep), pytest.raises(liferaft.SessionExpired):
        writer.add()
    writer.check()


def test_a_command_that_was_on_its_line_never_counts_as_not_executed(local_cluster, monkeypatch):
    writer = Writer(local_cluster(Ledger, size=1), monkeypatch)
    writer.warm()

    def lose_the_node(send):
        send()
        writer.cluster.kill("n1")
        until(lambda: writer.connection.lines is None)

    with (
        writer.instead_of_sending(lose_the_node),
        liferaft.deadline(1),
        pytest.raises(liferaft.CommandTimedOut),
    ):
        writer.add()


def test_an_interrupted_command_is_not_sent_later(writer):
    with writer.instead_of_sending(lambda _: writer.interrupt()), pytest.raises(KeyboardInterrupt):
        writer.add()
    writer.add()
    assert [] == writer.on_loop(lambda: writer.connection.unanswered)
    assert writer.executed() == writer.acknowledged


def test_a_command_on_a_line_ends_when_its_stub_is_closed(writer):
    def close(send):
        liferaft.close(writer.stub)
        return send()

    with writer.instead_of_sending(close), pytest.raises(liferaft.StubClosed):
        writer.add()


def test_each_command_acknowledges_the_earlier_replies(writer):
    with mock.patch.object(LineSocket, "send", autospec=True, side_effect=LineSocket.send) as send:
        writer.warm()
    call = decode_frame(send.call_args.args[1])
    assert call.number == call.acked_below


def test_no_command_uses_the_line_while_a_query_waits(writer):
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(writer.stub.wait_for, -1)
        until(lambda: writer.connection._calls.waiting.calls)
        before = writer.line_count
        for _ in range(2 * lines.ALONE_AFTER):
            writer.add()
        writer.stub.add(-1)
        assert -1 == waiting.result()
    assert before == writer.line_count


def test_commands_stay_on_the_main_connection_after_an_overlap(writer):
    def overlap(send):
        writer.on_loop(writer.connection.lines.note_start)
        return send()

    with writer.instead_of_sending(overlap):
        writer.add()
    before = writer.line_count
    writer.add()
    assert before == writer.line_count


def test_the_numbers_are_not_lent_while_a_call_is_pending(writer):
    def lend():
        connection = writer.connection
        connection.lines._end_loan()
        with mock.patch.dict(connection._calls.session.pending, {1: None}):
            connection.lines._lend_numbers()
        return connection.lines._loan

    assert writer.on_loop(lend) is None


def test_a_second_outcome_does_not_replace_a_loan(writer):
    writer.on_loop(writer.connection.lines._lend_numbers)
    writer.add()
    assert writer.executed() == writer.acknowledged


def test_the_numbers_are_not_lent_after_the_end_of_the_connection(writer):
    def lend():
        connection = writer.connection
        connection.lines._end_loan()
        connection._outgoing._session_expired("idle", connection.clock())
        connection.lines._lend_numbers()
        connection._flush()
        return connection.lines._loan

    assert writer.on_loop(lend) is None


def test_a_loan_ends_before_the_session_takes_over_calls(writer):
    writer.on_loop(lambda: writer.connection.take_over([]))
    assert writer.connection.lines._loan is None


def test_an_adopted_command_keeps_its_deadline_and_sets_the_timers(writer, monkeypatch):
    calls = writer.connection._calls

    def adopt():
        calls.due = math.inf
        calls.liveness._asked_at = 0.0
        with monkeypatch.context() as patch:
            patch.setattr(command_calls, "monotonic", lambda: time.monotonic() + 900)
            writer.connection.lines.note_start()
        (call,) = calls.session.pending.values()
        assert call.deadline < writer.connection.clock() + 101
        assert call.number == calls.session.acked_below
        assert call.resend_at == calls.due
        assert calls.liveness._asked_at > 0

    adopting = writer.instead_of_sending(lambda send: writer.on_loop(adopt) or send())
    with adopting, liferaft.deadline(1000):
        writer.add()


def test_a_command_that_has_ended_is_not_repeated(writer):
    def time_out(_send):
        writer.on_loop(writer.connection.lines.note_start)
        writer.on_loop(lambda: writer.connection.fail_calls(liferaft.CommandTimedOut("late")))

    with (
        writer.instead_of_sending(time_out),
        mock.patch.object(OutgoingCalls, "repeat_now") as repeat,
    ):
        with pytest.raises(liferaft.CommandTimedOut):
            writer.add()
        writer.on_loop(int)
    assert not repeat.called


def test_a_stub_whose_calls_overlap_opens_no_line_for_commands(node, monkeypatch):
    writer = Writer(node, monkeypatch)
    monkeypatch.setattr(lines, "OPEN_AFTER", 2)
    writer.stub.clear()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(writer.stub.wait_for, -1)
        until(lambda: writer.connection._calls.waiting.calls)
        for _ in range(20):
            writer.add()
        assert () == writer.connection.lines._commands.lines
        writer.stub.add(-1)
        waiting.result()


def test_a_line_keeps_no_command_after_its_reply(writer, monkeypatch):
    calls = []
    create = ThreadCall.__init__

    def watched(call, request):
        calls.append(weakref.ref(call))
        create(call, request)

    monkeypatch.setattr(ThreadCall, "__init__", watched)
    writer.warm()
    gc.collect()
    assert calls[-1]() is None


def test_a_node_of_an_earlier_release_gets_no_command_on_a_line(node, monkeypatch):
    monkeypatch.setattr(
        Handshake, "has_command_lines", property(lambda _: False, lambda *_: None), raising=False
    )
    writer = Writer(node, monkeypatch)
    for _ in range(20):
        writer.add()
    assert 0 == writer.connection.lines._commands.misses
    assert () == writer.connection.lines._commands.lines


def test_threads_that_share_a_stub_outlive_two_leaders(local_cluster, monkeypatch):
    cluster = local_cluster(Ledger)
    writer = Writer(cluster, monkeypatch)
    is_over = threading.Event()

    def work():
        while not is_over.is_set():
            writer.add()

    with ThreadPoolExecutor(2) as pool:
        for _ in range(2):
            writer.warm()
            is_over.clear()
            working = [pool.submit(work), pool.submit(work)]
            try:
                cluster.kill(leader := cluster.wait_leader())
                writer.add()
                cluster.start(leader)
            finally:
                is_over.set()
            for each in working:
                each.result()
    writer.check()


def test_a_command_on_a_line_leaves_a_frozen_leader(local_cluster, monkeypatch):
    cluster = local_cluster(Ledger)
    writer = Writer(cluster, monkeypatch)
    writer.warm()
    cluster.pause(leader := cluster.wait_leader())
    writer.add()
    cluster.resume(leader)
    writer.warm()
    writer.check()
