"""Finds the arguments of a command that a call can carry, but a snapshot could not store.

A command cannot be undone, so one such argument would stop all snapshots and backups. The check is
that of a snapshot: it encodes the argument as a state, and compares it with the decoded copy.

That takes longer than most commands. So it covers only the types that the state has too, and whose
values can be wrong although they were decoded:

- an enum with `_missing_`, which may invent a member without a name, as each flag does;
- a class with a codec, or with hooks or validators that could share its mutable parts or set its
  private attributes. The client itself refuses a field that they change;
- a set, which cannot find a NaN again.
"""

import contextlib
import enum
from collections.abc import Collection
from typing import Any

from liferaft.serialization.custom import CODECS
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.hooks import classes_in, hooks_of
from liferaft.serialization.records.classes import field_names
from liferaft.serialization.stored.encoding_check import is_mutable
from liferaft.serialization.stored.rules import ACTOR, REPLICATED
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.values import records_in


class StoredTypes:
    """Those types of a state whose values can be wrong although they were decoded."""

    def __init__(self, state: Collection[StateCodec]) -> None:
        self._classes = set(filter(_runs_user_code, classes_in(each.converter for each in state)))
        self._has_set = any(each.has_set() for each in state)

    def codec_to_check(self, hint: Any) -> StateCodec | None:
        """Return the codec that must accept each value of a parameter, if it needs a check."""
        if not self._classes and not self._has_set:
            return None  # This saves compiling each parameter again when a node starts.
        # A command may store a part of an argument whose whole type only an actor could store.
        for rules in (REPLICATED, ACTOR):
            with contextlib.suppress(UnsupportedType):
                codec = StateCodec(hint, rules)
                break
        else:
            return None  # No state has this type, so the command has to convert the value.
        shared = self._classes.intersection(classes_in([codec.converter]))
        if any(_may_be_invalid(cls, hint) for cls in shared):
            return codec
        return codec if self._has_set and codec.has_set() else None


def _runs_user_code(cls: type) -> bool:
    if issubclass(cls, enum.Enum):
        return any("_missing_" in vars(base) for base in cls.__mro__ if base is not enum.Enum)
    hooks = filter(None, hooks_of(cls, is_called=False))
    return not all(str(getattr(each, "__module__", "")).startswith("pydantic.") for each in hooks)


def _may_be_invalid(cls: type, hint: Any) -> bool:
    if issubclass(cls, enum.Enum) or cls in CODECS or getattr(cls, "__private_attributes__", None):
        return True
    fields = [
        child
        for record in records_in(hint)
        if record.layout.cls is cls
        for field, child in zip(record.layout.fields, record.children, strict=True)
        if field.name in field_names(cls)  # The layout of a model also lists its unset fields.
    ]
    return any(map(is_mutable, classes_in(fields)))
