"""Runs in which the two versions of liferaft differ in their rules for commands.

The nodes of such a run begin as liferaft 0.1.0, or as a mix of it and this version. A node applies
only the rules that it knows. So if the cluster switches too early, the replicas of `RuleCounts`
differ.
"""

from random import Random
from typing import Final

from liferaft.levels import FIRST_LEVEL, LEVEL
from liferaft.raft.types import NodeId
from liferaft.replicated.object_api import has_strict_rules
from liferaft.testing.sim.world import World

RULE_COUNTS: Final = "RuleCounts"
"""The name of the hosted object."""


class RuleCounts:
    """Counts its commands by the rules under which they have run."""

    def __init__(self) -> None:
        self.old = 0
        self.strict = 0

    def add(self) -> None:
        """Count this command."""
        if has_strict_rules():
            self.strict += 1
        else:
            self.old += 1


def begin_with_old_version(world: World) -> None:
    """Give all machines the first version, or in half of the runs only some of them."""
    draw = Random(f"{world.seed} first versions")
    levels = draw.choice(((FIRST_LEVEL,), (FIRST_LEVEL, LEVEL)))
    world.programs.begin_with({each: draw.choice(levels) for each in world.node_ids})


def with_outdated_rules(world: World) -> list[NodeId]:
    """Return the nodes whose commands do not have the rules of the cluster's level yet."""
    codes = {name: node.machine.versions.active for name, node in world.nodes.items()}
    level = world.members.committed.level
    return [name for name, code in codes.items() if code.revision and code.rules < level]
