"""The blobs of running nodes: written, deleted, fetched and repaired."""

import asyncio
import errno
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from liferaft.cluster.admin.service import AdminService
from liferaft.cluster.blobs.keeper import BlobProvider
from liferaft.cluster.blobs.memory import BlobLimits
from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.cluster.node import ClusterNode
from liferaft.errors import ChangeRefused, DiskFailed, InvalidArgument, Refused
from liferaft.storage.blobs.values import Manifest, id_of, pack, verify
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.cluster.harness import NodeCluster

pytestmark = pytest.mark.looptime(noop_cycles=0)

A1, A2, A3, B1 = b"blob:a:1", b"blob:a:2", b"blob:a:3", b"blob:b:1"


class BlobCluster(NodeCluster):
    """Takes snapshots only on request. n1 leads."""

    async def make(self, *values: bytes) -> None:
        for value in values:
            await self.write(1, data=value)
        await self.wait_equal()

    async def store(self, *values: bytes) -> None:
        await self.make(*values)
        for node in self.nodes.values():
            await node.driver.take_snapshot()
        await asyncio.sleep(0.5)

    def disk(self, node: str) -> FaultyDisk:
        disk = self.disks[node]
        assert isinstance(disk, FaultyDisk)
        return disk

    def stored(self, node: str) -> set[bytes]:
        store = self.nodes[node].store.blobs
        return {each.data for each in store.get(store.ids_after(b"")).values()}

    def damage(self, value: bytes, *nodes: str) -> None:
        for node in nodes:
            self.disk(node).flip(path_of(value), 12)

    def problems(self, node: str) -> list[str]:
        return [each.kind for each in self.nodes[node].status().problems]

    async def load(self, node: str, value: bytes) -> bytes | None:
        self.machines[node].blobs.request(id_of(value))
        await asyncio.sleep(0.5)
        return self.machines[node].blobs.find(id_of(value))


def path_of(value: bytes) -> str:
    return f"/data/blobs/{id_of(value).hex()}"


def admin_of(node: ClusterNode) -> AdminService:
    return AdminService(node, connect=node.connect_admin)


def fail_writes(patch: pytest.MonkeyPatch, node: ClusterNode, error: OSError) -> None:
    def put(_: Mapping[bytes, bytes]) -> None:
        raise error

    patch.setattr(node.store.blobs, "put", put)


def numbered(count: int) -> Iterable[bytes]:
    return (b"blob:%03d:x" % number for number in range(count))


@asynccontextmanager
async def running() -> AsyncIterator[BlobCluster]:
    cluster = BlobCluster(policy=SnapshotPolicy(), keep_entries=1)
    await cluster.start()
    await cluster.make(b"first")
    leader = await cluster.leader()
    if leader is not cluster.nodes["n1"]:
        await leader.driver.transfer("n1")
    try:
        yield cluster
    finally:
        await cluster.stop()


async def test_a_value_that_is_replaced_before_a_snapshot_is_never_written() -> None:
    async with running() as cluster:
        await cluster.make(A1, A2)
        assert set() == cluster.stored("n1")
        await cluster.nodes["n1"].driver.take_snapshot()
        assert {A2} == cluster.stored("n1")
        assert 0 == cluster.machines["n1"].blobs.unwritten_bytes


@pytest.mark.slow
async def test_a_value_stays_as_long_as_a_kept_snapshot_names_it() -> None:
    async with running() as cluster:
        await cluster.store(A1, B1)
        await cluster.store(A2)
        assert {A1, A2, B1} == cluster.stored("n1")
        await cluster.store(A3)
        assert {A2, A3, B1} == cluster.stored("n1")


@pytest.mark.slow
async def test_a_reader_keeps_the_values_of_its_snapshot() -> None:
    async with running() as cluster:
        await cluster.store(A1)
        node = cluster.nodes["n1"]
        index = node.store.base.index
        await node.blobs.positions(index, [])
        await cluster.store(A2)
        await cluster.store(A3)
        assert A1 in cluster.stored("n1")
        await asyncio.sleep(31)
        await cluster.store(B1)
        assert A1 not in cluster.stored("n1")
        with pytest.raises(Refused, match="no longer has the snapshot"):
            await node.blobs.read(index, [id_of(A1)], asks_members=True)


