"""No call of a serial object joins the database transaction of a stream."""

import asyncio
import contextlib
import sqlite3
import threading
from collections.abc import AsyncIterator, Iterator

import pytest
from starlette.types import Message

import liferaft
from liferaft.http import Gateway
from tests.rpc.runtime.test_object_lock import served

JOIN_TIME = 0.1
"""Seconds in which a call would have joined the transaction. It must still wait afterwards."""


def new_database() -> sqlite3.Connection:
    database = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
    database.execute("CREATE TABLE orders (id)")
    return database


class Shop:
    def __init__(self) -> None:
        self.is_exporting = threading.Event()
        self.may_export = threading.Event()
        self.has_rolled_back = threading.Event()
        self._database = new_database()

    @contextlib.contextmanager
    def _rolled_back(self) -> Iterator[None]:
        self._database.execute("BEGIN")
        try:
            yield
        finally:
            self._database.execute("ROLLBACK")
            self.has_rolled_back.set()

    def order(self) -> Iterator[None]:
        self._database.execute("INSERT INTO orders VALUES (1)")
        yield

    def count(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM orders").fetchone()[0])

    def insert(self) -> None:
        self._database.execute("INSERT INTO orders VALUES (1)")

    def export_invalid(self) -> Iterator[int]:
        with self._rolled_back():
            self.is_exporting.set()
            self.may_export.wait()
            yield object()  # type: ignore[misc]

    def export_failing(self) -> AsyncIterator[int]:
        shop = self

        class Rows(AsyncIterator[int]):
            async def __anext__(self) -> int:
                self.stack = contextlib.ExitStack()
                self.stack.enter_context(shop._rolled_back())
                shop.is_exporting.set()
                await asyncio.to_thread(shop.may_export.wait)
                raise KeyError

            async def aclose(self) -> None:
                self.stack.close()

        return Rows()

    def export(self) -> Iterator[bytes]:
        with self._rolled_back():
            yield from [bytes(100_000)] * 100

    def export_mapped(self) -> Iterator[bytes]:
        return map(bytes, self.export())

    async def aexport(self) -> AsyncIterator[bytes]:
        with self._rolled_back():
            for _ in range(100):
                yield bytes(100_000)

    def export_begun(self) -> Iterator[bytes]:
        self.is_exporting.set()
        self.may_export.wait()
        stack = contextlib.ExitStack()
        stack.enter_context(self._rolled_back())

        def blocks() -> Iterator[bytes]:
            with stack:
                yield from [bytes(100_000)] * 100

        return blocks()

    def upload(self, rows: Iterator[int]) -> Iterator[None]:
        with self._rolled_back():
            yield
            list(rows)

    async def aupload(self, rows: AsyncIterator[int]) -> AsyncIterator[None]:
        with self._rolled_back():
            yield
            await anext(rows)


@pytest.fixture
def shop() -> Iterator[Shop]:
    shop = Shop()
    with contextlib.closing(shop._database):
        yield shop


async def no_row() -> AsyncIterator[int]:
    await asyncio.Event().wait()
    yield 1


@pytest.mark.slow
@pytest.mark.parametrize("method", ["export", "export_mapped", "aexport", "upload", "aupload"])
async def test_the_rollback_of_a_stream_leaves_another_write_alone(shop: Shop, method: str) -> None:
    async with served(shop) as stub:
        stream = getattr(stub, method)(*([no_row()] if "upload" in method else []))
        await anext(stream)
        order = asyncio.ensure_future(anext(stub.order()))
        await asyncio.wait([order], timeout=JOIN_TIME)
        await stream.aclose()
        await order
        assert shop.has_rolled_back.is_set()

    assert 1 == shop.count()


@pytest.mark.slow
async def test_no_call_runs_between_a_method_and_its_first_item(shop: Shop) -> None:
    async with served(shop) as stub:
        stream = stub.export_begun()
        first = asyncio.ensure_future(anext(stream))
        await asyncio.to_thread(shop.is_exporting.wait)
        count = asyncio.ensure_future(stub.count())
        await asyncio.wait([count], timeout=JOIN_TIME)
        shop.may_export.set()
        await first
        await asyncio.wait([count], timeout=JOIN_TIME)

        assert not count.done()
        await stream.aclose()
        await count


@pytest.mark.slow
@pytest.mark.parametrize("method", ["export", "export_mapped", "aexport"])
@pytest.mark.parametrize("stall", ["http.response.start", "http.response.body"])
@pytest.mark.parametrize("leaves", [True, False])
async def test_the_gateway_keeps_the_object_until_the_client_leaves_or_stalls(
    shop: Shop, method: str, stall: str, leaves: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("liferaft.rpc.runtime.object_lock.STALL_MAX", 60 if leaves else JOIN_TIME)
    gateway = Gateway()
    gateway.host(shop, Shop)
    requests = asyncio.Queue[Message]()
    requests.put_nowait({"type": "http.request"})
    has_stalled = asyncio.Event()

    async def send(message: Message) -> None:
        if message["type"] == stall:
            has_stalled.set()
            await asyncio.Event().wait()

    scope = {
        "type": "http",
        "method": "POST",
        "path": f"/Shop/{method}",
        "headers": [(b"host", b"localhost")],
    }
    with contextlib.closing(gateway):
        async with served(shop) as stub:
            export = asyncio.ensure_future(gateway(scope, requests.get, send))
            await has_stalled.wait()
            order = asyncio.ensure_future(anext(stub.order()))
            await asyncio.wait([order], timeout=JOIN_TIME if leaves else 10)
            assert order.done() != leaves
            requests.put_nowait({"type": "http.disconnect"})
            await export
            await order
            await asyncio.to_thread(shop.has_rolled_back.wait)

    assert 1 == shop.count()


@pytest.mark.slow
@pytest.mark.parametrize("method", ["export_invalid", "export_failing"])
async def test_the_rollback_after_an_error_leaves_another_write_alone(
    shop: Shop, method: str
) -> None:
    async with served(shop) as stub:
        first = asyncio.ensure_future(anext(getattr(stub, method)()))
        await asyncio.to_thread(shop.is_exporting.wait)
        order = asyncio.ensure_future(stub.insert())
        await asyncio.wait([order], timeout=JOIN_TIME)
        shop.may_export.set()
        with pytest.raises(liferaft.LiferaftError):
            await first
        await order
        await asyncio.to_thread(shop.has_rolled_back.wait)

    assert 1 == shop.count()
