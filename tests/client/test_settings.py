"""Files that liferaft finds by itself must belong to the user or to root."""

import os
from pathlib import Path
from typing import Any

import pytest

from liferaft.cli import main
from liferaft.client.settings import find_config, read_client_settings
from liferaft.errors import ConfigurationError

pytestmark = pytest.mark.slow  # Only root can give a file to another user.

OTHER = 4321
FOUND = Path("liferaft.toml")


@pytest.fixture(autouse=True)
def _in_a_shared_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("LIFERAFT_CONFIG", raising=False)
    monkeypatch.delenv("SUDO_UID", raising=False)


def written(path: Path, owner: int) -> Path:
    path.write_text('address = "host:1"')
    os.chown(path, owner, -1)
    return path


def address(config: str | None = None) -> Any:
    return read_client_settings(find_config(config))["address"]


def test_the_file_of_another_user_is_refused() -> None:
    written(FOUND, OTHER)

    with pytest.raises(ConfigurationError, match=r"^\S+ belongs to another user.*--config"):
        address()


@pytest.mark.parametrize(("link_owner", "file_owner"), [(OTHER, 0), (0, OTHER)])
def test_a_link_and_its_file_are_both_checked(link_owner: int, file_owner: int) -> None:
    FOUND.symlink_to(written(Path("target"), file_owner))
    os.lchown(FOUND, link_owner, -1)

    with pytest.raises(ConfigurationError, match="another user"):
        address()


def test_a_file_that_the_user_names_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    written(FOUND, OTHER)

    assert "host:1" == address("liferaft.toml")
    monkeypatch.setenv("LIFERAFT_CONFIG", "liferaft.toml")
    assert "host:1" == address()


@pytest.mark.parametrize("owner", [0, OTHER])
def test_the_users_file_and_that_of_root_are_read(
    monkeypatch: pytest.MonkeyPatch, owner: int
) -> None:
    written(FOUND, owner)
    monkeypatch.setattr(os, "geteuid", lambda: OTHER)

    assert "host:1" == address()


def test_only_root_trusts_the_user_who_ran_sudo(monkeypatch: pytest.MonkeyPatch) -> None:
    written(FOUND, OTHER)
    monkeypatch.setenv("SUDO_UID", str(OTHER))

    assert "host:1" == address()
    monkeypatch.setattr(os, "geteuid", lambda: OTHER + 1)
    with pytest.raises(ConfigurationError, match="another user"):
        address()


@pytest.mark.parametrize(
    ("command", "option", "folder"),
    [("kill n1", "--data", "liferaft-data"), ("certs add-authority", "--directory", "cluster")],
)
def test_a_default_folder_of_another_user_is_refused(
    capsys: pytest.CaptureFixture[str], command: str, option: str, folder: str
) -> None:
    Path(folder).mkdir()
    os.chown(folder, OTHER, -1)

    main.run(command.split())
    assert f"name it: {option} {folder}" in capsys.readouterr().err
    main.run([*command.split(), option, folder])
    assert "another user" not in capsys.readouterr().err
