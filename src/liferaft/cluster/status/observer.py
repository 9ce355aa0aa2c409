"""The observations of a node. Add an observer to `ClusterNode.observers`.

The node calls its observers on its event loop, so they must be quick. An exception of an observer
ends the node. The idea of one function for all observations is from hashicorp/raft, observer.go.
"""

from collections.abc import Callable, Sequence
from typing import TypeAlias

import msgspec

from liferaft.cluster.status.report import NodeEvent
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Effect, RoleChanged
from liferaft.raft.events import Event


class DriverCycle(msgspec.Struct, frozen=True):
    """The driver has passed `events` to the Raft core, and carried out its `effects`.

    `apply_seconds` is the time for which the node last applied entries without a break.
    `command_counts` has the number of commands for each `Accepted` effect, which counts entries.
    """

    core: RaftCore
    events: Sequence[Event]
    effects: Sequence[Effect]
    applied_index: int
    apply_seconds: float
    command_counts: Sequence[int] = ()


Observation: TypeAlias = DriverCycle | RoleChanged | NodeEvent
Observer: TypeAlias = Callable[[Observation], None]
