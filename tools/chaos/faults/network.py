"""Network faults, made by the `LeakySocket`s of the nodes, which can be changed while they run."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from liferaft.errors import OutcomeUnknown
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.transport.leaky import Leak
from liferaft.system.durations import seconds_of
from tools.chaos.faults.context import Fault, FaultContext, Lane

CONTROL_TIMEOUT: Final = 2.0
"""Timeout in seconds for a request to a node; a paused node is asked again."""

TRIES_MAX: Final = 20
"""The maximum number of attempts; together they take much longer than any pause in a round."""

LONGEST: Final = 4.0
"""Maximum duration in seconds of a network fault; several elections fit into it."""


async def _send_to_nodes(
    context: FaultContext, nodes: Iterable[NodeId], order: Callable[[NodeId], Awaitable[None]]
) -> bool:
    """Send a request to these nodes; return whether at least one executed it.

    A node that is down is skipped. It lost its network faults with its process, so there is nothing
    to undo.
    """
    heard = await asyncio.gather(*(_send_to_node(context, node, order) for node in nodes))
    return any(heard)


async def _send_to_node(
    context: FaultContext, node: NodeId, order: Callable[[NodeId], Awaitable[None]]
) -> bool:
    for _ in range(TRIES_MAX):
        if not context.cluster.is_running(node):
            return False
        try:
            with deadline(CONTROL_TIMEOUT):
                await order(node)
        except (ConnectionError, TimeoutError, OutcomeUnknown):
            continue  # another fault has paused, stopped or restarted the node
        return True
    context.add_violation(f"{node} is running, but does not answer network control requests")
    return False


async def _hold_and_heal(context: FaultContext, nodes: Sequence[NodeId], mark: str) -> None:
    with context.marked(mark, *nodes):
        try:
            await context.hold(0.5, LONGEST)
        finally:
            await _send_to_nodes(context, nodes, context.cluster.heal)


async def _isolate(context: FaultContext) -> bool:
    """Isolate a node from all other nodes and all clients."""
    node = await context.pick()
    is_injected = await _send_to_nodes(context, [node], context.cluster.cut)
    if is_injected:
        context.log(f"{node} is isolated from all nodes and clients")
        await _hold_and_heal(context, [node], "cut off")
    return is_injected


async def _one_way(context: FaultContext) -> bool:
    """Block either the incoming or the outgoing messages of a node."""
    node = await context.pick()
    is_deaf = context.random.random() < 0.5

    async def cut(node: NodeId) -> None:
        await context.cluster.cut(node, outgoing=not is_deaf, incoming=is_deaf)

    is_injected = await _send_to_nodes(context, [node], cut)
    if is_injected:
        mark = "cannot receive" if is_deaf else "cannot send"
        context.log(f"{node} {mark}")
        await _hold_and_heal(context, [node], mark)
    return is_injected


async def _cut_pairs(context: FaultContext, unreachable: Mapping[NodeId, Sequence[NodeId]]) -> bool:
    """Cut each node's connections to the nodes listed for it."""

    async def cut(node: NodeId) -> None:
        await context.cluster.cut(node, peers=unreachable[node])

    return await _send_to_nodes(context, unreachable, cut)


async def _split(context: FaultContext) -> bool:
    """Split the nodes into two groups. Clients still reach both."""
    nodes = list(context.cluster.nodes)
    context.random.shuffle(nodes)
    border = context.random.randint(1, len(nodes) - 1)
    left, right = nodes[:border], nodes[border:]
    unreachable = dict.fromkeys(left, right) | dict.fromkeys(right, left)
    is_injected = await _cut_pairs(context, unreachable)
    if is_injected:
        context.log(f"{', '.join(left)} and {', '.join(right)} are partitioned; clients reach both")
        await _hold_and_heal(context, nodes, "parted")
    return is_injected


