"""`liferaft wal`: its output and its exit status."""

import asyncio
import json
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from liferaft.cli import main
from liferaft.cli.exits import ExitStatus
from liferaft.raft.types import Configuration, Entry, HardState
from liferaft.replicated.snapshot import write_sections
from liferaft.storage.checksum import checksum
from liferaft.storage.directory import (
    Founding,
    Identity,
    join_cluster,
    lock_directory,
    open_directory,
)
from liferaft.storage.disk import SystemDisk
from liferaft.storage.inspection import inspect, read_entries
from liferaft.storage.snapshots.file import SnapshotHead, write_snapshot
from liferaft.storage.snapshots.store import snapshot_name
from liferaft.storage.wal.records import SEGMENT_HEADER_BYTES
from tests.replicated.commands import ALICE, BOB, Log, encode_call
from tests.storage.logs import make_entries, open_log

GOLDEN = Path(__file__).parents[2] / "storage" / "golden" / "version-1"
Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str]) -> Run:
    """Run `liferaft wal`; return its status, standard output and standard error."""

    def run_it(*arguments: object) -> tuple[int, str, str]:
        status = main.run(["wal", *map(str, arguments)])
        captured = capsys.readouterr()
        return status, captured.out, captured.err

    return run_it


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """A directory with entries 1 to 6 in several segments. The last segment has only a seal."""
    asyncio.run(make_data(str(tmp_path / "n1")))
    return tmp_path / "n1"


async def make_directory(disk: SystemDisk, path: str) -> None:
    """Make the data directory of a node that bootstrapped a cluster with two others."""
    directory = await open_directory(disk, path, Identity("blue", "n1"), disk_id="d1")
    founding = Founding.of("blue", {"n1": "d1", "n2": "d2", "n3": "d3"})
    (await join_cluster(disk, directory, founding)).close()


async def make_data(path: str) -> None:
    disk = SystemDisk()
    await make_directory(disk, path)
    opened = await open_log(disk, path, segment_bytes=300)
    await opened.store(make_entries(1, 2), HardState(1, "n2"))
    await opened.store(make_entries(3, 4))
    await opened.store(make_entries(5, 6, term=3), HardState(3, "n3"))
    await opened.log.close()
    opened = await open_log(disk, path, segment_bytes=300)
    await opened.log.close()
    await disk.close()


async def make_empty(path: str) -> None:
    disk = SystemDisk()
    (await open_directory(disk, path, Identity("blue", "n1"), disk_id="d1")).close()
    opened = await open_log(disk, path)
    await opened.log.close()
    await disk.close()


def contents(directory: Path) -> dict[str, tuple[bytes, int]]:
    """Return all files in a directory, with the times of their last change."""
    files = (path for path in sorted(directory.rglob("*")) if path.is_file())
    return {
        str(path.relative_to(directory)): (path.read_bytes(), path.stat().st_mtime_ns)
        for path in files
    }


def without_lock(files: dict[str, tuple[bytes, int]]) -> dict[str, tuple[bytes, int]]:
    """Return all files but the lock file, in which the process that locks it writes its id."""
    return {name: file for name, file in files.items() if name != "lock"}


def flip(path: Path, offset: int) -> None:
    content = bytearray(path.read_bytes())
    content[offset] ^= 1
    path.write_bytes(content)


def damage_entry(data: Path, text: bytes) -> Path:
    """Flip a byte of an entry's data, and return the file that holds it."""
    (path,) = [path for path in data.glob("*.log") if text in path.read_bytes()]
    flip(path, path.read_bytes().index(text))
    return path


def tear(data: Path) -> tuple[Path, int]:
    """Add an incomplete record, as a crash does; return its file and offset."""
    path = max(data.glob("*.log"))
    offset = inspect(SystemDisk(), str(data)).segments[-1].end
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"\xb1REChalf a record")
    return path, offset


def test_inspect_prints_the_content_of_a_directory(data: Path, run: Run) -> None:
    before = contents(data)
    status, out, err = run("inspect", data)
    lines = out.splitlines()

    assert (0, "") == (status, err)
    assert [
        "owner: node n1 of cluster blue",
        "first configuration: voters n1, n2, n3",
        "hard state: term 3, vote for n3",
        "log: entries 1 to 6",
        "  term 1: entries 1 to 4",
        "  term 3: entries 5 to 6",
        f"segments: {len(list(data.glob('*.log')))}",
    ] == lines[:7]
    assert f"The log in {data} is intact: entries 1 to 6, term 3, vote for n3." == lines[-1]
    for line, path in zip(lines[7:-1], sorted(data.glob("*.log")), strict=True):
        assert line.startswith(f"  {path.name}; {path.stat().st_size} bytes, ")
    assert before == contents(data)


