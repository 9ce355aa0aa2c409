"""`python -m tools.check`: results as text, JSON and HTML, and messages for invalid input."""

import json
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from tools.check.__main__ import main
from tools.check.history import Operation
from tools.check.linearizability import Outcome, Verdict
from tools.check.model import Model

HISTORIES = Path(__file__).parent / "histories"
REGISTER = ("--model", "cas-register")
KV = ("--model", "kv")

Capture = pytest.CaptureFixture[str]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["FILE"], "--model"),
        ([*KV], "FILE"),
        ([*KV, "no-such-file"], "No such file or directory: no-such-file"),
        ([*KV, str(HISTORIES)], "Is a directory"),
        (["--model", "bogus", "FILE"], "--model is bogus: it must be one of register, "),
        ([*KV, "FILE", "--bogus"], "--bogus"),
        ([*KV, "FILE", "--timeout", "0"], "--timeout"),
        ([*KV, "FILE", "--timeout", "soon"], '"soon"'),
        ([*KV, "FILE", "--memory", "much"], "--memory is much: use a size such as 500MB"),
        ([*KV, "FILE", "--memory", "0"], "--memory is 0"),
        (
            ["--model", "queue", "FILE", "--initial", "7"],
            "--initial: the initial value of a queue",
        ),
    ],
)
def test_invalid_arguments(arguments: list[str], message: str, capsys: Capture) -> None:
    file = str(HISTORIES / "kv-ok.edn")
    status = main([file if each == "FILE" else each for each in arguments])
    output = capsys.readouterr()

    assert [2, "", 1] == [status, output.out, len(output.err.splitlines())]
    assert output.err.startswith("python -m tools.check: ")
    assert message in output.err


def test_a_syntax_error_is_reported_with_its_line(tmp_path: Path, capsys: Capture) -> None:
    path = tmp_path / "history.edn"
    path.write_text("{:process 1, :type :invoke, :f :get, :key 1}\n{:process 1, :type\n")

    assert 2 == main([*KV, str(path)])
    assert (
        f"python -m tools.check: {path}, line 2: expected }} at column" in capsys.readouterr().err
    )


UNDECIDED = Verdict(
    outcome=Outcome.UNDECIDED,
    reason="the time limit of 2 s was reached",
    operation_count=5,
    object_count=2,
    configuration_count=10,
    seconds=2.0,
    memory_bytes=100,
)


