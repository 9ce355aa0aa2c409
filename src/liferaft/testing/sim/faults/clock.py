"""Clock faults: clocks that run too fast or too slow, and wall clocks that jump."""

import asyncio
import random as random_module
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from liferaft.raft.types import NodeId
from liferaft.testing.sim.environment.fault_log import note
from liferaft.testing.sim.environment.loop import running_loop
from liferaft.testing.sim.world import World


async def _drift(world: World, draw: random_module.Random) -> None:
    """Let a monotonic clock deviate by up to ten per cent, as a bad oscillator does."""
    world.counts["clock drift"] += 1
    await _run_at(world, draw, draw.uniform(0.9, 1.1))


async def _wild_rate(world: World, draw: random_module.Random) -> None:
    """Let a monotonic clock run at half or twice its speed, as it can on an overloaded host."""
    world.counts["wild clock rate"] += 1
    await _run_at(world, draw, draw.choice((0.5, 0.7, 1.5, 2.0)))


async def _run_at(world: World, draw: random_module.Random, rate: float) -> None:
    loop = running_loop()
    node_id = draw.choice(world.node_ids)
    note(f"{node_id}, {rate:.2f} times the normal speed")
    clock = world.machines[node_id].clock
    clock.run_at(rate, true=loop.true_time)
    await asyncio.sleep(draw.uniform(0.5, 4.0))
    clock.run_at(1.0, true=loop.true_time)


async def _slow_leader(world: World, draw: random_module.Random) -> None:
    """Isolate a leader with a slow clock, so that it believes for a long time that it still leads.

    Meanwhile the others elect a new leader, and clients reach both. The old leader may only answer
    reads after a majority has confirmed its leadership (section 6.4 of the dissertation).
    """
    leader = world.leader()
    if leader is None:
        return
    world.counts["slow clock of an isolated leader"] += 1
    with slow_and_isolated(world, leader, rate=draw.choice((0.1, 0.3))):
        # Wait until the other nodes have elected a leader. Then break half of the clients'
        # connections, so that these clients can find the new leader while the rest stay with the
        # old one.
        await asyncio.sleep(draw.uniform(0.7, 1.2))
        for client in draw.sample(world.client_hosts, len(world.client_hosts) // 2):
            world.network.reset_connections(client)
        await asyncio.sleep(draw.uniform(0.5, 2.0))


@contextmanager
def slow_and_isolated(world: World, leader: NodeId, rate: float) -> Iterator[None]:
    """Cut a leader off from the other nodes during a block, and let its clock run at this rate."""
    loop, clock = running_loop(), world.machines[leader].clock
    clock.run_at(rate, true=loop.true_time)
    others = [node_id for node_id in world.node_ids if node_id != leader]
    directions = [pair for other in others for pair in ((leader, other), (other, leader))]
    undo = world.network.cut(*directions)
    yield
    undo()
    clock.run_at(1.0, true=loop.true_time)


async def _wall_jump(world: World, draw: random_module.Random) -> None:
    """Let a wall clock jump by seconds or hours; the monotonic clock is not affected."""
    world.counts["wall clock jump"] += 1
    node_id = draw.choice(world.node_ids)
    jump = draw.choice((-1, 1)) * draw.choice((1.0, 60.0, 1800.0, 7200.0))
    note(f"{node_id}, {jump:+g} s")
    world.machines[node_id].clock.wall_error += jump
    await asyncio.sleep(draw.uniform(0.5, 4.0))


KINDS: Final[Mapping[str, Callable[[World, random_module.Random], Awaitable[None]]]] = {
    "clock drift": _drift,
    "wild clock rate": _wild_rate,
    "slow clock of an isolated leader": _slow_leader,
    "wall clock jump": _wall_jump,
}
