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
import functools
from collections.abc import Collection, Container
from typing import Any

from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.records.classes import field_names
from liferaft.serialization.records.hooks import hooks_of, schema_names
from liferaft.serialization.stored.encoding_check import is_mutable
from liferaft.serialization.stored.rules import ACTOR, REPLICATED
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.types.custom import CODECS
from liferaft.serialization.values import classes_in


class StoredTypes:
    """Those types of a state whose values can be wrong although they were decoded."""

    def __init__(self, state: Collection[StateCodec]) -> None:
        classes = classes_in(each.converter for each in state)
        models = schema_names(classes)
        self._classes = {each for each in classes if _runs_user_code(each, models)}
        self._may_share = functools.cache(_may_share)
        self._has_set = any(each.has_set() for each in state)

    def codec_to_check(self, hint: Any) -> StateCodec | None:
        """Return the codec that must accept each value of a parameter, if it needs a check."""
        if not self._classes and not self._has_set:
            return None
        # A command may store a part of an argument whose whole type only an actor could store.
        for rules in (REPLICATED, ACTOR):
            with contextlib.suppress(UnsupportedType):
                codec = StateCodec(hint, rules)
                break
        else:
            return None  # No state has this type, so the command has to convert the value.
        reach = codec.converter.reach
        records = (each for each in reach.records if each.layout.cls in self._classes)
        classes = self._classes.intersection(reach.origins)
        if any(map(self._may_share, records)) or any(map(_may_be_invalid, classes)):
            return codec
        return codec if self._has_set and codec.has_set() else None


def _runs_user_code(cls: type, models: Container[str]) -> bool:
    if issubclass(cls, enum.Enum):
        return any("_missing_" in vars(base) for base in cls.__mro__ if base is not enum.Enum)
    hooks = filter(None, hooks_of(cls, is_called=False, apart=models))
    return not all(str(getattr(each, "__module__", "")).startswith("pydantic.") for each in hooks)


def _may_be_invalid(cls: type) -> bool:
    has_private = bool(getattr(cls, "__private_attributes__", None))
    return issubclass(cls, enum.Enum) or cls in CODECS or has_private


def _may_share(record: Any) -> bool:
    """Return whether the fields of a record's converter have a mutable part."""
    names = field_names(record.layout.cls)  # The layout of a model also lists its unset fields.
    pairs = zip(record.layout.fields, record.children, strict=True)
    return any(map(is_mutable, classes_in(child for field, child in pairs if field.name in names)))
