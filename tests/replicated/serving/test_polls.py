"""A poll is a query that the leader answers without a round of heartbeats."""

import asyncio
from collections.abc import Awaitable, Iterator
from typing import Any
from unittest import mock

import pytest

from liferaft import DeadlineExceeded, NoLeader
from liferaft.rpc.runtime.stub import core_of
from liferaft.rpc.runtime.typed_calls import call_as_poll
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.replicated.board import Board, start, waiting_on
from tests.support.stubs import stub_of


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(Board, settings=Settings()) as running:
        running.run(running.wait_leader)
        yield running


@pytest.fixture
def board(cluster: SimulatedCluster) -> Any:
    stub = stub_of(cluster, Board, timeout=100.0)
    cluster.run(stub.put("a", "x"))
    return stub


async def poll(board: Any, key: str) -> Any:
    return await call_as_poll(board.text, (key,), 100.0)


def calls_of(board: Any) -> Any:
    connection: Any = core_of(board).connection
    return connection._calls


def is_answered_soon(cluster: SimulatedCluster, call: Awaitable[object]) -> bool:
    async def attempt() -> bool:
        task = asyncio.ensure_future(call)
        done, _ = await asyncio.wait([task], timeout=0.1)
        task.cancel()
        return bool(done)

    return cluster.run(attempt)


def test_only_a_poll_is_answered_without_the_followers(
    cluster: SimulatedCluster, board: Any
) -> None:
    for node in set(cluster.nodes) - {cluster.leader}:
        cluster.pause(node)

    assert is_answered_soon(cluster, poll(board, "a"))
    assert not is_answered_soon(cluster, board.text("a"))


@pytest.mark.slow
def test_a_former_leader_redirects_a_poll(cluster: SimulatedCluster, board: Any) -> None:
    former = str(cluster.leader)
    others = [node for node in cluster.nodes if node != former]
    cluster.cut(*((a, b) for node in others for a, b in ((former, node), (node, former))))
    cluster.sleep(3.0)
    cluster.run(stub_of(cluster, Board, nodes=others).put("a", "new"))

    assert "new" == cluster.run(poll(board, "a"))


def test_a_halted_leader_redirects_a_poll() -> None:
    with SimulatedCluster(Board, size=1, settings=Settings()) as cluster:
        cluster.run(cluster.wait_leader)
        writer, reader = stub_of(cluster, Board), stub_of(cluster, Board)
        for stub in (writer, reader):
            cluster.run(stub.put("a", "x"))
        node: Any = cluster.world.nodes["n1"]
        vars(node.machine.objects["Board"])["execute"] = mock.Mock(side_effect=MemoryError)
        assert not is_answered_soon(cluster, writer.put("a", "y"))

        with pytest.raises((DeadlineExceeded, NoLeader)):
            cluster.run(call_as_poll(reader.text, ("a",), 3.0))
        cluster.kill("n1")


@pytest.mark.parametrize("is_poll", [False, True])
def test_only_a_poll_is_evaluated_inside_the_cycle_that_wakes_it(
    cluster: SimulatedCluster, board: Any, *, is_poll: bool
) -> None:
    (call,) = start(cluster, poll(board, "b") if is_poll else board.text("b"))
    driver: Any = cluster.world.nodes[str(cluster.leader)].driver
    queue = driver.after_applying.__self__._queue
    with mock.patch.object(queue, "run_work", wraps=queue.run_work) as at_once:
        cluster.run(board.put("b", "y"))

        assert ("y", is_poll) == (cluster.run(call), at_once.called)


def test_a_poll_that_waits_for_long_becomes_a_waiting_query(
    cluster: SimulatedCluster, board: Any
) -> None:
    (call,) = start(cluster, poll(board, "b"))

    assert {cluster.leader: 1} == waiting_on(cluster)
    assert (0, 1) == (len(calls_of(board).session.pending), len(calls_of(board).waiting.calls))
    cluster.run(board.put("b", "y"))
    assert "y" == cluster.run(call)


def test_a_poll_that_waits_for_less_than_a_second_causes_no_ping(
    cluster: SimulatedCluster, board: Any
) -> None:
    async def wait() -> None:
        await asyncio.wait([call := asyncio.create_task(poll(board, "b"))], timeout=0.9)
        call.cancel()

    calls = calls_of(board)
    with mock.patch.object(calls, "ping_frame", wraps=calls.ping_frame) as pings:
        cluster.run(wait)

    assert 0 == pings.call_count


def test_a_short_wait_needs_no_notice_and_is_no_round_trip(
    cluster: SimulatedCluster, board: Any
) -> None:
    writer, before = stub_of(cluster, Board), calls_of(board).round_trip.interval
    cluster.run(writer.touch("b"))

    async def wait_briefly() -> None:
        call = asyncio.create_task(poll(board, "b"))
        await asyncio.sleep(0.2)
        assert not calls_of(board).waiting.calls
        await writer.put("b", "y")
        assert "y" == await call

    cluster.run(wait_briefly)
    assert before == calls_of(board).round_trip.interval
