"""A single node on a real disk, which has no member to copy from."""

from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest

from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.storage.blobs.store import open_blobs
from liferaft.storage.blobs.values import id_of
from liferaft.storage.disk import SystemDisk
from tests.cluster.harness import NodeCluster

OLD, NEW, SPILLED = b"blob:a:1", b"blob:a:2", b"blob:b:1"


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[NodeCluster]:
    """Return a node with two snapshots. The tests run its repair themselves."""
    disk = SystemDisk()
    cluster = NodeCluster(1, policy=SnapshotPolicy(), disks=lambda _: disk)
    cluster.data["n1"] = str(tmp_path)
    await cluster.start()
    await cluster.nodes["n1"].blobs.stop()
    for value in (OLD, NEW):
        await cluster.write(1, data=value)
        await cluster.nodes["n1"].driver.take_snapshot()
    yield cluster
    await cluster.stop()
    await disk.close()


async def repaired(cluster: NodeCluster, data: Path, old: str = "1.sqlite") -> set[bytes]:
    """Run the repair until it has discarded the old file, and return the values on disk."""
    for _ in range(3):
        await cluster.nodes["n1"].blobs.repair._check()
    assert not cluster.nodes["n1"].store.blobs.has_old_files()
    assert not (data / "blobs" / old).exists()
    with closing(open_blobs(SystemDisk(is_read_only=True), str(data))) as store:
        return {each.data for each in store.get(store.ids_after(b"")).values()}


@pytest.mark.slow
async def test_a_single_node_fills_a_new_file_from_its_deleted_one(
    cluster: NodeCluster, tmp_path: Path
) -> None:
    blobs = cluster.nodes["n1"].blobs
    await cluster.write(1, data=SPILLED)
    await blobs.writer._write_unwritten([id_of(SPILLED)])
    await blobs.repair._check()
    (tmp_path / "blobs" / "1.sqlite").unlink()
    assert {OLD, NEW, SPILLED} == await repaired(cluster, tmp_path)


@pytest.mark.slow
async def test_a_single_node_loses_nothing_by_a_damaged_index(
    cluster: NodeCluster, tmp_path: Path
) -> None:
    await cluster.stop()
    with (tmp_path / "blobs" / "1.sqlite").open("r+b") as raw:
        raw.seek(3 * 4096)
        raw.write(bytes(4096))
    await cluster.start()
    await cluster.nodes["n1"].blobs.stop()
    assert NEW in await repaired(cluster, tmp_path)


@pytest.mark.parametrize("is_deleted", [True, False], ids=["deleted", "damaged"])
@pytest.mark.slow
async def test_lost_values_come_back_from_a_file_with_the_number_0(
    cluster: NodeCluster, tmp_path: Path, is_deleted: bool
) -> None:
    await cluster.stop()
    own = tmp_path / "blobs" / "1.sqlite"
    own.with_stem("0").write_bytes(own.read_bytes())
    own.write_bytes(own.read_bytes().replace(NEW, b"blob:a:X"))
    if is_deleted:
        own.unlink()
    await cluster.start()
    await cluster.nodes["n1"].blobs.stop()
    assert {OLD, NEW} == await repaired(cluster, tmp_path, "0.sqlite")
