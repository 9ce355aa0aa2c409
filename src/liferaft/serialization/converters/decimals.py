"""The converter of `Decimal`, and the limits on its size.

pydantic takes minutes for some short numbers. So if a value has a model, all numbers in it are
limited, also in a replay. A new value has the same limits if pydantic checks any part of it, and a
new command always.
"""

from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

from liferaft.serialization.context import Source, current_source
from liferaft.serialization.converters.scalars import ScalarConverter
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.modes import Mode

# A replay applies these two limits, so they must not change.
_EXPONENT_MAX: Final = 400
"""By how much the exponent of a `Decimal` may exceed its length. In `int | Decimal`, pydantic
computes all digits of 1e999999999, and 1 MB of 1e3999 takes it 5 s. Each `float` fits."""
_LENGTH_MAX: Final = 4000
"""The characters of such a `Decimal`. pydantic's time grows with the square of their number."""

_ZERO_EXPONENT_MAX: Final = 100_000
"""The exponent of a zero in a new command, and in no replay. Formatting writes that many digits."""

# Looking these up would slow down each number.
_source: Final = current_source.get
_NEW_ON_NODE: Final = Source.NEW_ON_NODE


class DecimalConverter(ScalarConverter):
    """A `Decimal`. With `is_limited`, its size is limited whatever its source."""

    def __init__(self, mode: Mode, constraints: Sequence[Any], *, is_limited: bool) -> None:
        super().__init__(Decimal, mode, constraints)
        self._is_limited = is_limited

    def unpack(self, value: Any) -> Any:
        if self._is_limited or _source() is _NEW_ON_NODE:
            check_decimal_size(value)
        return value


def check_decimal_size(value: Decimal) -> None:
    """Raise `Mismatch` for a number that would take pydantic long to check."""
    length = len(str(value))
    if length > _LENGTH_MAX:
        raise Mismatch(f"Expected a `Decimal` of at most {_LENGTH_MAX} characters")
    exponent_max = _EXPONENT_MAX + length
    if value.is_zero():
        # pydantic is quick with it, and multiplying lowers its exponent: interest makes it 0E-4052.
        if _source() is not _NEW_ON_NODE:
            return
        exponent_max = _ZERO_EXPONENT_MAX
    if abs(value.adjusted()) > exponent_max:
        raise Mismatch(f"Expected a `Decimal` with an exponent of at most ±{exponent_max}")
