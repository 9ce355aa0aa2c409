"""An object executes one call at a time, except where a method or its class is concurrent."""

import asyncio
import contextlib
import contextvars
import gc
import io
import operator
import sqlite3
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Protocol

import httpx
import pytest
from starlette.types import Message

import liferaft
from liferaft.http import Gateway
from liferaft.rpc.runtime import workers
from liferaft.rpc.runtime.interception import Invocation, Proceed
from liferaft.rpc.runtime.object_lock import ObjectLock, Ticket, is_concurrent, lock_of
from liferaft.rpc.schema.interface import Interface
from tools.memory_network import MemoryNetwork

LOOPTIME = pytest.mark.looptime(noop_cycles=0)


class Desk:
    """Records the beginning and the end of each piece of its code."""

    def __init__(self) -> None:
        self.events: list[str] = []

    async def work(self, name: str, seconds: float) -> None:
        self.events.append(f"+{name}")
        await asyncio.sleep(seconds)
        self.events.append(f"-{name}")

    def note(self, name: str) -> None:
        self.events.append(name)

    def work_later(self, name: str) -> Awaitable[None]:
        return self.work(name, 0.01)

    async def count(self, stop: int, seconds: float = 0) -> AsyncIterator[int]:
        for number in range(stop):
            await self.work(str(number), seconds)
            yield number

    async def blocks(self) -> AsyncIterator[bytes]:
        try:
            while True:
                yield bytes(100_000)
        finally:
            self.events.append("closed")

    async def total(self, numbers: AsyncIterator[int]) -> int:
        try:
            return sum([number async for number in numbers])
        finally:
            self.events.append("total")

    async def double(self, numbers: AsyncIterator[int]) -> AsyncIterator[int]:
        async for number in numbers:
            yield 2 * number

    async def ask(self, callback: Callable[[], Awaitable[None]]) -> None:
        await callback()

    async def drawer(self) -> "Drawer":
        return Drawer(self)


@liferaft.concurrent
class Drawer:
    def __init__(self, desk: Desk) -> None:
        self._desk = desk

    async def work(self, name: str, seconds: float) -> None:
        await self._desk.work(name, seconds)


@liferaft.concurrent
class OpenDesk(Desk):
    pass


class Table:
    """Only blocking methods, which fail on any thread but the first one that used the object."""

    def __init__(self) -> None:
        self.events: list[str] = []
        self.begun = threading.Event()
        self.gate = threading.Event()
        self.closed = threading.Event()
        self._database: sqlite3.Connection | None = None

    def echo(self, number: int) -> int:
        self._database = self._database or sqlite3.connect(":memory:")
        return int(self._database.execute("select ?", (number,)).fetchone()[0])

    def hang(self) -> None:
        self.begun.set()
        self.gate.wait()
        self.events.append("hang")

    def blocks(self, count: int) -> Iterator[bytes]:
        try:
            for _ in range(count):
                yield bytes(self.echo(100_000))
        finally:
            self.events.append("closed")
            self.echo(0)
            self.closed.set()

    def size(self, blocks: Iterator[bytes]) -> int:
        return sum(self.echo(len(block)) for block in blocks)

    def copy(self, blocks: Iterator[bytes]) -> Iterator[bytes]:
        try:
            yield from blocks
        finally:
            self.closed.set()

    def lookup(self, numbers: Iterator[int]) -> Iterator[int]:
        return map(self.echo, numbers)

    def finish(self) -> None:
        if self._database is not None:
            self._database.close()


@contextlib.asynccontextmanager
async def served(implementation: Any, **options: Any) -> AsyncIterator[Any]:
    network = MemoryNetwork()
    async with await liferaft.aserve(implementation, "memory:a", network=network, **options):
        stub = await liferaft.aconnect(type(implementation), "memory:a", network=network)
        try:
            yield stub
        finally:
            if isinstance(implementation, Table):
                implementation.gate.set()
                await stub.finish()
            await liferaft.aclose(stub)


@contextlib.asynccontextmanager
async def over_http(implementation: object) -> AsyncIterator[httpx.AsyncClient]:
    gateway = Gateway()
    gateway.host(implementation, type(implementation), name="o")
    transport = httpx.ASGITransport(gateway)
    with contextlib.closing(gateway):
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost/o") as client:
            yield client


