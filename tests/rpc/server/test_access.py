"""Tokens and roles: access to methods, and secrets that must not appear in any output."""

import asyncio
import hmac
import json
import logging
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Protocol

import pytest

import liferaft
from liferaft.errors import ConfigurationError, PermissionDenied, Unauthenticated
from liferaft.rpc.protocol.dispatch import is_allowed
from liferaft.rpc.server.access import (
    TokenEntry,
    Tokens,
    add_token,
    authenticate,
    drop_older_tokens,
    new_token,
    tokens_checksum,
)
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from liferaft.rpc.transport.tls import Certificate
from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.frames import PROTOCOL_NAME, PROTOCOL_VERSION, Hello
from tests.rpc.objects import connection_of
from tests.support.certificates import Files
from tools.memory_network import MemoryNetwork, MemoryTransport

pytestmark = pytest.mark.looptime(noop_cycles=0)

READER, WRITER, NOBODY = "reader-" + "r" * 20, "writer-" + "w" * 20, "nobody-" + "n" * 20
TOKENS = {READER: ["read"], WRITER: ["read", "write"], NOBODY: []}


class Page(Protocol):
    async def text(self) -> str: ...


@liferaft.role("read", "write")
class Wiki(Protocol):
    async def read(self) -> str: ...
    @liferaft.role("write")
    async def write(self, text: str) -> None: ...
    @liferaft.role("write")
    @liferaft.oneway
    async def shout(self, text: str) -> None: ...
    @liferaft.role("write")
    def history(self) -> AsyncIterator[str]: ...
    @liferaft.role()
    async def hello(self) -> str: ...
    async def page(self) -> Page: ...


class PageObject:
    async def text(self) -> str:
        return "page"


class WikiObject:
    def __init__(self) -> None:
        self.texts: list[str] = []

    async def read(self) -> str:
        return self.texts[-1] if self.texts else ""

    async def write(self, text: str) -> None:
        self.texts.append(text)

    async def shout(self, text: str) -> None:
        self.texts.append(text.upper())

    async def history(self) -> AsyncIterator[str]:
        for text in self.texts:
            yield text

    async def hello(self) -> str:
        return "hello"

    async def page(self) -> PageObject:
        return PageObject()


class World:
    def __init__(self, network: Any, wiki: WikiObject) -> None:
        self.network = network
        self.wiki = wiki
        self._stubs: list[Wiki] = []

    async def as_(self, token: str, network: Any = None) -> Wiki:
        stub = await liferaft.aconnect(
            Wiki, "memory:wiki", token=token, network=network or self.network, timeout=30
        )
        self._stubs.append(stub)
        return stub

    async def close(self) -> None:
        for stub in self._stubs:
            await liferaft.aclose(stub)


@pytest.fixture
async def world() -> AsyncIterator[World]:
    network, wiki = MemoryNetwork(), WikiObject()
    async with await liferaft.aserve(
        wiki, Wiki, "memory:wiki", network=network, tokens=Tokens(TOKENS)
    ):
        here = World(network, wiki)
        yield here
        await here.close()


async def test_a_token_allows_the_methods_of_its_roles(world: World) -> None:
    reader, writer, nobody = (
        await world.as_(READER),
        await world.as_(WRITER),
        await world.as_(NOBODY),
    )

    await writer.write("one")
    assert ["one", "one"] == [await reader.read(), await writer.read()]
    assert ["hello", "hello"] == [await nobody.hello(), await reader.hello()]
    assert ["one"] == [text async for text in writer.history()]
    assert "page" == await (await reader.page()).text()
    for refused in (reader.write("two"), nobody.read(), nobody.page()):
        with pytest.raises(PermissionDenied, match="needs the role"):
            await refused
    with pytest.raises(PermissionDenied, match="history needs the role write"):
        await anext(reader.history())
    await reader.shout("three")
    await writer.shout("four")
    await asyncio.sleep(0.1)
    assert ["one", "FOUR"] == world.wiki.texts


@pytest.mark.parametrize("token", ["", "wrong-" + "w" * 20, READER[:-1], READER + "r", "ü" * 20])
async def test_a_client_without_a_valid_token_is_refused(token: str, world: World) -> None:
    loop = asyncio.get_running_loop()
    began_at = loop.time()
    with pytest.raises(Unauthenticated, match="requires a token"):
        await world.as_(token)
    with pytest.raises(Unauthenticated):
        await liferaft.adescribe("memory:wiki", token=token, network=world.network)
    assert loop.time() - began_at < 1


