"""Process faults: nodes and clients that are killed, stopped or paused."""

import asyncio
import contextlib
from typing import Final

from liferaft.errors import LiferaftError
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import deadline
from tools.chaos.faults.context import Fault, FaultContext, Lane, becomes_true
from tools.chaos.short_sessions import IDLE_MAX
from tools.processes import children_of, has_ended

CHILD_TIMEOUT: Final = 10.0
"""Seconds in which a node must begin a requested snapshot."""

CHILD_POLL_INTERVAL: Final = 0.001
"""Seconds between checks; a small state is written within a few milliseconds."""

CHILD_ENDS_WITHIN: Final = 5.0
"""Seconds in which a snapshot process must exit after its node. It checks before each write."""

START_CUT_OFF_MAX: Final = 0.8
"""Maximum seconds until a starting node is killed again, during or after its recovery."""

STARVED_RUNS: Final = 0.01
STARVED_WAITS: Final = 0.09
"""Seconds that a starved node alternately runs and is paused, which leaves it a tenth of a core."""


async def _kill(context: FaultContext) -> bool:
    node = await context.pick()
    with context.marked("killed", node):
        await context.cluster.kill(node)
        context.log(f"{node} is killed with SIGKILL")
        await context.hold(0.0, 2.0)
        await context.start(node)
    return True


async def _kill_while_writing(context: FaultContext) -> bool:
    """Kill a node while its forked child writes a snapshot. The child must exit, too.

    The node restarts immediately, while the child may still run, and the child must not disturb it.
    The fault requests the snapshot, because nodes with a larger state take snapshots less often.
    """
    node = (await context.cluster.wait_leader()).node_id
    asking = asyncio.create_task(_ask_for_snapshot(context, node))
    try:
        copy = await _next_child(context.cluster.pid(node))
    finally:
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)
    if copy is None:
        return False  # another node leads by now, or the system does not list child processes
    with context.marked("killed", node):
        await context.cluster.kill(node)
        context.log(f"{node} is killed with SIGKILL while its child writes a snapshot")
        await context.start(node)
        if not await _ends(copy):
            context.add_violation(f"a child of {node}, process {copy}, outlives it")
    return True


async def _ask_for_snapshot(context: FaultContext, node: NodeId) -> None:
    # The request gets no answer, because the node is killed.
    with contextlib.suppress(LiferaftError), deadline(CHILD_TIMEOUT):
        await (await context.cluster.admin(node)).take_snapshot()


async def _next_child(pid: int) -> int | None:
    """Return the next forked child of a process as soon as it exists, or None after a timeout."""
    for _ in range(round(CHILD_TIMEOUT / CHILD_POLL_INTERVAL)):
        if copies := children_of(pid):
            return copies[0]
        await asyncio.sleep(CHILD_POLL_INTERVAL)
    return None


async def _ends(pid: int) -> bool:
    """Wait until a process has ended, and return False after a timeout."""
    return await becomes_true(
        lambda: has_ended(pid), within=CHILD_ENDS_WITHIN, interval=CHILD_POLL_INTERVAL
    )


async def _kill_all(context: FaultContext) -> bool:
    nodes = context.cluster.nodes
    with context.down("killed", *nodes):
        await context.cluster.kill(*nodes)
        context.log("all nodes are killed with SIGKILL at once")
        await context.start(*nodes)
    return True


async def _restart(context: FaultContext) -> bool:
    node = await context.pick()
    with context.marked("stopped", node):
        status = await context.cluster.stop_node(node)
        context.log(f"{node} is stopped with SIGTERM")
        if status != 0:
            context.add_violation(f"{node} was asked to stop, and ended with status {status}")
        await context.start(node)
    return True


async def _pause(context: FaultContext) -> bool:
    """Pause one or more nodes, while time passes for the clients and the other nodes."""
    count = context.random.randint(1, len(context.cluster.nodes))
    nodes = context.random.sample(context.cluster.nodes, count)
    with context.down("paused", *nodes):
        for node in nodes:
            context.cluster.pause(node)
        context.log(f"{', '.join(nodes)} paused with SIGSTOP")
        try:
            await context.hold(0.2, 2.5)
        finally:
            for node in nodes:
                context.cluster.resume(node)
    return True


async def _crash_loop(context: FaultContext) -> bool:
    """Kill a node repeatedly during its start, so that each recovery follows an interrupted one."""
    node = await context.pick()
    times = context.random.randint(3, 5)
    with context.marked("crash loop", node):
        await context.cluster.kill(node)
        for _ in range(times):
            await context.cluster.spawn(node)
            await context.hold(0.1, START_CUT_OFF_MAX)
            await context.cluster.kill(node)
        context.log(f"{node} is killed with SIGKILL, and {times} times more as it starts")
        await context.start(node)
    return True


async def _starve(context: FaultContext) -> bool:
    """Limit one or more nodes to a tenth of a core each, in slices of 10 ms."""
    nodes = context.random.sample(
        context.cluster.nodes, context.random.randint(1, len(context.cluster.nodes))
    )
    pauses = context.random.randint(10, 30)
    with context.marked("starved", *nodes):
        context.log(f"a tenth of a core is left to {', '.join(nodes)}")
        await asyncio.gather(*(_pause_repeatedly(context, node, pauses) for node in nodes))
    return True


async def _pause_repeatedly(context: FaultContext, node: NodeId, pauses: int) -> None:
    try:
        for _ in range(pauses):
            context.cluster.pause(node)
            await asyncio.sleep(STARVED_WAITS)
            context.cluster.resume(node)
            await asyncio.sleep(STARVED_RUNS)
    finally:
        context.cluster.resume(node)


async def _kill_client(context: FaultContext) -> bool:
    number = context.random.choice(context.client_pool.numbers)
    await context.client_pool.replace(number)
    context.log(f"client {number} is killed with SIGKILL and replaced")
    return True


async def _expire_session(context: FaultContext) -> bool:
    """Pause a client until its sessions may be removed, and start one that removes them."""
    pool = context.client_pool
    if len(pool.numbers) < 2:
        return False
    paused, replaced = context.random.sample(pool.numbers, 2)
    with pool.paused(paused):
        context.log(f"client {paused} is paused with SIGSTOP until its sessions expire")
        await context.hold(IDLE_MAX, IDLE_MAX)
        await pool.replace(replaced)
        await context.hold(1.0, 1.5)
    return True


FAULTS: Final = (
    Fault("kill", Lane.NODES, "SIGKILL of a node, half the time the leader", _kill),
    Fault(
        "kill-snapshot",
        Lane.NODES,
        "SIGKILL of a node while it writes a snapshot",
        _kill_while_writing,
    ),
    Fault("kill-all", Lane.NODES, "SIGKILL of all nodes at once", _kill_all),
    Fault("restart", Lane.NODES, "SIGTERM of a node, which must end with status 0", _restart),
    Fault("crash-loop", Lane.NODES, "SIGKILL of a node again and again as it starts", _crash_loop),
    Fault("pause", Lane.NODES, "SIGSTOP and SIGCONT of one or more nodes", _pause),
    Fault("starve", Lane.NODES, "a tenth of a core for one or more nodes", _starve),
    Fault("kill-client", Lane.LINKS, "SIGKILL of a client in the middle of a call", _kill_client),
    Fault("expire", Lane.LINKS, "SIGSTOP of a client until its sessions expire", _expire_session),
)
