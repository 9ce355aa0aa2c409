"""While its server is silent, a client asks the other servers, in virtual time."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from random import Random
from typing import Any
from unittest import mock

import pytest

from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.client.inquiry import ANSWER_WITHIN, find_server, find_successor
from liferaft.rpc.protocol.dispatch import Redirected
from liferaft.rpc.protocol.handshake import Handshake
from liferaft.rpc.protocol.liveness import SILENCE_MIN
from liferaft.rpc.protocol.outgoing_connection import OutgoingConnection
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.runtime.stub import borrowing_stub
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.server.server import Server
from liferaft.rpc.transport.address import Address, parse_address
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from liferaft.rpc.wire.buffers import CallFrame
from tests.rpc.objects import Counter, CounterObject, connection_to, serving
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)

A, B, C = (parse_address(f"memory:{name}") for name in "abc")
SESSION = bytes(16)
INTERFACE = Interface.of(Counter)


class Replica(ObjectDispatcher):
    """Serves a durable counter or redirects to another server; records the requests."""

    def __init__(self, elsewhere: Address | str | None = None) -> None:
        super().__init__(CounterObject(), INTERFACE)
        self.elsewhere = elsewhere
        self.asked: list[tuple[bytes, bool]] = []
        self.thinks_for = 0.0

    @property
    def is_durable(self) -> bool:
        return True

    async def admit(
        self, session: bytes, *, is_resumed: bool, send: Callable[[CallFrame], None]
    ) -> None:
        self.asked.append((session, is_resumed))
        await asyncio.sleep(self.thinks_for)
        if self.elsewhere is not None:
            raise Redirected(str(self.elsewhere))
        await super().admit(session, is_resumed=False, send=send)


@contextlib.asynccontextmanager
async def replicas(
    network: MemoryNetwork, elsewhere: dict[Address, Address | str | None]
) -> AsyncIterator[dict[Address, Replica]]:
    """Serve the counter at each address, or let the server there name another one."""
    found: dict[Address, Replica] = {}
    async with contextlib.AsyncExitStack() as stack:
        for address, other in elsewhere.items():
            replica = found[address] = Replica(other)
            server = Server(address, network=network, random=Random(1))
            server.host("Counter", replica)
            await server.start()
            stack.push_async_callback(replica.stop)
            stack.push_async_callback(server.stop)
        yield found


@contextlib.asynccontextmanager
async def client(leaky: LeakyNetwork, addresses: str) -> AsyncIterator[tuple[Any, Any]]:
    connection = connection_to(leaky, Counter, addresses)
    try:
        yield connection, borrowing_stub(connection)
    finally:
        await connection.aclose()


async def ask(network: Any, address: Address, *, name: str = "Counter") -> Address | None:
    outgoing = OutgoingConnection[None](Handshake(INTERFACE, name), new_session_id=lambda: SESSION)
    calls = outgoing.calls
    return await find_server(network, address, calls)


async def test_an_inquiry_returns_the_asked_server_if_it_serves_the_object() -> None:
    network = MemoryNetwork()
    async with replicas(network, {A: None}) as found:
        assert A == await ask(network, A)
        assert [(SESSION, True)] == found[A].asked, "or it would open the session"


async def test_an_inquiry_returns_the_target_of_a_redirect() -> None:
    network = MemoryNetwork()
    async with replicas(network, {A: B}):
        assert B == await ask(network, A)


async def test_an_inquiry_returns_none_for_an_unknown_object_or_an_unreachable_server() -> None:
    network = MemoryNetwork()
    async with replicas(network, {A: None}):
        assert await ask(network, A, name="Nothing") is None
        assert await ask(network, B) is None


async def test_an_inquiry_ends_at_once_after_an_invalid_redirect_or_a_reset() -> None:
    network, loop = MemoryNetwork(), asyncio.get_running_loop()
    await network.listen(B, lambda transport: transport.abort())
    async with replicas(network, {A: "nowhere in particular"}):
        assert await ask(network, A) is None
        assert await ask(network, B) is None
        assert loop.time() < ANSWER_WITHIN


async def test_an_inquiry_closes_its_connection() -> None:
    network = MemoryNetwork()
    async with serving(network, CounterObject(), Counter, address="memory:a") as server:
        await ask(network, A)
        await asyncio.sleep(0.1)

        assert 0 == server.current.connection_count


async def test_an_inquiry_to_a_silent_server_times_out_after_a_second() -> None:
    network = MemoryNetwork()
    leaky = LeakyNetwork(network, seed=1, outgoing=Leak(loss=1.0))
    loop = asyncio.get_running_loop()
    async with replicas(network, {A: None}):
        answer = await ask(leaky, A)

        assert answer is None
        assert ANSWER_WITHIN == pytest.approx(loop.time(), abs=0.01)


async def test_an_inquiry_is_repeated_when_frames_are_lost() -> None:
    network = MemoryNetwork()
    leaky = LeakyNetwork(network, seed=1, outgoing=Leak(loss=0.4))
    async with replicas(network, {A: None}):
        answers = [await ask(leaky, A) for _ in range(20)]

        assert answers.count(A) > 10


async def test_the_client_leaves_a_silent_server_when_another_serves_its_object() -> None:
    network = MemoryNetwork()
    leaky = LeakyNetwork(network, seed=1)
    loop = asyncio.get_running_loop()
    async with (
        replicas(network, {A: None, B: C, C: None}),
        client(leaky, "memory:a,memory:b,memory:c") as (connection, counter),
    ):
        await counter.increment()
        leaky.cut(A)
        cut_at = loop.time()
        await counter.increment()

        assert SILENCE_MIN < loop.time() - cut_at < 0.5
        assert C == connection._book.current


async def test_the_client_stays_with_a_silent_server_while_no_other_serves_its_object() -> None:
    """The server may be overloaded, and clients that reconnect would add to its load."""
    network = MemoryNetwork()
    leaky = LeakyNetwork(network, seed=1)
    async with (
        replicas(network, {A: None, B: A, C: A}) as found,
        client(leaky, "memory:a,memory:b,memory:c") as (_, counter),
    ):
        await counter.increment()
        leaky.cut(A)
        call = asyncio.ensure_future(counter.increment())
        await asyncio.sleep(2.0)
        leaky.heal(A)
        await call

        assert 1 == len(found[A].asked)
        assert found[B].asked
        assert found[C].asked


async def test_the_client_ignores_the_inquiry_if_its_server_responds_again() -> None:
    """If it does not serve the object any more, the server itself redirects the client."""
    network = MemoryNetwork()
    leaky = LeakyNetwork(network, seed=1)
    async with (
        replicas(network, {A: None, B: C, C: None}) as found,
        client(leaky, "memory:a,memory:b") as (connection, counter),
    ):
        await counter.increment()
        found[B].thinks_for = ANSWER_WITHIN / 2
        leaky.cut(A)
        call = asyncio.ensure_future(counter.increment())
        await asyncio.sleep(0.7)
        leaky.heal(A)
        await call
        await asyncio.sleep(5)

        assert found[B].asked
        assert A == connection._book.current
        assert 1 == len(found[A].asked)


@pytest.mark.slow
async def test_many_calls_cause_no_more_inquiries_than_one() -> None:
    network = MemoryNetwork()
    leaky = LeakyNetwork(network, seed=1)
    async with (
        replicas(network, {A: None, B: A}) as found,
        client(leaky, "memory:a,memory:b") as (_, counter),
    ):
        await counter.increment()
        leaky.cut(A)
        calls = []
        for _ in range(100):
            calls.append(asyncio.ensure_future(counter.increment()))
            await asyncio.sleep(0.02)
        leaky.heal(A)
        await asyncio.gather(*calls)

        assert 1 <= len(found[B].asked) <= 4


@pytest.mark.parametrize("has_just_pinged", [False, True])
async def test_a_server_that_answers_gets_only_one_ping(*, has_just_pinged: bool) -> None:
    outgoing = OutgoingConnection[None](
        Handshake(INTERFACE, "Counter"), new_session_id=lambda: SESSION
    )
    calls = outgoing.calls
    loop, book = asyncio.get_running_loop(), mock.Mock(others=[B])
    sent: list[bytes] = []
    await asyncio.sleep(1)
    if has_just_pinged:
        calls.liveness.ping(loop.time(), is_busy=True)
    loop.call_later(0.05, calls.liveness.bytes_received, loop.time() + 0.05)

    assert await find_successor(MemoryNetwork(), book, calls, sent.append) is None
    assert (0 if has_just_pinged else 1) == len(sent)


async def test_no_inquiry_is_made_while_the_server_responds() -> None:
    """A long call is not silence: the server reports that it is still working."""
    network = MemoryNetwork()
    async with (
        replicas(network, {A: None, B: A}) as found,
        client(LeakyNetwork(network, seed=1), "memory:a,memory:b") as (_, counter),
    ):
        call = asyncio.ensure_future(counter.hang())
        await asyncio.sleep(10)
        call.cancel()

        assert not found[B].asked


async def test_a_server_with_high_latency_gets_more_time_to_respond() -> None:
    network = MemoryNetwork()
    far = LeakyNetwork(network, seed=1, outgoing=Leak(delay_min=0.35, delay_max=0.35))
    async with (
        replicas(network, {A: None, B: A}) as found,
        client(far, "memory:a,memory:b") as (_, counter),
    ):
        for _ in range(5):
            await counter.increment()
        call = asyncio.ensure_future(counter.hang())
        await asyncio.sleep(10)
        call.cancel()

        assert not found[B].asked


async def test_no_inquiry_is_made_while_the_server_answers_other_calls() -> None:
    network = MemoryNetwork()
    async with (
        replicas(network, {A: None, B: A}),
        client(LeakyNetwork(network, seed=1), "memory:a,memory:b") as (connection, counter),
    ):
        call = asyncio.ensure_future(counter.hang())
        for _ in range(100):
            await counter.increment()
            await asyncio.sleep(0.02)
            assert connection._inquiry is None
        call.cancel()


async def test_an_idle_connection_makes_no_inquiry() -> None:
    network = MemoryNetwork()
    leaky = LeakyNetwork(network, seed=1)
    async with (
        replicas(network, {A: None, B: A}) as found,
        client(leaky, "memory:a,memory:b") as (_, counter),
    ):
        await counter.increment()
        leaky.cut(A)
        await asyncio.sleep(10)

        assert not found[B].asked


async def test_no_inquiry_is_made_if_the_session_is_not_replicated() -> None:
    """Another server could run the call again, so the client waits until the connection ends."""
    network = MemoryNetwork()
    leaky = LeakyNetwork(network, seed=1)
    async with (
        serving(network, CounterObject(), Counter, address="memory:a"),
        replicas(network, {B: None}) as found,
        client(leaky, "memory:a,memory:b") as (_, counter),
    ):
        await counter.increment()
        leaky.cut(A)
        call = asyncio.ensure_future(counter.increment())
        await asyncio.sleep(2)
        call.cancel()

        assert not found[B].asked


async def test_closing_the_connection_cancels_the_inquiry() -> None:
    network = MemoryNetwork()
    leaky = LeakyNetwork(network, seed=1)
    async with replicas(network, {A: None, B: A}):
        connection: ClientConnection = connection_to(leaky, Counter, "memory:a,memory:b")
        counter: Any = borrowing_stub(connection)
        await counter.increment()
        leaky.cut_all()
        call = asyncio.ensure_future(counter.increment())
        await asyncio.sleep(0.5)
        names = {task.get_name() for task in asyncio.all_tasks()}
        await connection.aclose()
        await asyncio.gather(call, return_exceptions=True)

        assert "liferaft inquiry" in names
        assert "liferaft inquiry" not in {task.get_name() for task in asyncio.all_tasks()}
