"""A stub leaves its cluster only for one that was restored or recovered from it, or over it."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

import liferaft
from liferaft.cluster.config import NodeConfig
from liferaft.cluster.members.force_new import recover_alone
from liferaft.cluster.node import ClusterNode, start_node
from liferaft.raft.types import Configuration
from liferaft.replicated.node_factory import replicated_node
from liferaft.rpc.client.stub_creator import share_cluster
from liferaft.rpc.protocol.handshake import KnownCluster
from liferaft.storage.directory import Identity
from liferaft.storage.snapshots.restore import restore_backup
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)

THREE = ("n1", "n2", "n3")


class Notes:
    def __init__(self) -> None:
        self.texts: list[str] = []

    def add(self, text: str) -> list[str]:
        self.texts.append(text)
        return list(self.texts)

    @liferaft.query
    def read(self) -> list[str]:
        return list(self.texts)


class Site:
    """Addresses at which the nodes of several clusters come and go. They share one disk."""

    def __init__(self) -> None:
        self.network = MemoryNetwork()
        self.disk = FaultyDisk(Random(1))
        self.nodes: dict[str, ClusterNode] = {}
        self.stubs: list[object] = []
        self._random = Random(1)

    async def start(self, folder: str, *names: str, cluster: str = "blue") -> None:
        """Start the nodes of one cluster, with their data directories in `folder`."""
        for name in names:
            config = NodeConfig(
                node_id=name,
                peers={each: f"memory:{each}" for each in names},
                cluster_name=cluster,
                data=f"/{folder}/{name}",
                segment_bytes=4096,
            )
            await self.run(config)

    async def run(self, config: NodeConfig) -> None:
        random = Random(self._random.random())
        setup = replicated_node(
            config, {"Notes": Notes()}, network=self.network, disk=self.disk, random=random
        )
        self.nodes[config.node_id] = await start_node(setup)

    async def stop(self, name: str = "n1") -> None:
        await self.nodes.pop(name).stop()

    async def stub(self, *names: str, **options: Any) -> Any:
        address = ",".join(f"memory:{name}" for name in names)
        self.stubs.append(await liferaft.aconnect(Notes, address, network=self.network, **options))
        return self.stubs[-1]

    async def backup(self, name: str = "n1") -> str:
        node = self.nodes[name]
        await node.driver.take_snapshot()
        place = f"{node.config.data}/snapshots"
        return f"{place}/{self.disk.names(place)[-1]}"

    async def restore(self, backup: str, folder: str, name: str = "n1") -> None:
        members = Configuration((name,), addresses=((name, f"memory:{name}"),))
        identity = Identity("blue", name)
        restore_backup(self.disk, backup, f"/{folder}/{name}", identity, members, may_replace=True)
        await self.start(folder, name)

    async def recover_n1(self, folder: str) -> None:
        await self.stop()
        await recover_alone(self.disk, f"/{folder}/n1", "green")
        await self.start(folder, "n1", cluster="green")


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    site = Site()
    yield site
    for stub in site.stubs:
        await liferaft.aclose(stub)
    for name in list(site.nodes):
        await site.stop(name)


async def assert_refused(stub: Any) -> None:
    await asyncio.sleep(1)  # The stub notices that its connection has ended.
    with pytest.raises(liferaft.Unreachable, match="restart this program"):
        await stub.add("stray")


async def read_after_move(stub: Any) -> Any:
    with pytest.raises(liferaft.ClusterReplaced):
        await stub.read()
    return await stub.read()


@pytest.mark.parametrize("balance", ["failover", "round-robin"])
async def test_a_stub_skips_a_new_cluster_and_waits_for_its_own(
    site: Site, caplog: pytest.LogCaptureFixture, balance: str
) -> None:
    await site.start("own", "n1")
    stub = await site.stub("n1", balance=balance)
    await stub.add("first")
    await site.stop()
    await site.start("new", "n1")

    await assert_refused(stub)
    assert 1 == caplog.text.count("skips the server at memory:n1")
    assert [] == await (await site.stub("n1")).read()

    await site.stop()
    await site.start("own", "n1")
    assert ["first", "second"] == await stub.add("second")


async def test_addresses_without_a_server_do_not_hide_the_other_cluster(site: Site) -> None:
    await site.start("own", "n1")
    stub = await site.stub(*THREE, timeout=2)
    await site.stop()
    await site.start("new", "n2")

    await assert_refused(stub)


async def test_a_stub_of_a_cluster_skips_a_served_object(site: Site) -> None:
    await site.start("own", "n1")
    stub = await site.stub("n1")
    await site.stop()

    async with liferaft.CalleeStub(Notes(), "memory:n1", network=site.network):
        await assert_refused(stub)


@pytest.mark.slow
async def test_a_stub_follows_a_recovery_and_never_returns_to_the_lost_nodes(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    await site.start("old", *THREE)
    stub = await site.stub(*THREE)
    await stub.add("first")
    await asyncio.sleep(1)
    lost = [site.nodes[name].config for name in ("n2", "n3")]
    await site.stop("n2")
    await site.stop("n3")
    await site.recover_n1("old")

    assert ["first"] == await read_after_move(stub)
    assert "skips the server" not in caplog.text

    # That stub has dropped the addresses of the lost members, but this one keeps trying them.
    stub = await site.stub(*THREE)
    for config in lost:
        await site.run(config)
    await site.stop("n1")
    await assert_refused(stub)
    assert ["first"] == await (await site.stub(*THREE)).read()


@pytest.mark.slow
async def test_a_recovered_node_accepts_the_old_stubs_before_it_applies_its_log(site: Site) -> None:
    await site.start("old", "n1")
    await site.stub("n1")
    old = site.nodes["n1"].server.cluster()
    await site.recover_n1("old")

    assert 0 == site.nodes["n1"].driver.applied_index
    assert old in site.nodes["n1"].server.predecessors()


@pytest.mark.slow
async def test_a_balanced_stub_leaves_the_old_nodes_when_it_reaches_the_recovered_one(
    site: Site,
) -> None:
    await site.start("old", *THREE)
    stub = await site.stub(*THREE, balance="round-robin", reads="follower")
    await asyncio.sleep(2)
    await site.recover_n1("old")
    await (await site.stub("n1")).add("recovered")
    await asyncio.sleep(2)

    await read_after_move(stub)
    assert [["recovered"]] * 6 == [await stub.read() for _ in range(6)]


async def test_a_new_balanced_stub_stays_with_the_cluster_that_answers_first(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.start("quick", "n1")
    await (await site.stub("n1")).add("quick")
    await site.start("slow", "n2")
    # A node asks for its leader before it accepts a client.
    monkeypatch.setattr(site.nodes["n2"].driver, "wait_leader", lambda _: asyncio.sleep(0.001))
    stub = await site.stub("n1", "n2", balance="round-robin", reads="follower")
    await asyncio.sleep(5)

    assert [["quick"]] * 4 == [await stub.read() for _ in range(4)]


async def test_stubs_follow_a_restore_from_their_cluster_and_over_it(site: Site) -> None:
    await site.start("lost", "n1")
    older = await site.stub("n1")
    await older.add("saved")
    backup = await site.backup()
    await site.stop()
    await site.start("empty", "n1")
    newer = await site.stub("n1")
    await site.stop()
    await site.restore(backup, "empty")

    assert ["saved"] == await read_after_move(older)
    assert ["saved"] == await read_after_move(newer)

    # Neither the backup nor an empty directory knows the cluster of the first restore.
    await site.stop()
    await site.restore(backup, "again")
    await assert_refused(older)


@pytest.mark.slow
async def test_a_cluster_remembers_a_limited_number_of_predecessors(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("liferaft.cluster.upgrades.coordinator.EARLIER_CLUSTERS_MAX", 2)
    await site.start("data", "n1")
    stubs = {}
    for name, successor in itertools.pairwise([*THREE, "n4"]):
        # No node listens at the second address yet, so the stub misses the following restores.
        stubs[name] = await site.stub(name, "last")
        await stubs[name].add(name)
        backup = await site.backup(name)
        await site.stop(name)
        await site.restore(backup, "data", successor)
    await site.stub("n4")
    await site.backup("n4")
    moved = replace(site.nodes["n4"].config, peers={"n4": "memory:last"})
    await site.stop("n4")
    await site.run(moved)

    await assert_refused(stubs["n1"])
    assert ["n1", "n2", "n3"] == await read_after_move(stubs["n2"])
    assert ["n1", "n2", "n3"] == await read_after_move(stubs["n3"])


@pytest.mark.slow
async def test_a_new_connection_moves_to_a_successor_without_an_error(site: Site) -> None:
    """Otherwise each forked child of an idle parent would fail its first call after a restore."""
    await site.start("old", "n1")
    creator: Any = liferaft.CallerStubCreator(Notes, network=site.network)
    share_cluster(creator, KnownCluster())
    await liferaft.aclose(await creator.aconnect("memory:n1"))
    await site.recover_n1("old")
    site.stubs.append(stub := await creator.aconnect("memory:n1"))

    assert ["first"] == await stub.add("first")
