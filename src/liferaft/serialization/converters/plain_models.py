"""The converter of the pydantic models that have no user code, such as a validator or a hook.

The sender of a model normally decodes it, to see that it arrives unchanged. That is not needed for
a *plain* model, which the receiver creates from nothing but its fields. These may still be invalid,
after `model_construct` or an assignment. So pydantic validates them, column by column.
"""

import functools
import sys
from collections.abc import Callable, Iterable
from itertools import chain, repeat
from operator import attrgetter, itemgetter
from types import NoneType
from typing import Any, Final

import msgspec
from msgspec import UNSET
from msgspec.structs import asdict

from liferaft.serialization.converters.base import Converter, reachable
from liferaft.serialization.converters.choices import LiteralConverter
from liferaft.serialization.converters.collections import (
    DictConverter,
    ItemsConverter,
    TupleConverter,
)
from liferaft.serialization.converters.decimals import DecimalConverter
from liferaft.serialization.converters.records import Adapt, RecordConverter
from liferaft.serialization.converters.scalars import ScalarConverter
from liferaft.serialization.converters.times import TimeConverter
from liferaft.serialization.converters.unions import UnionConverter
from liferaft.serialization.long_lists import columns
from liferaft.serialization.modes import Mode, UnknownFields
from liferaft.serialization.packing import Packing
from liferaft.serialization.records.layout import Layout
from liferaft.serialization.records.pydantic_models import UNSET_FIELDS, fields_schema

_PLAIN_SCHEMAS: Final = frozenset(
    {"none", "bool", "int", "float", "str", "bytes", "decimal", "uuid", "enum", "literal"}
    | {"date", "time", "datetime", "timedelta", "list", "tuple", "set", "frozenset", "dict"}
    | {"nullable", "union", "default", "model", "model-fields", "model-field"}
    | {"definitions", "definition-ref"}
)
_NOT_PLAIN: Final = ("custom_init", "post_init", "root_model", "validate_default")
_LAX_CONFIG: Final = frozenset({"title", "extra_fields_behavior"})
_INNER_SCHEMAS: Final = ("schema", "items_schema", "keys_schema", "values_schema", "choices")

_attributes_of: Final = attrgetter("__dict__")  # `vars` takes twice as long.
_fields_set_of: Final = attrgetter("__pydantic_fields_set__")
_extra_of: Final = attrgetter("__pydantic_extra__")
_private_of: Final = attrgetter("__pydantic_private__")


def is_plain_model(cls: Any) -> bool:
    """Return whether pydantic creates a model without user code. The models in it do not count."""
    config = cls.model_config
    if config.get("extra") == "allow" or config.get("validate_default"):
        return False
    schema = cls.__pydantic_core_schema__
    definitions = {each["ref"]: each for each in schema.get("definitions", ())}
    waiting, seen = [schema], set()
    for each in waiting:
        kind = each["type"] if type(each) is dict else None
        if kind not in _PLAIN_SCHEMAS or any(map(each.get, _NOT_PLAIN)):
            return False
        if kind == "definition-ref" and each["schema_ref"] not in seen:
            seen.add(each["schema_ref"])
            waiting.append(definitions[each["schema_ref"]])
        elif kind != "model" or each["cls"] is cls:
            waiting += each.get("fields", {}).values()
            for inner in filter(None, map(each.get, _INNER_SCHEMAS)):
                waiting += inner if type(inner) is list else [inner]
    return cls.__new__ is object.__new__


def _is_bare(schema: Any) -> bool:
    """Return whether a schema is that of a basic type or of a list of them, with no condition."""
    if schema.keys() == {"type", "items_schema"} and schema["type"] == "list":
        return _is_bare(schema["items_schema"])
    return schema.keys() == {"type"} and schema["type"] in ("bool", "int", "float", "str")