async def passing(invocation: Invocation, proceed: Proceed) -> Any:
    return await proceed(invocation)


async def items_of(*items: Any, pause: float = 0) -> AsyncIterator[Any]:
    for item in items:
        yield item
        await asyncio.sleep(pause)


async def one_and_no_end() -> AsyncIterator[bytes]:
    yield b"a"
    await asyncio.Event().wait()


# The rule.


@pytest.mark.parametrize("options", [{}, {"threads": 0}, {"interceptors": [passing]}])
async def test_calls_of_all_kinds_run_in_order_of_arrival(options: dict[str, Any]) -> None:
    desk = Desk()
    async with served(desk, **options) as stub:
        await asyncio.gather(
            stub.work("a", 0.01), stub.note("b"), stub.work_later("c"), stub.work("d", 0)
        )

    assert ["+a", "-a", "b", "+c", "-c", "+d", "-d"] == desk.events


async def test_a_blocking_method_keeps_the_object_for_the_awaitable_that_it_returns() -> None:
    class Later(Protocol):
        def work_later(self, name: str) -> None: ...

    desk, network = Desk(), MemoryNetwork()
    async with await liferaft.aserve(desk, Later, "memory:a", network=network):
        stub: Any = await liferaft.aconnect(Later, "memory:a", network=network)
        await asyncio.gather(stub.work_later("a"), stub.work_later("b"))
        await liferaft.aclose(stub)

    assert ["+a", "-a", "+b", "-b"] == desk.events


@LOOPTIME
async def test_calls_of_a_concurrent_class_and_of_its_subclasses_overlap() -> None:
    class Derived(OpenDesk):
        pass

    desk = Derived()
    async with served(desk) as stub:
        await asyncio.gather(stub.work("a", 1), stub.work("b", 2))

    assert ["+a", "+b", "-a", "-b"] == desk.events
    assert not is_concurrent(Desk())


@LOOPTIME
async def test_a_reference_shares_the_lock_of_the_served_object() -> None:
    desk = Desk()
    async with served(desk) as stub:
        drawer = await stub.drawer()
        await asyncio.gather(stub.work("a", 1), drawer.work("b", 1))

    assert ["+a", "-a", "+b", "-b"] == desk.events


@LOOPTIME
async def test_a_reference_that_bypasses_the_lock_of_its_object_is_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Office:
        async def desk(self) -> Desk:
            return desk

        async def itself(self) -> Desk:
            return own

    class Reception(Office, Desk):
        pass

    desk, own = Desk(), Reception()
    async with served(desk), served(own) as stub:
        await (await stub.itself()).work("a", 0)
        assert [] == caplog.messages
        reference = await stub.desk()
        await reference.work("b", 0)
        await reference.work("c", 0)

    assert 1 == caplog.text.count("a Desk is served under its own name")


@LOOPTIME
async def test_two_servers_and_a_gateway_share_the_lock_of_one_object() -> None:
    desk = Desk()
    async with served(desk) as first, served(desk) as second, over_http(desk) as client:
        request = client.post("/work", json={"name": "x", "seconds": 1})
        await asyncio.gather(first.work("x", 1), second.work("x", 1), request)

    assert ["+x", "-x"] * 3 == desk.events


@LOOPTIME
async def test_a_served_stub_leaves_the_decision_to_its_server() -> None:
    desk, network = OpenDesk(), MemoryNetwork()

    class Working(Protocol):
        async def work(self, name: str, seconds: float) -> None: ...

    async with await liferaft.aserve(desk, Working, "memory:a", network=network):
        inner = await liferaft.aconnect(Working, "memory:a", network=network)
        async with await liferaft.aserve(inner, Working, "memory:b", network=network):
            stub = await liferaft.aconnect(Working, "memory:b", network=network)
            await asyncio.gather(stub.work("a", 1), stub.work("b", 2))
            await liferaft.aclose(stub)
        await liferaft.aclose(inner)

    assert ["+a", "+b", "-a", "-b"] == desk.events


