"""When changed files are loaded, and when a failed reload is tried again."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from liferaft.errors import ConfigurationError
from liferaft.rpc.transport import reloading
from liferaft.rpc.transport.reloading import WatchedFiles


@pytest.fixture
def path(tmp_path: Path) -> Path:
    path = tmp_path / "key"
    path.write_text("old")
    return path


def failed_reload(path: Path, warnings: list[str]) -> WatchedFiles:
    files = WatchedFiles([path], warnings.append)
    path.write_text("renewed")
    files.reload(Mock(side_effect=ConfigurationError("denied")))
    return files


def test_files_that_are_in_use_are_not_loaded_again(path: Path) -> None:
    load = Mock()
    WatchedFiles([path], Mock()).reload(load)

    assert not load.called


@pytest.mark.parametrize("field", ["st_mode", "st_uid", "st_gid"])
def test_a_failed_reload_is_tried_again_when_the_rights_change(
    path: Path, field: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reloading, "RETRY_INTERVAL", 3600)
    files = failed_reload(path, [])
    files.reload(Mock())
    assert "denied" == files.failure

    # Only root can change an owner.
    found = path.stat()
    fields = {name: getattr(found, name) for name in dir(os.stat_result) if name.startswith("st_")}
    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", lambda _: Mock(**fields | {field: fields[field] + 1}))
        files.reload(Mock())

    assert "" == files.failure


def test_a_failed_reload_is_tried_again_later_but_logged_once(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reloading, "RETRY_INTERVAL", 0)
    warnings: list[str] = []
    files = failed_reload(path, warnings)

    files.reload(Mock(side_effect=ConfigurationError("denied")))
    files.reload(Mock())

    assert "" == files.failure
    assert ["denied"] == warnings