async def _bridge(context: FaultContext) -> bool:
    """Split the nodes into two groups with one node between them that reaches both."""
    nodes = list(context.cluster.nodes)
    context.random.shuffle(nodes)
    bridge, others = nodes[0], nodes[1:]
    left, right = others[: len(others) // 2], others[len(others) // 2 :]
    unreachable = dict.fromkeys(left, right) | dict.fromkeys(right, left)
    is_injected = await _cut_pairs(context, unreachable)
    if is_injected:
        context.log(f"{', '.join(left)} and {', '.join(right)} reach only {bridge}")
        await _hold_and_heal(context, others, "parted")
    return is_injected


async def _leak(context: FaultContext) -> bool:
    """Drop, delay and duplicate messages from all nodes."""
    random = context.random
    leak = Leak(
        loss=random.uniform(0.05, 0.3),
        delay_max=random.choice((0.0, 0.01, 0.1)),
        duplicate=random.uniform(0.0, 0.2),
        reorder=random.choice((0.0, 0.1)),
    )
    return await _leak_for_a_while(
        context,
        leak,
        f"connections lose {leak.loss:.0%} of the frames, repeat {leak.duplicate:.0%} "
        f"and hold them for up to {seconds_of(leak.delay_max):g} s",
    )


async def _slow_connections(context: FaultContext) -> bool:
    """Limit the bandwidth of all nodes, so that messages wait in queues."""
    leak = Leak(bytes_per_second=context.random.choice((5_000.0, 20_000.0, 100_000.0)))
    return await _leak_for_a_while(
        context, leak, f"connections carry {leak.bytes_per_second:g} bytes a second"
    )


async def _leak_for_a_while(context: FaultContext, leak: Leak, sentence: str) -> bool:
    nodes = context.cluster.nodes
    is_injected = await _send_to_nodes(
        context, nodes, lambda node: context.cluster.set_leak(node, leak)
    )
    if is_injected:
        context.log(sentence)
        try:
            await context.hold(0.5, LONGEST)
        finally:
            await _send_to_nodes(
                context, nodes, lambda node: context.cluster.set_leak(node, Leak())
            )
    return is_injected


async def _reset(context: FaultContext) -> bool:
    """Reset all connections of one or more random nodes, three times."""
    nodes = context.random.sample(
        context.cluster.nodes, context.random.randint(1, len(context.cluster.nodes))
    )
    is_injected = False
    for _ in range(3):
        is_injected |= await _send_to_nodes(context, nodes, context.cluster.reset)
        await context.hold(0.0, 0.5)
    context.log(f"all connections of {', '.join(nodes)} were reset three times")
    return is_injected


async def _flap(context: FaultContext) -> bool:
    """Isolate and reconnect a node repeatedly, to cause new terms and new connections."""
    node = await context.pick()
    is_injected = False
    for _ in range(4):
        is_injected |= await _send_to_nodes(context, [node], context.cluster.cut)
        await context.hold(0.1, 0.5)
        await _send_to_nodes(context, [node], context.cluster.heal)
        await context.hold(0.1, 0.5)
    context.log(f"{node} was cut off and healed four times")
    return is_injected


FAULTS: Final = (
    Fault("isolate", Lane.LINKS, "a node isolated from all nodes and clients", _isolate),
    Fault("one-way", Lane.LINKS, "a node that cannot receive, or cannot send", _one_way),
    Fault("split", Lane.LINKS, "two groups, with clients that reach both", _split),
    Fault("bridge", Lane.LINKS, "two groups connected only through one node", _bridge),
    Fault("flap", Lane.LINKS, "a node isolated and reconnected repeatedly", _flap),
    Fault("leak", Lane.LINKS, "frames of all nodes lost, delayed and duplicated", _leak),
    Fault(
        "slow-connections",
        Lane.LINKS,
        "low bandwidth on all connections",
        _slow_connections,
    ),
    Fault("reset", Lane.LINKS, "a reset of all connections of one or more nodes", _reset),
)
