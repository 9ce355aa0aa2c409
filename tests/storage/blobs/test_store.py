"""The contract of `BlobStore`, and the damage that a file of SQLite can have."""

import errno
import shutil
import sqlite3
import stat
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from liferaft.errors import DiskFailed
from liferaft.storage.blobs import sqlite
from liferaft.storage.blobs.store import BlobStore, open_blobs
from liferaft.storage.blobs.values import id_of, pack
from liferaft.storage.disk import SystemDisk, is_full
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.support.disks import lose_unsynced, system_syncs


def make_values(count: int, size_bytes: int) -> dict[bytes, bytes]:
    random = Random(size_bytes)
    return {id_of(data): data for data in (random.randbytes(size_bytes) for _ in range(count))}


VALUES = make_values(60, 3000)
IDS = list(VALUES)


def read(store: BlobStore, ids: list[bytes] = IDS) -> dict[bytes, bytes]:
    return {blob: value.data for blob, value in store.get(ids).items()}


def opened(directory: Path, *, is_read_only: bool = False) -> closing[BlobStore]:
    return closing(open_blobs(SystemDisk(is_read_only=is_read_only), str(directory)))


@pytest.fixture(params=["sqlite", "files"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[BlobStore]:
    disk = SystemDisk() if request.param == "sqlite" else FaultyDisk(Random(1))
    with closing(open_blobs(disk, str(tmp_path / "a ?#%20"))) as blobs:
        yield blobs


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """Return a closed file with `VALUES`."""
    with opened(tmp_path) as store:
        store.put(pack(VALUES))
    return tmp_path / "blobs" / "1.sqlite"


@pytest.mark.slow
def test_values_are_stored_listed_and_deleted(store: BlobStore) -> None:
    values = make_values(1100, 10)  # more than one statement takes
    ids = sorted(values)
    store.put(pack(values))
    store.put(pack({ids[0]: values[ids[0]]}))
    assert values == read(store, ids + IDS)
    assert ids[1:] == store.ids_after(ids[0])
    assert [] == store.ids_after(ids[-1])
    store.delete(ids[2:] + IDS)
    assert ids[:2] == list(store.positions(ids)) == list(store.get(ids)) == store.ids_after(b"")


def test_a_wrong_value_is_absent_until_its_repair(store: BlobStore) -> None:
    store.put(pack(dict.fromkeys(IDS, b"wrong")))
    assert {} == read(store)
    store.repair(pack(VALUES))
    assert VALUES == read(store)
    assert 1 == store.generation()


def test_stored_values_survive_a_power_failure() -> None:
    disk = FaultyDisk(Random(1))
    open_blobs(disk, "/data").put(pack(VALUES))
    lose_unsynced(disk)

    assert VALUES == read(open_blobs(disk, "/data"))


@pytest.mark.parametrize("writes_first", [False, True])
def test_a_blob_with_a_position_is_durable_although_an_earlier_sync_has_failed(
    monkeypatch: pytest.MonkeyPatch, writes_first: bool
) -> None:
    disk = FaultyDisk(Random(1))
    with monkeypatch.context() as patch:
        patch.setattr(disk, "sync_directory", disk.volume.fail_sync)
        open_blobs(disk, "/data").put(pack(VALUES))
    store = open_blobs(disk, "/data")
    if writes_first:
        store.put(pack(make_values(1, 10)))
    assert IDS == list(store.positions(IDS))
    disk.crash()
    assert VALUES == read(store)


def test_reading_creates_no_file(store: BlobStore, tmp_path: Path) -> None:
    assert ({}, {}, []) == (store.get(IDS), store.positions(IDS), store.ids_after(b""))
    assert [] == list(tmp_path.iterdir())


def test_positions_have_the_order_of_the_writes(tmp_path: Path, file: Path) -> None:
    with opened(tmp_path) as store:
        positions = store.positions(sorted(IDS))
    assert IDS == sorted(positions, key=positions.__getitem__)


def test_the_files_are_private_and_a_tool_can_read_them(tmp_path: Path) -> None:
    with opened(tmp_path) as store, opened(tmp_path, is_read_only=True) as tool:
        store.put(pack(VALUES))
        assert VALUES == read(tool)
        assert 3 * [0o600] == [stat.S_IMODE(e.stat().st_mode) for e in tmp_path.glob("blobs/*")]


def test_deleting_returns_the_space(tmp_path: Path, file: Path) -> None:
    with opened(tmp_path) as store:
        store.delete(IDS[1:])
    assert file.stat().st_size < 40_000


@pytest.mark.parametrize(("free_bytes", "is_returned"), [(2**40, False), (2**29, True)])
def test_a_few_free_pages_are_returned_only_if_space_is_scarce(
    tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch, free_bytes: int, is_returned: bool
) -> None:
    monkeypatch.setattr(SystemDisk, "free_bytes", lambda *_: free_bytes)
    monkeypatch.setattr(sqlite, "_VACUUM_PAGES", 2)
    before_bytes = file.stat().st_size
    with opened(tmp_path) as store:
        store.delete(IDS[:10])

        assert is_returned == (file.stat().st_size < before_bytes - 30_000)
        assert is_returned == (Path(f"{file}-wal").stat().st_size == 0)


def test_a_malformed_file_stays_a_source_until_it_is_discarded(tmp_path: Path, file: Path) -> None:
    with file.open("r+b") as raw:
        raw.seek(30 * 4096)
        raw.write(bytes(4096))
    with opened(tmp_path) as store:
        assert 59 == len(read(store))
        assert (2, {}) == (store.generation(), store.positions(IDS))
        store.put(pack(make_values(1, 10)))
    with opened(tmp_path) as store:
        assert 59 == len(read(store))
        store.discard_before(store.generation())
        assert {} == read(store)
    assert ["2.sqlite"] == [each.name for each in file.parent.iterdir()]


@pytest.mark.parametrize(
    "delete",
    [Path.unlink, lambda file: Path(f"{file}-wal").unlink(), lambda f: shutil.rmtree(f.parent)],
    ids=["file", "log", "directory"],
)
def test_no_write_goes_to_a_deleted_file(
    tmp_path: Path, file: Path, delete: Callable[[Path], None]
) -> None:
    new = make_values(3, 10)
    with opened(tmp_path) as store:
        assert 1 == store.generation()
        delete(file)
        store.put(pack(new))
        assert 2 == store.generation()
        assert VALUES == read(store)
        store.discard_before(2)
        with opened(tmp_path, is_read_only=True) as tool:
            assert new == read(tool, list(new))


@pytest.mark.slow
def test_any_damage_gives_no_wrong_value_and_can_be_repaired(
    tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Damage the header, the schema, the table's root and the index, which come first."""
    monkeypatch.setattr(sqlite, "_WRITER", sqlite._WRITER + "PRAGMA synchronous = OFF;")
    whole = file.read_bytes()
    random = Random(1)
    used = [offset for offset in range(4 * 4096) if whole[offset]]
    for offset in [*range(16, 24), *random.sample(used, 100)]:
        shutil.rmtree(file.parent)
        file.parent.mkdir()
        damaged = bytearray(whole)
        damaged[offset] ^= 1 << random.randrange(8)
        file.write_bytes(damaged)
        with opened(tmp_path) as store:
            store.delete(sorted(set(store.ids_after(b"")) - set(IDS)))
            for _ in range(3):
                found = read(store)
                assert found.items() <= VALUES.items()
                right = found.keys() & store.positions(IDS)
                store.repair(pack({each: VALUES[each] for each in IDS if each not in right}))
            store.discard_before(store.generation())
            assert VALUES == read(store), offset


def test_an_emptied_file_is_noticed_without_a_read(tmp_path: Path, file: Path) -> None:
    with opened(tmp_path) as store:
        assert 1 == store.generation()
        file.write_bytes(b"")
        assert 2 == store.generation()


def test_a_full_file_is_no_damage(
    tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite, "_WRITER", sqlite._WRITER + "PRAGMA max_page_count = 80;")
    with opened(tmp_path) as store:
        with pytest.raises(OSError, match="no space") as raised:
            store.put(pack(make_values(10, 50_000)))
        assert errno.ENOSPC == raised.value.errno
        store.put(pack(make_values(1, 10)))
        assert (1, VALUES) == (store.generation(), read(store))


def test_new_values_leave_the_space_for_a_deletion(
    tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SystemDisk, "free_bytes", lambda *_: 10 * 2**20 + 450_000)
    with opened(tmp_path) as store:
        with pytest.raises(OSError, match="no space") as raised:
            store.put(pack(make_values(10, 50_000)))
        assert errno.ENOSPC == raised.value.errno
        store.put(pack(make_values(8, 50_000)))
        store.put(pack(make_values(10, 50_000)))  # The write-ahead log has some of its space now.


def test_a_few_values_do_not_hold_up_the_snapshot_that_frees_space(
    tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SystemDisk, "free_bytes", lambda *_: 5 * 2**20)
    values = make_values(2, 2_000)
    with opened(tmp_path) as store:
        store.put(pack(values))

        assert values.keys() == store.get(list(values)).keys()


def test_the_name_of_a_new_database_is_synced(tmp_path: Path) -> None:
    """No simulated power failure can show this, because SQLite needs real files."""
    with opened(tmp_path) as store, system_syncs() as synced:
        store.put(pack(VALUES))

    assert (tmp_path / "blobs").stat().st_ino in synced


def test_sqlite_is_told_to_sync_each_commit(file: Path) -> None:
    """No simulated power failure can show this, because SQLite makes its own system calls."""
    with closing(sqlite3.connect(file, isolation_level=None)) as connection:
        connection.execute("PRAGMA synchronous = OFF")
        sqlite._prepare_writer(connection)

        assert (2,) == connection.execute("PRAGMA synchronous").fetchone()  # 2 means FULL.
        assert (1,) == connection.execute("PRAGMA fullfsync").fetchone()


def test_a_failed_sync_is_reported_as_such() -> None:
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorname = "SQLITE_IOERR_FSYNC"
    with pytest.raises(DiskFailed), sqlite._translated_errors("1.sqlite"):
        raise error


@pytest.mark.parametrize("cause", [errno.EDQUOT, errno.EIO, None])
def test_a_failed_write_counts_as_a_full_disk_only_if_the_quota_is_full(
    file: Path, monkeypatch: pytest.MonkeyPatch, cause: int | None
) -> None:
    """`cause` is the error of a write to another file."""
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorname = "SQLITE_IOERR_WRITE"
    if cause is not None:
        monkeypatch.setattr("tempfile.TemporaryFile", Mock(side_effect=OSError(cause, "failed")))
    with pytest.raises(OSError, match="sqlite") as raised, sqlite._translated_errors(str(file)):
        raise error

    assert (cause == errno.EDQUOT) == is_full(raised.value)


def test_a_checkpoint_is_left_for_later_if_the_quota_is_full(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorname = "SQLITE_IOERR_WRITE"
    monkeypatch.setattr(sqlite, "_row", Mock(side_effect=[error, (0, "main", str(file))] * 2))
    with pytest.raises(sqlite3.OperationalError):
        sqlite._checkpoint(Mock())

    monkeypatch.setattr("tempfile.TemporaryFile", Mock(side_effect=OSError(errno.EDQUOT, "full")))
    sqlite._checkpoint(Mock())


def test_a_tool_creates_no_files_for_a_stopped_node(tmp_path: Path, file: Path) -> None:
    with opened(tmp_path, is_read_only=True) as tool:
        assert VALUES == read(tool)
        assert [file] == list(file.parent.iterdir())


def test_each_write_has_a_checkpoint_whose_errors_are_seen(tmp_path: Path) -> None:
    with opened(tmp_path) as store:
        store.put(pack(VALUES))
        assert (tmp_path / "blobs" / "1.sqlite").stat().st_size > 180_000


def test_the_commits_of_a_killed_process_are_synced_before_their_use(
    tmp_path: Path, file: Path
) -> None:
    with closing(sqlite3.connect(file, isolation_level=None)) as killed:
        killed.execute("DELETE FROM blobs WHERE rowid = 1")
        shutil.copytree(file.parent, tmp_path / "copy" / "blobs")
    with opened(tmp_path / "copy") as store:
        assert IDS[1:] == list(store.positions(IDS))
        assert 0 == (tmp_path / "copy" / "blobs" / "1.sqlite-wal").stat().st_size


def test_a_scan_continues_behind_a_damaged_page(tmp_path: Path, file: Path) -> None:
    with file.open("r+b") as raw:
        for page in (3, 30):  # the index, and a row
            raw.seek(page * 4096)
            raw.write(bytes(4096))
    with opened(tmp_path) as store:
        assert {} == read(store)
        assert sum(map(len, store.scan(IDS))) >= 55
