"""Waiting with real nodes: blocking clients, the HTTP gateway, and the fixture's check."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

import liferaft
from liferaft.errors import InvariantViolated
from liferaft.http.gateway import Gateway
from liferaft.testing.local import LocalClusterFactory, RunningCluster
from tests.replicated.board import Board

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def wait_for_queries(cluster: RunningCluster, count: int) -> None:
    """Ask the node for its status until it has `count` waiting queries."""
    while [count] != [status.waiting_queries for status in cluster.statuses()]:
        assert cluster.local.is_running("n1")


def test_a_blocking_watch_runs_until_its_stub_is_closed(local_cluster: LocalClusterFactory) -> None:
    cluster = local_cluster(Board, size=1)
    board = cluster.connect(Board)
    watch = liferaft.watch(board.text, "a")
    with ThreadPoolExecutor(1) as pool:
        step = pool.submit(lambda: next(watch))
        wait_for_queries(cluster, 1)
        board.put("a", "x")
        assert "x" == step.result()
        with liferaft.deadline(0.05), pytest.raises(liferaft.DeadlineExceeded):
            next(watch)
        board.put("a", "y")
        assert "y" == pool.submit(lambda: asyncio.run(anext(watch))).result()
        step = pool.submit(lambda: next(watch))
        wait_for_queries(cluster, 1)
        liferaft.close(board)
        assert isinstance(step.exception(), liferaft.StubClosed)


def test_waiting_requests_occupy_no_thread_of_the_gateway(
    local_cluster: LocalClusterFactory,
) -> None:
    cluster = local_cluster(Board, size=1)
    gateway = Gateway(threads=1)
    gateway.host(cluster.connect(Board), Board)
    gateway.host(Board(), Board, name="local")

    async def requests() -> None:
        transport, key = httpx.ASGITransport(gateway), {"key": "a"}
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            kept, left = (asyncio.create_task(client.post("/Board/text", json=key)) for _ in "ab")
            await asyncio.to_thread(wait_for_queries, cluster, 2)
            left.cancel()
            await asyncio.to_thread(wait_for_queries, cluster, 1)
            late = await client.post("/Board/text", json=key, headers={"Liferaft-Timeout": "0.05"})
            assert 504 == late.status_code
            assert 503 == (await client.post("/local/text", json=key)).status_code
            await client.post("/Board/put", json={"key": "a", "text": "x"})
            assert "x" == (await kept).json()

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(requests())
    gateway.close()


def test_the_fixture_finds_a_forgotten_changed(local_cluster: LocalClusterFactory) -> None:
    cluster = local_cluster(Board, size=1)
    board = cluster.connect(Board)
    with ThreadPoolExecutor(2) as pool:
        pool.submit(board.text, "a")
        wait_for_queries(cluster, 1)
        pool.submit(board.put_silently, "a", "x")
        assert 0 != cluster._run(cluster.local.wait_ended("n1"))
        liferaft.close(board)

    with pytest.raises(InvariantViolated, match=r"Board\.put_silently.* in the query"):
        cluster.__exit__(None, None, None)
