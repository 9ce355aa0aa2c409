"""The interceptors of liferaft around real calls."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from random import Random
from typing import Any, Protocol
from unittest.mock import AsyncMock

import pytest
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from prometheus_client import CollectorRegistry

import liferaft
from liferaft.errors import (
    ConfigurationError,
    DeadlineExceeded,
    OutcomeUnknown,
    Overloaded,
    RemoteError,
)
from liferaft.interceptors import log_calls, measure, trace
from liferaft.interceptors.rate_limits import rate_limit
from liferaft.interceptors.retries import retry
from liferaft.rpc.runtime.interception import Interceptor, Invocation, Proceed
from liferaft.rpc.server.callee_stub import CalleeStub
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from tests.support.outcomes import raises_lost_result
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)


class Work(Protocol):
    async def do(self, word: str) -> int: ...
    async def hang(self) -> None: ...
    @liferaft.idempotent
    async def look(self) -> int: ...
    @liferaft.idempotent
    async def total(self, numbers: AsyncIterator[int]) -> int: ...


class WorkObject:
    def __init__(self) -> None:
        self.done = 0
        self.refusals = 0
        self.hanging = asyncio.Event()

    async def do(self, word: str) -> int:
        if word == "wrong":
            raise ValueError("no")
        self.done += 1
        return self.done

    async def hang(self) -> None:
        self.hanging.set()
        await asyncio.get_running_loop().create_future()

    async def look(self) -> int:
        return self.done

    async def total(self, numbers: AsyncIterator[int]) -> int:
        return sum([number async for number in numbers])


@contextlib.asynccontextmanager
async def working(
    *, at_server: Sequence[Interceptor] = (), at_client: Sequence[Interceptor] = ()
) -> AsyncIterator[tuple[Work, WorkObject, CalleeStub]]:
    network, work = MemoryNetwork(), WorkObject()
    server = await liferaft.aserve(
        work, Work, "memory:host", network=network, interceptors=at_server
    )
    stub = await liferaft.aconnect(Work, "memory:host", network=network, interceptors=at_client)
    try:
        yield stub, work, server
    finally:
        await liferaft.aclose(stub)
        await server.astop()


async def test_each_call_is_logged_with_attributes(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with working(at_server=[log_calls()]) as (stub, _, _):
        await stub.do("hunter2")
        with pytest.raises(RemoteError):
            await stub.do("wrong")

    records = [record for record in caplog.records if record.name == "liferaft.calls"]
    assert [("do", "ok", "INFO"), ("do", "ValueError", "WARNING")] == [
        (record.rpc_method, record.rpc_outcome, record.levelname)  # type: ignore[attr-defined]
        for record in records
    ]
    assert all(record.rpc_seconds >= 0 for record in records)  # type: ignore[attr-defined]
    assert "hunter2" not in caplog.text


async def test_a_cancelled_call_is_logged_as_such(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    logger = logging.getLogger("tests.calls")
    async with working(at_client=[log_calls(logger)]) as (stub, work, _):
        call = asyncio.ensure_future(stub.hang())
        await work.hanging.wait()
        call.cancel()
        await asyncio.wait([call])

    assert "Work.hang: cancelled" in caplog.text


async def test_calls_are_counted_and_timed() -> None:
    registry = CollectorRegistry()
    async with working(
        at_server=[measure("server", registry=registry)],
        at_client=[measure("client", registry=registry)],
    ) as (stub, work, _):
        for _ in range(3):
            await stub.do("x")
        with pytest.raises(RemoteError):
            await stub.do("wrong")
        hanging = asyncio.ensure_future(stub.hang())
        await work.hanging.wait()
        labels = {"interface": "Work", "method": "hang"}
        assert 1 == registry.get_sample_value("liferaft_server_calls_in_progress", labels)
        hanging.cancel()
        await asyncio.sleep(0.1)
        assert 0 == registry.get_sample_value("liferaft_server_calls_in_progress", labels)

    for side in ("server", "client"):
        for outcome, count in (("ok", 3), ("ValueError", 1)):
            labels = {"interface": "Work", "method": "do", "outcome": outcome}
            assert count == registry.get_sample_value(f"liferaft_{side}_calls_total", labels)
        labels = {"interface": "Work", "method": "do"}
        assert 4 == registry.get_sample_value(f"liferaft_{side}_call_seconds_count", labels)


async def test_the_spans_of_client_and_server_belong_to_one_trace() -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    async with working(
        at_server=[trace("server", provider=provider)],
        at_client=[trace("client", provider=provider)],
    ) as (stub, _, _):
        await stub.do("hunter2")
        with pytest.raises(RemoteError):
            await stub.do("wrong")

    server, client, failed_host, failed_caller = exporter.get_finished_spans()
    assert ["SERVER", "CLIENT"] == [server.kind.name, client.kind.name]
    assert "Work/do" == server.name == client.name
    assert context_of(server).trace_id == context_of(client).trace_id
    assert server.parent is not None
    assert server.parent.span_id == context_of(client).span_id
    assert "hunter2" not in str([span.to_json() for span in exporter.get_finished_spans()])
    for span in (failed_host, failed_caller):
        assert span.attributes is not None
        assert ("ERROR", "ValueError") == (
            span.status.status_code.name,
            span.attributes["error.type"],
        )


@pytest.mark.parametrize(
    ("side", "peer", "expected"),
    [
        ("server", "[::1]:5", {"network.peer.address": "::1", "network.peer.port": 5}),
        ("server", "unix:/run/a#1", {"network.peer.address": "/run/a#1"}),
        ("client", "shop:5", {"server.address": "shop", "server.port": 5}),
        ("client", "a:5,b:6", {"server.address": "a:5,b:6"}),
    ],
)
async def test_the_attributes_of_a_span_follow_the_conventions(
    side: Any, peer: str, expected: dict[str, object]
) -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    call = Invocation("Work", "work", "do", (), {}, peer, is_idempotent=False, is_oneway=False)

    await trace(side, provider=provider)(call, AsyncMock())

    (span,) = exporter.get_finished_spans()
    assert {"rpc.system.name": "liferaft", "rpc.method": "Work/do", **expected} == span.attributes


def context_of(span: ReadableSpan):  # type: ignore[no-untyped-def]
    return span.get_span_context()


async def test_traces_are_complete_over_a_leaky_socket() -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    leak = Leak(loss=0.3, duplicate=0.3, delay_max=0.02)
    network = LeakyNetwork(MemoryNetwork(), seed=5, outgoing=leak, incoming=leak)
    async with await liferaft.aserve(
        WorkObject(),
        Work,
        "memory:host",
        network=network,
        interceptors=[trace("server", provider=provider)],
    ):
        stub = await liferaft.aconnect(
            Work,
            "memory:host",
            network=network,
            timeout=60,
            interceptors=[trace("client", provider=provider)],
        )
        for _ in range(20):
            await stub.do("x")
        await liferaft.aclose(stub)

    spans = exporter.get_finished_spans()
    assert 40 == len(spans)
    assert 20 == len({context_of(span).trace_id for span in spans})


async def test_calls_above_the_rate_are_refused_with_retry_after() -> None:
    async with working(at_server=[rate_limit(10, burst=3)]) as (stub, work, _):
        assert [1, 2, 3] == [await stub.do("x") for _ in range(3)]
        with pytest.raises(Overloaded, match="the limit is 10 calls per second") as refused:
            await stub.do("x")
        assert 3 == work.done
        assert refused.value.retry_after == pytest.approx(0.1)
        await asyncio.sleep(0.1)
        assert 4 == await stub.do("x")


async def test_each_key_has_a_separate_limit() -> None:
    limit = rate_limit(1, key=lambda call: call.method)
    async with working(at_server=[limit]) as (stub, _, _):
        await stub.do("x")
        await stub.look()
        with pytest.raises(Overloaded):
            await stub.look()


async def test_a_refused_call_is_repeated_after_the_requested_pause() -> None:
    async with working(at_server=[rate_limit(1)], at_client=[retry(5, random=Random(1))]) as (
        stub,
        work,
        _,
    ):
        loop = asyncio.get_running_loop()
        began_at = loop.time()

        assert [1, 2, 3] == [await stub.do("x") for _ in range(3)]
        assert 2.0 <= loop.time() - began_at < 3.0
        assert 3 == work.done


async def test_clients_with_the_same_retry_after_wait_for_different_times() -> None:
    async def waited(seed: int) -> float:
        async with working(
            at_server=[rate_limit(1)], at_client=[retry(2, random=Random(seed))]
        ) as (
            stub,
            _,
            _,
        ):
            await stub.do("x")
            began_at = asyncio.get_running_loop().time()
            await stub.do("x")
            return asyncio.get_running_loop().time() - began_at

    first, second, third = sorted([await waited(seed) for seed in range(3)])
    assert 1.0 <= first < second - 0.01 < third - 0.02
    assert third < 1.6


async def test_no_attempt_is_made_past_the_deadline() -> None:
    async with working(at_server=[rate_limit(0.01)], at_client=[retry(5, random=Random(1))]) as (
        stub,
        _,
        _,
    ):
        await stub.do("x")
        loop = asyncio.get_running_loop()
        began_at = loop.time()
        with pytest.raises(Overloaded), liferaft.deadline(5):
            await stub.do("x")
        assert loop.time() == began_at


async def test_the_number_of_attempts_is_limited() -> None:
    attempts = 0

    async def refuse(invocation: Invocation, proceed: Proceed) -> int:
        nonlocal attempts
        attempts += 1
        raise Overloaded("never")

    async with working(at_server=[refuse], at_client=[retry(4, random=Random(1))]) as (stub, _, _):
        with pytest.raises(Overloaded):
            await stub.do("x")
    assert 4 == attempts


@pytest.mark.parametrize(
    ("refusal", "expected"),
    [(liferaft.PermissionDenied, 1), (liferaft.ReadOnly, 1), (liferaft.NoLeader, 3)],
)
async def test_a_permanent_refusal_is_not_repeated(refusal: type[Exception], expected: int) -> None:
    attempts: list[object] = []

    async def refuse(call: object, _proceed: object) -> None:
        attempts.append(call)
        raise refusal("no")

    async with working(at_server=[refuse], at_client=[retry(3)]) as (stub, _, _):
        with pytest.raises(refusal):
            await stub.do("x")

    assert expected == len(attempts)


async def test_a_call_that_may_have_been_executed_is_not_repeated() -> None:
    async with working(at_client=[retry(3, random=Random(1))]) as (stub, work, server):
        call = asyncio.ensure_future(stub.hang())
        await work.hanging.wait()
        await server.astop()
        await server.astart()

        with raises_lost_result():
            await call


async def test_an_unknown_outcome_is_raised_even_if_the_last_attempt_was_refused() -> None:
    outcomes = [OutcomeUnknown("the host restarted"), Overloaded("come later")]

    async def fail(invocation: Invocation, proceed: Proceed) -> int:
        raise outcomes.pop(0)

    async with working(at_client=[retry(2, random=Random(1)), fail]) as (stub, _, _):
        with raises_lost_result(match="restarted") as raised:
            await stub.look()
    assert isinstance(raised.value.__cause__, Overloaded)


async def test_a_late_command_is_not_repeated_even_if_it_is_idempotent() -> None:
    attempts = []

    async def time_out(invocation: Invocation, proceed: Proceed) -> int:
        attempts.append(invocation)
        raise liferaft.CommandTimedOut("late")

    async with working(at_client=[retry(3), time_out]) as (stub, _, _):
        with pytest.raises(liferaft.CommandTimedOut):
            await stub.look()
    assert 1 == len(attempts)


async def test_a_call_with_streams_is_not_repeated() -> None:
    attempts = 0

    async def refuse_once(invocation: Invocation, proceed: Proceed) -> object:
        nonlocal attempts
        attempts += 1
        if attempts == 1:
            raise Overloaded("not now")
        return await proceed(invocation)

    async def numbers() -> AsyncIterator[int]:
        for number in range(10):
            yield number

    async with working(at_server=[refuse_once], at_client=[retry(3)]) as (stub, _, _):
        with pytest.raises(Overloaded):
            await stub.total(numbers())
        assert 45 == await stub.total(numbers())


async def test_a_call_is_not_repeated_after_its_deadline() -> None:
    async with working(at_client=[retry(3, random=Random(1))]) as (stub, _, _):
        with pytest.raises(DeadlineExceeded), liferaft.deadline(1):
            await stub.hang()


@pytest.mark.parametrize("make", [lambda: rate_limit(0), lambda: retry(0)])
def test_invalid_settings_are_refused(make: Callable[[], Interceptor]) -> None:
    with pytest.raises(ConfigurationError):
        make()
