"""`git add .` takes no secret of `liferaft init` or `liferaft certs`, and no data of `up`."""

import os
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from liferaft.cli import main
from liferaft.cli.up_data import Contents, UpData

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("git"), reason="needs git")]


@pytest.fixture(autouse=True)
def in_repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    git("init")


def git(*words: str) -> str:
    """Run git without the user's own rules, and outside of the repository of a running hook."""
    command = ["git", "-c", f"core.excludesFile={os.devnull}", *words]
    variables = {name: text for name, text in os.environ.items() if not name.startswith("GIT_")}
    return subprocess.run(command, env=variables, check=True, capture_output=True, text=True).stdout


def run(words: str) -> None:
    assert 0 == main.run(words.split())


def staged() -> set[str]:
    git("add", ".")
    return set(git("ls-files").splitlines())


def staged_keys() -> set[str]:
    return {name for name in staged() if "PRIVATE KEY" in Path(name).read_text()}


def test_no_command_leaves_a_key_that_git_takes() -> None:
    for command in (
        "init n1=10.0.0.1 n2=10.0.0.2 --client web",
        "init n3=10.0.0.3",
        "init n4=10.0.0.4 --replaces n2",
        "init --client shop --worker model --admin alice",
        "certs issue cluster/authority reports --role reader",
        "certs renew reports",
        "certs add-authority",
        "certs renew",
        "certs drop-authority",
        "certs authority certs",
        "certs issue certs server",
        "certs issue certs server --force",
    ):
        run(command)

        assert set() == staged_keys(), command
    assert {"cluster/n1/liferaft.toml", "certs/server.crt"} <= staged()


def test_git_takes_no_token(capsys: pytest.CaptureFixture[str]) -> None:
    run("certs token --file tokens.json --name web")
    token = capsys.readouterr().out.strip()
    run("certs drop-tokens tokens.json")

    assert {"tokens.json"} == staged()
    assert token not in Path("tokens.json").read_text()


def test_a_folder_that_is_copied_into_an_application_keeps_its_key_out_of_git() -> None:
    run("init n1=10.0.0.1")
    shutil.copytree("cluster/client", "application/credentials")

    assert set() == staged_keys()


def test_an_interrupted_command_leaves_no_key_that_git_takes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*_: object) -> None:
        raise OSError("the disk has failed")

    monkeypatch.setattr(os, "fsync", fail)

    assert 0 != main.run(["certs", "authority", "certs"])
    assert "PRIVATE KEY" in Path("certs/.authority.key.new").read_text()
    assert set() == staged_keys()


def test_a_new_key_is_ignored_even_if_the_rules_were_deleted() -> None:
    run("init n1=10.0.0.1")
    for path in Path("cluster").glob("*/.gitignore"):
        path.unlink()
    run("certs renew")

    assert set() == staged_keys()


@pytest.mark.parametrize("rules", [b"*.log\n", b"*.log", b"*.log\r\n", b"#\xe9\n*.log\n!*.key\n"])
def test_the_rules_of_a_project_stay_and_its_own_files_are_not_hidden(rules: bytes) -> None:
    Path(".gitignore").write_bytes(rules)
    Path("talks").mkdir()
    for name in ("debug.log", "app.keys.py", "talks/raft.key"):
        Path(name).touch()
    run("certs authority .")

    assert {".gitignore", "authority.crt", "app.keys.py", "talks/raft.key"} == staged()
    assert Path(".gitignore").read_bytes().startswith(rules)


def test_the_rules_are_added_only_once() -> None:
    run("certs authority certs")
    before = Path("certs/.gitignore").read_text()
    run("certs issue certs server")

    assert before == Path("certs/.gitignore").read_text()


def test_git_takes_neither_the_data_nor_the_backups_of_a_node() -> None:
    run("init n1=10.0.0.1")
    settings = tomllib.loads(Path("cluster/n1/liferaft.toml").read_text())
    for name in (settings["data"], settings["backup_directory"]):
        Path("cluster/n1", name).mkdir()
        Path("cluster/n1", name, "private").write_text("data")

    assert [] == [name for name in staged() if name.endswith("private")]


@pytest.mark.parametrize("data", ["liferaft-data", "."])
def test_git_takes_the_files_of_the_user_but_not_the_data_of_up(data: str) -> None:
    UpData(Path(data)).write(Contents())
    Path(data, "n1").mkdir()
    for name in (f"{data}/n1/identity", f"{data}/n1.log", "shop.py"):
        Path(name).touch()

    assert {"shop.py"} == staged()


def test_up_keeps_the_gitignore_of_the_user() -> None:
    Path(".gitignore").write_text(".env")

    UpData(Path()).write(Contents())

    assert ".env" == Path(".gitignore").read_text()