async def test_roles_are_enforced_despite_lost_and_duplicated_frames(world: World) -> None:
    leak = Leak(loss=0.3, duplicate=0.3, delay_max=0.02)
    network = LeakyNetwork(world.network, seed=2, outgoing=leak, incoming=leak)
    reader, writer = await world.as_(READER, network), await world.as_(WRITER, network)
    for number in range(10):
        await writer.write(f"{number}")
        with pytest.raises((PermissionDenied, liferaft.DeadlineExceeded)), liferaft.deadline(3):
            await reader.write("no")
        assert f"{number}" == await reader.read()


async def test_a_server_without_tokens_accepts_every_client() -> None:
    network = MemoryNetwork()
    async with await liferaft.aserve(WikiObject(), Wiki, "memory:wiki", network=network):
        stub = await liferaft.aconnect(Wiki, "memory:wiki", network=network)
        await stub.write("one")
        await liferaft.aclose(stub)


async def test_a_change_of_the_token_file_applies_to_new_and_open_connections(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path, network = tmp_path / "tokens.json", MemoryNetwork()
    old, other = add_token(path, "web", ["read"]), add_token(path, "billing", ["write"])
    async with await liferaft.aserve(
        WikiObject(), Wiki, "memory:wiki", network=network, tokens=Tokens.from_file(path)
    ):
        here = World(network, WikiObject())
        reader, writer = await here.as_(old), await here.as_(other)
        new = add_token(path, "web", ["read"])
        await (await here.as_(new)).read()
        await reader.read()

        assert 1 == drop_older_tokens(path)
        await asyncio.sleep(1.5)
        with pytest.raises(Unauthenticated):
            await reader.read()
        await writer.write("x")

        path.write_text(path.read_text().replace('"write"', '"read"'))
        await asyncio.sleep(1.5)
        with pytest.raises(PermissionDenied):
            await writer.write("y")

        path.write_text(json.dumps({new: ["read"]}))
        with pytest.raises(Unauthenticated):
            await here.as_(new)
        await here.close()
    assert "the previous tokens stay" in caplog.text
    assert new not in caplog.text


class Slow:
    async def wait(self) -> None:
        await asyncio.Event().wait()


async def test_a_running_call_ends_when_its_token_is_dropped(tmp_path: Path) -> None:
    path, network = tmp_path / "tokens.json", MemoryNetwork()
    token = add_token(path, "web", [])
    tokens = Tokens.from_file(path)
    async with await liferaft.aserve(Slow(), Slow, "memory:slow", network=network, tokens=tokens):
        stub = await liferaft.aconnect(
            Slow, "memory:slow", network=network, token=token, timeout=None
        )
        call = asyncio.ensure_future(stub.wait())
        await asyncio.sleep(1)
        path.write_text("[]")
        with pytest.raises(liferaft.OutcomeUnknown, match="does not accept"):
            await asyncio.wait_for(call, 5)
        await liferaft.aclose(stub)


async def test_a_client_that_reads_nothing_cannot_keep_its_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, network = tmp_path / "tokens.json", MemoryNetwork()
    token = add_token(path, "web", [])
    async with await liferaft.aserve(
        WikiObject(), Wiki, "memory:wiki", network=network, tokens=Tokens.from_file(path)
    ):
        here = World(network, WikiObject())
        await here.as_(token)
        aborted: list[MemoryTransport] = []
        with monkeypatch.context() as patch:
            # The `close` of a socket waits until the client has read everything.
            patch.setattr(MemoryTransport, "send", lambda *_: None)
            patch.setattr(MemoryTransport, "close", lambda _: None)
            patch.setattr(MemoryTransport, "abort", lambda self: aborted.append(self))  # noqa: PLW0108
            path.write_text("[]")
            await asyncio.sleep(1.5)
        assert 1 == len(aborted)
        aborted[0].abort()
        await here.close()


async def test_a_second_hello_does_not_save_a_connection_whose_token_is_dropped(
    tmp_path: Path,
) -> None:
    path, network = tmp_path / "tokens.json", MemoryNetwork()
    token = add_token(path, "web", [])
    async with await liferaft.aserve(
        WikiObject(), Wiki, "memory:wiki", network=network, tokens=Tokens.from_file(path)
    ):
        here = World(network, WikiObject())
        connection = connection_of(stub := await here.as_(token))
        session = connection._calls.session.session_id
        connection.send_now(encode(Hello(PROTOCOL_NAME, PROTOCOL_VERSION, session, "another")))
        await stub.hello()
        path.write_text("[]")
        await asyncio.sleep(1.5)
        with pytest.raises(Unauthenticated):
            await stub.hello()
        await here.close()


def test_the_roles_of_a_certificate_limit_a_client_also_without_tokens() -> None:
    client, plain = Certificate("web", 1, frozenset({"client"})), Certificate("web", 2)

    assert {"client"} == authenticate(client, "", None, ()) == authenticate(client, "", [], ())
    assert is_allowed(frozenset({"admin"}), authenticate(plain, "", None, ()))
    with pytest.raises(Unauthenticated, match="has none"):
        authenticate(plain, "", [], ())


@pytest.mark.parametrize("revoked", ["web", "web#1f", "billing"])
def test_each_name_of_a_certificate_and_a_token_locks_a_client_out(revoked: str) -> None:
    accepted = [TokenEntry("billing", (), "0" * 64)]
    authenticate(Certificate("web", 31), "0" * 64, accepted, ["web#20"])

    with pytest.raises(Unauthenticated, match="revoked"):
        authenticate(Certificate("web", 31), "0" * 64, accepted, [revoked])


async def test_no_token_shows_in_logs_texts_or_errors(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    stub: Any = await world.as_(READER)
    connection = connection_of(stub)
    with pytest.raises(PermissionDenied) as denied:
        await stub.write("x")
    with pytest.raises(Unauthenticated) as refused:
        await world.as_("secret-" * 5)

    texts = [
        caplog.text,
        repr(stub),
        repr(connection),
        repr(Tokens(TOKENS)),
        str(vars(Tokens(TOKENS))),
        str(denied.value),
        str(refused.value),
    ]
    assert not [text for text in texts if READER in text or "secret-" in text]


def test_authentication_always_compares_against_all_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    compared: list[int] = []

    def compare(one: str, other: str) -> bool:
        compared.append(len(one))
        return one == other

    tokens = Tokens(TOKENS)
    monkeypatch.setattr(hmac, "compare_digest", compare)
    for token in (READER, NOBODY, "short", "x" * 5000):
        compared.clear()
        tokens.roles_of(token)
        assert [64, 64, 64] == compared


@pytest.mark.parametrize(
    "roles",
    [{"short": ["read"]}, {"x" * 5000: ["read"]}, {READER: "read"}],
)
def test_tokens_that_can_be_guessed_or_misread_are_refused(roles: Any) -> None:
    with pytest.raises(ConfigurationError) as refused:
        Tokens(roles)
    assert not any(token in str(refused.value) for token in roles)


def test_generated_tokens_are_valid_and_unique() -> None:
    assert len({new_token() for _ in range(100)}) == 100
    assert frozenset({"read"}) == Tokens({(token := new_token()): ["read"]}).roles_of(token)


async def test_a_token_is_not_sent_in_the_clear_to_other_machines() -> None:
    with pytest.raises(ConfigurationError, match="without encryption") as refused:
        await liferaft.aconnect(Wiki, "10.0.0.1:7400", token=READER)
    assert READER not in str(refused.value)


@pytest.mark.slow
@pytest.mark.looptime(False)
async def test_a_certificate_without_a_role_has_none_on_a_served_object(tmp_path):
    files = Files(tmp_path)
    async with await liferaft.aserve(WikiObject(), Wiki, "127.0.0.1:0", tls=files.both()) as server:
        wiki = await liferaft.aconnect(Wiki, server.address, tls=files.caller("caller"), timeout=60)

        assert "hello" == await wiki.hello()
        with pytest.raises(PermissionDenied):
            await wiki.write("x")
        await liferaft.aclose(wiki)


def test_the_checksum_of_the_tokens_ignores_their_order_and_those_of_nodes() -> None:
    ann, bob, node = "a" * 16, "b" * 16, "n" * 16
    checksum = tokens_checksum(liferaft.Tokens({ann: ["read", "write"], bob: []}))

    def is_same(roles_by_token: dict[str, list[str]]) -> bool:
        return tokens_checksum(liferaft.Tokens(roles_by_token)) == checksum

    assert is_same({bob: [], node: ["peer"], ann: ["write", "read"]})
    assert not is_same({ann: ["read", "write"]})
    assert not is_same({ann: ["read"], bob: []})
    assert tokens_checksum(None) is None
