"""Refuses the types that a call may have, but a state may not.

The check reads the converters, and not the annotation, because the converters decide what is
stored. It runs before the first value is stored.
"""

from collections import defaultdict
from typing import Final

import msgspec

from liferaft.serialization.advice import DEFAULTDICT_ADVICE, ITEMS_ADVICE
from liferaft.serialization.context import shared
from liferaft.serialization.converters.arrays import ArrayConverter
from liferaft.serialization.converters.base import Converter, reachable
from liferaft.serialization.converters.collections import StandardContainerConverter
from liferaft.serialization.converters.custom import CustomConverter
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.converters.scalars import ScalarConverter
from liferaft.serialization.converters.unions import UnionConverter
from liferaft.serialization.converters.unsendable import UnsendableConverter
from liferaft.serialization.converters.untyped import AnyConverter
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.modes import Mode
from liferaft.serialization.records.classes import way_around
from liferaft.serialization.records.pydantic_models import is_model
from liferaft.serialization.stored.rules import StateRules
from liferaft.serialization.types.constraints import CONSTRAINTS, has_constraint

_VIEWS_OF_BYTES: Final = (msgspec.Raw, msgspec.msgpack.Ext, memoryview)


def check_type(root: Converter, rules: StateRules) -> None:
    """Raise `UnsupportedType` if a state must not have the type of this converter."""
    # The attributes and arguments of a class mostly lead to the same records.
    accepted = shared().get((check_type, rules), set[Converter])
    containers = [
        each for each in reachable([root], accepted) if isinstance(each, StandardContainerConverter)
    ]
    for container in containers:
        if container.cls is defaultdict and not rules.allows_defaultdict:
            raise _defaultdict_error(root, container)
    found = [root, *containers]  # The items of a container are also checked inside a model.
    seen = set(found)
    # The innermost field that contains each converter, and the advice for its record.
    fields: dict[Converter, tuple[str, str]] = {}
    for converter in found:
        # A codec may return any value, and a model may have fields that only pydantic knows.
        if isinstance(converter, CustomConverter) or is_model(converter.hint):
            continue
        try:
            _check_one(converter, rules)
        except UnsupportedType as error:
            if converter in fields:
                error.inside(*fields[converter])
                if isinstance(converter, AnyConverter):
                    error.reason += ". Or store the whole value in a field of a pydantic model"
            raise
        found += [each for each in converter.children if each not in seen and each not in accepted]
        seen.update(converter.children)
        if isinstance(converter, RecordConverter):
            advice = way_around(converter.hint, Mode.STATE)
            names = [(f"{converter.name}.{each.name}", advice) for each in converter.layout.fields]
            fields.update(zip(converter.children, names, strict=True))
        elif converter in fields:
            fields.update(dict.fromkeys(converter.children, fields[converter]))
    accepted.update(found)


def _defaultdict_error(root: Converter, container: Converter) -> UnsupportedType:
    error = UnsupportedType(DEFAULTDICT_ADVICE)
    for each in reversed(reachable([root])):
        if isinstance(each, RecordConverter) and container in reachable([each]):
            return error.inside(each.name, way_around(each.hint, Mode.STATE))
    return error


def _check_one(converter: Converter, rules: StateRules) -> None:
    if isinstance(converter, AnyConverter) and not rules.allows_any:
        raise UnsupportedType(
            f"a missing type or Any does not define what to restore: {ITEMS_ADVICE}"
        )
    if isinstance(converter, UnsendableConverter) and not rules.allows_any:
        # A command that assigns such a value cannot be undone, and would stop all snapshots.
        raise UnsupportedType(converter.error.reason, unknown_class=converter.error.unknown_class)
    if isinstance(converter, ScalarConverter) and converter.cls in _VIEWS_OF_BYTES:
        raise UnsupportedType("use bytes instead")
    if isinstance(converter, ArrayConverter):
        # A decoded array is a read-only view of the stored bytes.
        raise UnsupportedType("an array needs a codec", unknown_class=converter.erased_type)
    if isinstance(converter, UnionConverter):
        _check_names(converter)


def _check_names(union: UnionConverter) -> None:
    """Refuse numbered tags: a further member could take the number of another, and its values."""
    for member in union.namesakes:
        if all(each is member for each in union.namesakes if each.name == member.name):
            continue  # The union names one record twice, with different metadata.
        # Scalars of one name, such as two `NewType`s of `str`, decode to the same values,
        # unless they have constraints.
        is_constrained = has_constraint(member.hint, CONSTRAINTS)
        if is_constrained or not isinstance(member, ScalarConverter):
            raise UnsupportedType(
                "a stored union tells its members apart by their names, and several are named"
                f" `{member.name}`: use one attribute for each, or put the union inside, as in"
                " `list[int | str]`"
            )
