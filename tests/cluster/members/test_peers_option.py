"""Each mistake in the addresses or tokens of the nodes produces one log line."""

import asyncio
from pathlib import Path

import pytest

from liferaft.errors import ConfigurationError
from liferaft.rpc.server.access import add_token
from tests.cluster.harness import NodeCluster

pytestmark = pytest.mark.looptime(noop_cycles=0)


async def running() -> NodeCluster:
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    await asyncio.sleep(4)  # the first check of the addresses is over
    return cluster


@pytest.mark.slow
async def test_a_member_that_is_started_alone(caplog: pytest.LogCaptureFixture) -> None:
    cluster = await running()
    await cluster.stop()
    cluster.given["n1"] = {"n1": "memory:n1"}
    await cluster.start("n1")
    await asyncio.sleep(10)
    await cluster.stop()

    assert 1 == caplog.text.count("--peers no longer names n2")


@pytest.mark.slow
async def test_a_new_address_of_a_member_that_did_not_move(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = await running()
    await cluster.stop("n3")
    leader = (await cluster.leader()).config.node_id
    cluster.given["n3"][leader] = "memory:typo"
    await cluster.start("n3")
    await asyncio.sleep(10)
    await cluster.stop()

    assert 1 == caplog.text.count(f"--peers names {leader} at memory:typo, which has no effect")


@pytest.mark.slow
async def test_another_cluster_at_the_address_of_a_member(caplog: pytest.LogCaptureFixture) -> None:
    cluster, other = await running(), NodeCluster(1)
    await cluster.stop("n3")
    other.network, other.given["n1"] = cluster.network, {"n1": "memory:n3"}
    await other.start()
    await asyncio.sleep(12)
    await cluster.stop()
    await other.stop()

    lines = [
        each for each in caplog.messages if "n3, belongs to node n1 of another cluster" in each
    ]
    assert lines
    assert len(lines) == len(set(lines))


async def test_an_initial_member_that_meets_a_cluster_with_the_same_names() -> None:
    cluster, new = await running(), NodeCluster()
    new.network, new.lives = cluster.network, cluster.lives
    new.given["n1"] = {"n1": "memory:new1", "n2": "memory:new2", "n3": "memory:n3"}
    await new.start("n1")
    failure = await new.nodes["n1"].wait_failed()
    await cluster.stop()
    await new.stop()

    assert "memory:n3 belongs to another cluster: correct --peers" in str(failure)
    assert "Lost data directories" in str(failure)


@pytest.mark.slow
@pytest.mark.parametrize("is_bootstrapped", [False, True])
async def test_a_node_without_the_token_that_another_requires(
    caplog: pytest.LogCaptureFixture, tmp_path: Path, is_bootstrapped: bool
) -> None:
    cluster = await running() if is_bootstrapped else NodeCluster()
    await cluster.stop()
    add_token(tmp_path / "tokens", "n3", ["peer"])
    cluster.tokens["n3"] = str(tmp_path / "tokens")
    await cluster.start("n1", "n2", "n3")
    await asyncio.sleep(10)
    await cluster.stop()

    for node_id in ("n1", "n2"):
        lines = [line for line in caplog.messages if line.startswith(f"node {node_id}")]
        assert 1 == sum("n3 at memory:n3" in line and "token" in line for line in lines)


async def ran_alone() -> NodeCluster:
    cluster = NodeCluster(1)
    await cluster.start()
    await cluster.write(1)
    await cluster.stop()
    return cluster


async def test_join_ends_a_node_that_ran_alone_and_keeps_its_data() -> None:
    cluster = await ran_alone()
    before = cluster.machines["n1"].lines
    cluster.given["n1"]["n2"] = "memory:n2"

    with pytest.raises(ConfigurationError, match=r"n1 cannot join n2: .* without --join"):
        await cluster.start(is_joining=True)

    await cluster.start()
    await cluster.write(1)
    await cluster.stop()
    assert before == cluster.machines["n1"].lines[:-1]


async def test_join_without_other_peers_restarts_a_node_that_ran_alone() -> None:
    cluster = await ran_alone()
    await cluster.start(is_joining=True)
    await cluster.write(1)
    await cluster.stop()


async def grown() -> NodeCluster:
    """Return a cluster that n1 has bootstrapped alone, and that n2 has joined."""
    cluster = NodeCluster(2)
    cluster.given["n1"] = {"n1": "memory:n1"}
    await cluster.start("n1")
    await cluster.start("n2", is_joining=True)
    await cluster.write(1)
    async with cluster.nodes["n1"].connect_admin("memory:n1") as admin:
        await admin.add("n2", "memory:n2", is_learner=False, replaces="")
    await asyncio.sleep(5)
    cluster.given["n1"] = dict(cluster.peers)
    return cluster


async def test_join_restarts_an_initial_member_that_has_other_members() -> None:
    cluster = await grown()
    await cluster.stop()
    await cluster.start(is_joining=True)
    await cluster.write(1)
    await cluster.stop()


@pytest.mark.parametrize(("last", "removed"), [("n1", "n2"), ("n2", "n1")])
async def test_join_restarts_the_last_member_of_a_larger_cluster(last: str, removed: str) -> None:
    cluster = await grown()
    async with cluster.nodes[last].connect_admin("memory:n1") as admin:
        await admin.remove(removed, is_forced=False)
    await asyncio.sleep(5)
    await cluster.stop()
    cluster.given["n2"]["n3"] = "memory:n3"
    await cluster.start(last, is_joining=True)
    await cluster.write(1)
    await cluster.stop()
