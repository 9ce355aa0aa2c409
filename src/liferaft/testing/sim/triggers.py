"""Actions at an exact moment of a run, such as a crash right after a node commits an entry.

A `Trigger` has a condition (a `Moment`) and an action. The condition is checked in each cycle of a
node, that is, for each batch of events. If it holds, the action runs right after the node has
processed the events, before the effects are executed.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from liferaft.raft.effects import (
    ChangeAccepted,
    Compact,
    ConfigurationChanged,
    Effect,
    FetchSnapshot,
    RestoreSnapshot,
    TransferEnded,
)
from liferaft.raft.events import Event, SnapshotStored
from liferaft.raft.types import NodeId

Moment = Callable[[Sequence[Event], Sequence[Effect]], bool]
"""A predicate on the events and effects of a cycle, which selects when a trigger fires."""

CHANGE_MOMENTS: Final[dict[str, Moment]] = {
    "begins a change": lambda _, effects: _has(effects, ChangeAccepted),
    "learns of members": lambda _, effects: _has(effects, ConfigurationChanged),
    "is in a joint phase": lambda _, effects: any(
        isinstance(effect, ConfigurationChanged)
        and effect.configuration.voters_outgoing
        and not effect.is_committed
        for effect in effects
    ),
    "has stored a snapshot": lambda events, _: any(
        isinstance(event, SnapshotStored) for event in events
    ),
    "fetches a snapshot": lambda _, effects: _has(effects, FetchSnapshot),
    "installs a snapshot": lambda _, effects: _has(effects, RestoreSnapshot),
    "compacts": lambda _, effects: _has(effects, Compact),
    "ends a transfer": lambda _, effects: _has(effects, TransferEnded),
}


def _has(effects: Sequence[Effect], kind: type[Effect]) -> bool:
    return any(isinstance(effect, kind) for effect in effects)


def cycles_after(moment: Moment, cycles: int) -> Moment:
    """Return a condition like `moment`, but delayed by `cycles` batches of events."""
    left: int | None = None

    def happens(events: Sequence[Event], effects: Sequence[Effect]) -> bool:
        nonlocal left
        if moment(events, effects):
            left = cycles
        elif left is not None:
            left -= 1
        return left == 0

    return happens


SECONDS_MAX: Final = 2.0
"""Virtual seconds after which a trigger is dropped if its condition has not become true."""


class Trigger:
    """Calls `act` once, as soon as `is_due` returns true for a node's events and effects.

    `fired` is set after `act` was called, when the trigger is replaced, or when the node has ended.
    """

    def __init__(
        self,
        is_due: Callable[[Sequence[Event], Sequence[Effect]], bool],
        act: Callable[[NodeId], None],
    ) -> None:
        self.is_due: Final = is_due
        self.act: Final = act
        self.fired: Final = asyncio.Event()


class Triggers:
    """The registered triggers that have not fired yet, at most one for each node."""

    def __init__(self) -> None:
        self._waiting: dict[NodeId, Trigger] = {}

    def arm(self, node_id: NodeId, trigger: Trigger) -> None:
        """Register `trigger` for a node, replacing any trigger that the node already has.

        The trigger's condition is checked each time the node has processed a batch of events.
        """
        before, self._waiting[node_id] = self._waiting.get(node_id), trigger
        if before is not None:
            before.fired.set()

    async def wait_fired(self, node_id: NodeId, trigger: Trigger) -> None:
        """Wait until a trigger has acted, or drop it after `SECONDS_MAX`."""
        try:
            async with asyncio.timeout(SECONDS_MAX):
                await trigger.fired.wait()
        except TimeoutError:
            if self._waiting.get(node_id) is trigger:
                del self._waiting[node_id]

    def forget(self, node_id: NodeId) -> None:
        """Drop the trigger of a node that has ended."""
        trigger = self._waiting.pop(node_id, None)
        if trigger is not None:
            trigger.fired.set()

    def cycle(self, node_id: NodeId, events: Sequence[Event], effects: Sequence[Effect]) -> None:
        """Fire the node's trigger if its condition holds for these events and effects."""
        trigger = self._waiting.get(node_id)
        if trigger is not None and trigger.is_due(events, effects):
            del self._waiting[node_id]
            trigger.act(node_id)
            trigger.fired.set()
