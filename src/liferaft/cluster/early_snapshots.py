"""Takes a snapshot soon after the user's code has run, so that a restart replays little of it.

A replay executes commands again, and each varying input then acts again: a clock in a library, a
generated ID, a warm cache. `SnapshotPolicy` alone would let a small application replay months of
commands. The recipes have no such inputs, and cause no early snapshot.
"""

import asyncio
import contextlib
from typing import Final

from liferaft.cluster.divergence import COMPARE_INTERVAL, Comparison
from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.outcomes import Outcomes
from liferaft.errors import LiferaftError
from liferaft.storage.snapshots.store import SnapshotStore

UNCOMPARED_SECONDS: Final = 1.25 * COMPARE_INTERVAL
"""A node that passes no checkpoint for this long takes the snapshot without a comparison. They may
be turned off, or the node has caught up with a cluster that has become idle meanwhile."""

PAUSE_FACTOR: Final = 20
"""The pause after an early snapshot, relative to its duration. It bounds their share of the time
without the comparisons, and on a busy machine. Otherwise the comparisons pause for longer."""


async def keep_replays_short(
    driver: Driver, comparison: Comparison, outcomes: Outcomes, store: SnapshotStore
) -> None:
    """Take the early snapshots of one node, until cancelled."""
    loop = asyncio.get_running_loop()
    previous = 0.0
    while True:
        await comparison.wait_round(UNCOMPARED_SECONDS)
        is_needed = outcomes.last.index > store.base.index
        # Each comparison already tries again to store a state that cannot be stored.
        if is_needed and not (comparison.is_unsettled or driver.event_log.is_state_unstorable):
            began = loop.time()
            # The event log reports a failure, and the next round tries again.
            with contextlib.suppress(LiferaftError, OSError):
                await driver.take_snapshot(is_early=True)
            seconds = loop.time() - began
            # One long duration may be a stall of the machine, which says nothing about the state.
            await asyncio.sleep(PAUSE_FACTOR * min(seconds, previous))
            previous = seconds