@pytest.mark.slow
async def test_the_values_of_a_reader_are_deleted_without_a_further_snapshot() -> None:
    async with running() as cluster:
        await cluster.store(A1)
        node = cluster.nodes["n1"]
        await node.blobs.positions(node.store.base.index, [])
        await cluster.store(A2)
        await cluster.store(A3)
        await asyncio.sleep(20)
        assert {A1, A2, A3} == cluster.stored("n1")
        await asyncio.sleep(12)
        assert {A2, A3} == cluster.stored("n1")


async def test_many_new_values_are_written_at_once_and_not_deleted() -> None:
    async with running() as cluster:
        cluster.machines["n1"].blobs.limits = BlobLimits(unwritten_bytes=10)
        await cluster.make(A1, B1)
        await asyncio.sleep(0.5)
        cluster.nodes["n1"].blobs.writer.must_sweep.set()
        await asyncio.sleep(0.5)
        assert {A1, B1} == cluster.stored("n1")


async def test_no_snapshot_is_kept_without_its_values(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as cluster:
        node = cluster.nodes["n1"]
        await cluster.make(A1)
        with monkeypatch.context() as patch:
            fail_writes(patch, node, OSError(errno.ENOSPC, "full"))
            with pytest.raises(OSError, match="no space"):
                await node.driver.take_snapshot()
        assert [] == cluster.disk("n1").names("/data/snapshots")
        assert "disk_full" in cluster.problems("n1")
        await cluster.store(B1)
        assert ({A1, B1}, []) == (cluster.stored("n1"), cluster.problems("n1"))


async def test_a_failed_sync_ends_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as cluster:
        node = cluster.nodes["n2"]
        await cluster.make(A1)
        fail_writes(monkeypatch, node, DiskFailed("could not be synced"))
        with pytest.raises(DiskFailed):
            await node.driver.take_snapshot()
        assert isinstance(node.failure, DiskFailed)


@pytest.mark.slow
@pytest.mark.parametrize("slow", ["n1", "n2"], ids=["leader", "follower"])
async def test_a_node_that_cannot_write_its_values_stops_applying_and_the_others_continue(
    monkeypatch: pytest.MonkeyPatch, slow: str
) -> None:
    async with running() as cluster:
        node = cluster.nodes[slow]
        node.blobs.memory.limits = BlobLimits(unwritten_bytes=20, unwritten_bytes_max=40)
        with monkeypatch.context() as patch:
            fail_writes(patch, node, OSError(errno.ENOSPC, "full"))
            async with asyncio.timeout(60):
                for value in numbered(30):
                    await cluster.write(1, data=value)
            await asyncio.sleep(6)
            assert 50 == node.blobs.memory.unwritten_bytes
            assert node.driver.core.is_disk_stalled()
            assert ["disk_full"] == cluster.problems(slow)
        await cluster.wait_equal()
        await cluster.store()
        assert set(numbered(30)) == cluster.stored(slow)


@pytest.mark.slow
async def test_a_follower_fetches_only_the_values_that_it_lacks() -> None:
    async with running() as cluster:
        await cluster.store(A1, B1)
        file_id = cluster.disk("n3").file_id(path_of(B1))
        await cluster.stop("n3")
        await cluster.store(A2, A3)
        await cluster.start("n3")
        await cluster.wait_equal()
        assert {A1, A3, B1} == cluster.stored("n3")
        assert file_id == cluster.disk("n3").file_id(path_of(B1))


@pytest.mark.slow
async def test_a_follower_asks_all_members_and_no_lost_value_stops_it() -> None:
    async with running() as cluster:
        await cluster.stop("n3")
        await cluster.store(A1, B1)
        cluster.damage(A1, "n1")
        cluster.damage(B1, "n1", "n2")
        await cluster.start("n3")
        await cluster.wait_equal()
        assert {A1} == cluster.stored("n3")
        await asyncio.sleep(2)
        assert ["values_lost"] == cluster.problems("n3")


@pytest.mark.slow
async def test_a_damaged_value_is_read_from_a_member_and_repaired() -> None:
    async with running() as cluster:
        await cluster.store(A1)
        cluster.damage(A1, "n1", "n2")
        assert A1 == await cluster.load("n1", A1)
        await asyncio.sleep(2)
        assert {A1} == cluster.stored("n1") == cluster.stored("n2")
        assert [] == cluster.problems("n1")


@pytest.mark.slow
async def test_a_repair_that_ends_after_the_deletion_of_its_value_leaves_no_file(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running() as cluster:
        await cluster.store(A1)
        writer = cluster.nodes["n2"].blobs.writer
        put, has_copy, is_dropped = writer.put, asyncio.Event(), asyncio.Event()

        async def put_late(packed: Mapping[bytes, bytes], *, is_repair: bool) -> None:
            has_copy.set()
            await is_dropped.wait()
            await put(packed, is_repair=is_repair)

        monkeypatch.setattr(writer, "put", put_late)
        cluster.damage(A1, "n2")
        await cluster.load("n2", A1)
        await has_copy.wait()
        await cluster.store(A2)
        await cluster.store(A3)
        is_dropped.set()
        await asyncio.sleep(1)

        assert {A2, A3} == cluster.stored("n2")


@pytest.mark.slow
async def test_a_follower_finds_damage_without_a_query() -> None:
    async with running() as cluster:
        cluster.machines["n2"].blobs.limits = BlobLimits(scrub_pause=3)
        await cluster.store(A1)
        cluster.damage(A1, "n2")
        await asyncio.sleep(5)
        assert {A1} == cluster.stored("n2")


@pytest.mark.slow
async def test_a_node_finds_missing_values_at_its_start() -> None:
    async with running() as cluster:
        await cluster.store(A1)
        await cluster.stop("n2")
        cluster.disk("n2").forget(path_of(A1))
        await cluster.start("n2")
        cluster.machines["n2"].blobs.limits = BlobLimits(scrub_bytes_per_second=0.001)
        await asyncio.sleep(2)
        assert {A1} == cluster.stored("n2")


async def test_a_voter_that_lacks_values_adds_no_failure_tolerance(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running() as cluster:
        await cluster.store(A1)
        assert 1 == (await admin_of(cluster.nodes["n1"]).members()).spare
        fail_writes(monkeypatch, cluster.nodes["n2"], OSError(errno.EIO, "bad sector"))
        cluster.damage(A1, "n2")
        await cluster.load("n2", A1)
        assert ["values_missing"] == cluster.problems("n2")
        assert 0 == (await admin_of(cluster.nodes["n1"]).members()).spare


@pytest.mark.slow
async def test_the_last_copy_is_not_removed_and_is_used_when_it_returns() -> None:
    async with running() as cluster:
        await cluster.store(A1, B1)
        await cluster.stop("n3")
        cluster.damage(A1, "n1", "n2")
        assert await cluster.load("n1", A1) is None
        assert {id_of(A1)} == cluster.machines["n1"].blobs.missing.lost
        assert B1 == await cluster.load("n1", B1)
        with pytest.raises(ChangeRefused, match="last copy"):
            await admin_of(cluster.nodes["n1"]).remove("n3", is_forced=False)
        with pytest.raises(ChangeRefused, match="last copy"):
            await admin_of(cluster.nodes["n1"]).add(
                "n4", "memory:n4", is_learner=False, replaces="n3"
            )
        with pytest.raises(ChangeRefused, match="last copy"):
            await admin_of(cluster.nodes["n1"]).join("n4", "memory:n4", replaces="n3")
        await cluster.start("n3")
        await asyncio.sleep(7)
        assert ({A1, B1}, []) == (cluster.stored("n1"), cluster.problems("n1"))


@pytest.mark.slow
async def test_queries_ask_the_members_again_without_waiting_for_the_repair() -> None:
    async with running() as cluster:
        await cluster.store(A1)
        cluster.damage(A1, "n1", "n2", "n3")
        memory = cluster.machines["n1"].blobs
        await cluster.load("n1", A1)
        assert {id_of(A1)} == memory.missing.failing
        await asyncio.sleep(1)
        assert (set(), {id_of(A1)}) == (memory.missing.failing, memory.missing.lost)


@pytest.mark.slow
async def test_a_lost_value_is_forgotten_when_the_state_has_dropped_it() -> None:
    async with running() as cluster:
        await cluster.store(A1)
        cluster.damage(A1, "n1", "n2", "n3")
        await cluster.load("n1", A1)
        await asyncio.sleep(2)
        assert ["values_lost"] == cluster.problems("n1")
        await cluster.make(A2)
        await asyncio.sleep(36)
        assert [[], [], []] == list(map(cluster.problems, cluster.nodes))


async def test_a_node_sends_values_only_to_its_cluster_and_in_pieces() -> None:
    async with running() as cluster:
        await cluster.make(A1)
        provider = BlobProvider(cluster.nodes["n1"].blobs, lambda: "blue")
        packed, absent = await provider.read("blue", None, [id_of(A1), id_of(A2)])
        assert verify({id_of(A1): packed})
        assert absent is None
        with pytest.raises(Refused):
            await provider.read("green", None, [id_of(A1)])
        for ids in ([b"short"], 5000 * [id_of(A1)], 2 * [id_of(bytes(600_000))]):
            with pytest.raises(InvalidArgument):
                await provider.read("blue", None, ids)


async def test_a_fetch_stores_the_values_that_the_node_has_in_memory() -> None:
    async with running() as cluster:
        await cluster.make(A1)
        await cluster.stop("n1", "n2")
        await cluster.nodes["n3"].blobs.repair.complete(Manifest.of([id_of(A1)]), "n1", 1)
        assert {A1} == cluster.stored("n3")


async def test_a_fetch_first_deletes_the_values_of_abandoned_fetches() -> None:
    async with running() as cluster:
        await cluster.nodes["n3"].blobs.writer.put(pack({id_of(A1): A1}), is_repair=False)
        with pytest.raises(Refused):
            await cluster.nodes["n3"].blobs.repair.complete(Manifest.of([id_of(A2)]), "n1", 99)
        assert set() == cluster.stored("n3")


@pytest.mark.slow
async def test_a_fetch_that_does_not_fit_frees_its_space(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as cluster:
        await cluster.store(B1)
        await cluster.stop("n3")
        for value in (A1, A2, A3):
            await cluster.store(value)
        await cluster.start("n3")
        blobs = cluster.nodes["n3"].store.blobs
        put = blobs.put

        def put_and_fail(packed: Mapping[bytes, bytes]) -> None:
            put(packed)
            raise OSError(errno.ENOSPC, "no space is left")

        with monkeypatch.context() as patch:
            patch.setattr(blobs, "put", put_and_fail)
            await asyncio.sleep(5)
        assert {B1} == cluster.stored("n3")
        assert 1 == len(cluster.disk("n3").names("/data/snapshots"))
        await asyncio.sleep(10)
        assert {A3, B1} == cluster.stored("n3")


@pytest.mark.slow
async def test_a_value_that_only_an_outdated_state_names_is_not_called_lost() -> None:
    async with running() as cluster:
        await cluster.store(A1)
        await cluster.stop("n3")
        cluster.disk("n3").forget(path_of(A1))
        await cluster.store(A2)
        await cluster.store(A3)
        cluster.policy = SnapshotPolicy(fetch_bytes_per_second=10)
        await cluster.start("n3")
        await asyncio.sleep(8)
        assert ["values_missing"] == cluster.problems("n3")


@pytest.mark.slow
async def test_a_cluster_with_few_writes_frees_its_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("liferaft.cluster.blobs.keeper.COLLECT_INTERVAL", 2)
    async with running() as cluster:
        await cluster.store(A1)
        for value in (A2, b"a renewed lease"):
            await cluster.make(value)
            await asyncio.sleep(4.5)
        assert {A2} == cluster.stored("n2")


@pytest.mark.slow
async def test_a_file_that_cannot_be_opened_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> int:
        raise OSError(errno.EIO, "unable to open")

    async with running() as cluster:
        await cluster.store(A1)
        with monkeypatch.context() as patch:
            patch.setattr(cluster.nodes["n2"].store.blobs, "generation", refuse)
            await asyncio.sleep(2)
            assert ["values_unreadable"] == cluster.problems("n2")
            assert 0 == (await admin_of(cluster.nodes["n1"]).members()).spare
            with pytest.raises(Refused, match="unable to open"):
                await cluster.nodes["n2"].blobs.positions(None, [])
            patch.setattr(cluster.nodes["n1"].store.blobs, "generation", refuse)
            await asyncio.sleep(2)
            with pytest.raises(ChangeRefused, match="last copy"):
                await admin_of(cluster.nodes["n1"]).remove("n3", is_forced=False)
        await asyncio.sleep(2)
        assert [] == cluster.problems("n2")


async def test_each_scrub_has_another_order(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as cluster:
        await cluster.store(*numbered(10))
        node = cluster.nodes["n2"]
        places = {id_of(value): 1000 * number for number, value in enumerate(numbered(10))}
        get = Mock(wraps=node.store.blobs.get)
        monkeypatch.setattr(node.store.blobs, "positions", lambda _: places)
        monkeypatch.setattr(node.store.blobs, "get", get)
        await node.blobs._scrub()
        await node.blobs._scrub()
        first, second = (each.args[0] for each in get.call_args_list)
        assert first != second
        assert sorted(places) == sorted(first) == sorted(second)
