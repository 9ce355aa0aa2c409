"""Interceptors of calls on the client and on the server, with and without network faults."""

import asyncio
import contextlib
import gc
import itertools
from collections.abc import AsyncIterator, Iterator
from typing import Any, Protocol

import pytest

import liferaft
from liferaft.errors import ConfigurationError, DeadlineExceeded, Overloaded, StubClosed
from liferaft.rpc.runtime.interception import Interceptor, Invocation, Proceed
from liferaft.rpc.transport.base import Network
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)


class NotPositive(Exception):
    value: int


class Sums(Protocol):
    @liferaft.raises(NotPositive)
    async def add(self, one: int, other: int = 0) -> int: ...
    async def blocking(self, seconds: float) -> bool: ...
    async def hang(self) -> None: ...
    async def total(self, numbers: AsyncIterator[int]) -> int: ...
    def upwards(self, start: int) -> AsyncIterator[int]: ...
    def endless(self) -> AsyncIterator[int]: ...
    def blocking_upwards(self, start: int) -> AsyncIterator[int]: ...
    @liferaft.oneway
    async def tell(self, what: str) -> None: ...


class SumsObject:
    def __init__(self) -> None:
        self.added = 0
        self.told: list[str] = []
        self.closed = 0

    async def add(self, one: int, other: int = 0) -> int:
        self.added += 1
        if one < 0:
            error = NotPositive("below 0")
            error.value = one
            raise error
        return one + other

    def blocking(self, seconds: float) -> bool:
        return liferaft.cancelled()

    async def hang(self) -> None:
        await asyncio.get_running_loop().create_future()

    async def total(self, numbers: AsyncIterator[int]) -> int:
        return sum([number async for number in numbers])

    async def upwards(self, start: int) -> AsyncIterator[int]:
        for number in range(start, start + 1000):
            yield number

    async def endless(self) -> AsyncIterator[int]:
        try:
            for number in itertools.count():
                yield number
                await asyncio.sleep(0.1)
        finally:
            self.closed += 1

    def blocking_upwards(self, start: int) -> Iterator[int]:
        yield from range(start, start + 3)

    async def tell(self, what: str) -> None:
        self.told.append(what)


class Recorder:
    """Records each call and its outcome."""

    def __init__(self, name: str, events: list[str]) -> None:
        self._name = name
        self._events = events
        self.seen: list[Invocation] = []

    async def __call__(self, invocation: Invocation, proceed: Proceed) -> Any:
        self.seen.append(invocation)
        self._events.append(f"{self._name} before")
        try:
            return await proceed(invocation)
        except BaseException as error:
            self._events.append(f"{self._name} {type(error).__name__}")
            raise
        finally:
            self._events.append(f"{self._name} after")


@contextlib.asynccontextmanager
async def sums_at(
    network: Network, *, at_server: list[Interceptor], at_client: list[Interceptor], **how: Any
) -> AsyncIterator[tuple[Sums, SumsObject]]:
    implementation = SumsObject()
    async with await liferaft.aserve(
        implementation, Sums, "memory:server", network=network, interceptors=at_server, **how
    ):
        stub = await liferaft.aconnect(
            Sums, "memory:server", network=network, interceptors=at_client, timeout=60
        )
        try:
            yield stub, implementation
        finally:
            await liferaft.aclose(stub)


async def test_a_call_passes_through_all_interceptors_in_order() -> None:
    events: list[str] = []
    outer, inner = Recorder("outer", events), Recorder("inner", events)
    server = Recorder("server", events)
    async with sums_at(MemoryNetwork(), at_server=[server], at_client=[outer, inner]) as (stub, _):
        assert 5 == await stub.add(2, other=3)

    assert [
        "outer before", "inner before", "server before",
        "server after", "inner after", "outer after",
    ] == events  # fmt: skip
    (told,) = outer.seen
    assert ("Sums", "add", (2, 3), False) == (
        told.interface, told.method, told.arguments, told.is_idempotent,
    )  # fmt: skip
    assert ("Sums", (2, 3)) == (server.seen[0].object, server.seen[0].arguments)


async def test_metadata_travels_to_the_server_and_not_back() -> None:
    async def mark(invocation: Invocation, proceed: Proceed) -> Any:
        return await proceed(invocation.replace(metadata={"user": "somebody"}))

    server = Recorder("server", [])
    async with sums_at(MemoryNetwork(), at_server=[server], at_client=[mark]) as (stub, _):
        await stub.add(1)
        await stub.total(stub.upwards(0))
        await stub.tell("x")
        await asyncio.sleep(0.1)

    assert {"somebody"} == {told.metadata["user"] for told in server.seen}
    assert ["add", "tell", "total", "upwards"] == sorted(told.method for told in server.seen)


