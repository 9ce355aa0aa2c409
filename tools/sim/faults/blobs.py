"""Damaged and deleted blobs, in the runs that have actors.

These faults are not undone: the nodes must repair each other. Only a value that no member has any
more is put back, because the checks at the end read all actors. Until then its actor must fail, and
must not begin again as new.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from random import Random
from typing import Final

from liferaft.raft.types import NodeId
from liferaft.storage.blobs.values import BlobId
from liferaft.testing.sim.environment.fault_log import note
from liferaft.testing.sim.options import FaultStep
from tools.sim.options import OwnOptions
from tools.sim.world import OwnWorld

PUT_BACK_INTERVAL: Final = 1.0
"""Seconds. Much later, the messages to an actor without its state would become dead letters."""


def _damage(world: OwnWorld, node_id: NodeId, blobs: Iterable[BlobId], draw: Random) -> bool:
    """Damage those of the blobs that a node has stored, and return whether there were any."""
    assert world.blobs is not None
    disk = world.disks[node_id]
    stored = [each for each in blobs if world.blobs.is_durable(node_id, each)]
    for blob in stored:
        world.blobs.excuse(node_id, blob)
        path = world.blobs.path(blob)
        if draw.random() < 0.3:
            disk.forget(path)
        else:
            disk.flip(path, draw.randrange(len(disk.content(path))), 1 << draw.randrange(8))
    return bool(stored)


async def _damage_one_node(kind: str, share: float, world: OwnWorld, draw: Random) -> None:
    assert world.blobs is not None
    node_id = draw.choice(world.node_ids)
    chosen = [each for each in world.blobs.files(node_id) if draw.random() < share]
    if _damage(world, node_id, chosen, draw):
        world.counts[kind] += 1
        note(node_id)


async def _damage_all_copies(world: OwnWorld, draw: Random) -> None:
    assert world.blobs is not None
    chosen = [
        each for each in world.blobs.files(draw.choice(world.node_ids)) if draw.random() < 0.5
    ]
    for node_id in world.node_ids:
        if _damage(world, node_id, chosen, draw):
            world.counts["blobs damaged on all nodes"] += 1
            note(node_id)


def damage_calm_leader(world: OwnWorld, draw: Random) -> None:
    """Damage the leader's blobs after the other faults have ended. No query may fail for that."""
    checker = world.blobs
    assert checker is not None
    leader = world.leader()
    others = [each for each in world.members.names if each != leader]
    if leader is None or not others or not world.members.are_settled:
        return
    chosen = [
        blob
        for blob in checker.files(leader)
        if blob not in checker.damaged and all(checker.holds(each, blob) for each in others)
    ]
    checker.reachable.update(chosen)
    world.counts["damaged blobs of a calm leader"] += _damage(world, leader, chosen, draw)


async def put_back_lost_blobs(world: OwnWorld) -> None:
    """Give the leader those damaged values of its state that no member has, until cancelled."""
    checker = world.blobs
    assert checker is not None
    while True:
        await asyncio.sleep(PUT_BACK_INTERVAL)
        if (leader := world.leader()) is None:
            continue
        for blob in filter(checker.damaged.__contains__, world.nodes[leader].machine.live_blobs()):
            if not any(checker.holds(each, blob) for each in world.members.names):
                world.counts["lost blob put back"] += 1
                world.disks[leader].put(checker.path(blob), checker.damaged[blob])


_SHARES: Final = {"some damaged blobs": 0.3, "only damaged blobs": 1.0}

KINDS: Final[Mapping[str, Callable[[OwnWorld, Random], Awaitable[None]]]] = {
    **{kind: partial(_damage_one_node, kind, share) for kind, share in _SHARES.items()},
    "blobs damaged on all nodes": _damage_all_copies,
}


def draw_damage(seed: int, options: OwnOptions, first_number: int) -> list[FaultStep]:
    """Return these steps of a run, numbered from `first_number`."""
    if not options.has_blobs or options.profile not in ("mixed", "disk"):
        return []
    draw = Random(f"{seed} damaged blobs")
    # Damage excuses a missing blob, so many runs have none. At first there are no blobs.
    kinds = draw.choices(list(KINDS), k=draw.choice((0, 0, 1, 2, 4)))
    return [
        FaultStep(number, draw.uniform(0.3, 1.0) * options.seconds, kind)
        for number, kind in enumerate(kinds, first_number)
    ]
