"""No call of a serial object joins the database transaction of a call that has paused."""

import asyncio
import contextlib
import contextvars
import gc
import sqlite3
import sys
import threading
import types
import weakref
from collections.abc import AsyncIterator, Iterator
from typing import Any
from unittest.mock import Mock

import pytest
from starlette.types import Message

import liferaft
from liferaft.http import Gateway
from liferaft.rpc.runtime.threads import CallThread, ThreadIterator
from liferaft.rpc.runtime.transactions import PausedCode
from liferaft.rpc.runtime.turns import (
    REFERENCE_TIME,
    SLOW_REFERENCES,
    BlockingItems,
    ItemsInTurns,
    Turn,
    TurnQueue,
)
from liferaft.rpc.schema.interface import Interface
from tests.rpc.runtime import test_turns
from tests.rpc.runtime.test_turns import served

JOIN_TIME = 0.1
"""Seconds in which a call would have joined the transaction. It must still wait afterwards."""


def new_database() -> sqlite3.Connection:
    database = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
    database.execute("CREATE TABLE orders (id)")
    return database


def has_open_transaction(implementation: object, variables: list[Any]) -> bool:
    return PausedCode(implementation, variables).has_open_transaction()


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

    def blocks(self) -> Iterator[bytes]:
        yield from [bytes(100_000)] * 100

    async def ablocks(self) -> AsyncIterator[bytes]:
        yield b""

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

    def export_afterwards(self) -> Iterator[bytes]:
        with self._rolled_back():
            yield from [bytes(100_000)] * 5
        yield from [bytes(100_000)] * 100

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


@pytest.mark.parametrize("method", ["export", "aexport", "upload", "aupload"])
async def test_the_rollback_of_a_stream_leaves_another_write_alone(shop: Shop, method: str) -> None:
    async with served(shop) as stub:
        stream = getattr(stub, method)(*([no_row()] if "upload" in method else []))
        await anext(stream)
        order = asyncio.ensure_future(anext(stub.order()))
        await asyncio.wait([order], timeout=JOIN_TIME)
        await stream.aclose()
        await order

    assert 1 == shop.count()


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


async def test_a_stream_releases_the_object_when_its_transaction_has_ended(shop: Shop) -> None:
    async with served(shop) as stub:
        with liferaft.deadline(60):
            counts = [await stub.count() async for _ in stub.export_afterwards()]

    assert 105 == len(counts)


@pytest.mark.parametrize("method", ["export", "aexport"])
@pytest.mark.parametrize("stall", ["http.response.start", "http.response.body"])
async def test_the_gateway_keeps_the_object_until_the_client_leaves(
    shop: Shop, method: str, stall: str
) -> None:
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
            await asyncio.wait([order], timeout=JOIN_TIME)
            requests.put_nowait({"type": "http.disconnect"})
            await export
            await order
            await asyncio.to_thread(shop.has_rolled_back.wait)

    assert 1 == shop.count()


async def test_a_call_runs_when_other_code_has_ended_the_transaction(shop: Shop) -> None:
    async with served(shop) as stub:
        stream = stub.blocks()
        shop._database.execute("BEGIN")
        await anext(stream)
        count = asyncio.ensure_future(stub.count())
        await asyncio.wait([count], timeout=5 * JOIN_TIME)
        assert not count.done()

        shop._database.execute("COMMIT")

        assert 0 == await count
        await stream.aclose()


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


