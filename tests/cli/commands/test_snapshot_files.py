"""`liferaft snapshot` with paths that are no plain files, and with forged backups."""

import json
import os
import struct
import subprocess
import sys
import tracemalloc
from collections.abc import Callable, Iterable, Iterator
from itertools import repeat
from pathlib import Path

import msgspec
import pytest

import liferaft
from liferaft.cli import main
from liferaft.cli.exits import ExitStatus
from liferaft.raft.types import Configuration
from liferaft.recipes.queue import JobQueue
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.snapshot import SectionKind, read_sections, write_sections
from liferaft.storage.blobs.values import NO_BLOBS, Manifest, id_of, pack
from liferaft.storage.checksum import checksum
from liferaft.storage.compression import zstd
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.file import SnapshotHead, read_state, write_snapshot
from liferaft.testing.clock import ManualClock

MIB = 2**20
NOWHERE = "127.0.0.1:1"
HEAD = SnapshotHead("shop", 7, 2, Configuration(voters=("n1",)))


class Holder:
    def __init__(self) -> None:
        self.data = b""

    def touch(self) -> None: ...


def state_with(*pieces: bytes) -> Iterator[bytes]:
    """Return a state with valid checksums, whose only attribute has these pieces."""
    *heads, _ = read_sections(ReplicatedMachine({"Holder": Holder()}).snapshot())
    first, *more = (b"\x92" + each + b"\xc0" for each in pieces)
    rest = [(SectionKind.MORE, b"\0" + each) for each in more]
    return write_sections([*heads, (SectionKind.PIECE, first), *rest])


def forge(
    path: Path, state: Iterable[bytes], manifest: Manifest = NO_BLOBS, records: bytes = b""
) -> str:
    write_snapshot(SystemDisk(), str(path), HEAD, state, manifest)
    snapshot = path.read_bytes()
    path.write_bytes(struct.pack("<8sIQ", b"LIFEBACK", 2, len(snapshot)) + snapshot + records)
    return str(path)


def run_measured(command: str, file: str) -> tuple[int, int]:
    """Return the exit status of a command that reads a backup, and its highest use of memory."""
    node = ["--id", "n1", "--peers", f"n1={NOWHERE}", "--data", f"{file}.data"]
    tracemalloc.start()
    try:
        status = main.run(["snapshot", command, file, *(node if command == "restore" else ())])
        return status, tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def link_to_a_file(path: Path) -> None:
    path.with_name("target").touch()
    path.symlink_to("target")


@pytest.mark.parametrize("name", ["backup", "backup.new", "backup.incomplete"])
@pytest.mark.parametrize("make", [os.mkfifo, Path.mkdir, link_to_a_file])
def test_a_backup_replaces_only_a_plain_file(
    tmp_path: Path, make: Callable[[Path], None], name: str
) -> None:
    make(tmp_path / name)
    before = {each: each.lstat().st_mode for each in tmp_path.iterdir()}

    with pytest.raises(OSError, match="give the path of a plain file"):
        liferaft.Admin(NOWHERE).save_backup(tmp_path / "backup")
    assert before == {each: each.lstat().st_mode for each in tmp_path.iterdir()}


