"""The converter of a union in which several members may accept the same value.

Such members are *rivals*. A dict fits each TypedDict, for example, and a list fits each sequence.
Trying them in turn, as an ordinary union does, would have two faults:

- `list[float | None]` accepts `[1]`, and the receiver would get `[1.0]`, although the rival
  `list[int]` keeps the value.
- A member may pack most of a value before it fails, and the next one starts again. In nested
  unions, that would double the time at each level. So each choice is remembered.

The rule for the choice:

1. Take the first member that accepts the value. The one with the value's own class comes first.
2. If it widens an `int`, prefer the first later member that leaves the value unchanged. This step
   is left out in a state, in a description, and without `Correction.EXACT_MEMBER`.
"""

import functools
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from liferaft.serialization.converters.base import Converter
from liferaft.serialization.converters.collections import (
    DictConverter,
    ItemsConverter,
    StandardContainerConverter,
    TupleConverter,
)
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.converters.unions import Tags, UnionConverter, flattened, with_detail
from liferaft.serialization.corrections import Correction
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.long_lists.column_comparison import address_of
from liferaft.serialization.messagepack import encode, make_decoder
from liferaft.serialization.modes import Mode
from liferaft.serialization.packing import Packing


def union_converter(
    hint: Any, mode: Mode, members: Sequence[Converter], tags: Tags
) -> UnionConverter:
    """Return the converter of any union, with rivals or without."""
    kinds = [
        next((kind for kind in (Mapping, Collection) if issubclass(cls, kind)), cls)
        for cls in filter(None, map(_received_class, flattened(hint, members)))
    ]
    has_rivals = len(set(kinds)) < len(kinds)
    return (RivalsConverter if has_rivals else UnionConverter)(hint, mode, members, tags)


class _Choice(NamedTuple):
    """What a union has made of a value."""

    value: object
    """It is kept, so that no other object gets its address."""
    packed: Any
    """The result of the chosen member, or the `Mismatch` if no member accepts the value."""
    has_widened_int: bool = False


class RivalsConverter(UnionConverter):
    """A union with rivals. It differs from its base only in how it chooses a member."""

    def __init__(self, hint: Any, mode: Mode, members: Sequence[Converter], tags: Tags) -> None:
        super().__init__(hint, mode, members, tags)
        self._classes = dict(zip(self.children, map(_received_class, self.members), strict=True))
        self._limit_check = functools.cache(_limit_check)
        # `StateCodec` restores widened ints itself. Another member would change the bytes of a
        # state, or a default in a signature.
        self._may_prefer_ints = mode not in (Mode.STATE, Mode.DESCRIPTION)

    def pack(self, value: Any, packing: Packing | None = None) -> Any:
        # The loop has no function of its own: each further frame lowers the depth of a valid state.
        if type(value) in self.passthrough_types:
            return value
        packing = packing or Packing()
        is_outermost = packing.choices is None
        choices = packing.choices = {} if packing.choices is None else packing.choices
        had_widened_int = packing.has_widened_int
        key = self, address_of(value)
        choice = choices.get(key)
        if choice is None:
            detailed = None
            for child in self._candidates.get(type(value), self._present):
                packing.has_widened_int = False  # The member's converters may set it.
                try:
                    tried = _Choice(value, child.pack(value, packing), packing.has_widened_int)
                except Mismatch as error:
                    detailed = detailed or with_detail(error, child, value)
                    continue
                if choice is None or self._is_unchanged(tried, child):
                    choice = tried
                if not (choice.has_widened_int and self._prefers_ints(packing)):
                    break
            choice = choices[key] = choice or _Choice(value, self._refusal(value, detailed))
        if is_outermost:
            packing.choices = None  # No rival packs this part again, and a long list has many.
        # An outer union must see only what the chosen member has done.
        packing.has_widened_int = had_widened_int or choice.has_widened_int
        if isinstance(refusal := choice.packed, Mismatch):
            # Raise a copy, because the callers add to its path.
            raise Mismatch(refusal.reason, refusal.path) from refusal.__cause__
        return choice.packed

    def _prefers_ints(self, packing: Packing) -> bool:
        """Return whether the search continues after a member that widens an `int`."""
        return self._may_prefer_ints and packing.applies(Correction.EXACT_MEMBER)

    def _is_unchanged(self, tried: _Choice, child: Converter) -> bool:
        """Return whether a member keeps the ints and the class of a value, within its limits."""
        if tried.has_widened_int:
            return False
        try:
            if decoder := self._limit_check(child):
                decoder.decode(encode(tried.packed))
        except (TypeError, ValueError, OverflowError):
            return False
        return self._classes[child] is type(tried.value)


def _received_class(member: Converter) -> Any:
    """Return the class of the values that a member with items or fields decodes, or None."""
    if isinstance(
        member, RecordConverter | ItemsConverter | DictConverter | StandardContainerConverter
    ):
        return member.cls
    return tuple if isinstance(member, TupleConverter) else None


def _limit_check(member: Converter) -> msgspec.msgpack.Decoder[Any] | None:
    """Return the decoder of a member, if it may refuse a value that `pack` has accepted."""
    return make_decoder(member.wire_type()) if member.reach.needs_round_trip_check else None