@pytest.mark.parametrize("method", ["export", "aexport"])
async def test_a_stream_that_no_other_call_meets_needs_no_search(
    shop: Shop, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(PausedCode, "has_open_transaction")
    async with served(shop) as stub:
        assert 100 == len([block async for block in getattr(stub, method)()])


class Service:
    """Has no connection of its own, although it has the methods of one."""

    def cursor(self) -> None: ...

    def commit(self) -> None: ...

    def rollback(self) -> None: ...


def suspended_in(manager: Any) -> Iterator[None]:
    def inner(managers: list[Any]) -> Iterator[None]:
        with managers.pop():
            yield

    def outer(managers: list[Any]) -> Iterator[None]:
        yield from inner(managers)

    generator = outer([manager])
    next(generator)
    return generator


@pytest.mark.parametrize(
    "place", ["attribute", "helper", "class", "module", "other class", "other module", "with block"]
)
def test_a_connection_is_found(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    service: Any = Service()
    with contextlib.closing(new_database()) as database:
        variables = [suspended_in(database)] if place == "with block" else []
        local = threading.local()
        local.database = database
        owner, value = {
            "attribute": (service, database),
            "helper": (service, types.SimpleNamespace(shards={"a": [local]})),
            "class": (Service, database),
            "module": (sys.modules[__name__], database),
            "other class": (Shop, database),
            "other module": (test_turns, database),
            "with block": (service, None),
        }[place]
        monkeypatch.setattr(owner, "held", value, raising=False)

        assert not has_open_transaction(service, variables)
        database.execute("BEGIN")
        assert has_open_transaction(service, variables)
        variables.clear()


async def test_a_method_frees_its_variables_after_it_has_read_a_stream() -> None:
    class Reader:
        def read(self, rows: Iterator[int]) -> None:
            variable = Reader()
            weakref.finalize(variable, is_freed.set)
            next(rows)

    is_freed = threading.Event()
    gc.disable()
    try:
        async with served(Reader()) as stub:
            await stub.read([1])
            assert is_freed.is_set()
    finally:
        gc.enable()


def test_a_closed_connection_has_no_transaction() -> None:
    database = new_database()
    database.close()

    assert not has_open_transaction(Service(), [database])


def test_a_connection_that_cannot_report_its_state_may_have_a_transaction() -> None:
    assert has_open_transaction(Service(), [Service()])


def test_a_served_object_is_no_connection() -> None:
    service = Service()

    assert not has_open_transaction(service, [service])


@pytest.mark.parametrize("name", ["in_transaction", "is_in_transaction"])
@pytest.mark.parametrize("is_open", [False, True])
def test_a_session_reports_its_state_by_a_method(name: str, is_open: bool) -> None:
    session = type("Session", (), {"execute": None, name: lambda _: is_open})()

    assert is_open == has_open_transaction(Service(), [session])


def test_a_transaction_object_is_no_connection() -> None:
    transaction = type("Transaction", (), {"commit": None, "rollback": None})()

    assert not has_open_transaction(Service(), [transaction])


def test_an_installed_application_is_searched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.modules[__name__], "__file__", "/site-packages/shop.py")
    monkeypatch.setattr(Service, "held", Service(), raising=False)

    assert has_open_transaction(Service(), [])


def test_no_amount_of_data_hides_a_connection() -> None:
    service: Any = Service()
    service.rows = [[0] * 60 for _ in range(1_000)]
    service.tenants = {number: types.SimpleNamespace() for number in range(1_000)}
    service.tenants[999].repository = [[[Service()]]]

    assert has_open_transaction(service, [])


@pytest.mark.parametrize(
    "source",
    [
        "def connect(): return held",
        "def connect(connection=held): return connection\ndel held",
        "def connect(*, connection=held): return connection\ndel held",
        "def connect(): ...\nconnect.connection = held\ndel held",
        "connect = (lambda connection: lambda: connection)(held)\ndel held",
        "class Base: connection = held\nclass connect(Base): pass\ndel held, Base",
    ],
)
def test_a_connection_is_found_behind_an_imported_name(source: str) -> None:
    names: dict[str, Any] = {"__name__": "database", "held": Service()}
    exec(source, names)  # noqa: S102

    assert has_open_transaction(Service(), [names["connect"]])


def test_the_globals_of_a_library_are_not_searched() -> None:
    names: dict[str, Any] = {"__name__": "library", "__file__": "/site-packages/library.py"}
    names["held"] = Service()

    assert not has_open_transaction(Service(), [eval("lambda: held", names)])  # noqa: S307


def test_the_state_of_pytest_is_not_searched(
    pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The loader of each test module leads to it, and so to the fixtures of all other tests.
    monkeypatch.setattr(pytestconfig, "held", Service(), raising=False)

    assert not has_open_transaction(Service(), [pytestconfig])


def test_a_connection_in_a_context_variable_is_found() -> None:
    context = contextvars.Context()
    context.run(contextvars.ContextVar[Service]("connection").set, Service())

    assert context.run(has_open_transaction, Service(), [])


@pytest.mark.parametrize(
    ("name", "contents"),
    [
        ("driver", {"apilevel": "2.0"}),
        ("driver", {"__spec__": types.SimpleNamespace(_initializing=True)}),
        ("asyncpg", {}),
    ],
)
def test_the_search_begins_when_a_driver_is_imported(
    name: str, contents: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    system = types.SimpleNamespace(modules={}, stdlib_module_names=sys.stdlib_module_names)
    monkeypatch.setattr("liferaft.rpc.runtime.transactions.sys", system)
    assert not has_open_transaction(Service(), [Service()])

    system.modules[name] = types.ModuleType(name)
    vars(system.modules[name]).update(contents)

    assert has_open_transaction(Service(), [Service()])


def test_an_adapter_of_sqlalchemy_is_no_connection() -> None:
    adapter = type("Adapter", (Service,), {"__module__": "sqlalchemy.dialects"})()

    assert not has_open_transaction(Service(), [adapter])


def test_the_search_runs_no_code_of_the_application() -> None:
    def fail(*_: object) -> None:
        raise KeyError

    rows = type("Rows", (list,), {"__len__": fail})()
    record = type("Meta", (type,), {"__getattr__": fail})("Record", (), {})()
    lazy = type("Lazy", (types.ModuleType,), {"__getattribute__": fail})("lazy")

    assert not has_open_transaction(Service(), [rows, record, lazy])


def test_a_search_that_fails_is_logged_once_and_counts_as_a_transaction(
    caplog: pytest.LogCaptureFixture,
) -> None:
    unhashable = type("Meta", (type,), {"__hash__": None})("Record", (), {})
    code = PausedCode(Service(), [unhashable()])

    assert code.has_open_transaction()
    assert code.has_open_transaction()
    assert 1 == len(caplog.records)


def test_a_transaction_that_is_still_open_needs_no_second_search() -> None:
    data: list[object] = [Service()]
    code = PausedCode(Service(), [data])
    assert code.has_open_transaction()
    references = code.references

    data.clear()

    assert code.has_open_transaction()
    assert references == code.references


def turns_of(implementation: object) -> tuple[Turn, Turn]:
    """Return the turn of a stream, whose timers never fire, and that of another call."""
    queue = TurnQueue(implementation)
    methods = Interface.of(Shop).methods
    stream = Turn(queue, methods["export"])
    stream.loop = Mock()
    return stream, Turn(queue, methods["count"])


def timers_of(turn: Turn) -> list[tuple[Any, ...]]:
    """Return the delay, the function and the arguments of each timer that a turn has set."""
    loop: Any = turn.loop
    return [call.args[1:] for call in loop.call_soon_threadsafe.call_args_list]


def test_a_call_waits_for_a_transaction_until_its_iterator_is_closed(shop: Shop) -> None:
    stream, other = turns_of(shop)
    items = BlockingItems(shop.export(), stream)

    next(items)
    assert stream.queue.running is None
    assert not other.hold("call")
    assert stream.method is other.queue.running
    items.close()
    assert other is other.queue.holder


def test_a_call_waits_between_the_last_item_of_an_iterator_and_its_close(shop: Shop) -> None:
    stream, other = turns_of(shop)
    shop._database.execute("BEGIN")

    assert [] == list(BlockingItems([], stream))
    assert not other.hold("call")


async def test_a_generator_that_has_ended_lets_other_calls_run(shop: Shop) -> None:
    stream, other = turns_of(shop)
    shop._database.execute("BEGIN")
    blocking, awaiting = shop.blocks(), no_row()
    list(blocking)
    await awaiting.aclose()  # type: ignore[attr-defined]

    for items in (blocking, awaiting):
        stream.pause(items)
        assert not stream.has_open_transaction()
    assert other.hold("call")


async def test_a_closed_iterator_lets_other_calls_run(shop: Shop) -> None:
    stream, other = turns_of(shop)
    shop._database.execute("BEGIN")
    items = ItemsInTurns(shop.ablocks(), stream, bytes)
    await anext(items)
    assert not other.hold("call")

    await items.aclose()

    assert other is other.queue.holder


async def test_the_gateway_asks_django_on_the_thread_of_a_blocking_stream(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    loop_thread = threading.current_thread()
    monkeypatch.setattr(
        "liferaft.rpc.runtime.transactions.is_in_transaction",
        lambda: threading.current_thread() is not loop_thread,
    )
    stream, other = turns_of(object())
    blocking = ThreadIterator(BlockingItems([b""], stream), CallThread.new("test"))
    async with contextlib.aclosing(ItemsInTurns(blocking, stream, bytes)) as items:
        await anext(items)

        assert not other.hold("call")


def test_the_log_names_the_connection_for_which_a_call_has_waited(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    stream, other = turns_of(shop)
    shop._database.execute("BEGIN")
    stream.pause(None)
    other.hold("call")
    stream.hold("item")
    stream.pause(None)

    other.queue.warn(other, now=0)

    assert "behind Shop.export, while a sqlite3.Connection had an open transaction" in caplog.text


def test_the_log_names_no_transaction_that_ended_before_the_call_arrived(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    stream, earlier = turns_of(shop)
    later = Turn(earlier.queue, earlier.method)
    shop._database.execute("BEGIN")
    stream.pause(None)
    earlier.hold("call")
    stream.hold("item")
    shop._database.execute("COMMIT")
    later.hold("call")

    later.queue.warn(later, now=0)

    assert "behind Shop.export. The object" in caplog.text


def test_the_log_names_no_transaction_of_another_method(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    stream, earlier = turns_of(shop)
    later = Turn(earlier.queue, earlier.method)
    shop._database.execute("BEGIN")
    stream.pause(None)
    earlier.hold("call")
    later.hold("call")
    stream.end_pause()

    later.queue.warn(later, now=0)

    assert "behind Shop.count. The object" in caplog.text


def test_the_log_names_no_connection_for_a_transaction_of_django(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("liferaft.rpc.runtime.transactions.is_in_transaction", lambda: True)
    stream, other = turns_of(object())
    stream.pause(None)
    other.hold("call")

    other.queue.warn(other, now=0)

    assert "behind Shop.export. The object" in caplog.text


class EndingSession:
    """Ends a pause during a search, as the garbage collector does to an abandoned call."""

    execute = None

    def __init__(self, stream: Turn, searches: int) -> None:
        self._stream = stream
        self._searches = searches

    def in_transaction(self) -> bool:
        self._searches -= 1
        if self._searches == 0:
            self._stream.end_pause()
        return True


def test_a_call_runs_if_the_pause_ends_during_its_search() -> None:
    stream, other = turns_of(object())
    stream.pause([EndingSession(stream, searches=1), *[0] * SLOW_REFERENCES])

    assert other.hold("call")


@pytest.mark.parametrize("searcher", ["call", "poll"])
def test_only_one_call_runs_if_the_pause_ends_during_a_search(searcher: str) -> None:
    stream, earlier = turns_of(object())
    later = Turn(earlier.queue, earlier.method)
    stream.pause(EndingSession(stream, searches=2))
    assert not earlier.hold("call")
    ((_, poll),) = timers_of(stream)

    if searcher == "poll":
        poll()

    assert not later.hold("call")
    assert earlier is earlier.queue.holder


def test_each_search_counts_its_own_references() -> None:
    code = PausedCode(object(), [[0] * 100_000])
    code.has_open_transaction()
    code.has_open_transaction()

    assert 100_000 < code.references < 200_000


def test_a_slow_search_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    stream, _ = turns_of(object())
    for count, warnings in [(1, 0), (SLOW_REFERENCES, 1), (SLOW_REFERENCES, 1)]:
        stream.pause([0] * count)
        stream.has_open_transaction()

        assert warnings == caplog.text.count("give the class @liferaft.concurrent")


def test_a_call_does_not_search_while_the_stream_computes_an_item(shop: Shop) -> None:
    stream, other = turns_of(shop)
    stream.hold("item")
    stream.pause(None)
    assert not other.hold("call")
    shop._database.execute("BEGIN")

    stream.release("item")

    assert other.is_waiting


def test_the_poll_takes_the_object_from_no_call(shop: Shop) -> None:
    stream, other = turns_of(shop)
    shop._database.execute("BEGIN")
    stream.pause(None)
    assert not other.hold("call")
    assert not other.hold("second")
    assert stream.hold("item")
    shop._database.execute("COMMIT")
    ((_, poll),) = timers_of(stream)

    poll()

    assert stream is stream.queue.holder


def test_a_stream_keeps_the_object_for_as_long_as_the_last_search_took(shop: Shop) -> None:
    stream, other = turns_of(shop)
    stream.pause([0] * 100_000)
    assert other.hold("call")
    other.release("call")

    stream.hold("item")
    stream.pause(None)
    stream.release("item")

    assert not other.hold("call")
    ((seconds, release, key),) = timers_of(stream)
    assert seconds >= 100_000 * REFERENCE_TIME
    release(key)
    assert other is other.queue.holder


async def test_a_method_that_waits_for_an_item_keeps_the_connection_in_its_variable() -> None:
    hidden = asyncio.Future[sqlite3.Connection]()  # The search does not look into it.
    hidden.set_result(new_database())

    class Importer:
        async def load(self, rows: AsyncIterator[int]) -> None:
            database = hidden.result()
            database.execute("BEGIN")
            has_begun.set()
            await anext(rows)
            database.execute("ROLLBACK")

        async def order(self) -> AsyncIterator[None]:
            hidden.result().execute("INSERT INTO orders VALUES (1)")
            yield

    async def rows() -> AsyncIterator[int]:
        await has_begun.wait()
        orders.append(asyncio.ensure_future(anext(stub.order())))
        await asyncio.wait(orders, timeout=JOIN_TIME)
        yield 1

    has_begun = asyncio.Event()
    orders: list[asyncio.Future[None]] = []
    with contextlib.closing(hidden.result()):
        async with served(Importer()) as stub:
            await stub.load(rows())
            await orders[0]

        assert [(1,)] == hidden.result().execute("SELECT * FROM orders").fetchall()


@pytest.mark.parametrize(
    ("status", "is_closed", "expected"), [(0, False, False), (2, False, True), (4, True, False)]
)
def test_psycopg_reports_the_status_of_libpq(status: int, is_closed: bool, expected: bool) -> None:
    connection = type("Connection", (Service,), {"__module__": "psycopg"})()
    connection.closed = is_closed
    connection.info = types.SimpleNamespace(transaction_status=status)

    assert expected == has_open_transaction(Service(), [connection])
