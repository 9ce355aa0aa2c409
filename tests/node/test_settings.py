"""The settings of a node from arguments, the environment and the configuration file."""

import os
from pathlib import Path

import pytest

from liferaft.cli.main import create_app
from liferaft.client.node_settings import NodeSettings
from liferaft.client.settings import environment_without_settings, read_settings
from liferaft.cluster.config import NodeConfig
from liferaft.errors import ConfigurationError
from liferaft.node.config import node_config


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "node.toml"


def test_arguments_override_variables_and_variables_override_the_file(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file.write_text('id = "file"\ncluster = "file"\nlisten = "file"')
    monkeypatch.setenv("LIFERAFT_ID", "variable")
    monkeypatch.setenv("LIFERAFT_CLUSTER", "variable")
    monkeypatch.setenv("LIFERAFT_LISTEN", "")

    settings = read_settings(file, id="argument", cluster=None)

    assert {"id": "argument", "cluster": "variable", "listen": "file"} == settings


def test_the_command_line_overrides_the_other_sources_even_with_a_default_value(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file.write_text(
        'data = "d"\nprofile = "wan"\njoin = true\ninsecure = true\nwait-max = 2\n'
        'peers = { n1 = "a:1", n2 = "b:2" }'
    )
    monkeypatch.setenv("LIFERAFT_CONFIG", str(file))
    monkeypatch.setenv("LIFERAFT_INSECURE", "false")
    monkeypatch.setenv("LIFERAFT_OBJECT", "m:A, m:B")
    expected = NodeSettings(
        id="n1",
        peers="n1=a:1,n2=b:2",
        data=str(file.parent / "d"),
        object=["m:A", "m:B"],
        join=True,
        wait_max=2,
    )

    _, bound, _ = create_app("node").parse_args("node --id n1 --profile default")

    assert expected == bound.arguments["settings"]
    hidden = environment_without_settings()
    assert (None, os.devnull) == (hidden.get("LIFERAFT_OBJECT"), hidden["LIFERAFT_CONFIG"])


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('pears = "n1=a:1"', "unknown setting 'pears' in .*node.toml: did you mean peers"),
        ('wait_max = "long"', "wait_max is 'long' in .*node.toml: Expected `float"),
        ('profile = "moon"', "profile is 'moon' in .*: write one of default, lan, wan"),
        ('token = "secret"', "unknown setting 'token' in .*: save the token .* token_file$"),
        ('[peers]\nn2.example = "a:1"', "n2 is a table inside .* a name with a dot in quotes"),
        ('[tls]\ncertificate = "n1.crt"', r"\[tls\] is a table in .*node.toml"),
        ('[[tls]]\ncertificate = "n1.crt"', r"\[tls\] is a table"),
        ('tls.certificate = "n1.crt"', r"\[tls\] is a table"),
        ('[server]\nid = "n1"', r"\[server\] is a table"),
        *[
            (f'{name} = ""', f"{name} is empty in .*node.toml")
            for name in ("tokens", "tls_certificate", "tls_authority", "listen", "cluster")
        ],
        ('data = ""', "data is empty"),
        ("wait_max = 1\nwait-max = 2", "sets wait_max twice"),
        ("id = n1", "node.toml is not a valid TOML file: .*line 1"),
        (None, "node.toml cannot be read: No such file"),
    ],
)
def test_an_invalid_file_is_refused(file: Path, text: str | None, message: str) -> None:
    if text is not None:
        file.write_text(text)

    with pytest.raises(ConfigurationError, match=message):
        read_settings(file)


def test_a_file_in_utf_16_is_refused_with_the_remedy(file):
    file.write_text('id = "n1"', encoding="utf-16")

    with pytest.raises(ConfigurationError, match="Save it as UTF-8"):
        read_settings(file)


def test_an_empty_argument_does_not_turn_off_the_tokens_of_the_file(file):
    file.write_text('tokens = "tokens.json"')

    with pytest.raises(ConfigurationError, match="tokens is empty in the arguments"):
        read_settings(file, tokens="")
    assert "" == read_settings(file, listen="")["listen"]


def test_a_harmless_setting_may_be_empty(file):
    file.write_text('replaces = ""\nhttp_listen = ""')

    assert {"replaces": "", "http_listen": ""} == read_settings(file)


def test_a_setting_after_the_table_of_peers_is_not_taken_for_a_node(file: Path) -> None:
    file.write_text('[peers]\nn1 = "a:1"\nhttp_listen = "a:7500"')

    with pytest.raises(ConfigurationError, match="http_listen is inside the table"):
        read_settings(file)


def test_an_invalid_variable_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LIFERAFT_JOIN", "perhaps")

    with pytest.raises(ConfigurationError, match="variable LIFERAFT_JOIN: Expected `bool`"):
        read_settings(None)


def test_a_real_node_has_the_same_defaults_as_a_simulated_one() -> None:
    settings = NodeSettings(id="n1", peers="n1=a:1", data="d")

    assert NodeConfig(node_id="n1", peers={"n1": "a:1"}, data="d") == node_config(settings)


def test_a_file_may_begin_with_a_byte_order_mark(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text('id = "n1"', encoding="utf-8-sig")

    assert "n1" == read_settings(tmp_path / "node.toml")["id"]
