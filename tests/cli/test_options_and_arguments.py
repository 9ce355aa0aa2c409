"""An option of liferaft never takes the argument of a method without a word."""

from collections.abc import Iterator
from dataclasses import dataclass

import pytest

import liferaft
from liferaft.cli.commands.call import read_arguments
from liferaft.cli.main import run
from liferaft.rpc.schema.interface import Interface


@dataclass
class Cleanup:
    dry_run: bool = False


class App:
    def clean(self, plans: list[Cleanup]) -> str:
        return "called"

    def deploy(self, version: int = 0, timeout: int = 0, address: int = 0) -> list[int]:
        return [version, timeout, address]

    def tag(self, *words: str, timeout: int = 0) -> None: ...

    def sell(self) -> None:
        raise FileNotFoundError(2, "sold out")


@pytest.fixture
def call() -> Iterator[list[str]]:
    with liferaft.serve(App(), "127.0.0.1:0") as server:
        yield ["call", server.address]


@pytest.mark.parametrize(
    ("words", "result"),
    [
        ("", "[0,0,0]"),
        ("--version 60", "[60,0,0]"),
        ("-- --timeout 60", "[0,60,0]"),
        ("--timeout 30 -- --timeout 60", "[0,60,0]"),
        ("1 2 --timeout 30", "[1,2,0]"),
    ],
)
def test_an_argument_reaches_its_parameter(
    call: list[str], words: str, result: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert 0 == run([*call, "deploy", *words.split()])
    assert f"{result}\n" == capsys.readouterr().out


def test_a_misspelled_field_is_refused(call: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert 2 == run([*call, "clean", '[{"dryrun": true}]'])
    assert "unknown field `dryrun`" in capsys.readouterr().err


@pytest.mark.parametrize(
    "words",
    ["deploy --timeout 60", "deploy --timeout=60", "deploy 1 --timeout 60", "tag a b --timeout 60"],
)
def test_an_option_with_the_name_of_an_unset_parameter_is_refused(
    call: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert 2 == run([*call, *words.split()])
    assert "`-- --timeout VALUE`" in capsys.readouterr().err


@pytest.mark.parametrize(
    "words", ["status", "kv put key", "actors send App a", "--timeout 3 call deploy"]
)
def test_only_the_bare_command_has_a_version(
    words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert 0 != run([*words.split(), "--version", "--address=127.0.0.1:1", "--timeout=0.1"])
    assert 0 == run(["--version"])
    assert capsys.readouterr().out.startswith("liferaft ")


def test_the_key_selects_the_actor_even_if_the_method_has_such_a_parameter() -> None:
    class Safe:
        def open(self, key: int = 0) -> None: ...

    method = Interface.of(Safe).methods["open"]

    assert ([], {}) == read_arguments(method, [], ["call", "Safe.open", "--key", "a"])


def test_the_help_is_shown_also_beside_an_address(capsys: pytest.CaptureFixture[str]) -> None:
    assert 0 == run(["status", "--help", "--address=127.0.0.1:1"])
    assert "Show the health" in capsys.readouterr().out


def test_the_error_of_a_method_names_its_class(
    call: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert 1 == run([*call, "sell"])
    assert "liferaft: FileNotFoundError: [Errno 2] sold out\n" in capsys.readouterr().err
