"""Feature levels: how nodes of different releases agree on what they may do.

Each program has a level. When all members have a higher one, the leader writes it into the
configuration (`cluster.members.member_table`), and older programs can no longer take part.

A level may also change what a command does. Every node must then switch at the same entry, and a
replay must keep the old results. So the leader follows with an entry that raises `ActiveCode.rules`
(`cluster.upgrades.coordinator`), and the state machine reads only that field.
"""

from collections.abc import Callable
from typing import Final

FIRST_LEVEL: Final = 1
"""The level of liferaft 0.1.0."""

STRICT_LEVEL: Final = 2
"""From these rules on, `object_api.has_strict_rules` is true."""

EXACT_REMOVAL_LEVEL: Final = 3
"""From these rules on, `Coordination` can revoke a single grant, and deleting an actor also erases
its failed call from the status."""

EXACT_VALUES_LEVEL: Final = 4
"""From these rules on, commands and queries encode values with `serialization.corrections`."""

SUMMARY_LEVEL: Final = EXACT_VALUES_LEVEL
"""From this level on, the members ask each other for a `StatusSummary`, not the whole status."""

DEFAULTS_LEVEL: Final = 5
"""From these rules on, `ActorStore` keeps the notes of `actors.state.field_defaults`."""

EVERYDAY_LEVEL: Final = 6
"""From these rules on, a command may pass a `timedelta` as a duration, and the reply to a command
names the subclass of a declared exception."""

NEXT_JOB_LEVEL: Final = 7
"""From these rules on, a worker may complete a job and take the next with one command."""

PLACE_LEVEL: Final = 8
"""From these rules on, the reply that refuses a command's argument has its place as data."""

LEVEL: Final = PLACE_LEVEL
"""The level of this program. Raise it if older programs would misunderstand a new feature."""

conditions: Final[list[Callable[[int], bool]]] = []
"""Each must hold for the rules of a level. `replicated.object_api` adds that of the log."""


def is_in_force(level: int) -> bool:
    """Return whether the running code has the rules of a level, for the layers below `replicated`.

    That is false only in a replicated class whose log has not reached the level.
    """
    return all(holds(level) for holds in conditions)
