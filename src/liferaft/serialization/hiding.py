"""Finds the values that pydantic keeps out of JSON: secrets and excluded fields.

Calls and stored data have these values. Only `Mode.RESPONSE` hides them. A class that was made from
a description has none of pydantic's types, so its annotations carry a `Hidden` instead.
"""

import sys
import types
import typing
from collections import abc
from typing import Any, Final

import msgspec
import typing_extensions

from liferaft.serialization.generics import without_aliases
from liferaft.serialization.records.classes import is_record
from liferaft.serialization.records.layout import Field

MASK: Final = "**********"
"""What a response shows in place of a secret."""

_WRAPPERS: Final = (
    *(typing.Annotated, typing.Union, types.UnionType),
    *(Final, typing.Required, typing.NotRequired, typing_extensions.ReadOnly),
)


class Hidden(msgspec.Struct, frozen=True):
    """How a response hides a value: it leaves out the field if `exclude`, and otherwise masks it.

    `levels` is the number of collections around the masked parts, such as 1 for `list[SecretStr]`.
    """

    exclude: bool = False
    levels: int = 0


def is_secret(cls: object) -> bool:
    """Return whether `cls` is `SecretStr`, `SecretBytes`, `Secret`, or a subclass of them."""
    module = sys.modules.get("pydantic.types")
    if module is None or not isinstance(cls, type):
        return False
    return issubclass(cls, (module.SecretStr, module.SecretBytes, module.Secret))


def is_excluded(cls: type, field: Field) -> bool:
    """Return whether a field of a record class has pydantic's `Field(exclude=True)`."""
    kinds = Hidden, getattr(sys.modules.get("pydantic.fields"), "FieldInfo", Hidden)
    # Only models and pydantic's own dataclasses collect the settings of their fields.
    collected = getattr(cls, "__pydantic_fields__", {}).get(field.name)
    found: list[Any] = [collected, field.default, *_parts(field.hint)]
    return any(isinstance(each, kinds) and each.exclude for each in found)


def mask_of(hint: Any) -> Hidden | None:
    """Return the mask that covers all secrets of an annotation; None if it has none.

    The secrets in the fields of a record do not count, because each field has its own mask.
    """
    masks = []
    for part in _parts(without_aliases(hint)):
        cls = typing.get_origin(part) or part
        if isinstance(part, Hidden):
            masks.append(part)
        elif is_secret(cls):
            masks.append(Hidden())
        elif isinstance(cls, type) and issubclass(cls, abc.Collection) and not is_record(cls):
            for position, inner in enumerate(map(mask_of, typing.get_args(part))):
                if inner is not None:
                    is_key = position == 0 and issubclass(cls, abc.Mapping)
                    masks.append(Hidden(levels=0 if is_key else inner.levels + 1))
    return min(masks, key=lambda each: each.levels, default=None)


def _parts(hint: Any) -> list[Any]:
    """Return the types that a value of an annotation can have, and the annotation's metadata."""
    if typing.get_origin(hint) in _WRAPPERS:
        return [part for each in typing.get_args(hint) for part in _parts(each)]
    if isinstance(hint, typing.NewType):
        return _parts(hint.__supertype__)
    return _parts(hint.__bound__) if isinstance(hint, typing.TypeVar) else [hint]
