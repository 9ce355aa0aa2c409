"""The steps that `liferaft recover` prints. `test_restore.py` follows them with real nodes."""

import os
from pathlib import Path

import pytest

from liferaft.cli import main
from liferaft.cli.commands.recover import _next_steps, _report
from liferaft.cluster.members.force_new import Survivor
from liferaft.raft.types import EntryId, HardState
from liferaft.storage.directory import Identity
from liferaft.system import owners


def test_the_names_to_revoke_are_those_of_the_lost_certificates() -> None:
    """The survivor has lost a disk before, and its earlier self is still a member."""
    others = ("n1", "n2.5a78", "n3")
    survivor = Survivor(Identity("blue", "n1.e356"), EntryId(1, 4), HardState(1), others, None)

    assert "for each of these names: n2, n3.\n" in _next_steps(survivor, "green")


def test_the_copy_of_a_node_with_lost_writes_is_started_on_another_address() -> None:
    survivor = Survivor(Identity("blue", "n1"), EntryId(1, 4), HardState(1), ("n2",), "forked")

    text = _report(survivor, "rescue", 0, is_done=True)

    assert "on an address that no client knows" in text
    assert "--peers n1=127.0.0.1:FREE_PORT --data COPY --cluster rescue" in text
    assert "Keep the other nodes down" not in text


def test_root_does_not_recover_the_directory_of_another_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if os.geteuid() == 0:
        os.chown(tmp_path, 10001, -1)
    monkeypatch.setattr(owners, "is_root", lambda: True)

    assert 2 == main.run(["recover", str(tmp_path), "--cluster", "second", "--yes"])
    assert "sudo -u" in capsys.readouterr().err
    assert [] == list(tmp_path.iterdir())
