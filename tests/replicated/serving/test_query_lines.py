"""Queries on lines, with real nodes."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import liferaft
from liferaft.rpc.client.line_calls import Line
from liferaft.rpc.server.lines import CLIENT_LINES_MAX
from liferaft.rpc.wire import frames as wire
from tests.replicated.board import Board
from tests.replicated.serving.test_waiting_processes import wait_for_queries
from tests.rpc.lines import Peer, until
from tests.rpc.objects import connection_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


class Tally(Board):
    @liferaft.query
    def report(self, seconds: float) -> int:
        time.sleep(seconds)
        return len(self.texts)


@pytest.fixture
def answers(monkeypatch):
    """The answers that stubs have read from lines."""
    seen = []
    receive = Line.receive

    def counted(line):
        if (answer := receive(line)) is not None:
            seen.append(answer)
        return answer

    monkeypatch.setattr(Line, "receive", counted)
    monkeypatch.setattr("liferaft.rpc.client.lines.PAUSE_AFTER_BREAK", 0.0)
    return seen


def warm(stub, answers):
    before = len(answers)
    until(lambda: len(answers) > before, lambda: stub.count(0))


@pytest.mark.parametrize("reads", ["linearizable", "follower"])
def test_queries_see_each_earlier_command_and_outlive_their_node(local_cluster, answers, reads):
    cluster = local_cluster(Tally)
    writer, reader = cluster.connect(Tally), cluster.connect(Tally, reads=reads)
    warm(reader, answers)
    for number in range(200):
        writer.put(str(number), "")
        assert number + 1 == reader.count(0)
    address = str(connection_of(reader)._book.current)
    cluster.kill(*(node for node, each in cluster.local.addresses.items() if each == address))
    assert 200 == reader.count(0)
    warm(reader, answers)


def test_a_query_on_a_line_leaves_a_leader_that_is_cut_off(local_cluster, answers):
    cluster = local_cluster(Tally)
    warm(tally := cluster.connect(Tally), answers)
    cluster.cut(leader := cluster.wait_leader())
    cluster.connect(Tally).put("a", "x")
    assert 1 == tally.count(0)
    cluster.heal(leader)


def test_a_slow_query_runs_once_although_its_node_loses_the_leadership(local_cluster, answers):
    cluster = local_cluster(Tally)
    warm(tally := cluster.connect(Tally), answers)
    before = sum(sum(status.queries.values()) for status in cluster.statuses())
    assert 0 == tally.report(2.5)
    cluster.wait_leader()
    assert before + 1 == sum(sum(status.queries.values()) for status in cluster.statuses())


def test_a_query_that_begins_to_wait_on_a_line_continues_on_the_main_connection(
    local_cluster, answers
):
    cluster = local_cluster(Tally, size=1)
    tally = cluster.connect(Tally)
    with ThreadPoolExecutor(1) as pool:
        warm(tally, answers)
        text = pool.submit(tally.text, "a")
        until(lambda: connection_of(tally)._calls.waiting)
        wait_for_queries(cluster, 1)
        tally.put("a", "x")
        assert "x" == text.result()
    warm(tally, answers)
    with liferaft.deadline(0.2), pytest.raises(liferaft.DeadlineExceeded):
        tally.text("b")
    wait_for_queries(cluster, 0)


def test_a_line_needs_its_main_connection_and_ends_with_it(local_cluster):
    cluster = local_cluster(Tally, size=1)
    session = os.urandom(16)
    peers = [Peer(cluster.address, session, "", None) for _ in range(CLIENT_LINES_MAX + 4)]
    try:
        early, main, unbound, *lines, surplus = peers
        assert not early.attach()
        cluster.wait_leader()
        main.send(wire.Bind("Tally", {}, is_resumed=False))
        assert "count" in main.receive().thread_methods
        assert isinstance(main.receive(), wire.Members)
        assert not unbound.attach("Tally@stale")
        assert all(line.attach() for line in lines)
        assert not surplus.attach()
        line = lines[0]
        name, line.name = line.name, ""  # Its calls name their object.
        assert 0 == line.call(1, "report", 0.1)
        assert 0 == main.call(1, "report", 100.0, claim=f"{name} 1"), "the reply was kept"
        assert "InvalidArgument" == main.call(2, "text", 5, claim=f"{name} 1"), "not for this one"
        main.socket.close()
        assert line.receive() is None
    finally:
        for peer in peers:
            peer.socket.close()
