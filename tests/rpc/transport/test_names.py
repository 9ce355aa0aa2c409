"""Host names with several IP addresses."""

import asyncio
import errno
import socket
import threading
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from liferaft.errors import TlsFailed, Unreachable
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.base import NothingListens
from liferaft.rpc.transport.names import NameConnector
from liferaft.rpc.transport.system import SystemNetwork

NAME = parse_address("shop.test:1")


@pytest.fixture
def records(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The addresses of every name."""
    ips: list[str] = []
    monkeypatch.setattr("liferaft.rpc.transport.names.STALE_ANSWER_AFTER", 60)
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", (ip, 1)) for ip in ips]
    )
    return ips


async def connect(ip: str) -> Any:
    if ip == "refusing":
        raise Unreachable("refused")
    if ip == "silent":
        await asyncio.Event().wait()
    return Mock(peer=ip)


@pytest.mark.slow
async def test_refusing_and_silent_addresses_are_passed_over(records: list[str]) -> None:
    records += ["refusing", "silent", "working"]

    assert "working" == (await NameConnector().connect(NAME, connect)).peer


async def test_each_connection_resolves_again_and_takes_another_address(records: list[str]) -> None:
    connector, used = NameConnector(), ""
    for answer in ("abc", "acb", "cab", "bca", "d", "d"):
        records[:] = answer
        used += (await connector.connect(NAME, connect)).peer

    assert "acbadd" == used


@pytest.mark.slow
async def test_the_second_of_two_successful_attempts_is_closed(records: list[str]) -> None:
    records += "ab"
    both, closed = asyncio.Barrier(2), asyncio.Event()

    async def together(_: str) -> Any:
        await both.wait()
        return Mock(abort=Mock(side_effect=closed.set))

    kept: Any = await NameConnector().connect(NAME, together)
    await asyncio.wait_for(closed.wait(), 30)

    assert not kept.abort.called


async def test_the_error_names_each_address(records: list[str]) -> None:
    records += ["127.0.0.1", "::1"]

    with pytest.raises(Unreachable, match=r"\(127.0.0.1\): connection refused; .*\(::1\)"):
        await SystemNetwork().connect(NAME)


async def test_a_slow_lookup_is_replaced_by_the_previous_answer(
    records: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    records += "a"
    connector = NameConnector()
    await connector.connect(NAME, connect)
    may_answer = threading.Event()

    def hang(*_: object, **__: object) -> list[object]:
        may_answer.wait(60)
        return []

    monkeypatch.setattr(socket, "getaddrinfo", hang)
    monkeypatch.setattr("liferaft.rpc.transport.names.STALE_ANSWER_AFTER", 0.01)
    assert "a" == (await connector.connect(NAME, connect)).peer
    with pytest.raises(Unreachable, match="name server is slow") as raised:
        await connector.connect(NAME, AsyncMock(side_effect=NothingListens))
    assert raised.type is Unreachable
    may_answer.set()


@pytest.fixture
async def connector(records: list[str]) -> NameConnector:
    """A connector that has seen the address "a" for `NAME`."""
    records += "a"
    connector = NameConnector()
    await connector.connect(NAME, connect)
    return connector


NO_ANSWER = socket.gaierror(socket.EAI_AGAIN, "")


@pytest.mark.parametrize(
    "error", [NO_ANSWER, socket.gaierror(socket.EAI_FAIL, ""), OSError(errno.EMFILE, "")]
)
async def test_a_failed_lookup_is_replaced_by_the_previous_answer(
    connector: NameConnector, error: OSError, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=error))

    assert "a" == (await connector.connect(NAME, connect)).peer
    assert "a" == (await connector.connect(NAME, connect)).peer


async def test_the_address_of_a_deleted_name_is_forgotten(
    connector: NameConnector, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors = [socket.gaierror(socket.EAI_NONAME, ""), NO_ANSWER]
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=errors))

    for _ in errors:
        with pytest.raises(Unreachable, match="unknown host name"):
            await connector.connect(NAME, connect)


@pytest.mark.parametrize("error", [NothingListens, TlsFailed])
async def test_a_refusal_at_the_previous_address_says_nothing_about_the_server(
    connector: NameConnector, error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=NO_ANSWER))

    with pytest.raises(Unreachable, match="lookup of its present address failed") as raised:
        await connector.connect(NAME, AsyncMock(side_effect=error))
    assert raised.type is Unreachable


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([NothingListens, NothingListens], NothingListens),
        ([Unreachable, NothingListens], Unreachable),
        ([NothingListens, TlsFailed], TlsFailed),
        ([Unreachable, Unreachable], Unreachable),
    ],
)
async def test_a_name_refuses_only_if_all_its_addresses_do(
    records: list[str], errors: list[type[Exception]], expected: type[Exception]
) -> None:
    records += "01"

    async def fail(ip: str) -> Any:
        raise errors[int(ip)]

    with pytest.raises(Unreachable) as raised:
        await NameConnector().connect(NAME, fail)
    assert expected is raised.type
