"""The clients of the RPC benchmark, one function for each library and mode.

The clients that wait for futures run in a separate thread, as in a program without an event loop.
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Any

import msgspec

from liferaft.api import aclose, aconnect
from tools.bench.load import CLOSED_WARM_UP, Measurement, measure, summary
from tools.bench.rpc_servers import GRPC_METHOD, decode_receipt, encode
from tools.bench.rpc_service import HOST, Order, Orders, Receipt, note_for

AMOUNTS = [1, 2, 3, 4]


class Load(msgspec.Struct, frozen=True):
    """The load: the number of concurrent calls, the duration, and the size of an order."""

    in_flight: int
    seconds: float
    size_bytes: int


Client = Callable[[int, Load], Awaitable[Measurement]]
"""Measures a client; takes the server's port and the load."""


async def liferaft(port: int, load: Load) -> Measurement:
    """Measure liferaft with an async stub."""
    orders = await aconnect(Orders, f"{HOST}:{port}")
    note = note_for(load.size_bytes)
    try:
        return await _awaited(
            "liferaft", load, lambda number: orders.place(number, "somebody", note, AMOUNTS)
        )
    finally:
        await aclose(orders)


async def rpyc(port: int, load: Load) -> Measurement:
    """Measure RPyC with tuples, which it passes by value and the client converts to a dataclass.

    The calls are asynchronous, and share one connection.
    """
    import rpyc as package  # type: ignore[import-untyped] # noqa: PLC0415 - for benchmarks only

    def put_together(receipt: tuple[Any, ...]) -> Receipt:
        number, customer, note, amounts = receipt
        return Receipt(number, customer, note, list(amounts))

    name, note, amounts = "RPyC", note_for(load.size_bytes), (*AMOUNTS,)
    with closing(package.connect(HOST, port)) as connection:
        begin = package.async_(connection.root.place)
        return await _in_flight(
            name,
            load,
            lambda number: begin(number, "somebody", note, amounts),
            lambda begun: put_together(begun.value),
        )


async def grpc(port: int, load: Load) -> Measurement:
    """Measure grpcio with futures."""
    import grpc as package  # type: ignore[import-untyped] # noqa: PLC0415 - as above

    note = note_for(load.size_bytes)
    with package.insecure_channel(f"{HOST}:{port}") as channel:
        place = channel.unary_unary(GRPC_METHOD, encode, decode_receipt)
        return await _in_flight(
            "grpcio",
            load,
            lambda number: place.future(Order(number, "somebody", note, AMOUNTS)),
            lambda begun: begun.result(),
        )


async def grpc_aio(port: int, load: Load) -> Measurement:
    """Measure grpc.aio on asyncio's event loop, because it does not support uvloop."""

    def work() -> Measurement:
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            return runner.run(_grpc_aio(port, load))

    return await asyncio.to_thread(work)


async def _grpc_aio(port: int, load: Load) -> Measurement:
    import grpc as package  # noqa: PLC0415 - as above

    note = note_for(load.size_bytes)
    async with package.aio.insecure_channel(f"{HOST}:{port}") as channel:
        place = channel.unary_unary(GRPC_METHOD, encode, decode_receipt)
        return await _awaited(
            "grpc.aio", load, lambda number: place(Order(number, "somebody", note, AMOUNTS))
        )


def _check(name: str, result: object) -> None:
    """Raise `TypeError` unless the first call of a library returned a receipt."""
    if type(result) is not Receipt:
        raise TypeError(f"{name} returned a {type(result).__name__} instead of a receipt")


async def _awaited(name: str, load: Load, call: Callable[[int], Awaitable[object]]) -> Measurement:
    _check(name, await call(0))
    return await measure(
        name,
        call,
        in_flight=load.in_flight,
        seconds=load.seconds,
        size_bytes=load.size_bytes,
    )


async def _in_flight(
    name: str, load: Load, begin: Callable[[int], Any], end: Callable[[Any], object]
) -> Measurement:
    return await asyncio.to_thread(_measure_in_flight, name, load, begin, end)


def _measure_in_flight(
    name: str, load: Load, begin: Callable[[int], Any], finish: Callable[[Any], object]
) -> Measurement:
    """Keep `load.in_flight` calls in flight, and always wait for the oldest."""
    clock = time.perf_counter
    latencies: list[float] = []
    number = 0
    begun: deque[tuple[float, Any]] = deque()
    _check(name, finish(begin(number)))
    start = clock() + CLOSED_WARM_UP
    stop = start + load.seconds
    while (now := clock()) < stop or begun:
        while now < stop and len(begun) < load.in_flight:
            number += 1
            begun.append((clock(), begin(number)))
        since, oldest = begun.popleft()
        finish(oldest)
        ended = clock()
        if start <= ended <= stop:
            latencies.append(ended - since)
    return summary(name, load.in_flight, load.size_bytes, load.seconds, latencies, errors=0)
