"""A stream that is dropped unread cancels its call only after the method has returned."""

import asyncio
import threading
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

import pytest

import liferaft
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)


class Table:
    def __init__(self) -> None:
        self.rows = 0
        self.closed = 0

    async def insert(self, seconds: float) -> AsyncIterator[int]:
        await asyncio.sleep(seconds)
        self.rows += 1
        return self.quiet()

    async def quiet(self) -> AsyncIterator[int]:
        try:
            await asyncio.Event().wait()
            yield 0
        finally:
            self.closed += 1

    async def fail(self) -> AsyncIterator[int]:
        raise ValueError("the table is full")


async def passing(invocation, proceed):
    await asyncio.sleep(0.1)
    return await proceed(invocation)


@asynccontextmanager
async def table_at(loss=0.0, **how):
    network = MemoryNetwork()
    of_client = LeakyNetwork(network, seed=1, incoming=Leak(loss=loss)) if loss else network
    table = Table()
    async with (
        liferaft.aserve(table, "memory:table", network=network),
        liferaft.aconnect(Table, "memory:table", network=of_client, timeout=60, **how) as stub,
    ):
        yield stub, table


each_path = pytest.mark.parametrize("interceptors", [[], [passing]], ids=["direct", "intercepted"])


@each_path
async def test_the_methods_of_ignored_streams_run_and_their_calls_end(interceptors) -> None:
    async with table_at(interceptors=interceptors) as (stub, table):
        for _ in range(3):
            await stub.insert(1)
        await asyncio.sleep(10)

        assert 3 == table.rows
        assert 3 == table.closed


@pytest.mark.slow
async def test_the_server_repeats_a_first_chunk_that_was_lost() -> None:
    async with table_at(loss=0.3) as (stub, table):
        for _ in range(10):
            await stub.insert(0)
        await asyncio.sleep(120)

        assert 10 == table.rows
        assert 10 == table.closed


@each_path
async def test_a_stream_that_is_dropped_after_its_first_chunk_ends(interceptors) -> None:
    async with table_at(interceptors=interceptors) as (stub, table):
        stream = stub.quiet()
        await asyncio.sleep(1)
        del stream
        await asyncio.sleep(0.01)

        assert 1 == table.closed


@each_path
@pytest.mark.parametrize("way", ["closed", "timed out"])
async def test_a_reader_that_gives_up_cancels_the_method_at_once(interceptors, way, caplog) -> None:
    async with table_at(interceptors=interceptors) as (stub, table):
        stream = await stub.insert(5)
        if way == "closed":
            await asyncio.sleep(1)
            await stream.aclose()
        else:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(1):
                    await anext(stream)
        del stream
        await asyncio.sleep(10)

        assert 0 == table.rows
    assert "never read" not in caplog.text


@each_path
@pytest.mark.parametrize("seconds_held", [0, 1])
async def test_the_failure_of_an_ignored_call_is_logged(interceptors, seconds_held, caplog) -> None:
    async with table_at(interceptors=interceptors) as (stub, _):
        stream = await stub.fail()
        await asyncio.sleep(seconds_held)
        del stream
        await asyncio.sleep(1)
    await asyncio.sleep(1)

    assert 1 == caplog.text.count("a call of fail has failed, and its stream was never read")


async def test_an_ignored_call_that_an_interceptor_refuses_is_logged(caplog) -> None:
    async def refusing(_invocation, _proceed):
        raise liferaft.Overloaded("not now")

    async with table_at(interceptors=[refusing]) as (stub, _):
        await stub.insert(0)
        await asyncio.sleep(1)

    assert "its stream was never read: Overloaded" in caplog.text


async def test_a_read_on_the_wrong_loop_does_not_end_the_stream() -> None:
    async with table_at() as (stub, _):
        stream = stub.quiet()

        async def read() -> None:
            with pytest.raises(liferaft.ConfigurationError, match="another event loop"):
                await anext(stream)

        for _ in range(2):
            await asyncio.to_thread(asyncio.run, read())


class Rows:
    def __init__(self) -> None:
        self.may_begin = threading.Event()
        self.stored = threading.Semaphore(0)

    def insert(self) -> Iterable[int]:
        self.may_begin.wait(60)
        self.stored.release()
        return [1]


@pytest.mark.slow
def test_the_ignored_calls_of_a_blocking_stub_run() -> None:
    rows = Rows()
    with (
        liferaft.serve(rows, "127.0.0.1:0") as server,
        liferaft.connect(Rows, server.address, timeout=60) as stub,
    ):
        for _ in range(20):
            stub.insert()
        rows.may_begin.set()

        assert all(rows.stored.acquire(timeout=10) for _ in range(20))
