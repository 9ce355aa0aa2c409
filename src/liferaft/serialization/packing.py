"""`Packing`: the second argument of `Converter.pack`."""

from typing import Any

import msgspec

from liferaft.serialization.corrections import Correction, applies


class Packing(msgspec.Struct):
    """What the converters tell each other, and their caller, while they pack one value.

    A converter must pass it on to its children, which tests/serialization/test_packing.py checks.
    Making one would slow down each small value, so a caller that reads no notes passes None. A
    recursive record and a union with rivals read notes, and then make their own.
    """

    without: tuple[Correction, ...] = ()
    """The corrections that the caller turns off, because its bytes must equal those of 0.1.0.
    Only `EXACT_MEMBER` and `EQUAL_ARRAYS` concern the packing of a value."""
    needs_round_trip: bool = False
    """Whether a record under `Any` runs the user's code when it is decoded. The whole value then
    gets one round trip. One for each such record would repeat the work at each level."""
    has_caching_model: bool = False
    """Whether a model has `Layout.can_cache`. The round trip then avoids pydantic's `==`."""
    has_widened_int: bool = False
    """Whether an `int` was packed that will arrive as a `float`. See `converters.rivals`."""
    choices: dict[tuple[object, int], Any] | None = None
    """Inside a union with rivals: the choice of each such union, by the value's address."""
    entered: set[tuple[object, int]] | None = None
    """The recursive records that contain the current value, by their converter and address."""

    def applies(self, correction: Correction) -> bool:
        """Return whether a correction applies to this value."""
        return correction not in self.without and applies(correction)