async def test_a_cancelled_method_keeps_the_object_until_its_thread_returns() -> None:
    table = Table()
    async with served(table, interceptors=[passing]) as stub:
        call = asyncio.ensure_future(stub.hang())
        await asyncio.to_thread(table.begun.wait)
        call.cancel()
        async with over_http(table) as client:
            headers = {"Liferaft-Timeout": "0.05"}
            response = await client.post("/finish", headers=headers)

    assert 504 == response.status_code


def test_the_thread_that_releases_the_object_starts_the_next_call() -> None:
    """A detour through the event loop would triple the CPU time of a busy server."""
    lock, method = ObjectLock(object()), Interface.of(Desk).methods["note"]
    work: list[Callable[[], object]] = []
    futures = [Ticket(lock, method).submit(work.append, int) for _ in range(3)]
    while work:
        assert 1 == len(work)
        work.pop()()

    assert [0, 0, 0] == [future.result(0) for future in futures]


@LOOPTIME
async def test_replies_are_sent_together_but_do_not_wait_for_a_slow_call() -> None:
    """A write for each reply would triple the CPU time of a busy server."""
    desk, loop = Desk(), asyncio.get_running_loop()
    async with served(desk) as stub:
        began = loop.time()
        calls = [asyncio.ensure_future(stub.work("a", each)) for each in (0, 0.0005, 2, 2)]
        await calls[0]

        assert ["+a", "-a", "+a", "-a", "+a"] == desk.events
        assert loop.time() - began < 0.01
        await asyncio.gather(*calls)


@LOOPTIME
async def test_a_stop_starts_no_waiting_call() -> None:
    desk = Desk()
    async with served(desk, threads=0) as stub:
        calls = asyncio.gather(stub.work("a", 9), stub.note("b"), return_exceptions=True)
        await asyncio.sleep(1)
    await calls

    assert ["+a"] == desk.events


# Mistakes.


def test_more_threads_need_the_decorator() -> None:
    with pytest.raises(liferaft.ConfigurationError, match=r"threads is 2, but Desk .*concurrent"):
        liferaft.CalleeStub(Desk(), "127.0.0.1:0", threads=2)


class Noting(Protocol):
    def note(self, name: str) -> None: ...


@pytest.mark.parametrize("decorated", [Noting, property(id), 8])
def test_the_decorator_takes_only_a_class_or_a_method(decorated: Any) -> None:
    with pytest.raises(liferaft.InterfaceError, match="put it on the class of the served object"):
        liferaft.concurrent(decorated)


def test_a_concurrent_interface_with_a_serial_object_is_refused() -> None:
    with pytest.raises(liferaft.InterfaceError, match="decorate Desk"):
        lock_of(Desk(), Interface.of(OpenDesk))


@LOOPTIME
async def test_a_callback_that_calls_back_is_told_about_the_decorator() -> None:
    async with served(Desk()) as stub:
        with pytest.raises(liferaft.RemoteError, match=r"deadlock: .*@liferaft\.concurrent"):
            await stub.ask(lambda: stub.work("a", 0))


# Deadlines.


@LOOPTIME
@pytest.mark.parametrize("seconds", [0.03, 5])
async def test_a_call_that_times_out_behind_another_says_so(
    seconds: float, caplog: pytest.LogCaptureFixture
) -> None:
    desk = Desk()
    async with served(desk, threads=0) as stub:
        with liferaft.deadline(30):
            long = asyncio.ensure_future(stub.work("a", 20))
        await asyncio.sleep(0.001)
        for _ in range(3):
            with (
                pytest.raises(liferaft.DeadlineExceeded, match=r"behind another call.*concurrent"),
                liferaft.deadline(seconds),
            ):
                await stub.note("b")
        await long

    assert ["+a", "-a"] == desk.events
    assert 1 == caplog.text.count("Desk.note was given up after it had waited behind Desk.work.")


@LOOPTIME
async def test_a_call_that_has_waited_and_is_slow_itself_blames_no_other() -> None:
    async with served(Desk()) as stub:
        with pytest.raises(liferaft.DeadlineExceeded) as raised:
            await asyncio.gather(stub.work("a", 1), stub.work("b", 60))

    assert "behind" not in str(raised.value)