def test_an_undecided_search_has_exit_status_3(
    monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """The search receives the limits of the command line."""
    limits: list[object] = []

    def search(
        model: Model, operations: Sequence[Operation], *, timeout: float, memory_bytes: int
    ) -> Verdict:
        limits.extend((timeout, memory_bytes))
        return UNDECIDED

    monkeypatch.setattr("tools.check.__main__.search", search)
    arguments = [*KV, str(HISTORIES / "kv-ok.edn"), "--timeout", "2", "--memory", "1.5GiB"]

    assert 3 == main(arguments)
    assert capsys.readouterr().out.startswith("Undecided: the time limit of 2 s was reached.\n")
    assert [2.0, 3 << 29] == limits
    assert 3 == main([*arguments, "--json"])
    assert "undecided" == json.loads(capsys.readouterr().out)["outcome"]


def test_an_operation_unknown_to_the_model_is_reported_with_its_line(capsys: Capture) -> None:
    path = HISTORIES / "kv-ok.edn"

    assert 2 == main([*REGISTER, str(path)])
    assert (
        f"python -m tools.check: {path}, line 2: CasRegister has no function 'put'"
        in capsys.readouterr().err
    )


@pytest.mark.parametrize(
    ("model", "name"),
    [("cas-register", "register-ok.log"), ("kv", "kv-ok.edn"), ("kv", "kv-ok.jsonl")],
)
def test_a_linearizable_history_has_exit_status_0(model: str, name: str, capsys: Capture) -> None:
    assert 0 == main(["--model", model, str(HISTORIES / name)])

    output = capsys.readouterr()
    assert output.out.startswith("Linearizable: ")
    assert "" == output.err


@pytest.mark.parametrize(
    ("model", "name", "prefix", "stuck"),
    [
        (
            "cas-register",
            "register-bad.log",
            ["  lines 3 and 4: process 1: write 2, returned 2"],
            ["  lines 5 and 6: process 2: read, returned 1"],
        ),
        (
            "kv",
            "kv-bad.edn",
            ["  lines 3 and 4: process 1: append 'y' on 'a', returned 'y'"],
            ["  lines 7 and 8: process 0: get on 'a', returned 'x'"],
        ),
        (
            "kv",
            "kv-bad.jsonl",
            ["  lines 2 and 4: process two: get on 'k', returned 'v'"],
            ["  lines 9 and 10: process two: get on 'k', returned 'w'"],
        ),
    ],
)
def test_a_violation_has_exit_status_1_and_is_printed_with_its_lines(
    model: str, name: str, prefix: list[str], stuck: list[str], capsys: Capture
) -> None:
    status = main(["--model", model, str(HISTORIES / name)])
    lines = capsys.readouterr().out.splitlines()
    end = lines.index("After these, no order allows:")

    assert 1 == status
    assert lines[0].startswith("Not linearizable: ")
    assert prefix == lines[end - len(prefix) : end]
    assert stuck == lines[end + 1 :]


def test_a_violation_as_json(capsys: Capture) -> None:
    status = main([*KV, str(HISTORIES / "kv-bad.edn"), "--json"])
    report = json.loads(capsys.readouterr().out)

    assert (1, "violation", 4, 2, "a", 2) == (
        status,
        *(report[name] for name in ("outcome", "operations", "objects", "key", "prefix")),
    )
    assert [
        {
            "process": 0,
            "function": "get",
            "key": "a",
            "argument": None,
            "result": "x",
            "line": 7,
            "answered_line": 8,
        }
    ] == report["stuck"]


def test_a_linearizable_history_as_json(capsys: Capture) -> None:
    status = main([*REGISTER, str(HISTORIES / "register-ok.log"), "--json"])
    report = json.loads(capsys.readouterr().out)

    assert (0, "linearizable", 6, 1, []) == (
        status,
        *(report[name] for name in ("outcome", "operations", "objects", "stuck")),
    )


@pytest.fixture
def read_of() -> Callable[[Path, str], list[str]]:
    """Return a function that writes a history with one read, and returns the arguments for it."""

    def arguments(directory: Path, value: str) -> list[str]:
        path = directory / "history.jsonl"
        line = '{{"process": 1, "type": "{}", "f": "read", "value": {}}}\n'
        path.write_text(line.format("invoke", "null") + line.format("ok", value))
        return [*REGISTER, str(path)]

    return arguments


@pytest.mark.parametrize(
    ("initial", "value"),
    [("7", "7"), ("some text", '"some text"'), ("[1, 2]", "[1, 2]"), ("nil", "null")],
)
def test_the_initial_value_is_json_or_text(
    initial: str,
    value: str,
    tmp_path: Path,
    read_of: Callable[[Path, str], list[str]],
    capsys: Capture,
) -> None:
    arguments = read_of(tmp_path, value)

    assert 0 == main([*arguments, "--initial", initial])
    assert 1 == main([*arguments, "--initial", "another"])


def test_the_html_page_shows_the_violation(tmp_path: Path, capsys: Capture) -> None:
    page = tmp_path / "verdict.html"
    status = main([*KV, str(HISTORIES / "kv-bad.edn"), "--html", str(page)])

    assert 1 == status
    assert 1 == page.read_text(encoding="utf-8").count('<div class="bar unplaceable"')
    assert "Not linearizable" in capsys.readouterr().out


def test_an_html_page_that_cannot_be_written(capsys: Capture) -> None:
    status = main([*KV, str(HISTORIES / "kv-ok.edn"), "--html", str(HISTORIES)])

    assert 2 == status
    assert 1 == len(capsys.readouterr().err.splitlines())