async def test_an_interceptor_can_change_answer_or_refuse_a_call_and_see_its_error() -> None:
    async def meddle(invocation: Invocation, proceed: Proceed) -> Any:
        match invocation.arguments:
            case (0, _):
                return 42
            case (1, other):
                return await proceed(invocation.replace(arguments=(100, other)))
            case (2, _):
                raise Overloaded("no more", 0.25)
            case _:
                return await proceed(invocation)

    events: list[str] = []
    async with sums_at(
        MemoryNetwork(), at_server=[meddle], at_client=[Recorder("client", events)]
    ) as (stub, sums):
        assert [42, 107] == [await stub.add(0), await stub.add(1, 7)]
        with pytest.raises(Overloaded, match="no more") as refused:
            await stub.add(2)
        with pytest.raises(NotPositive) as raised:
            await stub.add(-3)
        assert (0.25, -3, 2) == (refused.value.retry_after, raised.value.value, sums.added)

    assert "client NotPositive" in events


async def test_a_retransmitted_call_is_intercepted_once() -> None:
    leak = Leak(loss=0.3, duplicate=0.4, delay_max=0.05)
    network = LeakyNetwork(MemoryNetwork(), seed=11, outgoing=leak, incoming=leak)
    server, client = Recorder("server", []), Recorder("client", [])
    async with sums_at(network, at_server=[server], at_client=[client]) as (stub, sums):
        for number in range(40):
            assert number == await stub.add(number)

    assert 40 == sums.added == len(server.seen) == len(client.seen)


async def test_a_call_refused_by_an_interceptor_is_not_executed_despite_duplicates() -> None:
    refusals = 0

    async def refuse_half(invocation: Invocation, proceed: Proceed) -> Any:
        nonlocal refusals
        refusals += 1
        if refusals % 2:
            raise Overloaded("not now")
        return await proceed(invocation)

    leak = Leak(duplicate=0.5, delay_max=0.02)
    network = LeakyNetwork(MemoryNetwork(), seed=4, outgoing=leak, incoming=leak)
    async with sums_at(network, at_server=[refuse_half], at_client=[]) as (stub, sums):
        answers = [
            answer
            for _ in range(40)
            for answer in await asyncio.gather(stub.add(1), return_exceptions=True)
        ]

    served = answers.count(1)
    assert served == sums.added
    assert 0 < served < 40


async def test_interceptors_wrap_a_stream_until_it_ends() -> None:
    events: list[str] = []
    async with sums_at(
        MemoryNetwork(),
        at_server=[Recorder("server", events)],
        at_client=[Recorder("client", events)],
    ) as (stub, _):
        numbers = stub.upwards(0)
        first = await anext(numbers)
        before_the_end = list(events)
        rest = [number async for number in numbers]
        blocking = [number async for number in stub.blocking_upwards(7)]

    assert (0, list(range(1, 1000)), [7, 8, 9]) == (first, rest, blocking)
    assert "client after" not in before_the_end
    assert ["client before", "server before", "server after", "client after"] * 2 == events


async def test_argument_streams_pass_through_interceptors() -> None:
    async with sums_at(
        MemoryNetwork(), at_server=[Recorder("server", [])], at_client=[Recorder("client", [])]
    ) as (stub, _):
        assert 499500 == await stub.total(stub.upwards(0))


@pytest.mark.parametrize("how", ["close", "drop"])
async def test_an_abandoned_stream_ends_on_the_server(how: str) -> None:
    events: list[str] = []
    async with sums_at(
        MemoryNetwork(),
        at_server=[Recorder("server", events)],
        at_client=[Recorder("client", events)],
    ) as (stub, sums):
        numbers = stub.endless()
        await anext(numbers)
        if how == "close":
            await numbers.aclose()  # type: ignore[attr-defined]
        else:
            del numbers
            gc.collect()
        await asyncio.sleep(1)
        assert 1 == sums.closed

    assert ["client before", "server before"] == events[:2]
    assert {"client CancelledError", "client after", "server after"} <= set(events)


async def test_a_stream_error_goes_to_the_reader_and_not_to_the_loop_exception_handler() -> None:
    async def passing(invocation: Invocation, proceed: Proceed) -> Any:
        return await proceed(invocation)

    told: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
    async with sums_at(MemoryNetwork(), at_server=[], at_client=[passing]) as (stub, _):
        with liferaft.deadline(1):
            numbers = stub.endless()
        await asyncio.sleep(2)
        with pytest.raises(DeadlineExceeded):
            [number async for number in numbers]
        del numbers
        gc.collect()

    assert [] == told


async def test_closing_a_stub_ends_a_stream_that_an_interceptor_delays() -> None:
    async def never(_: Invocation, __: Proceed) -> Any:
        await asyncio.get_running_loop().create_future()

    async with sums_at(MemoryNetwork(), at_server=[], at_client=[never]) as (stub, _):
        first = asyncio.ensure_future(anext(stub.upwards(0)))
        given_up = stub.upwards(0)
        await given_up.aclose()  # type: ignore[attr-defined]
        assert [] == [number async for number in given_up]
        await liferaft.aclose(stub)

        with pytest.raises(StubClosed):
            await first