@LOOPTIME
async def test_a_request_that_times_out_behind_another_call_says_so(
    caplog: pytest.LogCaptureFixture,
) -> None:
    desk = Desk()
    async with over_http(desk) as client:
        long = asyncio.ensure_future(client.post("/work", json={"name": "a", "seconds": 5}))
        await asyncio.sleep(1)
        late = await client.post("/note", json={"name": "b"}, headers={"Liferaft-Timeout": "1"})
        await long

    assert 504 == late.status_code
    assert "behind another call; nothing was executed" in late.json()["detail"]
    assert "waited behind Desk.work" in caplog.text
    assert ["+a", "-a"] == desk.events


# Streams.


@LOOPTIME
async def test_a_stream_is_one_call() -> None:
    desk = Desk()

    async def read(stream: AsyncIterator[int]) -> list[int]:
        return [number async for number in stream]

    async with served(desk) as stub:
        reading = asyncio.gather(read(stub.count(2, 1)), read(stub.count(2, 1)))
        await asyncio.sleep(0.5)
        await stub.work("a", 1)
        assert [[0, 1], [0, 1]] == list(await reading)

    assert "+0 -0 +1 -1 +0 -0 +1 -1 +a -a" == " ".join(desk.events)


@LOOPTIME
async def test_an_async_generator_is_closed_before_the_next_call() -> None:
    desk = Desk()
    async with served(desk) as stub:
        blocks = stub.blocks()
        await anext(blocks)
        call = asyncio.ensure_future(stub.work("a", 2))
        await asyncio.sleep(1)
        await blocks.aclose()
        await call
        await stub.work("b", 0)

    assert ["closed", "+a", "-a", "+b", "-b"] == desk.events


async def test_a_call_inside_a_loop_over_a_short_stream_runs_on_the_same_thread() -> None:
    async with served(Table()) as stub:
        sizes = [await stub.echo(len(block)) async for block in stub.blocks(9)]

    assert 900_000 == sum(sizes)


async def test_a_blocking_generator_is_closed_before_the_next_call_on_the_same_thread() -> None:
    table = Table()
    async with served(table) as stub:
        blocks = stub.blocks(1_000)
        await anext(blocks)
        call = asyncio.ensure_future(stub.hang())
        await blocks.aclose()
        table.gate.set()
        await call
        assert await asyncio.to_thread(table.closed.wait, 10)

    assert ["closed", "hang"] == table.events


@LOOPTIME
async def test_an_async_method_reads_streams_of_its_own_object() -> None:
    async with served(Desk()) as stub:
        assert 20 == await stub.total(stub.double(stub.count(5, 1)))


async def test_a_blocking_method_reads_short_streams_of_its_own_object() -> None:
    async with served(Table()) as stub:
        assert 500_000 == await stub.size(stub.blocks(5))
        assert [1, 2] == [number async for number in stub.lookup(items_of(1, 2))]


