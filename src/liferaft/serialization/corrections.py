"""The corrections to the encoding of a release, which must not change the result of a replay.

A command encodes its result and the arguments of its timers on each node, and again in each replay.
So a correction applies there only from an entry of the log on; see `liferaft.levels`. Bytes that
identify a timer, or that replicas compare, must stay the same in all releases. The code that makes
them sets `Packing.without`.
"""

import enum
from typing import Final

from liferaft.levels import EVERYDAY_LEVEL, EXACT_VALUES_LEVEL, PLACE_LEVEL, is_in_force


class Correction(enum.Enum):
    """A rule by which a value or a refusal is encoded otherwise than in an earlier release."""

    EXACT_MEMBER = enum.auto()
    """A union prefers a member that turns no `int` into a `float`."""
    EQUAL_ARRAYS = enum.auto()
    """The sender refuses a record whose hook would change an array."""
    EXCEPTION_SUBCLASS = enum.auto()
    """A declared exception names the subclass that was raised."""
    SEALING_ADVICE = enum.auto()
    """The refusal of a subclass names `sealed`. A command may catch it, and store its text."""
    PLACE_OF_REFUSAL = enum.auto()
    """The refusal of an argument has its `Place` as data, and not only in its text."""


ALL_CORRECTIONS: Final = tuple(Correction)

_LEVELS: Final = {
    Correction.EXACT_MEMBER: EXACT_VALUES_LEVEL,
    Correction.EQUAL_ARRAYS: EXACT_VALUES_LEVEL,
    Correction.EXCEPTION_SUBCLASS: EVERYDAY_LEVEL,
    Correction.SEALING_ADVICE: EVERYDAY_LEVEL,
    Correction.PLACE_OF_REFUSAL: PLACE_LEVEL,
}


def applies(correction: Correction) -> bool:
    """Return whether a correction is in force: always, except in a command below its level."""
    return is_in_force(_LEVELS[correction])
