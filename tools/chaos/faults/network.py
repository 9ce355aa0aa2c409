"""Network faults, made by the `LeakySocket`s of the nodes, which can be changed while they run."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from liferaft.errors import OutcomeUnknown
from liferaft.raft.types import NodeId
from liferaft.rpc.protocol.deadline import deadline
from liferaft.transport.leaky import Leak
from tools.chaos.faults.context import Fault, Lane, Stage

CONTROL_TIMEOUT: Final = 2.0
"""Timeout in seconds for a request to a node; a paused node is asked again."""

TRIES_MAX: Final = 20
"""This many timeouts take much longer than any pause in a round."""

LONGEST: Final = 4.0
"""Maximum duration in seconds of a network fault; several elections fit into it."""


async def _told(
    stage: Stage, nodes: Iterable[NodeId], order: Callable[[NodeId], Awaitable[None]]
) -> bool:
    """Send a request to these nodes; return whether at least one executed it.

    A node that is down is skipped. It lost its network faults with its process, so there is nothing
    to undo.
    """
    heard = await asyncio.gather(*(_tell_one(stage, node, order) for node in nodes))
    return any(heard)


async def _tell_one(stage: Stage, node: NodeId, order: Callable[[NodeId], Awaitable[None]]) -> bool:
    for _ in range(TRIES_MAX):
        if not stage.cluster.is_running(node):
            return False
        try:
            with deadline(CONTROL_TIMEOUT):
                await order(node)
        except (ConnectionError, TimeoutError, OutcomeUnknown):
            continue  # another fault has paused, stopped or restarted the node
        return True
    stage.complain(f"{node} runs, and does not do what its connections' control is told")
    return False


async def _hold_and_heal(stage: Stage, nodes: Sequence[NodeId], mark: str) -> None:
    with stage.marked(mark, *nodes):
        try:
            await stage.hold(0.5, LONGEST)
        finally:
            await _told(stage, nodes, stage.cluster.heal)


async def _isolate(stage: Stage) -> bool:
    """Isolate a node from all other nodes and all clients."""
    node = await stage.pick()
    is_made = await _told(stage, [node], stage.cluster.cut)
    if is_made:
        stage.tell(f"{node} is cut off from everybody")
        await _hold_and_heal(stage, [node], "cut off")
    return is_made


async def _one_way(stage: Stage) -> bool:
    """Block either the incoming or the outgoing messages of a node."""
    node = await stage.pick()
    is_deaf = stage.random.random() < 0.5

    async def cut(node: NodeId) -> None:
        await stage.cluster.cut(node, outgoing=not is_deaf, incoming=is_deaf)

    is_made = await _told(stage, [node], cut)
    if is_made:
        mark = "hears nothing" if is_deaf else "is not heard"
        stage.tell(f"{node} {mark}")
        await _hold_and_heal(stage, [node], mark)
    return is_made


async def _cut_pairs(stage: Stage, strangers: Mapping[NodeId, Sequence[NodeId]]) -> bool:
    """Cut each node's connections to the nodes listed for it."""

    async def cut(node: NodeId) -> None:
        await stage.cluster.cut(node, peers=strangers[node])

    return await _told(stage, strangers, cut)


async def _split(stage: Stage) -> bool:
    """Split the nodes into two groups. Clients still reach both."""
    nodes = list(stage.cluster.nodes)
    stage.random.shuffle(nodes)
    border = stage.random.randint(1, len(nodes) - 1)
    left, right = nodes[:border], nodes[border:]
    strangers = dict.fromkeys(left, right) | dict.fromkeys(right, left)
    is_made = await _cut_pairs(stage, strangers)
    if is_made:
        stage.tell(f"{', '.join(left)} and {', '.join(right)} are parted; clients reach both")
        await _hold_and_heal(stage, nodes, "parted")
    return is_made


async def _bridge(stage: Stage) -> bool:
    """Split the nodes into two groups with one node between them that reaches both."""
    nodes = list(stage.cluster.nodes)
    stage.random.shuffle(nodes)
    bridge, others = nodes[0], nodes[1:]
    left, right = others[: len(others) // 2], others[len(others) // 2 :]
    strangers = dict.fromkeys(left, right) | dict.fromkeys(right, left)
    is_made = await _cut_pairs(stage, strangers)
    if is_made:
        stage.tell(f"{', '.join(left)} and {', '.join(right)} hear only {bridge}")
        await _hold_and_heal(stage, others, "parted")
    return is_made


async def _leak(stage: Stage) -> bool:
    """Drop, delay and duplicate messages from all nodes."""
    random = stage.random
    leak = Leak(
        loss=random.uniform(0.05, 0.3),
        delay_max=random.choice((0.0, 0.01, 0.1)),
        duplicate=random.uniform(0.0, 0.2),
        reorder=random.choice((0.0, 0.1)),
    )
    return await _leak_for_a_while(
        stage,
        leak,
        f"connections lose {leak.loss:.0%} of the frames, repeat {leak.duplicate:.0%} "
        f"and hold them for up to {leak.delay_max:g} s",
    )


async def _slow_connections(stage: Stage) -> bool:
    """Limit the bandwidth of all nodes, so that messages wait in queues."""
    leak = Leak(bytes_per_second=stage.random.choice((5_000.0, 20_000.0, 100_000.0)))
    return await _leak_for_a_while(
        stage, leak, f"connections carry {leak.bytes_per_second:g} bytes a second"
    )


async def _leak_for_a_while(stage: Stage, leak: Leak, sentence: str) -> bool:
    nodes = stage.cluster.nodes
    is_made = await _told(stage, nodes, lambda node: stage.cluster.set_leak(node, leak))
    if is_made:
        stage.tell(sentence)
        try:
            await stage.hold(0.5, LONGEST)
        finally:
            await _told(stage, nodes, lambda node: stage.cluster.set_leak(node, Leak()))
    return is_made


async def _reset(stage: Stage) -> bool:
    """Reset all connections of one or more random nodes, three times."""
    nodes = stage.random.sample(
        stage.cluster.nodes, stage.random.randint(1, len(stage.cluster.nodes))
    )
    is_made = False
    for _ in range(3):
        is_made |= await _told(stage, nodes, stage.cluster.reset)
        await stage.hold(0.0, 0.5)
    stage.tell(f"all connections of {', '.join(nodes)} were reset three times")
    return is_made


async def _flap(stage: Stage) -> bool:
    """Isolate and reconnect a node repeatedly, to cause new terms and new connections."""
    node = await stage.pick()
    is_made = False
    for _ in range(4):
        is_made |= await _told(stage, [node], stage.cluster.cut)
        await stage.hold(0.1, 0.5)
        await _told(stage, [node], stage.cluster.heal)
        await stage.hold(0.1, 0.5)
    stage.tell(f"{node} was cut off and healed four times")
    return is_made


FAULTS: Final = (
    Fault("isolate", Lane.LINKS, "a node cut off from everybody, clients included", _isolate),
    Fault("one-way", Lane.LINKS, "a node that hears nothing, or is not heard", _one_way),
    Fault("split", Lane.LINKS, "two groups, with clients that reach both", _split),
    Fault("bridge", Lane.LINKS, "two groups that hear only one node in common", _bridge),
    Fault("flap", Lane.LINKS, "a node cut off and healed in short turns", _flap),
    Fault("leak", Lane.LINKS, "frames of all nodes lost, held and repeated", _leak),
    Fault(
        "slow-connections",
        Lane.LINKS,
        "connections of all nodes that carry little",
        _slow_connections,
    ),
    Fault("reset", Lane.LINKS, "all connections of one node up to all of them reset", _reset),
)
