"""The commands that read a backup or a data directory, with large values in the real SQLite."""

import json
import os
import shutil
import signal
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

import liferaft
from liferaft.cli.commands import upgrade_check
from liferaft.cli.main import run
from liferaft.errors import DamagedSnapshot
from liferaft.node.local_cluster import free_addresses
from liferaft.replicated.blob import Blob, load_blob, store_blob
from liferaft.storage.blobs.store import open_blobs
from liferaft.storage.blobs.values import id_of
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots import backup_file
from liferaft.storage.snapshots.file import read_state, write_snapshot
from liferaft.storage.snapshots.store import valid_snapshots

pytestmark = [pytest.mark.slow, pytest.mark.processes]

Output = pytest.CaptureFixture[str]


class Shelf:
    def __init__(self) -> None:
        self.books: dict[str, bytes | Blob] = {}

    def put(self, title: str, text: bytes) -> None:
        self.books[title] = store_blob(text)

    @liferaft.query
    def get(self, title: str) -> bytes:
        return load_blob(self.books[title])


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with `backup`, and with `backup.incomplete` and `data`, which have lost Emma."""
    directory = tmp_path_factory.mktemp("saved")
    with liferaft.Node(Shelf, data=directory / "data") as node:
        shelf = node.stub(Shelf, timeout=60)
        shelf.put("Emma", b"handsome")
        shelf.put("Ulysses", b"stately")
        save = ["snapshot", "save", node.address, str(directory / "backup"), "--timeout=60"]
        assert 0 == run(save)
        with closing(open_blobs(SystemDisk(), str(directory / "data"))) as blobs:
            blobs.delete([id_of(b"handsome")])
        assert 6 == run(save)
        shelf.put("Ulysses", b"plump")
        # A graceful stop would put this last command into a snapshot.
        os.kill(node.pid, signal.SIGKILL)
    return directory


def test_status_names_the_keys_of_lost_values(saved: Path, capsys: Output) -> None:
    assert 0 == run(["snapshot", "status", str(saved / "backup")])
    assert "2 large values of 15 bytes" in capsys.readouterr().out
    assert 6 == run(["snapshot", "status", str(saved / "backup.incomplete")])
    assert "lacks 1 of its large values, which belong to:\n  Emma\nIt" in capsys.readouterr().out
    assert 6 == run(["snapshot", "status", str(max(saved.glob("data/*/*.snapshot"))), "--json"])
    assert ["Emma"] == json.loads(capsys.readouterr().out)["lost_keys"]


def test_dump_prints_each_value_in_its_place(saved: Path, capsys: Output) -> None:
    assert 0 == run(["snapshot", "dump", str(saved / "backup.incomplete")])
    out, err = capsys.readouterr()

    books = json.loads(out)["objects"]["Shelf"]["books"]
    assert {"Emma": {"lost_bytes": 8}, "Ulysses": "stately"} == books
    assert "lacks 1 of its large values" in err


def test_progress_has_lines_in_a_pipe_and_vanishes_from_a_terminal(
    saved: Path, capsys: Output
) -> None:
    line = "verifying large values: 15 bytes of 15 bytes"

    with patch.object(backup_file, "PROGRESS_INTERVAL", 0):
        run(["snapshot", "status", str(saved / "backup")])
        assert f"{line}\n" == capsys.readouterr().err
        with patch.object(sys.stderr, "isatty", return_value=True):
            run(["snapshot", "status", str(saved / "backup")])
        assert f"{line}\r{' ' * len(line)}\r" == capsys.readouterr().err


def test_a_restore_brings_a_lost_value_back(saved: Path, tmp_path: Path, capsys: Output) -> None:
    data = shutil.copytree(saved / "data", tmp_path / "data")
    (address,) = free_addresses(1)
    options = ["--id=n1", f"--peers=n1={address}", f"--data={data}", "--replace"]

    assert 0 == run(["snapshot", "restore", str(max(data.glob("*/*.snapshot"))), *options])
    assert "lacks 1 of its large values" in capsys.readouterr().err
    assert 0 == run(["snapshot", "restore", str(saved / "backup"), *options])

    assert 2 == len(list(data.glob("replaced-*/blobs/1.sqlite")))
    with liferaft.Node(Shelf, data=data, id="n1", peers={"n1": address}) as node:
        assert b"handsome" == node.stub(Shelf, timeout=60).get("Emma")
        emma, _ = liferaft.Admin(address).state("Shelf", [0]).items
    assert ("8 bytes on disk", 0) == (emma.text, emma.size)
    assert 0 == run(["wal", "verify", str(data)])


def test_verify_and_recover_report_missing_values(
    saved: Path, tmp_path: Path, capsys: Output
) -> None:
    data = str(shutil.copytree(saved / "data", tmp_path / "data"))

    assert 6 == run(["wal", "verify", data])
    assert "lacks 1 of its large values" in capsys.readouterr().err
    assert 1 == run(["recover", data, "--cluster=new"])
    assert "lacks 1 of its large values" in capsys.readouterr().out
    assert 0 == run(["recover", data, "--cluster=new", "--yes", "--json"])
    assert 1 == json.loads(capsys.readouterr().out)["missing_values"]


def test_the_check_of_an_upgrade_copies_no_large_values(saved: Path, tmp_path: Path) -> None:
    recording = upgrade_check._copy(saved / "data", tmp_path / "copy")
    machine = recording.load({})
    recording.replay(machine)

    assert id_of(b"plump") in machine.live_blobs()
    assert 0 == machine.blobs.unwritten_bytes
    assert not (tmp_path / "copy" / "blobs").exists()


def test_the_check_of_an_upgrade_refuses_a_damaged_state_before_it_loads_any(
    saved: Path, tmp_path: Path
) -> None:
    data, disk = shutil.copytree(saved / "data", tmp_path / "data"), SystemDisk()
    path, content = next(valid_snapshots(disk, str(data)))
    write_snapshot(disk, path, content.head, [b"".join(read_state(disk, path))[:-1]])

    with pytest.raises(DamagedSnapshot, match="in the middle"):
        upgrade_check._copy(data, tmp_path / "copy")
