"""The descriptions and limits of a record's fields that only documents show, as OpenAPI does.

pydantic checks the limits of a model's fields, so they are no part of a wire type or a signature.
"""

import re
import typing
from decimal import Decimal
from types import NoneType, UnionType
from typing import Any, Final

import msgspec

from liferaft.serialization.records.layout import Field
from liferaft.serialization.records.pydantic_models import is_model
from liferaft.serialization.types.constraints import BOUNDS, LENGTHS, limits_in
from liferaft.serialization.types.generics import without_aliases

COPIED_NOTES: Final = "__liferaft_notes__"
"""The attribute in which a class that was made from a description has its notes, by field."""

_LIMITS: Final = (*BOUNDS, *LENGTHS, "multiple_of", "pattern")


class Notes(msgspec.Struct, frozen=True, omit_defaults=True):
    """The notes of a value. `arguments` has those of its type arguments, such as a list's items."""

    description: str = ""
    limits: dict[str, int | float | str] = {}
    arguments: list["Notes"] = []


_NONE: Final = Notes()


def notes_of(cls: Any, field: Field | None) -> Notes | msgspec.UnsetType:
    """Return the notes of a field of a record class, or `UNSET` if it has none."""
    if field is None:
        return msgspec.UNSET
    if (copied := getattr(cls, COPIED_NOTES, None)) is not None:
        return typing.cast("Notes", copied.get(field.name, msgspec.UNSET))
    # Only models and pydantic's own dataclasses collect the settings of their fields.
    collected = getattr(cls, "__pydantic_fields__", {}).get(field.name)
    # The wire types of other records have all the limits that are checked.
    notes = _notes(without_aliases(field.hint), [collected], _LIMITS if is_model(cls) else ())
    return msgspec.UNSET if notes == _NONE else notes


def _notes(hint: Any, metadata: list[Any], names: tuple[str, ...]) -> Notes:
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin in (typing.Annotated, typing.Required, typing.NotRequired):
        return _notes(arguments[0], [*arguments[1:], *metadata], names)
    if isinstance(hint, typing.NewType):
        return _notes(hint.__supertype__, metadata, names)
    if origin in (typing.Union, UnionType):
        present = [each for each in arguments if each is not NoneType]
        return _notes(present[0] if len(present) == 1 else Any, metadata, names)
    texts = [getattr(each, "description", None) for each in reversed(metadata)]
    limits = {name: _plain(value) for name, value in limits_in(metadata, names).items()}
    inner = [_notes(each, [], names) for each in arguments if each is not ...]
    return Notes(
        next((each for each in texts if type(each) is str), ""),
        {name: value for name, value in limits.items() if value is not None},
        inner if any(each != _NONE for each in inner) else [],
    )


def _plain(limit: object) -> Any:
    """Return a limit as JSON and MessagePack can hold it; None for one such as a date."""
    if isinstance(limit, re.Pattern):
        limit = limit.pattern
    if isinstance(limit, int | float | Decimal) and -(2**63) < limit < 2**63:
        return int(limit) if isinstance(limit, int) else float(limit)
    return limit if type(limit) is str else None
