"""Runs one node in this process until it is stopped or fails."""

import asyncio
import random as random_module
import zlib
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager

import msgspec

from liferaft.api import aserve
from liferaft.cluster.config import NodeConfig
from liferaft.cluster.node import ClusterNode
from liferaft.ops.network_control import CONTROL_OBJECT, ConnectionControl, ConnectionController
from liferaft.replicated.node import replicated_node
from liferaft.storage.disk import SystemDisk
from liferaft.transport.base import Network
from liferaft.transport.leaky import Leak, LeakyNetwork
from liferaft.transport.system import SystemNetwork


class NodeOptions(msgspec.Struct, frozen=True):
    """The arguments of `serve_node`.

    `objects` maps names to the objects to serve, in their initial state. `leak` sets the faults for
    outgoing frames, and `seed` makes them reproducible. `control` is the address of the node's
    `ConnectionControl`, or empty for none.
    """

    config: NodeConfig
    objects: dict[str, object]
    leak: Leak = Leak()
    seed: int = 0
    control: str = ""


async def serve_node(
    options: NodeOptions, *, stop: asyncio.Event, on_listening: Callable[[str], None]
) -> None:
    """Run the node until `stop` is set, then stop it cleanly.

    `on_listening` is called with a sentence for the log when the node accepts connections. Raises
    the exceptions of `ClusterNode.start`, and the error with which the node failed.
    """
    config = options.config
    async with _network(options) as network, AsyncExitStack() as stack:
        disk = SystemDisk()
        stack.push_async_callback(disk.close)
        # Do not use the seed here: a restarted node must not use the same session ids again.
        random = random_module.Random()
        node = replicated_node(config, options.objects, network=network, disk=disk, random=random)
        await node.start()
        stack.push_async_callback(node.stop)
        on_listening(
            f"node {config.node_id} of cluster {config.cluster_id} "
            f"listens on {config.address}, data in {config.data}"
        )
        await _wait_stopped_or_failed(node, stop)
        await node.prepare_stop()


async def _wait_stopped_or_failed(node: ClusterNode, stop: asyncio.Event) -> None:
    stopped = asyncio.create_task(stop.wait())
    failed = asyncio.create_task(node.wait_failed())
    try:
        await asyncio.wait((stopped, failed), return_when=asyncio.FIRST_COMPLETED)
        if failed.done():
            raise failed.result()
    finally:
        stopped.cancel()
        failed.cancel()


@asynccontextmanager
async def _network(options: NodeOptions) -> AsyncIterator[Network]:
    """Provide the network of the node, with faults only if they were requested."""
    config = options.config
    network = SystemNetwork(tls=config.tls, is_insecure=config.is_insecure)
    if not options.control and options.leak == Leak():
        yield network
        return
    # Nodes of one cluster share the seed, but each needs different random values.
    seed = zlib.crc32(f"{options.seed} {config.node_id}".encode())
    leaky = LeakyNetwork(network, seed=seed, outgoing=options.leak)
    if not options.control:
        yield leaky
        return
    controller = ConnectionController(leaky)
    async with await aserve(controller, ConnectionControl, options.control, name=CONTROL_OBJECT):
        yield leaky


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a uvloop loop (about three times as fast) if available, otherwise an asyncio loop."""
    try:
        import uvloop  # noqa: PLC0415 - not available on Windows
    except ImportError:
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()