@pytest.mark.parametrize(
    "command",
    [
        f"snapshot save {NOWHERE} ./-",
        f"snapshot save {NOWHERE} pipe",
        "snapshot status pipe",
        "snapshot dump pipe",
        f"snapshot restore pipe --id n1 --peers n1={NOWHERE} --data data",
        "certs token --name ann --file pipe",
        "certs drop-tokens pipe",
    ],
)
def test_commands_refuse_a_pipe(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    command: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    os.mkfifo("pipe")

    assert ExitStatus.USAGE == main.run(command.split())
    assert "give the path of a plain file" in capsys.readouterr().err


def test_a_backup_is_read_through_a_link(tmp_path: Path) -> None:
    (tmp_path / "newest").symlink_to(forge(tmp_path / "backup", state_with(b"\0")))

    assert 0 == main.run(["snapshot", "status", str(tmp_path / "newest")])


@pytest.mark.parametrize("command", ["status", "dump", "restore"])
def test_a_compression_bomb_is_refused_with_little_memory(tmp_path: Path, command: str) -> None:
    status, peak_bytes = run_measured(command, forge(tmp_path / "b", repeat(bytes(MIB), 64)))

    assert ExitStatus.DAMAGED == status
    assert peak_bytes < 32 * MIB
    assert ["b"] == [each.name for each in tmp_path.iterdir()]


@pytest.mark.slow
def test_a_very_compressible_state_is_restored_with_little_memory(tmp_path: Path) -> None:
    state = b"".join(state_with(msgspec.msgpack.encode(bytes(64 * MIB))))
    status, peak_bytes = run_measured("restore", forge(tmp_path / "b", [state]))
    (restored,) = (tmp_path / "b.data" / "snapshots").iterdir()

    assert 0 == status
    assert peak_bytes < 32 * MIB
    assert checksum(state) == checksum(b"".join(read_state(SystemDisk(), str(restored))))


def test_a_state_cannot_ask_for_a_large_window(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    compressor = zstd.ZstdCompressor(options={zstd.CompressionParameter.window_log: 27})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(zstd, "ZstdCompressor", lambda **_: compressor)
        file = forge(tmp_path / "b", state_with(b"\0"))

    assert ExitStatus.DAMAGED == main.run(["snapshot", "status", file])
    assert "cannot be decompressed" in capsys.readouterr().err


@pytest.mark.slow
def test_a_large_value_cannot_expand_without_limit(tmp_path: Path) -> None:
    value = bytes(128 * MIB)
    ((blob, packed),) = pack({id_of(value): value}).items()
    record = blob + struct.pack("<I", len(packed)) + packed
    file = forge(tmp_path / "b", state_with(b"\0"), Manifest(blob), record)
    status, peak_bytes = run_measured("status", file)

    assert ExitStatus.DAMAGED == status
    assert peak_bytes < 64 * MIB


def test_the_declared_length_of_a_record_takes_no_memory(tmp_path: Path) -> None:
    blob = id_of(b"small")
    records = blob + struct.pack("<I", 64 * MIB)
    file = forge(tmp_path / "b", state_with(b"\0"), Manifest(blob), records)
    os.truncate(file, Path(file).stat().st_size + 64 * MIB)
    status, peak_bytes = run_measured("status", file)

    assert ExitStatus.DAMAGED == status
    assert peak_bytes < 32 * MIB


@pytest.mark.parametrize(
    "pieces",
    [[b"\x91" * 100_000 + b"\0"], [b"\xdd\xff\xff\xff\xff"], [b"\x90", b"\0"]],
    ids=["nested", "declared count", "pieces of different types"],
)
def test_dump_reports_a_malformed_value_as_damage(tmp_path: Path, pieces: list[bytes]) -> None:
    file = forge(tmp_path / "b", state_with(*pieces))

    assert ExitStatus.DAMAGED == main.run(["snapshot", "dump", file])


def test_dump_shows_the_bytes_of_an_invalid_string(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = forge(tmp_path / "b", state_with(b"\xa1\xff"))

    assert ExitStatus.OK == main.run(["snapshot", "dump", file])
    assert {"data": {"msgpack": ["of8="]}} == json.loads(capsys.readouterr().out)["objects"][
        "Holder"
    ]


def test_dump_shows_a_job_as_json(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    queue = JobQueue()
    ManualClock(queue).stub.put("mail", msgspec.msgpack.encode({"to": "ann"}))
    file = forge(tmp_path / "b", ReplicatedMachine({"JobQueue": queue}).snapshot())

    assert ExitStatus.OK == main.run(["snapshot", "dump", file])
    (job,) = json.loads(capsys.readouterr().out)["objects"]["JobQueue"]["_jobs"]
    assert '{"to":"ann"}' == job["data"]


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.linux("only Linux limits the memory of a process")
@pytest.mark.parametrize("command", ["status", "dump"])
def test_decoding_stays_within_the_allowed_memory(tmp_path: Path, command: str) -> None:
    count, lost = 1_000_000, id_of(b"lost")
    empty_lists = b"\xdd" + count.to_bytes(4) + b"\x90" * count
    file = forge(tmp_path / "b", state_with(empty_lists), Manifest(lost), lost + b"\xff" * 4)
    arguments = [sys.executable, "-m", "liferaft", "snapshot", command, file, "--memory", "20MB"]
    refused = subprocess.run(arguments, capture_output=True, text=True, check=False)

    assert ExitStatus.USAGE == refused.returncode
    assert "allow more with --memory" in refused.stderr
