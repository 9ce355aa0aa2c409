"""Files from before the change of the checksum are refused as such, and stay as they are.

older_format/ has a backup, and the data directory of a node that was killed. Their checksums are
CRC32C, so this version would otherwise take each file for damaged.
"""

import shutil
from pathlib import Path
from random import Random

import pytest

from liferaft.cli import main
from liferaft.cli.exits import ExitStatus
from liferaft.errors import DataDirectoryError
from liferaft.storage.directory import Identity, open_directory
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk

OLDER = Path(__file__).parent / "older_format"
NEW_BACKUP = Path(__file__).parents[1] / "releases" / "0.1.0" / "backup"
SNAPSHOT = "data/snapshots/00000000000000000042-00000000000000000001.snapshot"
NODE = ["--id=n1", "--peers=n1=127.0.0.1:7400"]


def contents(folder: Path) -> dict[Path, bytes]:
    return {each: each.read_bytes() for each in folder.rglob("*") if each.is_file()}


@pytest.mark.parametrize(
    ("command", "refused"),
    [
        (["wal", "verify", "data"], "data"),
        (["wal", "inspect", "data"], "data"),
        (["wal", "repair", "data", "--yes"], "data"),
        (["recover", "data", "--cluster=new"], SNAPSHOT),
        (["snapshot", "restore", str(NEW_BACKUP), *NODE, "--data=data", "--replace"], "data"),
        (["snapshot", "restore", "backup", *NODE, "--data=new"], "backup"),
        (["snapshot", "status", "backup"], "backup"),
        (["snapshot", "dump", "backup"], "backup"),
        (["snapshot", "status", SNAPSHOT], SNAPSHOT),
    ],
)
def test_a_command_refuses_the_older_format_and_changes_nothing(
    command: list[str],
    refused: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    folder = shutil.copytree(OLDER, tmp_path / "files")
    before = contents(folder)
    monkeypatch.chdir(folder)

    status = main.run(command)
    said = " ".join("".join(capsys.readouterr()).split())

    assert ExitStatus.OK != status
    assert f"{refused} has an older format" in said
    assert "damage" not in said
    assert "repair" not in said
    assert before == contents(folder)


@pytest.mark.looptime
async def test_a_node_refuses_the_older_format_before_it_takes_the_lock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk = FaultyDisk(Random(1))
    disk.make_directory("/data")
    disk.open("/data/identity", create=True).write(0, (OLDER / "data/identity").read_bytes())
    monkeypatch.delattr(FaultyDisk, "lock")

    with pytest.raises(DataDirectoryError, match="/data has an older format, version 5"):
        await open_directory(disk, "/data", Identity("liferaft", "n1"), disk_id="d1")
