"""The values that liferaft accepts although a check fails for them, each with the reason.

A limit names the steps that may fail, and recognizes the value. A replicated state that has become
invalid must still pass the step "snapshot", unless a limit names that step too.
"""

import datetime as dt
import enum
import typing
from collections.abc import Callable, Collection
from decimal import Decimal
from typing import Any, NamedTuple

import numpy as np

from liferaft.serialization.values import CONVERTED_NESTING_MAX
from tests.fuzz.forged.samples import OWN_CLASSES, Dog, Money, Site


class Failure(NamedTuple):
    """A check that has failed for an accepted value."""

    step: str
    use: str
    """How the step uses the value, such as "in a set"; "" for the value itself."""
    hint: Any
    parts: list[Any]
    """The value, and all values inside it."""
    depth: int
    is_from_json: bool


class Limit(NamedTuple):
    reason: str
    steps: Collection[str]
    applies_to: Callable[[Failure], bool]


def _with_part(is_meant: Callable[[Any], bool]) -> Callable[[Failure], bool]:
    return lambda failure: any(map(is_meant, failure.parts))


def _is_signaling_nan(value: object) -> bool:
    return isinstance(value, Decimal) and value.is_snan()


def _hashes_signaling_nan(failure: Failure) -> bool:
    return bool(failure.use) and any(map(_is_signaling_nan, failure.parts))


def _is_nan(value: Any) -> bool:
    if isinstance(value, Decimal):
        return value.is_nan()
    return isinstance(value, float | complex | np.inexact) and bool(np.isnan(value))


def _has_set(failure: Failure) -> bool:
    return failure.use == "in a set" or any(isinstance(p, set | frozenset) for p in failure.parts)


def _has_nan_in_set(failure: Failure) -> bool:
    return _has_set(failure) and any(map(_is_nan, failure.parts))


def _has_object_without_equality_in_set(failure: Failure) -> bool:
    return _has_set(failure) and any(isinstance(each, Money) for each in failure.parts)


def _has_part_of_member(value: object) -> bool:
    if not isinstance(value, enum.Flag):
        return False
    members = type(value).__members__.values()
    rest = value.value
    for member in members:
        if member in value:
            rest &= ~member.value
    return rest < 0 or any(rest & each.value for each in members if each.value > 0)


def _is_untyped(failure: Failure) -> bool:
    """Return whether the annotation has `Any`, if only for a field or for further fields."""
    hints = typing.get_args(failure.hint) or (failure.hint,)
    return any(each in (Any, list, set, dict, tuple, Dog, Site) for each in hints)


def _has_untyped_part(*classes: type) -> Callable[[Failure], bool]:
    def applies_to(failure: Failure) -> bool:
        # Any other annotation names the class of the outermost value.
        parts = failure.parts if failure.hint is Any else failure.parts[1:]
        return _is_untyped(failure) and any(type(each) in classes for each in parts)

    return applies_to


def _has_untyped_flag(failure: Failure) -> bool:
    return _is_untyped(failure) and any(map(_has_part_of_member, failure.parts))


def _is_too_short(failure: Failure) -> bool:
    is_limited = typing.get_origin(failure.hint) is typing.Annotated
    return is_limited and isinstance(failure.parts[0], set | dict) and len(failure.parts[0]) < 2


def _has_large_int(failure: Failure) -> bool:
    numbers = [each.cents if isinstance(each, Money) else each for each in failure.parts]
    numbers += [each.value for each in failure.parts if isinstance(each, enum.Flag)]
    for each in failure.parts:
        if isinstance(each, slice):
            numbers += each.start, each.stop, each.step
    is_large = (type(each) is int and not -(2**63) <= each < 2**64 for each in numbers)
    return failure.is_from_json and any(is_large)


def _has_extreme_time_in_set(failure: Failure) -> bool:
    years = [each.year for each in failure.parts if isinstance(each, dt.datetime)]
    return _has_set(failure) and any(year in (dt.MINYEAR, dt.MAXYEAR) for year in years)


def _is_distant_date(value: object) -> bool:
    if not isinstance(value, np.ndarray | np.generic) or value.dtype.kind not in "mM":
        return False
    try:
        repr(value)
    except OverflowError:
        return True
    return False


def _is_duration_without_unit(value: object) -> bool:
    return isinstance(value, np.timedelta64) and np.datetime_data(value.dtype)[0] == "generic"


_STATES = ("actor's state", "replicated state")
_ALL_TRIPS = ("result", "stored call", *_STATES, "snapshot", "JSON")

LIMITS = (
    Limit(
        "Python refuses to compare or hash a signaling NaN. To refuse it, each Decimal would have"
        " to leave the fast decoder, and an ordinary NaN raises in `<` too.",
        ("compare", "hash"),
        _with_part(_is_signaling_nan),
    ),
    Limit(
        "So a method cannot use a signaling NaN as a key, or add it to a set.",
        _ALL_TRIPS,
        _hashes_signaling_nan,
    ),
    Limit(
        "A NaN in a set does not equal its copy. An actor's call is undone, and a replicated state"
        " becomes invalid.",
        _STATES,
        _has_nan_in_set,
    ),
    Limit(
        "Neither does an object in a set whose class has a codec, but no `__eq__`.",
        _STATES,
        _has_object_without_equality_in_set,
    ),
    Limit(
        "Stored data has the names of a flag's members, and a part of a member has none. A stored"
        " call is refused, an actor's call is undone, and a replicated state becomes invalid.",
        ("stored call", *_STATES),
        _with_part(_has_part_of_member),
    ),
    Limit(
        "Under `Any`, a result has the names of a flag's members too.",
        ("result",),
        _has_untyped_flag,
    ),
    Limit(
        "A state cannot have a memoryview, a record or an enum under `Any`. An actor's call is"
        " undone. A replicated state can have `Any` only inside a pydantic model, and"
        " SECURITY.md warns of that.",
        (*_STATES, "snapshot"),
        _has_untyped_part(memoryview, *OWN_CLASSES),
    ),
    Limit(
        "msgspec checks `min_length` before it merges the equal items of a set or keys of a dict.",
        ("result", "stored call", "JSON"),
        _is_too_short,
    ),
    Limit(
        "A value near the limit on nesting can exceed it inside another value, as with any limit.",
        _ALL_TRIPS,
        # Under `Any`, a container or a record takes two levels: its name, and its items.
        lambda failure: failure.depth >= CONVERTED_NESTING_MAX // 2 - 4,
    ),
    Limit(
        "JSON has ints of more than 64 bits. The stub behind the HTTP gateway refuses them.",
        _ALL_TRIPS,
        _has_large_int,
    ),
    Limit(
        "JSON lacks some values of `Any`, such as the key True or an array of complex numbers.",
        ("JSON",),
        lambda failure: _is_untyped(failure) and not failure.is_from_json,
    ),
    Limit(
        "For JSON, a set is sorted by its times in UTC, which the years 1 and 9999 can overflow.",
        ("JSON",),
        _has_extreme_time_in_set,
    ),
    Limit(
        "Newer versions of NumPy cannot print a date that is billions of years away. An actor"
        " compares arrays by their text, so its call is undone.",
        ("print", "hash", "actor's state"),
        _with_part(_is_distant_date),
    ),
    Limit(
        "NumPy has no hash for a duration without a unit.",
        ("hash",),
        _with_part(_is_duration_without_unit),
    ),
)


def limit_for(failure: Failure) -> str | None:
    """Return the reason of the first limit that covers a failure, or None."""
    found = (each for each in LIMITS if failure.step in each.steps and each.applies_to(failure))
    return next((each.reason for each in found), None)
