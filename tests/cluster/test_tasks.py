"""A node ends if it loses a task that it needs, but not for an error that it can outlast."""

import asyncio
from collections.abc import AsyncIterator
from unittest.mock import AsyncMock, Mock

import pytest

from liferaft.errors import DiskFailed, NoLeader
from tests.cluster.harness import ListMachine, NodeCluster

pytestmark = pytest.mark.looptime(noop_cycles=0)


@pytest.fixture
async def cluster() -> AsyncIterator[NodeCluster]:
    cluster = NodeCluster()
    yield cluster
    await cluster.stop()


@pytest.mark.parametrize(
    "work",
    [
        "space.SpaceKeeper.keep_measuring",
        "members.stale_disk.StaleDiskCheck._check_with",
        "members.bootstrap.ClusterDiscovery._poll_until_joined",
        "blobs.keeper.BlobKeeper._keep_scrubbing",
    ],
)
@pytest.mark.parametrize("kind", [RuntimeError, NoLeader])
async def test_the_exception_of_a_task_ends_the_node_with_a_traceback(
    cluster: NodeCluster,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    work: str,
    kind: type[Exception],
) -> None:
    if "stale_disk" in work:  # Only a member asks what the others remember.
        await cluster.start()
        await cluster.stop()
    monkeypatch.setattr(f"liferaft.cluster.{work}", AsyncMock(side_effect=kind("a bug")))
    await cluster.start("n1")
    await asyncio.sleep(1)

    assert cluster.nodes["n1"].failure is not None
    assert "Traceback" in caplog.text
    assert f"{kind.__name__}: a bug" in caplog.text


@pytest.mark.slow
async def test_a_follower_without_the_memory_for_a_fetched_snapshot_ends(
    cluster: NodeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.start()
    await cluster.stop("n3")
    await cluster.write(100)
    monkeypatch.setattr(ListMachine, "prepare", Mock(side_effect=MemoryError))
    await cluster.start("n3")
    await asyncio.sleep(5)

    assert "MemoryError" in str(cluster.nodes["n3"].failure)


async def test_a_task_that_waits_for_a_snapshot_gets_only_the_errors_that_it_expects(
    cluster: NodeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.start()
    await cluster.write(1)
    leader = await cluster.leader()
    monkeypatch.setattr(ListMachine, "snapshot", Mock(side_effect=MemoryError))

    with pytest.raises(DiskFailed, match="MemoryError"):
        await leader.driver.take_snapshot()
    assert leader.failure is None
