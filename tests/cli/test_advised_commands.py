"""The `liferaft` commands that problems, warnings and errors advise, collected from the source."""

import ast
import re
import shlex
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from cyclopts import CycloptsError, MissingArgumentError

from liferaft.cli import main
from tests.cli.commands.test_sim import BROKEN
from tests.cli.recipes import Up

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

ADVICE = re.compile(
    r"`liferaft ([^`]+)`"
    # Without backticks, only the name of a subcommand tells a command from a sentence.
    rf"|(?:^|: )liferaft ((?:{'|'.join(main.COMMANDS)})(?: .*?)?)(?:\. |$)",
    re.MULTILINE,
)

EXAMPLES = {
    r"\{f' --replaces.*": " --replaces n1",
    r"\{recipe\}": "ActorStore",
    r"\{kind\}": "disk",
    r"\{option\}": " --disk",
    r"\{names\[0\]\}": "KeyValue",
    r"(?<=add )%s|(?<=remove )%s|ADDRESSES|\{(\w+\.)?address\}": "127.0.0.1:1",
    r"(?<=--config )(\{.*\}|FILE)": "liferaft.toml",
    r"\{.*?\}|%s": "NAME",
    "COMMAND": "status",
    "SIZE": "1GiB",
    "module:Class": "shop:Counter",
    "module:function": "shop:workload",
}
"""The values that a message or its reader puts into a command, in the order of replacement."""

MENTIONS = {
    "actors show",
    "call",
    "certs token --file",
    "member add",
    "node",
    "node --data",
    "recover",
    "serve",
    "snapshot restore",
    "snapshot save",
    "snapshot status",
}
"""Sentences name these commands and options without their arguments."""

RUNNABLE = re.compile(
    r"(actors (status|keys|dead)|queue dead|quota|kv|describe|certs authority).*"
    r"|status|cron|upgrade|certs token|.*--help"
)
"""The commands that end by themselves, and need no more than a healthy cluster."""


def text_of(node: ast.AST) -> str:
    """Return an expression as a template, with braces around each part that is computed."""
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.JoinedStr(parts):
            return "".join(map(text_of, parts))
        case ast.FormattedValue(value):
            return text_of(value)
        case ast.Call(ast.Name("_command"), [ast.Constant(str(action)), _]):
            return f"liferaft actors {action} CLASS"
        case ast.Call(ast.Attribute(ast.Name("shlex"), "join"), [ast.List(words)]):
            return " ".join(map(text_of, words))
    return f"{{{ast.unparse(node)}}}"


def texts_in(node: ast.AST) -> Iterator[str]:
    match node:
        case ast.Expr(ast.Constant()) | ast.FunctionDef("_command"):
            return  # A docstring is no message, and `text_of` expands the calls of `_command`.
        case (
            ast.Constant(str())
            | ast.JoinedStr()
            | ast.Call(ast.Name("_command") | ast.Attribute(ast.Name("shlex"), "join"))
        ):
            yield text_of(node)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from texts_in(child)


@cache
def advised_commands() -> list[str]:
    commands = set()
    for path in [*ROOT.glob("src/**/*.py"), *ROOT.glob("addons/etcd/src/**/*.py")]:
        for text in texts_in(ast.parse(path.read_bytes())):
            for quoted, plain in ADVICE.findall(text):
                command = quoted or plain
                for pattern, example in EXAMPLES.items():
                    command = re.sub(pattern, example, command)
                commands.add(command)
    return sorted(commands)


@pytest.fixture(autouse=True)
def in_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shop.py").write_text(BROKEN)
    monkeypatch.chdir(tmp_path)


def test_the_parser_accepts_each_advised_command() -> None:
    Path("liferaft.toml").write_text('id = "n1"\npeers = "n1=127.0.0.1:1"\ndata = "data"')
    refused = {}
    for command in advised_commands():
        words = shlex.split(command)
        app = main.create_app(words[0])
        try:
            app.parse_args(main._with_address_option(app, words))
        except CycloptsError as error:
            if not (command in MENTIONS and isinstance(error, MissingArgumentError)):
                refused[command] = str(error)

    assert {} == refused, str(refused)
    assert MENTIONS <= set(advised_commands())


@pytest.mark.processes
def test_the_advised_commands_for_a_healthy_cluster_succeed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commands = list(filter(RUNNABLE.fullmatch, advised_commands()))
    up = Up(tmp_path)
    monkeypatch.setenv("LIFERAFT_ADDRESS", up.address)
    with up.cluster():
        assert 0 == main.run(["kv", "put", "PREFIX/1", "for the advice to delete keys"])
        failed = [each for each in commands if main.run(shlex.split(each)) != 0]

    assert "actors dead CLASS" in commands
    assert [] == failed


@pytest.mark.processes
def test_the_advised_simulation_runs(tmp_path: Path) -> None:
    (command,) = (each for each in advised_commands() if each.startswith("sim shop"))
    done = Up(tmp_path).run(*shlex.split(command), "--seed", "1")

    assert 0 == done.returncode, done.stderr
