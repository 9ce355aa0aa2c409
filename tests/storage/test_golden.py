"""Golden files: data directories of each format version, which must stay readable.

From the first release on, the files in golden/ are never written again. A change of the format gets
a new version with its own files and reader.
"""

from pathlib import Path
from random import Random

import pytest

from liferaft.raft.types import Configuration, Entry, EntryId, EntryKind, HardState, TermRun
from liferaft.storage.directory import Founding, Identity, join_cluster, open_directory
from liferaft.storage.snapshots.store import open_snapshots
from liferaft.storage.wal.log import WriteAheadLog
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.storage.logs import DIRECTORY, OpenLog, open_log, read_log

pytestmark = pytest.mark.looptime

GOLDEN = Path(__file__).parent / "golden"
NODE = Identity("blue", "n1")
THREE = Configuration(("n1", "n2", "n3"), (), ("n4",))
FOUNDING = Founding.of("blue", {"n1": "0123456789abcdef", "n2": "d2", "n3": "d3"})
SEGMENT_BYTES = 400
ENTRIES = [
    Entry(1, 1, EntryKind.NOOP, b""),
    Entry(1, 2, EntryKind.COMMAND, b"add buy milk"),
    Entry(3, 3, EntryKind.CONFIGURATION, b"\x00\xff"),
    Entry(3, 4, EntryKind.COMMAND, "größer".encode()),
]
BASE = EntryId(4, 9)
AFTER_SNAPSHOT = [Entry(4, 10, EntryKind.COMMAND, b"behind the snapshot")]


def golden(version: int) -> dict[str, bytes]:
    """Return the files of a version by their paths in the data directory."""
    root = GOLDEN / f"version-{version}"
    files = sorted(path for path in root.rglob("*") if path.is_file())
    return {str(path.relative_to(root)): path.read_bytes() for path in files}


def disk_of(version: int) -> FaultyDisk:
    """Return a disk with the files of a version."""
    disk = FaultyDisk(Random(1))
    for name, content in golden(version).items():
        path = f"{DIRECTORY}/{name}"
        disk.make_directory(path.rpartition("/")[0])
        disk.open(path, create=True).write(0, content)
    return disk


async def write_all(disk: FaultyDisk) -> dict[str, bytes]:
    """Write the content of the golden files of version 2, and return the files.

    The log has the entries of version 1 and is then reset after a snapshot.
    """
    directory = await open_directory(disk, DIRECTORY, NODE, disk_id="0123456789abcdef")
    await join_cluster(disk, directory, FOUNDING)
    opened = await open_log(disk, segment_bytes=SEGMENT_BYTES)
    await opened.store(ENTRIES[:2], HardState(1, "n1"))
    await opened.store([Entry(1, 3, EntryKind.COMMAND, b"lost to a new leader")])
    await opened.store(ENTRIES[2:], HardState(3))
    await opened.store([], HardState(4, "n2"))
    store = await open_snapshots(disk, DIRECTORY, NODE.cluster_name)
    await store.take(BASE.index, BASE.term, THREE, iter([b"the state ", b"at entry nine"]))
    opened.log.reset(BASE)
    await opened.store(AFTER_SNAPSHOT)
    await opened.log.close()
    return {path.removeprefix(f"{DIRECTORY}/"): disk.content(path) for path in disk.paths()}


@pytest.mark.slow
async def test_the_written_bytes_equal_the_golden_files() -> None:
    written, kept = await write_all(FaultyDisk(Random(1))), golden(2)

    assert kept.keys() == written.keys()
    for name, content in kept.items():
        # Another version of zstd may compress the same state to other bytes.
        if not name.startswith("snapshots/"):
            assert content == written[name], name


@pytest.mark.slow
async def test_version_1_can_be_read() -> None:
    disk = disk_of(1)
    recovered, entries = await read_log(disk)

    assert HardState(4, "n2") == recovered.hard_state
    assert (TermRun(1, 1), TermRun(3, 3)) == recovered.runs
    assert ENTRIES == entries


async def test_version_2_can_be_read() -> None:
    disk = disk_of(2)
    directory = await open_directory(disk, DIRECTORY, NODE, disk_id="unused")
    store = await open_snapshots(disk, DIRECTORY, NODE.cluster_name)
    log, recovered = await WriteAheadLog.open(disk, DIRECTORY, base=store.base)
    opened = OpenLog(log, recovered)
    entries = await opened.read_all()
    await log.close()
    newest = store.newest

    assert (FOUNDING, "0123456789abcdef") == (directory.founding, directory.disk_id)
    assert newest is not None
    assert (BASE, THREE) == (EntryId(newest.term, newest.index), newest.configuration)
    assert b"the state at entry nine" == b"".join(store.state(newest))
    assert HardState(4, "n2") == recovered.hard_state
    assert AFTER_SNAPSHOT == entries
