"""A description has no defaults of a method that the client may not call."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

import pytest

import liferaft
from liferaft.errors import PermissionDenied
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.rpc.schema.redaction import describe_for
from liferaft.rpc.server.access import Tokens
from liferaft.rpc.server.objects import description_for
from liferaft.rpc.wire.frames import Bind

READER, WRITER = "r" * 20, "w" * 20


@dataclass
class Page:
    size: int = 4711


@dataclass
class Target:
    key: str = "SECRET in a field"


@dataclass
class Progress:
    key: str = "SECRET in a callback"


class Lease:
    def renew(self, key: str = "SECRET behind a forbidden method") -> None: ...


class Account:
    def balance(self, currency: str = "EUR") -> str:
        return currency

    @liferaft.role("writer")
    def add(self, pin: str = "SECRET in a reference") -> None: ...


class Sync:
    @liferaft.role("writer")
    def push(self, page: Page, target: Target | None = None, key: str = "SECRET") -> str:
        return key

    def ping(self, page: Page, text: str = "public") -> str:
        return text

    @liferaft.role("writer")
    def lease(self, report: Callable[[Progress], None]) -> Lease:
        return Lease()

    def account(self) -> Account:
        return Account()

    def visit(self, visitor: Callable[[Account], None]) -> None: ...


class Plain(Protocol):
    def push(self, page: Page, target: Target | None = None, key: str = "SECRET") -> str: ...
    def ping(self, page: Page, text: str = "public") -> str: ...


class Older(Protocol):
    def push(self, page: Page, target: Target | None = None) -> str: ...
    def ping(self, page: Page) -> str: ...


def serve(interface=Sync):
    tokens = Tokens({READER: ["reader"], WRITER: ["writer"]})
    return liferaft.serve(Sync(), interface, "127.0.0.1:0", tokens=tokens)


def test_only_the_defaults_of_permitted_methods_are_described():
    described = describe_for("Sync", Interface.of(Sync), frozenset({"reader"}))

    assert "SECRET" not in repr(described)
    assert "public" in repr(described)
    assert "EUR" in repr(described)
    assert 4711 == described.classes["Page"].fields[0].default
    assert list(Interface.of(Sync).methods) == [each.name for each in described.methods]


def test_a_client_with_all_roles_gets_the_whole_description():
    interface = Interface.of(Sync)

    assert describe("Sync", interface) == describe_for("Sync", interface, frozenset({"writer"}))


@pytest.mark.parametrize("interface", [Sync, Plain])
def test_the_directory_respects_the_roles_of_the_interface_and_the_implementation(interface):
    with serve(interface) as server:
        assert "SECRET" not in repr(liferaft.describe(server.address, token=READER))
        assert "SECRET" in repr(liferaft.describe(server.address, token=WRITER))


def test_the_handshake_sends_no_forbidden_default():
    class Dispatcher:
        interface = Interface.of(Sync)

    bind = Bind(object="Sync", signatures={"ping": "another signature"}, is_resumed=False)

    assert b"SECRET" not in description_for(bind, Dispatcher, frozenset({"reader"}))
    assert b"SECRET" in description_for(bind, Dispatcher, frozenset({"writer"}))


def test_a_class_from_such_a_description_calls_the_permitted_methods():
    with serve() as server:
        cls = liferaft.interface_class(
            liferaft.describe(server.address, token=READER), types=[Page]
        )
        stub = liferaft.connect(cls, server.address, token=READER)

        assert "public" == stub.ping(Page())
        assert "EUR" == stub.account().balance()
        with pytest.raises(PermissionDenied):
            stub.push(Page())
        with pytest.raises(PermissionDenied):
            stub.account().add()
        liferaft.close(stub)


def test_another_version_of_the_class_is_denied_and_gets_no_mismatch():
    with serve() as server:
        stub = liferaft.connect(Older, server.address, token=READER)

        assert "public" == stub.ping(Page())
        with pytest.raises(PermissionDenied):
            stub.push(Page(), Target())
        liferaft.close(stub)
