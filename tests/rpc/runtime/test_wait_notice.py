"""A client that waits for its first connection says why."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes import AsyncStore
from liferaft.rpc.runtime import stub
from liferaft.testing import LocalCluster

pytestmark = pytest.mark.usefixtures("wait_notices")


class Echo:
    def echo(self) -> None: ...


async def first_notice(wait: Callable[[], Awaitable[object]]) -> str:
    notice = asyncio.get_running_loop().create_future()

    def note(record: logging.LogRecord) -> bool:
        notice.set_result(record.getMessage())
        return False

    stub.wait_log.addFilter(note)
    waiting = asyncio.ensure_future(wait())
    try:
        return str(await notice)
    finally:
        stub.wait_log.removeFilter(note)
        waiting.cancel()
        await asyncio.wait([waiting])


async def test_without_a_connection_the_advice_is_to_check_the_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(stub, "NOTICE_AFTER", 0.05)
    (address,) = free_addresses(1)

    assert "check that it runs" in await first_notice(lambda: liferaft.aconnect(Echo, address))


@pytest.mark.slow
@pytest.mark.processes
async def test_a_cluster_without_a_leader_is_not_said_to_be_down() -> None:
    async with LocalCluster(objects=["liferaft.recipes.kv:KeyValue"]) as cluster:
        leader = (await cluster.wait_leader()).node_id
        await cluster.kill(leader, next(each for each in cluster.nodes if each != leader))

        async def wait() -> None:
            async with AsyncStore(cluster=cluster.address) as store:
                await store.get("key")

        assert "it is connected, but not ready" in await first_notice(wait)