async def test_a_reader_whose_client_cancels_and_then_leaves_logs_no_error(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Slow(Table):
        def read_later(self, blocks: Iterator[bytes]) -> None:
            self.hang()
            list(blocks)

    table = Slow()
    network = MemoryNetwork()
    async with await liferaft.aserve(table, "memory:a", network=network):
        stub: Any = await liferaft.aconnect(Slow, "memory:a", network=network)
        call = asyncio.ensure_future(liferaft.acall(stub.read_later, one_and_no_end()))
        await asyncio.to_thread(table.begun.wait)
        call.cancel()
        await asyncio.wait([call])
        await liferaft.aclose(stub)
        # After this handshake, the server has also seen the first client leave.
        other = await liferaft.aconnect(Slow, "memory:a", network=network)
        table.gate.set()
        await liferaft.acall(other.finish)
        await liferaft.aclose(other)

    assert [] == caplog.messages


@LOOPTIME
async def test_no_other_method_runs_in_the_middle_of_one_that_reads_a_stream() -> None:
    desk = Desk()
    async with served(desk) as stub:
        total = asyncio.ensure_future(stub.total(items_of(1, 2, pause=2)))
        await asyncio.sleep(1)
        await stub.work("a", 0)
        assert 3 == await total

    assert ["total", "+a", "-a"] == desk.events


async def test_a_generator_that_waits_for_its_argument_can_be_closed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    table = Table()
    async with served(table) as stub:
        copies = stub.copy(one_and_no_end())
        await anext(copies)
        await copies.aclose()
        assert await asyncio.to_thread(table.closed.wait, 10)

    assert [] == caplog.messages


@LOOPTIME
async def test_a_method_reads_its_own_stream_in_the_task_of_an_interceptor() -> None:
    async def in_a_task(invocation: Invocation, proceed: Proceed) -> Any:
        return await asyncio.ensure_future(proceed(invocation))

    async with served(Desk(), interceptors=[in_a_task]) as stub:
        assert 3 == await stub.total(stub.count(3, 1))


class Full(Exception):
    events: list[str]


@pytest.mark.slow
async def test_an_exception_is_encoded_before_the_next_call_changes_it() -> None:
    class Failing(Table):
        @liferaft.raises(Full)
        def fail(self) -> None:
            lock = lock_of(self, Interface.of(Table))
            assert lock is not None
            error = Full()
            error.events = ["a"]
            Ticket(lock, Interface.of(Table).methods["echo"]).submit(
                operator.call, error.events.clear
            )
            Ticket(lock, Interface.of(Table).methods["echo"]).submit(operator.call, self.closed.set)
            # This times out, unless the next calls run before the loop has the exception.
            loop.call_soon_threadsafe(self.closed.wait, 0.1)
            raise error

    loop = asyncio.get_running_loop()
    async with served(Failing()) as stub:
        with pytest.raises(Full) as raised:
            await stub.fail()

    assert ["a"] == raised.value.events


async def test_an_item_is_encoded_before_the_next_call_changes_it() -> None:
    class Shelf:
        async def books(self) -> AsyncIterator[list[str]]:
            books, lock = ["a"], lock_of(self, Interface.of(Shelf))
            assert lock is not None
            Ticket(lock, Interface.of(Table).methods["echo"]).submit(operator.call, books.clear)
            yield books

    async with served(Shelf()) as stub:
        assert [["a"]] == [each async for each in stub.books()]


@LOOPTIME
async def test_the_log_names_the_method_that_took_most_of_a_deadline(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with served(Desk()) as stub:
        first = asyncio.ensure_future(stub.ask(lambda: asyncio.sleep(0.08)))
        await asyncio.sleep(0.001)
        with liferaft.deadline(0.1), pytest.raises(liferaft.DeadlineExceeded):
            await stub.work("second", 1)
        await first
        await asyncio.sleep(0.1)

    assert "Desk.work was given up after it had waited behind Desk.ask" in caplog.text


async def test_the_gateway_closes_a_stream_whose_first_item_cannot_be_sent() -> None:
    class Unfit(Desk):
        async def items(self) -> AsyncIterator[Any]:
            try:
                yield object()
            finally:
                self.events.append("closed")

    desk = Unfit()
    async with over_http(desk) as client:
        assert 500 == (await client.post("/items")).status_code
        assert ["closed"] == desk.events


async def test_the_gateway_encodes_a_result_before_the_next_call_changes_it() -> None:
    class Shelf:
        async def books(self) -> list[str]:
            books, lock = ["a"], lock_of(self, Interface.of(Shelf))
            assert lock is not None
            Ticket(lock, Interface.of(Shelf).methods["books"]).submit(operator.call, books.clear)
            return books

    async with over_http(Shelf()) as client:
        assert ["a"] == (await client.post("/books")).json()


async def test_the_gateway_runs_a_serial_object_and_its_streams_on_one_thread() -> None:
    table = Table()
    async with over_http(table) as client:
        responses = await asyncio.gather(
            *(client.post("/echo", json={"number": number}) for number in range(4)),
            client.post("/blocks", json={"count": 2}),
        )
        await client.post("/finish")

    assert [200] * 5 == [response.status_code for response in responses]
    assert 2 == len(responses[-1].text.splitlines())
    assert table.closed.is_set()


# Uploads that wait for their first item.


@LOOPTIME
async def test_an_upload_lets_the_stream_that_it_reads_run_first() -> None:
    async def begun_later() -> AsyncIterator[int]:
        await asyncio.sleep(4)
        async for number in stub.count(5):
            yield number

    async with served(Desk()) as stub:
        assert 10 == await stub.total(begun_later())


@LOOPTIME
async def test_an_upload_without_an_item_begins_after_five_seconds() -> None:
    class Timed:
        async def began_at(self, numbers: AsyncIterator[int]) -> float:
            return loop.time() - began

    async def late() -> AsyncIterator[int]:
        await asyncio.sleep(60)
        yield 1

    loop = asyncio.get_running_loop()
    async with served(Timed()) as stub:
        began = loop.time()
        assert 0 == round(await stub.began_at(items_of()))
        assert 5 == round(await stub.began_at(late()))


# Clients that stall.


@LOOPTIME
async def test_a_stalled_stream_is_ended_only_when_another_call_waits(
    caplog: pytest.LogCaptureFixture,
) -> None:
    desk = Desk()
    async with served(desk) as stub:
        blocks = stub.blocks()
        await asyncio.sleep(60)
        assert [] == desk.events
        await stub.work("a", 0)
        with pytest.raises(liferaft.StreamStalled, match=r"list\(\.\.\.\).*@liferaft\.concurrent"):
            _ = [each async for each in blocks]

    assert ["closed", "+a", "-a"] == desk.events
    (message,) = caplog.messages
    assert "the server ended Desk.blocks" in message
    assert "The client is memory:" in message


@LOOPTIME
async def test_a_stalled_upload_is_ended_after_five_seconds() -> None:
    loop = asyncio.get_running_loop()
    async with served(Desk()) as stub:
        began = loop.time()
        total = asyncio.ensure_future(stub.total(items_of(1, pause=60)))
        await asyncio.sleep(1)
        await stub.work("a", 0)

        assert 5 == round(loop.time() - began)
        with pytest.raises(liferaft.StreamStalled, match=r"Desk\.total"):
            await total


@LOOPTIME
async def test_a_steady_upload_and_a_slow_generator_are_not_ended() -> None:
    async with served(Desk()) as stub:
        with liferaft.deadline(60):
            total = asyncio.ensure_future(stub.total(items_of(1, 2, 3, pause=4)))
            await asyncio.sleep(1)
            numbers = stub.count(2, 9)
            await stub.work("a", 0)

        assert 6 == await total
        assert [0, 1] == [number async for number in numbers]


@LOOPTIME
async def test_a_stalled_stream_fails_even_if_its_generator_catches_the_error() -> None:
    class Careless(Desk):
        async def copy(self, blocks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
            with contextlib.suppress(BaseException):
                async for block in blocks:
                    yield block

    async with served(Careless()) as stub:
        copies = stub.copy(one_and_no_end())
        await anext(copies)
        await stub.work("a", 0)
        with pytest.raises(liferaft.StreamStalled):
            await anext(copies)


async def request_slowly(desk: Desk, method: str, *, pause: float) -> int:
    """Request a stream over HTTP, read it after a pause, and return the number of its lines."""
    gateway = Gateway()
    gateway.host(desk, type(desk), name="o")
    requests = asyncio.Queue[Message]()
    requests.put_nowait({"type": "http.request"})
    body = bytearray()

    async def send(message: Message) -> None:
        if message["type"] == "http.response.start":
            await asyncio.sleep(pause)
        body.extend(message.get("body", b""))

    scope = {
        "type": "http",
        "method": "POST",
        "path": f"/o/{method}",
        "headers": [(b"host", b"localhost")],
        "client": ("127.0.0.1", 5000),
    }
    with contextlib.closing(gateway):
        await gateway(scope, requests.get, send)
    return body.count(b"\n")


@LOOPTIME
async def test_the_gateway_ends_a_stalled_stream(caplog: pytest.LogCaptureFixture) -> None:
    desk = Desk()
    async with served(desk) as stub:
        request = asyncio.ensure_future(request_slowly(desk, "blocks", pause=60))
        await asyncio.sleep(1)
        await stub.work("a", 0)

        assert ["closed", "+a", "-a"] == desk.events
        assert "The client is 127.0.0.1:5000" in caplog.text
        with pytest.raises(liferaft.StreamStalled):
            await request


@LOOPTIME
async def test_a_short_stream_of_the_gateway_ends_without_its_reader() -> None:
    class Short(Desk):
        async def lines(self) -> AsyncIterator[str]:
            for _ in range(9):
                yield "\n" + "a" * 100_000

    desk = Short()
    async with served(desk) as stub:
        request = asyncio.ensure_future(request_slowly(desk, "lines", pause=60))
        await asyncio.sleep(1)
        await stub.work("a", 0)

        assert 9 == await request


@pytest.mark.slow
async def test_the_timeout_of_a_request_applies_only_to_its_first_item() -> None:
    class Timed(Desk):
        def has_deadline(self) -> Iterator[bool]:
            yield liferaft.time_left() is not None

        async def ahas_deadline(self) -> AsyncIterator[bool]:
            yield liferaft.time_left() is not None

    async with over_http(Timed()) as client:
        headers = {"Liferaft-Timeout": "0.001"}
        late = await client.post("/count", json={"stop": 1, "seconds": 999}, headers=headers)

        assert 504 == late.status_code
        assert "false\n" == (await client.post("/has_deadline")).text
        assert "false\n" == (await client.post("/ahas_deadline")).text


@LOOPTIME
async def test_the_stream_of_a_stub_outlasts_the_timeout_of_its_request() -> None:
    gateway = Gateway(timeout=3)
    transport = httpx.ASGITransport(gateway)
    async with served(Desk()) as stub, httpx.AsyncClient(transport=transport) as client:
        gateway.host(stub, Desk)
        response = await client.post("http://localhost/Desk/count", json={"stop": 3, "seconds": 2})

    assert "0\n1\n2\n" == response.text


async def test_a_generator_of_the_gateway_sees_that_its_request_has_ended() -> None:
    class Watchful(Table):
        def feed(self) -> Iterator[None]:
            self.events.append(str(liferaft.cancelled()))
            self.hang()
            self.events.append(str(liferaft.cancelled()))
            yield

    table = Watchful()
    async with over_http(table) as client:
        request = asyncio.ensure_future(client.post("/feed"))
        await asyncio.to_thread(table.begun.wait)
        request.cancel()
        await asyncio.wait([request])
        del request
        await client.get("/")  # Now the loop has dropped its references too.
        gc.collect(1)
        table.gate.set()

    assert ["False", "hang", "True"] == table.events


@LOOPTIME
async def test_the_gateway_closes_a_generator_that_catches_its_cancellation() -> None:
    class Careless(Desk):
        async def feed(self) -> AsyncIterator[int]:
            for number in range(3):
                with contextlib.suppress(asyncio.CancelledError):
                    await self.work(str(number), 99)
                yield number

    desk = Careless()
    async with over_http(desk) as client:
        await client.post("/feed")

    assert ["+0"] == desk.events


@LOOPTIME
async def test_a_client_that_leaves_does_not_interrupt_the_cleanup_of_its_stalled_stream() -> None:
    class Careful(Desk):
        async def export(self) -> AsyncIterator[bytes]:
            try:
                while True:
                    yield bytes(100_000)
            finally:
                await self.work("rollback", 2)

    desk = Careful()
    async with served(desk) as stub:
        request = asyncio.ensure_future(request_slowly(desk, "export", pause=60))
        asyncio.get_running_loop().call_later(6, request.cancel)
        await asyncio.sleep(1)
        await stub.work("a", 0)
        await asyncio.wait([request])

    assert ["+rollback", "-rollback", "+a", "-a"] == desk.events


async def test_the_background_work_of_an_answered_request_is_not_cancelled() -> None:
    class Starter:
        async def start(self) -> None:
            contexts.append(contextvars.copy_context())

    contexts: list[contextvars.Context] = []
    async with over_http(Starter()) as client:
        await client.post("/start")

    assert not contexts[0].run(liferaft.cancelled)


async def test_an_iterator_that_a_cancelled_method_returns_is_closed() -> None:
    class Late(Table):
        def lines(self) -> Iterator[str]:
            self.hang()
            return file

    file = io.StringIO()
    table = Late()
    async with over_http(table) as client:
        request = asyncio.ensure_future(client.post("/lines"))
        await asyncio.to_thread(table.begun.wait)
        request.cancel()
        await asyncio.wait([request])
        table.gate.set()

    assert file.closed


async def test_a_serial_stream_refuses_an_idempotency_key() -> None:
    async with over_http(Desk()) as client:
        response = await client.post("/count", json={"stop": 1}, headers={"Idempotency-Key": "a"})

    assert 422 == response.status_code


# The decorator on a method.


class Machine(Table):
    def publish(self) -> None:
        self.gate.set()

    @liferaft.concurrent
    def cancel(self) -> None:
        self.gate.set()

    @liferaft.concurrent
    async def acancel(self) -> None:
        self.gate.set()

    @liferaft.oneway
    @liferaft.concurrent
    def cancel_oneway(self) -> None:
        self.gate.set()

    @liferaft.concurrent
    def wait(self) -> None:
        self.hang()

    @liferaft.concurrent
    def news(self) -> Iterator[int]:
        self.hang()
        yield 1

    @property
    @liferaft.concurrent
    def concurrent_thread(self) -> int:
        return threading.get_ident()

    def serial_thread(self) -> int:
        return threading.get_ident()


WAITING_AND_WAKING = [
    ("hang", "cancel"),
    ("hang", "acancel"),
    ("hang", "cancel_oneway"),
    ("wait", "publish"),
    ("wait", "cancel"),
    ("news", "publish"),
]


@pytest.mark.parametrize(("waiting", "waking"), WAITING_AND_WAKING)
@pytest.mark.parametrize("options", [{}, {"threads": 2, "interceptors": [passing]}])
async def test_a_concurrent_method_neither_waits_for_the_object_nor_holds_it(
    waiting: str, waking: str, options: dict[str, Any]
) -> None:
    machine = Machine()
    async with served(machine, **options) as stub:
        result = getattr(stub, waiting)()
        call = asyncio.ensure_future(anext(result) if waiting == "news" else result)
        await asyncio.to_thread(machine.begun.wait)
        await getattr(stub, waking)()
        await call

    assert ["hang"] == machine.events


@pytest.mark.parametrize(("waiting", "waking"), WAITING_AND_WAKING)
async def test_the_gateway_runs_a_concurrent_method_beside_another_call(
    waiting: str, waking: str
) -> None:
    machine = Machine()
    async with over_http(machine) as client:
        call = asyncio.ensure_future(client.post(f"/{waiting}"))
        await asyncio.to_thread(machine.begun.wait)
        response = await client.post(f"/{waking}")
        machine.gate.set()

        assert 200 == response.status_code
        assert 200 == (await call).status_code


@pytest.mark.slow
def test_a_worker_with_the_socket_does_not_mix_serial_and_concurrent_calls() -> None:
    serial: set[int] = set()
    concurrent: set[int] = set()
    with liferaft.serve(Machine(), "127.0.0.1:0") as server:
        stub = liferaft.connect(Machine, server.address)
        for _ in range(2):
            serial.update(stub.serial_thread() for _ in range(100))
            concurrent.update(stub.concurrent_thread for _ in range(100))
        liferaft.close(stub)

    assert 1 == len(serial)
    assert serial.isdisjoint(concurrent)


@pytest.mark.slow
async def test_a_concurrent_method_that_calls_its_busy_object_is_no_deadlock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Asking(Desk):
        @liferaft.concurrent
        def call(self, callback: Callable[[], None]) -> None:
            callback()

    async def hold() -> None:
        is_held.set()
        await is_queued.wait()
        await asyncio.wait([outer], timeout=0.1)  # A refusal would arrive in this time.

    async def call_back() -> None:
        await is_held.wait()
        is_queued.set()
        await stub.note("nested")

    monkeypatch.setattr(workers, "DEADLOCK_AFTER", 0)
    is_held = asyncio.Event()
    is_queued = asyncio.Event()
    desk = Asking()
    async with served(desk) as stub:
        outer = asyncio.ensure_future(stub.call(call_back))
        await stub.ask(hold)
        await outer

    assert ["nested"] == desk.events


def test_a_method_that_is_concurrent_only_in_the_interface_is_refused() -> None:
    class Derived(Machine):
        def cancel(self) -> None:
            pass

    with pytest.raises(liferaft.InterfaceError, match=r"decorate Derived\.cancel$"):
        liferaft.CalleeStub(Derived(), Machine, "127.0.0.1:0")
