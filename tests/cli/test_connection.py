"""The connection options as the default of a process, and as the variables of another program."""

import json
import os
from pathlib import Path

import pytest

import liferaft
from liferaft.cli.connection import ConnectionOptions
from liferaft.client.client import details_of
from tests.cli.recipes import LIFERAFT, line_of
from tests.support.running import running

TOKEN_FILE = Path("token")


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_the_default_survives_a_change_of_the_directory() -> None:
    TOKEN_FILE.write_text("secret-of-the-worker")
    Path("liferaft.toml").write_text('peers = "n1=own:1"')
    ConnectionOptions(address="own:1", token_file=TOKEN_FILE.name).make_default()

    os.chdir("/")
    client = liferaft.Client()

    assert "own:1" == client.address
    assert "secret-of-the-worker" == details_of(client).token
    assert details_of(client).has_only_nodes


def test_the_default_ignores_a_file_that_appears_later() -> None:
    ConnectionOptions(address="own:1").make_default()
    Path("liferaft.toml").write_text("no TOML")

    assert "own:1" == liferaft.Client().address


def test_an_argument_replaces_only_its_own_default() -> None:
    ConnectionOptions(address="own:1", timeout=3).make_default()

    assert "own:1" == liferaft.Client(timeout=5).address
    assert 5 == liferaft.Client(timeout=5).timeout
    assert 3 == liferaft.Client(timeout=None).timeout


def test_a_client_that_names_a_cluster_ignores_the_default() -> None:
    Path("other.toml").write_text('address = "other:1"')
    ConnectionOptions(address="own:1", timeout=3).make_default()

    assert "other:1" == liferaft.Client(config="other.toml").address
    assert 10 == liferaft.Client("other:1").timeout


def test_the_variables_have_absolute_paths_and_no_configured_value(tmp_path: Path) -> None:
    Path("own.toml").write_text('address = "own:1"')
    options = ConnectionOptions(config="own.toml", address="own:1", token_file=TOKEN_FILE.name)

    assert {
        "LIFERAFT_CONFIG": str(tmp_path / "own.toml"),
        "LIFERAFT_TOKEN_FILE": str(tmp_path / "token"),
    } == options.variables()


APPLICATION = """
import os
import liferaft

os.chdir("/")
os.environ["LIFERAFT_ADDRESS"] = "of-the-module:1"
CLIENT = liferaft.Client()

class Shop:
    def cluster(self) -> str:
        return CLIENT.address
"""


class Shop:
    def cluster(self) -> str:
        raise NotImplementedError


LISTEN = "--listen=127.0.0.1:0"


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([LISTEN, "--config=own.toml"], "own:1"),
        ([LISTEN, "--address=own:1", "--reload"], "own:1"),
        ([LISTEN, "--insecure"], "of-the-module:1"),
        (["--address=127.0.0.1:0"], "of-the-module:1"),
        (["--address=127.0.0.1:0", "--config=own.toml"], "own:1"),
    ],
)
def test_a_served_module_uses_the_cluster_of_the_command(options: list[str], expected: str) -> None:
    Path("own.toml").write_text('address = "own:1"')
    Path("shop.py").write_text(APPLICATION)
    command = (*LIFERAFT, "serve", "shop:Shop", "--json", *options)

    with running(*command) as server:
        shop = liferaft.connect(Shop, json.loads(line_of(server))["address"])
        address = shop.cluster()
        liferaft.close(shop)

    assert expected == address
