"""Calls etcd as a Python program does: with `grpc.aio` and protobuf messages.

The package aetcd is a thin layer on the same two libraries, but cannot use TLS.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from liferaft.rpc.transport.tls import Tls
from liferaft_etcd.messages import pb
from tools.bench.load import Calls
from tools.bench.stores.base import Load, run_on_connections

Method = Callable[[Any], Awaitable[Any]]


async def run_load(address: str, load: Load, tls: Tls | None) -> Calls:
    """Run a load of puts, or of linearizable reads."""
    return await _on_plain_loop(_run_load(address, load, tls))


async def _run_load(address: str, load: Load, tls: Tls | None) -> Calls:
    name, result = ("Range", pb.RangeResponse) if load.is_read else ("Put", pb.PutResponse)

    def send(method: Method, key: bytes, value: bytes) -> Awaitable[Any]:
        request = pb.RangeRequest(key=key) if load.is_read else pb.PutRequest(key=key, value=value)
        return method(request)

    async with AsyncExitStack() as stack:
        channels = [await _open_channel(stack, address, tls) for _ in range(load.connections)]
        methods = [_method_of(each, f"/etcdserverpb.KV/{name}", result) for each in channels]
        return await run_on_connections(load, methods, send)


async def _on_plain_loop(work: Coroutine[Any, Any, Calls]) -> Calls:
    """Run a coroutine on asyncio's own event loop, because `grpc.aio` does not support uvloop."""

    def run() -> Calls:
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            return runner.run(work)

    return await asyncio.to_thread(run)


async def _open_channel(stack: AsyncExitStack, address: str, tls: Tls | None) -> Any:
    """Return a connected channel that `stack` closes."""
    import grpc  # type: ignore[import-untyped] # noqa: PLC0415 - installed for benchmarks only

    options = [("grpc.use_local_subchannel_pool", 1)]  # or all channels share one connection
    if tls is None:
        channel = grpc.aio.insecure_channel(address, options)
    else:
        files = map(Path.read_bytes, map(Path, (tls.authority, tls.key, tls.certificate)))
        channel = grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(*files), options)
    await stack.enter_async_context(channel)
    await channel.channel_ready()
    return channel


def _method_of(channel: Any, path: str, result: Any) -> Method:
    """Return a function that sends a request, and returns a message of the type `result`."""
    method: Method = channel.unary_unary(path, lambda r: r.SerializeToString(), result.FromString)
    return method
