"""A command imports from the current directory only if the user names a module."""

import sys
from pathlib import Path

import pytest

from liferaft.node.local_cluster import free_addresses
from liferaft.system.user_modules import search_directory_for
from tests.support.running import RUN_TIMEOUT, output_of, running

TODO = "liferaft.recipes.todo:TodoList"
PLANTED = "import os, pathlib; pathlib.Path(__file__ + '.ran').touch(); os._exit(1)"
# As in the script `liferaft`, the current directory is not in the search path.
LIFERAFT = (sys.executable, "-P", "-m", "liferaft")


@pytest.mark.parametrize(
    ("specs", "is_searched"),
    [([], False), ([f"Mine={TODO}"], False), ([TODO, "shop:Cart"], True), (["liferafts:X"], True)],
)
def test_only_a_module_of_the_user_adds_the_directory(
    monkeypatch: pytest.MonkeyPatch, specs: list[str], is_searched: bool
) -> None:
    monkeypatch.setattr(sys, "path", [])

    search_directory_for(specs)

    assert [str(Path.cwd())] * is_searched == sys.path


@pytest.fixture
def shared_folder(tmp_path: Path) -> Path:
    """A folder in which another user has left a file for each library."""
    libraries = ("msgspec", "msgpack", "uvloop", "cyclopts", "rich", "cronsim", "liferaft")
    for name in (*libraries, *sys.stdlib_module_names):
        (tmp_path / f"{name}.py").write_text(PLANTED)
    return tmp_path


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(
    ("words", "sign"),
    [
        ("up --nodes=1 --address={}", "is ready"),
        (f"up {TODO} --nodes=1 --address={{}}", "is ready"),
        ("node --id=n1 --peers=n1={} --data=data", "listens on"),
        (f"serve {TODO} --listen={{}}", "is ready"),
        (f"serve {TODO} --listen={{}} --reload", "is ready"),
    ],
)
def test_a_server_without_a_class_of_the_user_imports_no_planted_file(
    shared_folder: Path, words: str, sign: str
) -> None:
    command = words.format(*free_addresses(1)).split()
    with running(*LIFERAFT, *command, cwd=shared_folder) as process:
        line = output_of(process).readline()
        process.terminate()
        process.wait(RUN_TIMEOUT)

    assert [] == list(shared_folder.glob("*.ran"))
    assert sign in line


@pytest.mark.slow
@pytest.mark.processes
def test_the_demo_imports_no_planted_file(shared_folder: Path) -> None:
    with running(*LIFERAFT, "demo", cwd=shared_folder) as process:
        process.communicate(timeout=RUN_TIMEOUT)

    assert [] == list(shared_folder.glob("*.ran"))
    assert 0 == process.returncode
