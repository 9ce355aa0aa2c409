"""Files of tokens, as people save and edit them."""

import asyncio
import json

import pytest

import liferaft
from liferaft.errors import ConfigurationError, Unauthenticated
from liferaft.rpc.server.access import (
    Tokens,
    accepted_tokens,
    add_token,
    read_token,
    reload_failure,
)
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)

TOKEN = "t" * 43


class Notes:
    async def read(self) -> str:
        return "tea"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "tokens.json"


def without_last_entry(text):
    return "".join(line for line in text.splitlines(keepends=True) if "former" not in line)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
async def test_a_removed_token_ends_although_a_comma_stays(path, encoding, caplog):
    kept, removed = add_token(path, "web", []), add_token(path, "former", [])
    network = MemoryNetwork()
    tokens = Tokens.from_file(path)
    async with await liferaft.aserve(Notes(), "memory:notes", network=network, tokens=tokens):
        web = await liferaft.aconnect(Notes, "memory:notes", network=network, token=kept)
        former = await liferaft.aconnect(Notes, "memory:notes", network=network, token=removed)

        path.write_text(without_last_entry(path.read_text()), encoding=encoding)
        await asyncio.sleep(1.01)

        assert ("not UTF-8" if encoding == "utf-16" else "trailing comma") in caplog.text
        assert "tea" == await web.read()
        with pytest.raises(Unauthenticated):
            await former.read()
        await liferaft.aclose(web)
        await liferaft.aclose(former)


@pytest.mark.parametrize("data", [None, b"", b" \r\n", b"\xef\xbb\xbf", b"\0" * 200])
def test_a_missing_or_empty_file_ends_no_token_and_is_reported(path, data):
    token = add_token(path, "web", ["reader"])
    tokens = Tokens.from_file(path)

    path.unlink()
    if data is not None:
        path.write_bytes(data)

    assert {"reader"} == tokens.roles_of(token)
    assert str(path) in reload_failure(tokens)


def test_a_missing_file_does_not_bring_a_removed_token_back(path):
    add_token(path, "web", [])
    removed = add_token(path, "former", [])
    tokens = Tokens.from_file(path)
    path.write_text(without_last_entry(path.read_text()))
    assert tokens.roles_of(removed) is None

    path.unlink()

    assert tokens.roles_of(removed) is None


def test_a_token_returns_when_the_rest_of_an_invalid_file_is_written(path):
    token = add_token(path, "web", [])
    tokens, text = Tokens.from_file(path), path.read_text()
    path.write_text(text[:10])
    assert tokens.roles_of(token) is None

    path.write_text(f"{text},")

    assert tokens.roles_of(token) is not None


def test_a_list_of_tokens_may_have_a_byte_order_mark(path):
    token = add_token(path, "web", ["reader"])
    path.write_text(path.read_text(), encoding="utf-8-sig", newline="\r\n")

    assert {"reader"} == Tokens.from_file(path).roles_of(token)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('[\n{"name": "", "roles": [], "sha256": "' + "0" * 64 + '"},\n]', r"comma.*\(line 3\)"),
        (json.dumps([{"name": "web", "role": []}]), "unknown field `role`"),
        (json.dumps([{TOKEN: ["reader"]}]), "an unknown field"),
        (json.dumps({TOKEN: ["reader"]}), "Expected `array`"),
        (json.dumps([{"name": "", "roles": [], "sha256": TOKEN}]), r"\$\[0\].sha256"),
        (TOKEN, "malformed"),
        ("", "empty"),
    ],
)
def test_the_error_for_a_list_names_the_cause_and_quotes_no_token(path, text, cause):
    path.write_text(text)

    with pytest.raises(ConfigurationError, match=cause) as raised:
        Tokens.from_file(path)

    assert TOKEN not in str(raised.value)


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig"])
def test_a_token_is_read_without_its_line_end_and_byte_order_mark(path, encoding):
    path.write_text(f"{TOKEN}\n", encoding=encoding, newline="\r\n")

    assert TOKEN == read_token(path)
    assert Tokens({TOKEN: []}).roles_of(path.read_text(encoding="utf-8")) is not None


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (None, "No such file"),
        (b"\n", "empty"),
        (TOKEN.encode("utf-16"), "not UTF-8"),
        (TOKEN.encode("utf-16-le"), "not UTF-8"),
        (f"{TOKEN}\n{TOKEN}\n".encode(), "several lines"),
    ],
)
def test_the_error_for_a_token_names_the_file_and_the_cause(path, data, cause):
    if data is not None:
        path.write_bytes(data)

    with pytest.raises(ConfigurationError, match=f"tokens.json cannot be read.*{cause}") as raised:
        read_token(path)

    assert TOKEN not in str(raised.value)


def test_both_files_may_be_in_the_home_folder(path, monkeypatch):
    monkeypatch.setenv("HOME", str(path.parent))
    path.with_name("web.token").write_text(add_token(path, "web", ["reader"]))

    assert {"reader"} == Tokens.from_file("~/tokens.json").roles_of(read_token("~/web.token"))


def test_an_invalid_file_that_ends_no_token_does_not_check_all_clients_again(path):
    add_token(path, "web", [])
    tokens = Tokens.from_file(path)
    before = accepted_tokens(tokens)

    path.write_text(f"{path.read_text()},")

    assert before is accepted_tokens(tokens)
