"""Rolling upgrades to newer program versions, during other faults.

Upgrades are drawn from their own random source, so that the other faults of a seed are the same
with and without them.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from random import Random
from typing import Final

from liferaft.cluster.members.member_table import COMPLETE_WITHIN
from liferaft.raft.types import NodeId
from liferaft.testing.sim.faults.process import restart
from liferaft.testing.sim.options import FaultStep, SimulationOptions
from liferaft.testing.sim.world import World

_CHANCE: Final = 0.25
"""Probability of an upgrade in runs with `changes="some"`."""


async def _rolling_upgrade(world: World, draw: Random) -> None:
    """Restart all or some of the nodes with a newer version, one at a time."""
    world.counts["rolling upgrade"] += 1
    level, pause_max = world.programs.newest + 1, draw.choice((0.3, 3.0))
    waiting, others = _upgrade_order(world, draw)
    count = draw.choice((len(others), draw.randint(0, len(others))))
    for node_id in (*waiting, *others[:count]):
        await _upgrade(world, node_id, level, after=draw.uniform(0.0, 0.2))
        await asyncio.sleep(draw.uniform(0.0, pause_max))


async def _upgrade_without_one(world: World, draw: Random) -> None:
    """Upgrade all nodes but one, and keep that node down for longer than `COMPLETE_WITHIN`."""
    world.counts["upgrade without one"] += 1
    level = world.programs.newest + 1
    waiting, others = _upgrade_order(world, draw)
    for node_id in others[:1]:
        await world.shut_down(node_id)
    for node_id in (*waiting, *others[1:]):
        await _upgrade(world, node_id, level)
    for node_id in others[:1]:
        await restart(world, node_id, after=COMPLETE_WITHIN + draw.uniform(1.0, 3.0))


def _upgrade_order(world: World, draw: Random) -> tuple[Sequence[NodeId], Sequence[NodeId]]:
    """Return the nodes that are not members yet, and the members, each in random order.

    The caller upgrades the non-members first, because a node stops if it joins with a version that
    is too old.
    """
    waiting = world.non_members
    others = [node_id for node_id in world.node_ids if node_id not in waiting]
    return draw.sample(waiting, len(waiting)), draw.sample(others, len(others))


async def _upgrade(world: World, node_id: NodeId, level: int, *, after: float = 0.0) -> None:
    world.programs.install(node_id, level)
    await world.shut_down(node_id)
    await restart(world, node_id, after=after)


KINDS: Final[Mapping[str, Callable[[World, Random], Awaitable[None]]]] = {
    "rolling upgrade": _rolling_upgrade,
    "upgrade without one": _upgrade_without_one,
}


def draw_upgrades(seed: int, options: SimulationOptions, first_number: int) -> list[FaultStep]:
    """Return the upgrades of a run, numbered from `first_number`; most runs have none."""
    draw = Random(f"{seed} upgrades")
    if options.changes == "no" or (options.changes == "some" and draw.random() >= _CHANCE):
        return []
    moments = sorted(draw.uniform(0.0, options.seconds) for _ in range(draw.choice((1, 1, 2))))
    return [
        FaultStep(number, at, draw.choice(list(KINDS)))
        for number, at in enumerate(moments, first_number)
    ]
