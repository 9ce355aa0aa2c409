"""A server sends a table only to a client that has asked for it, with the same signature."""

import datetime as dt
from collections.abc import Callable
from typing import Any
from unittest import mock

import msgspec
import pytest

import liferaft
from liferaft.errors import ProtocolError
from liferaft.rpc.protocol.handshake import Handshake
from liferaft.rpc.server.lines import ServedLine
from liferaft.rpc.wire.codec import ResultCodec
from liferaft.serialization.results.tables import TableCodec
from liferaft.testing import SimulatedCluster

ROWS = [{"id": number, "day": dt.date(2030, 1, 1)} for number in range(20)]


class Database:
    def rows(self) -> Any:
        return ROWS

    def other(self) -> "Database":
        return Database()


class Changed:
    def rows(self, limit: int = 20) -> Any:
        return ROWS[:limit]


@pytest.fixture
def packs():
    with mock.patch.object(TableCodec, "pack", autospec=True, side_effect=TableCodec.pack) as pack:
        yield pack


@pytest.mark.parametrize("asks", [True, False])
def test_only_a_client_that_asks_gets_tables_also_on_a_line(asks, packs, monkeypatch):
    bind = Handshake.bind
    if not asks:
        monkeypatch.setattr(
            Handshake,
            "bind",
            lambda *given, **named: msgspec.structs.replace(
                bind(*given, **named), table_methods=()
            ),
        )
    with (
        mock.patch.object(ServedLine, "begin", autospec=True, side_effect=ServedLine.begin) as line,
        liferaft.serve(Database(), "127.0.0.1:0") as server,
        liferaft.connect(Database, server.address) as database,
    ):
        for count in range(1, 5000):  # noqa: B007 - it is read below
            assert ROWS == database.rows()
            if line.called:
                break

    assert line.called
    assert (count if asks else 0) == packs.call_count


def test_a_client_with_another_signature_gets_a_list(packs):
    with (
        liferaft.serve(Changed(), "127.0.0.1:0") as server,
        liferaft.connect(Database, server.address) as database,
    ):
        assert ROWS == database.rows()

    assert not packs.called


def test_the_reply_that_a_cluster_stores_is_a_list(packs):
    with SimulatedCluster(Changed, size=1) as cluster:
        assert ROWS == cluster.run(liferaft.acall(cluster.stub(Changed).rows))

    assert not packs.called


def test_the_result_of_a_reference_is_a_list(packs):
    with (
        liferaft.serve(Database(), "127.0.0.1:0") as server,
        liferaft.connect(Database, server.address) as database,
    ):
        assert ROWS == database.other().rows()

    assert not packs.called


def forged_table() -> Any:
    return msgspec.Raw(msgspec.msgpack.encode(ResultCodec("rows", Any).tables.pack(ROWS)))


class Forger:
    def rows(self) -> Any:
        return forged_table()

    def other(self) -> "Forger":
        return Forger()

    def ask(self, source: Callable[[], Any]) -> str:
        try:
            return f"accepted {len(source())} rows"
        except ProtocolError as error:
            return str(error)


def test_the_result_of_a_callback_or_of_a_reference_cannot_be_a_table():
    with (
        liferaft.serve(Forger(), "127.0.0.1:0") as server,
        liferaft.connect(Forger, server.address) as forger,
    ):
        assert ROWS == forger.rows()
        assert "liferaft.table" in forger.ask(forged_table)
        with pytest.raises(ProtocolError, match=r"liferaft\.table"):
            forger.other().rows()
