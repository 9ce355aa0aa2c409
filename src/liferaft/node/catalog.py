"""The classes that a node hosts as the recipes.

Nodes identify a recipe by its name and its `liferaft_version`, not by its source. Do not raise the
version, because a node would then refuse the log of an earlier release. Switch new behaviour by a
level instead (`liferaft.levels`).
"""

from typing import Final

from liferaft.actors.store import ActorStore
from liferaft.recipes.coordination import Coordination
from liferaft.recipes.counter import Counter
from liferaft.recipes.kv import KeyValue
from liferaft.recipes.limiter import RateLimiter
from liferaft.recipes.queue import JobQueue
from liferaft.recipes.schedule import Schedule

RECIPES: Final[dict[str, type]] = {
    each.__name__: each
    for each in (Coordination, KeyValue, JobQueue, Schedule, RateLimiter, Counter, ActorStore)
}
"""The replicated classes by object name, as `liferaft.Node` and `SimulatedCluster` take them."""