def test_inspect_prints_a_log_without_entries(tmp_path: Path, run: Run) -> None:
    """After a reset, a log can be without entries, too."""
    asyncio.run(make_empty(str(tmp_path / "n1")))
    status, out, err = run("inspect", tmp_path / "n1")

    assert (0, "") == (status, err)
    assert "log: no entries\nsegments: 1" in out
    assert "is intact: no entries, term 0, no vote." in out


def test_inspect_and_verify_open_files_only_for_reading(
    data: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This lets them work on a copy without write access."""
    opened: list[int] = []
    real_open = os.open

    def open_and_remember(path: str, flags: int, mode: int = 0o777) -> int:
        opened.append(flags & os.O_ACCMODE)
        return real_open(path, flags, mode)

    monkeypatch.setattr(os, "open", open_and_remember)
    run("inspect", data, "--entries", "1:6")
    run("verify", data)

    assert len(opened) > 10
    assert {os.O_RDONLY} == set(opened)


def test_inspect_prints_requested_entries(data: Path, run: Run) -> None:
    _, range_, _ = run("inspect", data, "--entries", "4:5")
    _, one, _ = run("inspect", data, "--entries", "6")
    _, more, _ = run("inspect", data, "--entries", "6:9")
    line_4 = f"4: term 1, unknown format (kind 0, 20 bytes): {b'1/4'.ljust(20)!r}"
    line_5 = f"5: term 3, unknown format (kind 0, 20 bytes): {b'3/5'.ljust(20)!r}"
    line_6 = f"6: term 3, unknown format (kind 0, 20 bytes): {b'3/6'.ljust(20)!r}"

    assert [line_4, line_5] == range_.splitlines()[-3:-1]
    assert [line_6] == one.splitlines()[-2:-1]
    assert "The log has" not in one
    assert line_6 == more.splitlines()[-3]
    assert "The log has entries 1 to 6: 1 of the 4 requested." in more


def test_inspect_says_that_a_running_node_has_deleted_a_segment(
    data: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_after_compaction(*arguments: Any) -> Iterator[Entry]:
        min(data.glob("*.log")).unlink()
        return read_entries(*arguments)

    monkeypatch.setattr("liferaft.cli.commands.wal.read_entries", read_after_compaction)
    status, _, err = run("inspect", data, "--entries", "1:6")

    assert ExitStatus.NEGATIVE == status
    assert "the node has replaced old entries by a snapshot" in err


def test_inspect_names_each_command_of_an_entry(tmp_path: Path, run: Run) -> None:
    log = Log()
    shared = log.calls((ALICE, encode_call(4, "write", "x")), (BOB, encode_call(9, "erase")))

    async def make() -> None:
        disk = SystemDisk()
        path = str(tmp_path)
        (await open_directory(disk, path, Identity("blue", "n1"), disk_id="d1")).close()
        opened = await open_log(disk, path)
        await opened.store([shared, log.call(BOB, 10, "erase")], HardState(1))
        await opened.log.close()
        await disk.close()

    asyncio.run(make())
    _, out, _ = run("inspect", tmp_path, "--entries", "1:2")
    _, as_json, _ = run("inspect", tmp_path, "--entries", "1:9", "--json")
    _, *lines = map(json.loads, as_json.splitlines())

    assert [
        '1.1: term 1, Book.write("x")  [session 61616161, call 4]',
        "1.2: term 1, Book.erase()  [session 62626262, call 9]",
        "2: term 1, Book.erase()  [session 62626262, call 10]",
    ] == out.splitlines()[-4:-1]
    assert ["1.1", "1.2", "2"] == [line["name"] for line in lines]
    assert {
        "name": "1.1",
        "index": 1,
        "term": 1,
        "kind": "command",
        "text": 'Book.write("x")',
        "session": "61" * 16,
        "call": 4,
    } == lines[0]


@pytest.mark.parametrize("entries", ["5:2", "0:3", "0", "first", "1:2:3", "-1", ":"])
def test_an_invalid_range_of_entries_is_a_usage_error(entries: str, data: Path, run: Run) -> None:
    status, out, err = run("inspect", data, f"--entries={entries}")

    assert (ExitStatus.USAGE, "") == (status, out)
    assert f"liferaft: --entries is {entries}: give FIRST:LAST, such as 10:20\n" == err


def test_inspect_prints_the_golden_files(tmp_path: Path, run: Run) -> None:
    data = tmp_path / "data"
    asyncio.run(make_directory(SystemDisk(), str(data)))
    shutil.copytree(GOLDEN, data, dirs_exist_ok=True)
    before = contents(data)
    status, out, err = run("inspect", data, "--entries", "1:4")

    assert (0, "") == (status, err)
    assert "first configuration: voters n1, n2, n3\n" in out
    assert "hard state: term 4, vote for n2\n" in out
    assert "1: term 1, the empty entry of a new leader\n" in out
    assert "2: term 1, unknown format (kind 0, 12 bytes): b'add buy milk'\n" in out
    assert "3: term 3, unknown format (kind 2, 2 bytes): b'\\x00\\xff'\n" in out
    assert "4: term 3, unknown format (kind 0, 8 bytes): b'gr\\xc3\\xb6\\xc3\\x9fer'\n" in out
    assert (0, "") == (run("verify", data)[0], err)
    assert before == contents(data)


def test_verify_prints_one_sentence_for_an_intact_log(data: Path, run: Run) -> None:
    before = contents(data)
    told = run("verify", data)

    assert (0, f"The log in {data} is intact: entries 1 to 6, term 3, vote for n3.\n", "") == told
    assert before == contents(data)


def test_an_interrupted_last_write_is_reported_and_is_no_damage(data: Path, run: Run) -> None:
    path, offset = tear(data)
    before = contents(data)
    for status, out, err in (run("verify", data), run("inspect", data), run("repair", data)):
        assert (0, "") == (status, err)
        assert f"the 17 bytes from offset {offset} of {path} were never reported as stored" in out
        assert "the next start of the node cuts them off" in out

    assert without_lock(before) == without_lock(contents(data))


def test_damage_is_reported_with_its_place_and_status_6(data: Path, run: Run) -> None:
    path = damage_entry(data, b"1/3")
    before = contents(data)
    status, out, err = run("verify", data)
    inspected = run("inspect", data, "--entries", "1:9")

    assert (ExitStatus.DAMAGED, "", 1) == (status, out, len(err.splitlines()))
    assert f"liferaft: {path} is damaged at offset " in err
    assert "intact up to index 2, and acknowledged entries from 3 on" in err
    assert (ExitStatus.DAMAGED, err) == (inspected[0], inspected[2])
    assert "log: entries 1 to 2\n" in inspected[1]
    assert f"2: term 1, unknown format (kind 0, 20 bytes): {b'1/2'.ljust(20)!r}\n" in inspected[1]
    assert "\n3: " not in inspected[1]
    assert "damaged at offset" in next(x for x in inspected[1].splitlines() if path.name in x)
    behind = [other.name for other in data.glob("*.log") if other.name > path.name]
    assert len(behind) == inspected[1].count("; after the damage, not read\n") > 0
    assert "is intact" not in inspected[1]
    assert before == contents(data)


def test_inspect_marks_only_the_segment_with_the_damaged_header(data: Path, run: Run) -> None:
    flip(data / "000000000002.log", 20)
    status, out, _ = run("inspect", data)
    first, second, third = [line for line in out.splitlines() if ".log; " in line][:3]

    assert ExitStatus.DAMAGED == status
    assert first.endswith("; entries 1 to 2")
    assert second.endswith("damaged at offset 0: the checksum of the segment's header is wrong")
    assert third.endswith("; after the damage, not read")


def test_a_damaged_identity_is_damage(data: Path, run: Run) -> None:
    flip(data / "identity", 5)
    status, _, err = run("verify", data)
    inspected = run("inspect", data)
    repaired = run("repair", data, "--yes")

    assert ExitStatus.DAMAGED == status == inspected[0]
    assert (
        f"liferaft: {data}/identity is damaged, so it is unknown to which node this log belongs"
        in err
    )
    assert inspected[1].startswith("owner: unknown. ")
    assert "log: entries 1 to 6\n" in inspected[1]
    assert (ExitStatus.USAGE, "", err) == repaired


@pytest.mark.parametrize("verb", ["inspect", "verify", "repair"])
def test_another_directory_is_a_usage_error(verb: str, tmp_path: Path, run: Run) -> None:
    (tmp_path / "empty").mkdir()
    (tmp_path / "file").write_bytes(b"")
    for path in (tmp_path / "empty", tmp_path / "absent", tmp_path / "file"):
        status, out, err = run(verb, path)

        assert (ExitStatus.USAGE, "", 1) == (status, out, len(err.splitlines()))
        assert str(path) in err
        assert "the directory that was given to `liferaft node --data`" in err
    assert [] == list((tmp_path / "empty").iterdir())


def test_a_directory_in_use_can_be_inspected_but_not_repaired(data: Path, run: Run) -> None:
    unlock = lock_directory(SystemDisk(), str(data))
    before = contents(data)
    told = [run(verb, data) for verb in ("inspect", "verify")]
    refused = run("repair", data, "--yes")
    after = contents(data)
    unlock()

    for status, _, err in told:
        assert 0 == status
        assert err.startswith(f"A node is running on {data} and may be writing, so ")
    assert ExitStatus.USAGE == refused[0]
    assert f"liferaft: {data} is in use by this process." in refused[2]
    assert before == after
    assert "A node is running" not in run("verify", data)[2]


def test_repair_without_yes_prints_what_would_be_lost(data: Path, run: Run) -> None:
    path = damage_entry(data, b"1/3")
    before = contents(data)
    status, out, err = run("repair", data)

    assert (ExitStatus.DAMAGED, "") == (status, err)
    assert f"{path} is damaged at offset " in out
    assert "The log is intact up to index 2.\n" in out
    assert "Entries 3 to 6, and perhaps more, are lost and may have been acknowledged" in out
    assert "may have voted in terms that it does not remember" in out
    assert "(the last one found: term 3, vote for n3)" in out
    assert f"would be kept in {data}/damaged-1. Nothing was changed.\n" in out
    assert f"move {data} away, and let the node rejoin from its peers under a new name" in out
    assert "Give --yes only if" in out
    assert without_lock(before) == without_lock(contents(data))


def test_repair_with_yes_cuts_the_log_and_keeps_the_original_files(data: Path, run: Run) -> None:
    damage_entry(data, b"1/3")
    before = contents(data)
    status, out, err = run("repair", data, "--yes")
    after = contents(data)

    assert (0, "") == (status, err)
    assert "The log was cut there and is intact again: it has entries 1 to 2.\n" in out
    assert f"The original files are in {data}/damaged-1.\n" in out
    assert "Entries 3 to 6, and perhaps more, are lost and may have been acknowledged" in out
    assert "can vote twice in a term" in out
    assert "rejoin from its peers under a new name" in out
    assert (0, f"The log in {data} is intact: entries 1 to 2, term 1, vote for n2.\n", "") == run(
        "verify", data
    )
    for name in (name for name in before if name.endswith(".log")):
        kept = after.get(f"damaged-1/{name}", after.get(name))
        assert kept is not None
        assert before[name][0] == kept[0]
    assert run("repair", data, "--yes")[1].startswith("There is nothing to repair. The log in ")


def add_snapshot(data: Path, index: int) -> None:
    (data / "snapshots").mkdir()
    head = SnapshotHead("blue", index, 1, Configuration(("n1", "n2", "n3")))
    path = data / "snapshots" / snapshot_name(head)
    write_snapshot(SystemDisk(), str(path), head, write_sections([]))


@pytest.mark.parametrize("command", [["verify"], ["repair"], ["repair", "--yes"]])
def test_a_damaged_file_that_the_snapshot_covers_is_only_to_be_moved(
    data: Path, run: Run, command: list[str]
) -> None:
    add_snapshot(data, 4)
    path = damage_entry(data, b"1/1")
    before = contents(data)
    status, _, err = run(*command, data)

    assert ExitStatus.DAMAGED == status
    assert f"{path} is damaged" in err
    assert f"does not need it. Move all log files up to and including {path.name} out of" in err
    assert without_lock(before) == without_lock(contents(data))
    path.unlink()
    assert " to 6, term 3, vote for n3" in run("verify", data)[1]


def test_a_log_is_not_cut_if_it_may_continue_in_an_unknown_format(data: Path, run: Run) -> None:
    add_snapshot(data, 4)
    first, *_, last = sorted(data.glob("*.log"))
    first.write_bytes(b"?" + first.read_bytes()[1:])
    stored = last.read_bytes()
    header = stored[:8] + (9).to_bytes(4, "little") + stored[12 : SEGMENT_HEADER_BYTES - 4]
    header += checksum(header).to_bytes(4, "little")
    last.write_bytes(header + stored[SEGMENT_HEADER_BYTES:])
    before = contents(data)
    status, _, err = run("repair", data, "--yes")

    assert ExitStatus.USAGE == status
    assert f"{last} has format version 9" in err
    assert without_lock(before) == without_lock(contents(data))


def test_the_loss_of_a_repair_begins_after_the_snapshot(data: Path, run: Run) -> None:
    add_snapshot(data, 1)
    damage_entry(data, b"1/1")

    assert "Entries 2 to 6, and perhaps more, are lost" in run("repair", data)[1]


def test_repair_also_reports_entries_that_cannot_be_recognized(data: Path, run: Run) -> None:
    first, *others = sorted(data.glob("*.log"))
    first.unlink()
    for path in others:
        flip(path, 20)
        path.write_bytes(path.read_bytes()[:60])
    status, out, _ = run("repair", data)

    assert ExitStatus.DAMAGED == status
    assert "Entries from 1 on may be lost and may have been acknowledged" in out
    assert "The log is intact up to index 0." in out
