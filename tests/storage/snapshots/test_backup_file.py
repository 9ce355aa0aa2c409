"""The format of backups."""

import pytest

from liferaft.errors import DamagedSnapshot, DataDirectoryError, StorageError
from liferaft.storage.blobs.values import id_of
from liferaft.storage.snapshots.backup_file import BackupWriter
from tests.support.backups import VALUES, backup_of, disk_with_backup, start_with_values, values_in

pytestmark = pytest.mark.looptime(noop_cycles=0)


async def incomplete_backup() -> bytes:
    cluster = await start_with_values(1)
    cluster.nodes["n1"].store.blobs.delete([id_of(VALUES[0])])
    content = await backup_of(cluster.nodes["n1"])
    await cluster.stop()
    assert {None, *VALUES[1:]} == values_in(content)
    return content


@pytest.mark.slow
async def test_a_backup_of_any_other_length_is_damaged() -> None:
    content = await incomplete_backup()

    for changed in (content + b"\0", *(content[:size] for size in range(len(content)))):
        with pytest.raises(DamagedSnapshot):
            values_in(changed)


async def test_each_inverted_byte_is_noticed() -> None:
    content = await incomplete_backup()

    for offset in range(len(content)):
        changed = bytearray(content)
        changed[offset] ^= 0xFF
        with pytest.raises((DamagedSnapshot, DataDirectoryError)):
            values_in(bytes(changed))


async def test_a_writer_notices_that_another_backup_has_taken_its_file() -> None:
    disk = disk_with_backup(b"")
    writer = BackupWriter(disk, "/backup", 100, lambda *_: None)
    writer.flush()
    disk.restore({"/backup": b""})

    with pytest.raises(StorageError, match="another process writes /backup"):
        writer.flush()
