"""A value because of which the other end would close the connection fails only its own call."""

import contextlib
import decimal
import math
from collections.abc import AsyncIterator, Callable
from typing import Any

import numpy as np
import pytest

import liferaft
from liferaft.rpc.runtime.interception import Invocation, Proceed
from tests.rpc.objects import connection_of

MEGABYTE = 1_000_000


def nested(levels: int) -> Any:
    value: Any = 1
    for _ in range(levels):
        value = [value]
    return value


async def stream_of(*items: Any) -> AsyncIterator[Any]:
    for item in items:
        yield item


class Service:
    async def left(self) -> float | None:
        return liferaft.time_left()

    def one(self) -> int:
        return 1

    async def ignore(self, value: Any) -> None:
        pass

    async def count(self, items: AsyncIterator[Any]) -> int:
        return len([item async for item in items])

    async def large(self, size_bytes: int) -> AsyncIterator[bytes]:
        yield b"small"
        yield bytes(size_bytes)

    async def deep(self, levels: int) -> AsyncIterator[Any]:
        yield bytes(600)
        yield nested(levels)

    async def pull(self, source: Callable[[], AsyncIterator[bytes]]) -> int:
        return len([item async for item in source()])


@contextlib.asynccontextmanager
async def staying_connected(**options: Any) -> AsyncIterator[Any]:
    """Yield a stub, and check that its first connection lasts."""
    limits = liferaft.Limits(frame_bytes_max=2 * MEGABYTE)
    async with await liferaft.aserve(Service(), "127.0.0.1:0", limits=limits) as server:
        stub: Any = await liferaft.aconnect(Service, server.address, **options)
        async with stub:
            first = connection_of(stub).transport
            yield stub
            await stub.ignore(None)
            assert first is connection_of(stub).transport


async def test_a_stream_whose_deadline_has_passed_is_not_sent() -> None:
    async with staying_connected() as stub:
        with liferaft.deadline(-1), pytest.raises(liferaft.DeadlineExceeded, match="before the"):
            await stub.count(stream_of(1))
        with liferaft.deadline(-1), pytest.raises(liferaft.DeadlineExceeded, match="before the"):
            await anext(stub.large(1))


@pytest.mark.parametrize("seconds", [math.nan, "5"])
async def test_a_time_that_is_not_a_number_is_refused(seconds: Any) -> None:
    with pytest.raises(liferaft.ConfigurationError, match="the deadline is"):
        liferaft.deadline(seconds).__enter__()
    with pytest.raises(liferaft.ConfigurationError, match="timeout is"):
        await liferaft.aconnect(Service, "memory:host", timeout=seconds)


@pytest.mark.parametrize(
    "seconds", [math.inf, 1e300, 10**30, 10**400, np.float32(60), decimal.Decimal(60)], ids=type
)
async def test_any_other_number_is_a_valid_time(seconds: Any) -> None:
    async with staying_connected(timeout=seconds) as stub:
        assert 10 < await stub.left() <= 1e7
        with liferaft.deadline(seconds):
            assert 10 < await stub.left() <= 1e7


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ({"name": "x" * 256}, "256 characters; 255 are allowed"),
        ({"name": "x" * 250, "reads": "stale"}, "256 characters; 255 are allowed"),
        ({"token": b"secret"}, "the token has the type bytes"),
        ({"token": None}, "the token has the type NoneType"),
        ({"token": "x" * MEGABYTE}, "the token has 1000000 characters"),
        ({"token": "\udc80"}, "the token is not a plain str"),
    ],
)
async def test_an_option_that_the_handshake_cannot_carry_is_refused(
    option: dict[str, Any], message: str
) -> None:
    with pytest.raises(liferaft.ConfigurationError, match=message):
        await liferaft.aconnect(Service, "127.0.0.1:1", timeout=0.1, **option)


@pytest.mark.parametrize("metadata", [{"attempt": 1}, {"user": None}, {1: "a"}, {"id": b"a"}])
async def test_metadata_must_be_strings(metadata: Any) -> None:
    async def add(call: Invocation, proceed: Proceed) -> object:
        return await proceed(call.replace(metadata=metadata) if call.method == "one" else call)

    async with staying_connected(interceptors=[add]) as stub:
        with pytest.raises(liferaft.InvalidArgument, match="one: the metadata"):
            await stub.one()


async def test_an_item_of_an_argument_must_fit_into_a_frame() -> None:
    async with staying_connected() as stub:
        assert 2 == await stub.count(stream_of(bytes(60_000), bytes(2 * MEGABYTE - 100)))
        with pytest.raises(liferaft.InvalidArgument, match=r"count\(items\).*send smaller items"):
            await stub.count(stream_of(b"small", bytes(2 * MEGABYTE)))


async def test_an_item_of_a_result_must_fit_into_a_frame() -> None:
    async with staying_connected() as stub:
        items = stub.large(2 * MEGABYTE)
        assert b"small" == await anext(items)
        with pytest.raises(liferaft.RemoteError, match="send smaller items"):
            await anext(items)


async def test_an_item_of_a_callback_must_fit_into_a_frame() -> None:
    async with staying_connected() as stub:
        with pytest.raises(liferaft.RemoteError, match="send smaller items"):
            await stub.pull(lambda: stream_of(bytes(2 * MEGABYTE)))


@pytest.mark.slow
@pytest.mark.parametrize("method", ["ignore", "count", "deep"])
async def test_no_depth_passes_the_sender_and_is_refused_by_the_receiver(method: str) -> None:
    async def send(levels: int) -> None:
        if method == "deep":
            assert 2 == len([item async for item in stub.deep(levels)])
        elif method == "count":
            await stub.count(stream_of(bytes(600), nested(levels)))
        else:
            await stub.ignore([bytes(600), nested(levels)])

    async with staying_connected() as stub:
        accepted, refused = 240, 700
        while refused - accepted > 1:
            levels = (accepted + refused) // 2
            try:
                await send(levels)
                accepted = levels
            except (liferaft.InvalidArgument, liferaft.RemoteError):
                refused = levels

    assert 250 <= accepted <= 600
