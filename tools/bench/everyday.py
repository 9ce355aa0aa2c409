"""Measures everyday operations: reading a range, an upload, a put beside watchers, and a command.

Each figure is the time of one operation in milliseconds. `topics` describes the conditions.
"""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import repeat
from typing import Final, TypeVar

import liferaft
from liferaft.client.settings import environment_without_settings
from liferaft.recipes import AsyncStore, Store
from liferaft_etcd.messages import pb
from tools.bench.blocking import available, calls_per_second, client, server
from tools.bench.builds import WORKING_TREE
from tools.bench.rpc import are_installed
from tools.bench.rpc_servers import GRPC_UPLOAD
from tools.bench.rpc_service import HOST, Sink
from tools.bench.samples import Options, Sample
from tools.bench.stores import base, etcd
from tools.bench.stores.liferaft import Liferaft

RANGE_KEYS: Final = 2_000
UPLOAD_ITEMS: Final = 1_000
WATCHERS: Final = 1_000
VALUE_BYTES: Final = 100

RANGE: Final = f"Reading {RANGE_KEYS:,} keys"
UPLOAD: Final = f"Uploading {UPLOAD_ITEMS:,} small items"
PUT: Final = f"A put that none of {WATCHERS:,} watchers follows"
STATUS: Final = "CPU time of the status command"

UNWATCHED: Final = "Without watchers"

Client = TypeVar("Client")


async def everyday(options: Options) -> AsyncIterator[Sample]:
    """Measure each operation in turns with its peer, if that is installed."""
    async with AsyncExitStack() as stack:
        ours = await stack.enter_async_context(Liferaft(WORKING_TREE, has_all_recipes=True))
        address = await _fill(ours)
        store = await _enter(stack, Store(address))
        reads = {"liferaft": lambda: len(dict(store.items(b"k")))}
        commands = {"liferaft": [sys.executable, "-m", "liferaft", "status", "--address", address]}
        if "etcd" not in options.without and etcd.is_installed(needs_h2load=False):
            peer = await _fill(await stack.enter_async_context(etcd.Etcd()))
            if are_installed(["grpc"]):
                reads["etcd"] = _etcd_read(stack, peer)
            if shutil.which("etcdctl"):
                commands["etcd"] = [
                    "etcdctl",
                    "--endpoints",
                    peer,
                    "endpoint",
                    "status",
                    "--cluster",
                ]
        uploads = {
            each: await _upload(stack, each) for each in available(["liferaft", "gRPC"], options)
        }
        rows: dict[str, Mapping[str, Callable[[float], float]]] = {
            RANGE: {name: partial(_time, read, RANGE_KEYS) for name, read in reads.items()},
            UPLOAD: {name: partial(_time, call, UPLOAD_ITEMS) for name, call in uploads.items()},
            STATUS: {name: partial(_cpu_time, command) for name, command in commands.items()},
        }
        for case, measures in rows.items():
            for system in options.interleaved(list(measures)):
                milliseconds = await asyncio.to_thread(measures[system], options.seconds)
                yield Sample(case, system, {"time": milliseconds})
        put = partial(store.put, b"other", bytes(VALUE_BYTES))
        for system in options.interleaved(["liferaft", UNWATCHED]):
            async with _watchers(address, 0 if system == UNWATCHED else WATCHERS):
                rate = await asyncio.to_thread(calls_per_second, put, options.seconds)
            yield Sample(PUT, system, {"time": 1000 / rate})


async def _enter(stack: AsyncExitStack, blocking: AbstractContextManager[Client]) -> Client:
    """Open and later close a blocking client in a thread, because both would stop the loop."""
    opened = await asyncio.to_thread(blocking.__enter__)
    stack.push_async_callback(asyncio.to_thread, blocking.__exit__, None, None, None)
    return opened


async def _fill(cluster: base.Store) -> str:
    """Write the keys of the range, and return the leader's address."""
    await cluster.run(base.Load(32, VALUE_BYTES, calls=RANGE_KEYS), await cluster.leader())
    return cluster.address_of(await cluster.leader())


def _etcd_read(stack: AsyncExitStack, address: str) -> Callable[[], int]:
    import grpc  # type: ignore[import-untyped] # noqa: PLC0415 - installed for benchmarks only

    channel = stack.enter_context(grpc.insecure_channel(address))
    read = channel.unary_unary(etcd.RANGE, response_deserializer=pb.RangeResponse.FromString)
    request = pb.RangeRequest(key=b"k", range_end=b"l").SerializeToString()
    return lambda: len({each.key: each.value for each in read(request).kvs})


async def _upload(stack: AsyncExitStack, system: str) -> Callable[[], int]:
    """Start a server, and return a call whose result is the number of items that it received."""
    port = await stack.enter_async_context(server(system, Sink))
    if system == "liferaft":
        send = (await _enter(stack, client(system, Sink, port))).upload
    else:
        import grpc  # noqa: PLC0415 - as above

        channel = stack.enter_context(grpc.insecure_channel(f"{HOST}:{port}"))
        send = channel.stream_unary(GRPC_UPLOAD, response_deserializer=int)
    return lambda: send(repeat(bytes(VALUE_BYTES), UPLOAD_ITEMS))


def _time(call: Callable[[], int], items: int, seconds: float) -> float:
    """Return the mean time of a call. Raises `ValueError` unless it transfers all `items`."""
    # This call also warms up the connection.
    if (found := call()) != items:
        raise ValueError(f"the call transferred {found:,} items instead of {items:,}")
    return 1000 / calls_per_second(call, seconds)


def _cpu_time(command: list[str], seconds: float) -> float:
    """Repeat a command for about `seconds`, and return its mean CPU time."""
    environment = environment_without_settings()
    before, runs = os.times(), 0
    while not runs or os.times().elapsed < before.elapsed + seconds:
        subprocess.run(command, stdout=subprocess.DEVNULL, env=environment, check=True)  # noqa: S603
        runs += 1
    after = os.times()
    user = after.children_user - before.children_user
    return 1000 * (user + after.children_system - before.children_system) / runs


@asynccontextmanager
async def _watchers(address: str, count: int) -> AsyncIterator[None]:
    """Make exactly `count` watchers wait at the leader, each for its own prefix."""
    async with AsyncStore(address) as store, asyncio.TaskGroup() as group:

        async def watch(prefix: str) -> None:
            await anext(store.watch(prefix))

        tasks = [group.create_task(watch(f"tenant/{number}/")) for number in range(count)]
        async with asyncio.timeout(base.WAIT_MAX):
            while (await liferaft.astatus(address)).waiting_queries != count:  # noqa: ASYNC110 - another process
                await asyncio.sleep(base.IDLE_INTERVAL)
        yield
        for task in tasks:
            task.cancel()
