"""Scheduled backups of a real node, and `liferaft snapshot dump`."""

import json
from pathlib import Path

import pytest

import liferaft
from liferaft.cli import main
from liferaft.recipes.todo import TodoList
from tests.docs.pages import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def test_a_node_keeps_its_newest_backups_and_reports_a_failure_until_it_ends(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = tmp_path / "backups"
    directory.mkdir()
    old = [directory / f"liferaft-n1-2020010{day}T000000Z.backup" for day in (1, 2)]
    foreign = [directory / "liferaft-n1-x-20200101T000000Z.backup", directory / "notes"]
    for each in (*old, *foreign):
        each.touch()

    def own() -> list[Path]:
        return sorted(directory.glob("liferaft-n1-2*.backup"))

    with liferaft.Node(
        TodoList, data=tmp_path / "n1", backup_directory=directory, backup_interval=1, backup_keep=2
    ) as node:
        node.stub(TodoList, timeout=60).add("milk")
        assert wait_until(lambda: len(own()) == 2 and not set(old) & set(own()))

        # A directory in the place of the temporary file makes each attempt fail.
        def block() -> bool:
            try:
                (directory / ".liferaft-n1-new").mkdir()
            except FileExistsError:
                return False  # A backup is being written.
            return True

        assert wait_until(block)
        assert wait_until(
            lambda: "backup has failed" in "".join(liferaft.status(node.address).problems)
        )
        assert 2 == len(own())
        (directory / ".liferaft-n1-new").rmdir()
        assert wait_until(lambda: liferaft.status(node.address).health == "healthy")

    assert all(each.exists() for each in foreign)
    assert 0o600 == own()[-1].stat().st_mode & 0o777
    assert 0 == main.run(["snapshot", "dump", str(own()[-1])])
    assert "milk" in json.dumps(json.loads(capsys.readouterr().out)["objects"]["TodoList"])


def test_a_restart_writes_no_backup_before_the_next_one_is_due(tmp_path: Path) -> None:
    def newest(node: liferaft.Node) -> float | None:
        backups = liferaft.status(node.address).figures["n1"].backups
        return None if backups is None else backups.newest_wall

    for _ in range(2):
        with liferaft.Node(TodoList, data=tmp_path / "n1", backup_directory=tmp_path / "b") as node:
            node.stub(TodoList, timeout=60).add("milk")
            assert wait_until(lambda: newest(node) is not None)

    assert 1 == len(list((tmp_path / "b").iterdir()))