class PlainModelConverter(RecordConverter):
    """A model for which `is_plain_model` holds, in MessagePack. Its last field is `_unset`."""

    def __init__(
        self, hint: Any, mode: Mode, layout: Layout, unknown: UnknownFields, adapt: Adapt
    ) -> None:
        # Tracking a Struct for each model would make the garbage collector run more often.
        untracked = layout._replace(options={**layout.options, "gc": False})
        super().__init__(hint, mode, untracked, unknown, adapt)
        self._validates = mode.validates
        self._declared = [field.name for field in layout.fields[:-1]]

    def pack_rows(self, rows: list[Any], packing: Packing | None) -> list[Any] | None:
        cells = self._columns(rows, self._declared) if _has_plain_kinds(self) else None
        if not cells:
            return None
        packed = list(map(_pack_column, self.children, cells, repeat(packing)))
        if not all(map(set(self._declared).issubset, map(_fields_set_of, rows))):
            packed.append(map(self.layout.read, rows, repeat(UNSET_FIELDS), repeat(UNSET)))
        return list(map(self._sent_struct, *packed))

    def unpack_rows(self, rows: list[Any]) -> list[Any] | None:
        if not _has_plain_kinds(self) or self._slots[:-1] != self._declared:
            return None
        converted = []
        for field, child in zip(self.layout.fields[:-1], self.children, strict=False):
            if field.is_required and not child.needs_unpack:
                continue
            cells = list(map(attrgetter(field.name), rows))
            if msgspec.UnsetType in map(type, cells):
                return None  # A field is missing, and its default may come from user code.
            if child.needs_unpack:
                unpacked = child.unpack_rows(cells) or map(child.unpack, cells)
                converted.append((field.name, iter(unpacked)))
        cls: Any = self.layout.cls
        # If all fields are set, the validator is enough. `validated_models` is needed only where
        # pydantic may make a `Decimal` of a text: under `Any` or in a union with tags. A plain
        # model has neither.
        validate = cls.__pydantic_validator__.validate_python if self._validates else None
        lists = [
            name
            for name, child in zip(self._declared, self.children, strict=False)
            if child.erased_type is list and not child.needs_unpack
        ]
        models = []
        # The garbage collector takes half of the time, and runs by the number of live containers.
        # So only one dict exists at a time, and each list gives way to pydantic's copy of it.
        for row in rows:
            values = asdict(row)
            for name, column in converted:
                values[name] = next(column)
            if values[UNSET_FIELDS] is UNSET:
                del values[UNSET_FIELDS]
            if validate is None or UNSET_FIELDS in values:
                models.append(self.layout.create(values))
                continue
            models.append(model := validate(values, by_name=True, by_alias=False))
            for name in lists:
                setattr(row, name, model.__dict__[name])
        return models

    def are_restored(self, models: list[Any]) -> bool:
        """See the function `are_restored`."""
        names, validate = self._validator
        cells = self._columns(models, names)
        if cells is None or any(map(_extra_of, models)) or any(map(_private_of, models)):
            return False
        # The size of a `Decimal` is checked first, because pydantic would take long for a huge one.
        children = [self._by_name[name] for name in names]
        return all(map(are_restored, children, cells)) and validate(cells) == cells

    @functools.cached_property
    def has_valid_defaults(self) -> bool:
        """Whether an unset field passes `are_restored`. pydantic does not validate a default."""
        names, validate = self._validator
        fields = map(self.layout.cls.model_fields.get, names)
        cells = [[] if f.is_required() or f.default_factory else [f.default] for f in fields]
        return columns.attempt(validate, cells) == cells

    def _columns(self, models: list[Any], names: list[str]) -> list[list[Any]] | None:
        """Return the columns of these fields; raises `KeyError` if a model lacks one."""
        if not columns.have_class(models, self.layout.cls):
            return None
        attributes = list(map(_attributes_of, models))
        if sum(map(len, attributes)) != len(self._declared) * len(models):
            return None
        return [list(map(itemgetter(name), attributes)) for name in names]

    @functools.cached_property
    def _sent_struct(self) -> Any:
        """The wire Struct with positional fields."""
        names = dict(zip(self._slots, self.struct.__struct_encode_fields__, strict=True))
        fields = [(slot, Any, UNSET) for slot in names]
        return msgspec.defstruct(self.name, fields, rename=names, eq=False, gc=False)

    @functools.cached_property
    def _validator(self) -> tuple[list[str], Callable[[list[Any]], list[Any]]]:
        """The fields for which `pack` is not enough, and the validator of their columns."""
        core = sys.modules["pydantic_core"]
        build = core.core_schema
        fields, config, definitions = fields_schema(self.layout.cls)
        is_lax = _LAX_CONFIG.issuperset(config or ())
        names = [n for n in self._declared if not (is_lax and _is_bare(fields[n]["schema"]))]
        lists = [build.list_schema(fields[name]["schema"], fail_fast=True) for name in names]
        schema = build.definitions_schema(build.tuple_schema(lists), definitions)
        validate = core.SchemaValidator(schema, config).validate_python
        return names, lambda cells: list(validate(tuple(cells)))


_PLAIN_KINDS: Final = frozenset(
    {ScalarConverter, TimeConverter, DecimalConverter, LiteralConverter, UnionConverter}
    | {ItemsConverter, TupleConverter, DictConverter, PlainModelConverter}
)


def _has_plain_kinds(converter: Converter) -> bool:
    return converter.reach.kinds <= _PLAIN_KINDS and not converter.reach.has_cycle


def _pack_column(converter: Converter, cells: list[Any], packing: Packing | None) -> Iterable[Any]:
    if converter.are_passthrough(cells):
        return cells
    return converter.pack_rows(cells, packing) or map(converter.pack, cells, repeat(packing))


def may_skip_round_trip(root: Converter) -> bool:
    """Return whether `are_restored` can judge the values of an annotation."""
    return _has_plain_kinds(root) and all(map(_is_judged, reachable([root])))


def _is_judged(converter: Converter) -> bool:
    if isinstance(converter, PlainModelConverter):
        return converter.has_valid_defaults
    if converter.is_set and converter.children[0].hint not in (str, int):
        return False  # Only the copy shows whether a set with a NaN, for example, stays equal.
    if isinstance(converter, UnionConverter) and converter.may_need_tags:
        return not _has_checks(converter)
    return not converter.needs_round_trip_check


def _has_checks(converter: Converter) -> bool:
    return converter.reach.has_model or DecimalConverter in converter.reach.kinds


def are_restored(converter: Converter, values: Iterable[Any]) -> bool:
    """Return True if values that `pack` has accepted arrive unchanged, and False if that is open.

    It is a function for `columns.attempt`, so an error also leaves the answer to the round trip.
    """
    if not _has_checks(converter):
        return True
    children = converter.children
    if isinstance(converter, UnionConverter):
        (member,) = (each for each in children if each.hint is not NoneType)
        return are_restored(member, [each for each in values if each is not None])
    if isinstance(converter, ItemsConverter):
        return are_restored(children[0], chain.from_iterable(values))
    values = list(values)
    if isinstance(converter, PlainModelConverter):
        return converter.are_restored(values)
    if isinstance(converter, TupleConverter):
        return all(are_restored(c, map(itemgetter(n), values)) for n, c in enumerate(children))
    if isinstance(converter, DictConverter):
        items = chain.from_iterable(each.values() for each in values)
        return are_restored(children[0], chain(*values)) and are_restored(children[1], items)
    list(map(converter.unpack, values))  # It raises an error for a `Decimal` beyond the limits.
    return True
