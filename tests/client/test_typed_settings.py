"""Paths and names of variables as people type them."""

import re
from pathlib import Path

import pytest

import liferaft
from liferaft.cli.main import create_app, run
from liferaft.client.node_settings import PATHS
from liferaft.client.settings import find_config, read_settings, variable_of
from liferaft.errors import ConfigurationError
from liferaft.node.local_cluster import LocalCluster
from liferaft.recipes.counter import Counter

ROOT = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


@pytest.mark.parametrize("name", PATHS)
def test_a_tilde_is_expanded_in_each_source(name, home, monkeypatch):
    (home / "node.toml").write_text(f'{name} = "~/file"')
    assert {name: str(home / "file")} == read_settings(find_config("~/node.toml"))
    assert {name: str(home / "argument")} == read_settings(None, **{name: Path("~/argument")})
    monkeypatch.setenv(variable_of(name), "~/variable")
    assert {name: str(home / "variable")} == read_settings(None)


def test_a_refused_path_is_named_with_its_source(monkeypatch):
    monkeypatch.setenv("LIFERAFT_DATA", '"/srv/data"')
    with pytest.raises(ConfigurationError, match=r"variable LIFERAFT_DATA: .* or a quote"):
        liferaft.Node(Counter)


def test_a_node_expands_the_path_of_its_file(home, monkeypatch):
    (home / "node.toml").write_text('id = "n7"\npeers = "n7=127.0.0.1:1"\ndata = "data"')
    monkeypatch.setenv("LIFERAFT_CONFIG", "~/node.toml")
    assert "n7" == liferaft.Node(Counter).id


def test_a_local_cluster_expands_its_directory(home):
    assert home / "data" == LocalCluster(1, objects=(), directory=Path("~/data")).directory


@pytest.mark.parametrize("name", ["data", "backup_directory"])
def test_a_literal_folder_beside_the_file_must_be_moved_first(name, home):
    stored = Path("etc/~/old").absolute()
    stored.mkdir(parents=True)
    Path("etc/node.toml").write_text(f'{name} = "~/old"')
    with pytest.raises(ConfigurationError, match=re.escape(f"its data is in {stored}.")):
        read_settings("etc/node.toml")
    stored.rename(home / "old")
    assert {name: str(home / "old")} == read_settings("etc/node.toml")


@pytest.mark.parametrize(
    "line",
    [
        "node --id=n1 --peers=n1=127.0.0.1:1 --data={}",
        "node --id=n1 --peers=n1=127.0.0.1:1 --data=d --backup-directory={}",
        "up --data={}",
        "up --config={}",
        "kv get key --token-file={}",
        "snapshot restore file --data={}",
        "snapshot status {}",
        "wal verify {}",
        "certs token --file={}",
    ],
)
def test_a_command_expands_or_refuses_each_path(line, home):
    parse = create_app(line.split()[0]).parse_args
    assert str(home / "x") in repr(parse(line.format("~/x").split())[1])
    with pytest.raises(ConfigurationError, match="begins with a variable"):
        parse(line.format("$HOME/x").split())


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ("BACKUP_DIR", "BACKUP_DIRECTORY"),
        ("TOKENS_FILE", "TOKEN_FILE or LIFERAFT_TOKENS"),
        ("ADDRESSES", "ADDRESS"),
        ("ADRESS", "ADDRESS"),
        ("address", "ADDRESS"),
        ("DATA_DIRECTORY", "DATA"),
        ("CONFIG_FILE", "CONFIG"),
        ("TLS_CERT", "TLS_CERTIFICATE"),
        ("TLS_CA", ".*TLS_AUTHORITY"),
    ],
)
def test_a_misspelled_variable_is_refused_with_the_right_name(wrong, right, monkeypatch):
    monkeypatch.setenv(f"LIFERAFT_{wrong}", "x")
    with pytest.raises(ConfigurationError, match=rf"_{wrong} is not .* mean LIFERAFT_{right}\b"):
        liferaft.Client()


def test_a_command_refuses_a_misspelled_variable(monkeypatch, capsys):
    monkeypatch.setenv("LIFERAFT_ADDRESSES", "unix:other")
    assert 2 == run(["kv", "get", "key", "--address=unix:absent", "--timeout=0.1"])
    assert "did you mean LIFERAFT_ADDRESS?" in capsys.readouterr().err


def test_an_empty_variable_counts_as_missing(monkeypatch):
    monkeypatch.setenv("LIFERAFT_BACKUP_DIR", "")
    assert {} == read_settings(None)


@pytest.mark.parametrize("service", ["", "_CLUSTER", "_HTTP", "_PEERS", "_BACKUP_STORE"])
def test_the_variables_of_a_kubernetes_service_are_harmless(service, monkeypatch):
    ends = ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_HTTP", "PORT", "PORT_53_UDP"]
    for end in ends + [f"PORT_7401_TCP{each}" for each in ("", "_PROTO", "_PORT", "_ADDR")]:
        monkeypatch.setenv(f"LIFERAFT{service}_{end}", "x")
    assert {} == read_settings(None)


def test_the_documented_variables_and_unrelated_ones_are_harmless(monkeypatch):
    table = (ROOT / "docs/reference/configuration.md").read_text().partition("| Variable |")[2]
    documented = set(re.findall(r"`LIFERAFT_(\w+)`", table.partition("\n\n")[0]))
    assert "JOB" in documented
    for name in documented | {"TEST_PROFILE", "FIRST_SEED", "AGE_COUNTS", "VERSION", "HOME"}:
        monkeypatch.setenv(f"LIFERAFT_{name}", "x")
    assert {} == read_settings(None)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('[cluster]\naddress = "127.0.0.1:1"', r"\[cluster\] is a table"),
        ('address = ""', "address is empty"),
        ("address = []", "address is empty"),
        ("[peers]", "peers is empty"),
    ],
)
def test_a_client_with_a_faulty_file_does_not_choose_the_default_cluster(text, message):
    Path("prod.toml").write_text(text)
    with pytest.raises(ConfigurationError, match=message):
        liferaft.Client(config="prod.toml")


@pytest.mark.parametrize(
    "words", ["node --tokens", "serve a:B --listen", "call m --address", "kv get k --config"]
)
def test_an_empty_option_is_refused(words, socket_path, monkeypatch, capsys):
    monkeypatch.setenv("LIFERAFT_ADDRESS", f"unix:{socket_path}")
    assert 2 == run([*words.split(), ""])
    assert f"{words.partition('--')[2]} is empty in the command line" in capsys.readouterr().err