async def test_a_stream_cannot_be_begun_twice() -> None:
    async def twice(invocation: Invocation, proceed: Proceed) -> Any:
        await proceed(invocation)
        return await proceed(invocation)

    async with sums_at(MemoryNetwork(), at_server=[], at_client=[twice]) as (stub, _):
        assert [1, 2] == [await stub.add(1), await stub.add(2)]
        numbers = stub.upwards(0)
        assert list(range(1000)) == [await anext(numbers) for _ in range(1000)]
        with pytest.raises(ConfigurationError, match="cannot be made again"):
            await anext(numbers)


@pytest.mark.parametrize("side", ["client", "server"])
async def test_an_argument_that_is_a_stream_cannot_be_read_twice(side: str) -> None:
    """A second attempt would otherwise compute the sum of an empty stream."""

    async def twice(invocation: Invocation, proceed: Proceed) -> Any:
        result = await proceed(invocation)
        with pytest.raises(ConfigurationError, match="cannot be made again"):
            await proceed(invocation)
        return result

    sides: dict[str, list[Interceptor]] = {"at_server": [], "at_client": [], f"at_{side}": [twice]}
    async with sums_at(MemoryNetwork(), **sides) as (stub, _):
        assert 499500 == await stub.total(stub.upwards(0))


async def test_a_server_sends_a_stream_once() -> None:
    async def twice(invocation: Invocation, proceed: Proceed) -> Any:
        await proceed(invocation)
        with pytest.raises(ConfigurationError, match="cannot be made again"):
            await proceed(invocation)

    async with sums_at(MemoryNetwork(), at_server=[twice], at_client=[]) as (stub, _):
        assert list(range(1000)) == [number async for number in stub.upwards(0)]


async def test_cancelling_a_call_cancels_the_intercepted_method() -> None:
    events: list[str] = []
    async with sums_at(
        MemoryNetwork(), at_server=[Recorder("server", events)], at_client=[Recorder("client", [])]
    ) as (stub, _):
        call = asyncio.ensure_future(stub.hang())
        await asyncio.sleep(0.1)
        call.cancel()
        await asyncio.sleep(0.1)

    assert ["server before", "server CancelledError", "server after"] == events


async def test_a_method_in_a_task_of_an_interceptor_notices_its_cancellation() -> None:
    calls = asyncio.Queue[tuple[Invocation, Proceed]]()

    class Slow:
        async def is_cancelled(self) -> bool:
            await asyncio.sleep(1)
            return liferaft.cancelled()

    async def work() -> Any:
        invocation, proceed = await calls.get()
        return await proceed(invocation)

    async def hand_over(invocation: Invocation, proceed: Proceed) -> Any:
        calls.put_nowait((invocation, proceed))
        await asyncio.wait([worker])
        return worker.result()

    worker = asyncio.create_task(work())  # It is older than the call, and inherits nothing from it.
    network = MemoryNetwork()
    async with (
        await liferaft.aserve(Slow(), "memory:a", network=network, interceptors=[hand_over]),
        liferaft.aconnect(Slow, "memory:a", network=network) as stub,
    ):
        call = asyncio.create_task(stub.is_cancelled())
        await asyncio.sleep(0.1)
        call.cancel()

        assert await worker


async def test_one_deadline_covers_all_attempts() -> None:
    attempts = 0

    async def again_and_again(invocation: Invocation, proceed: Proceed) -> Any:
        nonlocal attempts
        while True:
            attempts += 1
            with contextlib.suppress(Overloaded):
                return await proceed(invocation)
            await asyncio.sleep(0.5)

    async def refuse(invocation: Invocation, proceed: Proceed) -> Any:
        raise Overloaded("never")

    async with sums_at(MemoryNetwork(), at_server=[refuse], at_client=[again_and_again]) as (
        stub,
        _,
    ):
        with pytest.raises(liferaft.DeadlineExceeded), liferaft.deadline(2.2):
            await stub.add(1)

    assert 5 <= attempts <= 6


def test_interceptors_apply_to_blocking_methods_and_stubs() -> None:
    events: list[str] = []

    class Doubles(Protocol):
        def double(self, number: int) -> int: ...
        def count(self, to: int) -> Iterator[int]: ...

    class DoublesObject:
        def double(self, number: int) -> int:
            events.append("method")
            assert not liferaft.cancelled()
            return 2 * number

        def count(self, to: int) -> Iterator[int]:
            yield from range(to)

    at_server, at_client = [Recorder("server", events)], [Recorder("client", events)]
    with liferaft.serve(DoublesObject(), Doubles, "127.0.0.1:0", interceptors=at_server) as server:
        stub = liferaft.connect(Doubles, server.address, interceptors=at_client)
        assert 14 == stub.double(7)
        assert [0, 1, 2] == list(stub.count(3))
        liferaft.close(stub)

    once = ["client before", "server before", "server after", "client after"]
    assert [*once[:2], "method", *once[2:], *once] == events
