"""The list of commands, and exceptions as exit statuses."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import liferaft
from liferaft.cli import main
from liferaft.cli.exits import ExitStatus
from liferaft.errors import NoLeader
from liferaft.recipes.todo import Todo, TodoList
from tests.support.running import output_of, running, without_wait_notices


@pytest.mark.parametrize(
    ("error", "status", "message"),
    [
        (KeyboardInterrupt(), ExitStatus.INTERRUPTED, ""),
        (NoLeader("no node leads"), ExitStatus.UNREACHABLE, "liferaft: no node leads\n"),
        (PermissionError(13, "Permission denied", "/x"), ExitStatus.USAGE, "denied: /x\n"),
    ],
)
def test_an_exception_becomes_an_exit_status_and_a_message(
    error: BaseException,
    status: ExitStatus,
    message: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def raise_it(*_: object) -> int:
        raise error

    monkeypatch.setattr(main, "_run", raise_it)

    assert status == main.run([])
    assert capsys.readouterr().err.endswith(message)


@pytest.mark.slow
def test_the_help_describes_each_command(capsys: pytest.CaptureFixture[str]) -> None:
    status = main.run(["--help"])
    text = " ".join(capsys.readouterr().out.replace("│", " ").split())

    assert 0 == status
    assert [] == [name for name, (_, help_) in main.COMMANDS.items() if help_ not in text]


def test_the_help_of_a_command_is_its_docstring(capsys: pytest.CaptureFixture[str]) -> None:
    status = main.run(["call", "--help"])

    assert 0 == status
    assert "The items of a stream are printed as they arrive" in capsys.readouterr().out


def test_an_unexpected_exception_has_a_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    def raise_it(*_: object) -> int:
        raise AssertionError

    monkeypatch.setattr(main, "_run", raise_it)

    with pytest.raises(AssertionError):
        main.run([])


@pytest.mark.slow
@pytest.mark.processes
def test_a_command_exits_silently_when_its_output_is_closed() -> None:
    command = (sys.executable, "-m", "liferaft", "demo", "--seconds", "600")
    with running(*command, stderr=subprocess.PIPE) as process:
        output_of(process).readline()
        output_of(process).close()
        status = process.wait(timeout=60)
        assert process.stderr is not None
        errors = process.stderr.read()

    assert (ExitStatus.OUTPUT_CLOSED, "") == (status, errors)


@pytest.mark.parametrize("name", main.COMMANDS)
def test_each_command_exists_and_has_help(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    status = main.run([name, "--help"])

    assert 0 == status
    assert f"Usage: liferaft {name}" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("words", ["--help", "certs token", "call {address} items"])
def test_a_short_output_into_a_closed_pipe_causes_no_message(words: str) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server, os.fdopen(writer, "w") as pipe:
        done = subprocess.run(
            [sys.executable, "-m", "liferaft", *words.format(address=server.address).split()],
            env=os.environ | {"PYTHONUNBUFFERED": ""},
            stdout=pipe,
            stderr=subprocess.PIPE,
            check=False,
        )

    errors = without_wait_notices(done.stderr.decode())
    assert (ExitStatus.OUTPUT_CLOSED, "") == (done.returncode, errors)


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("membr", "Did you mean member? See `liferaft --help`."),
        ("help", "Did you mean --help?"),
        ("--verison", "Did you mean --version?"),
        ("member lst", "Did you mean list? See `liferaft member --help`."),
        ("member list a --jsn", "Did you mean --json? See `liferaft member list --help`."),
        ("node --idd n1", "Did you mean --id "),
        ("demo extra", "Unexpected argument: extra."),
        ("node", "--id is missing"),
        ("call {address} add --txt milk", "did you mean text?"),
        ("call {address} add milk --timeot 1", "did you mean timeout?"),
    ],
)
def test_a_wrong_word_is_answered_with_the_nearest_valid_one(
    words: str, advice: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server:
        status = main.run(words.format(address=server.address).split())

    assert ExitStatus.USAGE == status
    assert advice in capsys.readouterr().err


def test_the_help_lists_every_exit_status(capsys: pytest.CaptureFixture[str]) -> None:
    main.run(["--help"])
    words = capsys.readouterr().out.partition("Exit status:")[2].split()

    assert [str(status.value) for status in ExitStatus] == list(filter(str.isdigit, words))


COLLECTOR = """
import gc, os
from liferaft.storage.fork import FROZEN_BY_PYTHON_MAX
print(gc.isenabled(), gc.get_freeze_count() >= FROZEN_BY_PYTHON_MAX, flush=True)
os._exit(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "is_frozen"),
    [("serve", True), ("node --id=n1 --peers=n1=127.0.0.1:7401 --data=data --object", False)],
)
def test_user_code_has_a_garbage_collector_and_a_node_no_frozen_objects(
    words: str, is_frozen: bool, tmp_path: Path
) -> None:
    (tmp_path / "collector.py").write_text(COLLECTOR)
    command = [sys.executable, "-m", "liferaft", *words.split(), "collector:Any"]
    printed = subprocess.check_output(command, cwd=tmp_path, stderr=subprocess.STDOUT, text=True)

    assert f"True {is_frozen}\n" == printed


@pytest.mark.slow
@pytest.mark.parametrize("line", ["snapshot", "snapshot --help"])
def test_the_help_describes_subcommands_that_are_imported_on_demand(line: str) -> None:
    # In a new process, because this one may have imported them already.
    command = [sys.executable, "-m", "liferaft", *line.split()]

    assert "Restore a backup" in subprocess.check_output(command, encoding="utf-8")


def test_an_address_with_its_option_needs_no_search_for_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    app = main.create_app("status")
    monkeypatch.delattr(type(app), "assemble_argument_collection")
    words = ["status", "--address", "example:1"]

    assert words == main._with_address_option(app, words)
