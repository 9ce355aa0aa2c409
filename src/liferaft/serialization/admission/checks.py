"""Lets pydantic check, in a new value, the constraints that msgspec cannot check.

A new value is decoded by a second codec, which `CheckingCompiler` builds. A log, a state and a
signature use the converters of the plain `Compiler`, so no such constraint can change them.
"""

import dataclasses
import sys
import types
import typing
from collections.abc import Callable, Collection, Mapping, Sequence
from decimal import Decimal
from functools import partial
from typing import Any

import msgspec

from liferaft.serialization.compiler import Compiler, HintContext
from liferaft.serialization.context import sharing_records
from liferaft.serialization.converters.base import Converter
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.errors import Mismatch, mismatch_of
from liferaft.serialization.formats.non_finite import encode_json
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.packing import Packing
from liferaft.serialization.records.classes import attributes_of, is_record
from liferaft.serialization.records.import_strings import guarded, imports_names
from liferaft.serialization.types.constraints import (
    Allowed,
    Limits,
    any_of,
    beyond,
    constrained,
    for_member,
    is_checked_whole,
)
from liferaft.serialization.values import ValueCodec

Validate = Callable[[Any], Any]
"""Returns the value that pydantic makes of a value, or raises."""


def checking_codec(codec: ValueCodec, defaults: Mapping[int, object]) -> ValueCodec | None:
    """Return a codec like `codec` that also checks; None if there is nothing to check.

    `defaults` has the values that need no check, by their position in a tuple. Call this late,
    because a class under `Any` may get its constraints from a later method of the interface.
    """
    if not codec.shared.has_constraints:
        return None
    hint = codec.hint
    if defaults:
        items = list(typing.get_args(hint))
        for position, value in defaults.items():
            items[position] = constrained(items[position], [Allowed(value)])
        hint = types.GenericAlias(tuple, tuple(items))
    with sharing_records(codec.shared):
        checking = ValueCodec(
            hint, codec.known, mode=codec.mode, unknown=codec.unknown, compiler=CheckingCompiler
        )
    return checking if checking.has_checks or checking.has_any else None


class CheckingCompiler(Compiler):
    """Builds the converters of new values, with a `CheckedConverter` for each constraint."""

    def _with_checks(
        self, hint: Any, converter: Converter, limits: Limits, unchecked: Sequence[object]
    ) -> Converter:
        if hint is Decimal and self._limits_decimals:
            converter.is_native = False  # In JSON, a union would otherwise not call its `unpack`.
        if type(converter) is RecordConverter and is_checked_whole(converter.cls):
            converter = CheckedConverter(converter, self._mode, dataclass_validator(converter.cls))
        if metadata := beyond(limits, unchecked):
            allowed = [v for each in unchecked if isinstance(each, Allowed) for v in each.values]
            return CheckedConverter(converter, self._mode, validator_for(hint, metadata), allowed)
        return converter

    def _compile_member(self, hint: Any, union: Sequence[Any], context: HintContext) -> Converter:
        if context.unchecked is not None:
            is_alone = len(set(union) - {types.NoneType, msgspec.UnsetType}) == 1
            own = for_member(self._unwrap(hint, context)[0], context.unchecked, is_alone=is_alone)
            # A sender gives the "*" of `Word | Literal["*"]` the tag of the text.
            literals = [each for each in union if typing.get_origin(each) is typing.Literal]
            own += [Allowed(*typing.get_args(each)) for each in literals if each is not hint]
            members = [self._unwrap(each, context._replace(unchecked=own)) for each in union]
            hint, context = self._unwrap(hint, context._replace(unchecked=own))
            twins = [found.unchecked or () for each, found in members if each == hint]
            if len(twins) > 1:  # The sender cannot tell them apart, as in `Word | Digits`.
                context = context._replace(unchecked=any_of(twins))
        return self._compile(hint, context)


class CheckedConverter(Converter):
    """Has the encoding of `inner`, and refuses a value that `validate` refuses or changes.

    The `allowed` values are not checked.
    """

    is_native = False
    is_checked = True

    def __init__(
        self, inner: Converter, mode: Mode, validate: Validate, allowed: Sequence[object] = ()
    ) -> None:
        super().__init__(inner.hint, mode)
        self.name = inner.name
        self.erased_type = inner.erased_type
        self.children = [inner]
        self._validate = validate
        self._allowed = allowed

    def pack(self, value: Any, packing: Packing | None = None) -> Any:
        return self.children[0].pack(value, packing)

    def unpack(self, value: Any) -> Any:
        # This is one function, because a further call takes longer than most checks of pydantic.
        inner = self.children[0]
        if inner.needs_unpack:
            value = inner.unpack(value)
        try:
            if self._allowed and _is_among(value, self._allowed):
                return value
            # A validator may change a list or a record in place.
            before = self._encoded(value) if inner.children or self.hint is Any else None
            try:
                result = self._validate(value)
            except getattr(sys.modules.get("pydantic_core"), "ValidationError", ()) as error:
                # The text of the error would quote the value, which may be a secret.
                first = error.errors()[0]
                field = "".join(f".{name}" for name in first["loc"][1:2])  # of a whole dataclass
                raise Mismatch(first["msg"], field) from error
            is_kept = result is value or self._is_kept(value, result)
            if is_kept and (before is None or self._encoded(value) == before):
                return value
        except (Mismatch, MemoryError):
            raise
        except Exception as error:
            raise mismatch_of(error) from error
        # The log has the value that was sent, so the method cannot get a changed one.
        raise Mismatch(
            "a validator or a constraint such as `strip_whitespace` would change the value:"
            " send the changed value, or change it in the method instead"
        )

    def _is_kept(self, value: Any, result: Any) -> bool:
        if _is_equal(result, value):
            return True
        if type(result) is type(value):
            # A NaN or an array is not equal to its copy.
            return self._encoded(result) == self._encoded(value)
        # pydantic-ai's validators give the same fields a subclass.
        is_narrowed = is_record(type(value)) and isinstance(result, type(value))
        return is_narrowed and attributes_of(result) == attributes_of(value)

    def _encoded(self, value: Any) -> bytes:
        return (encode if self.is_exact else encode_json)(self.pack(value))

    def _wire_type(self) -> Any:
        return self.children[0].wire_type()


def _is_among(value: object, allowed: Sequence[object]) -> bool:
    return any(_is_equal(each, value) for each in allowed)


def _is_equal(one: object, other: object) -> bool:
    return (one == other) is True  # The `==` of an array is no bool.


def validator_for(hint: Any, metadata: Sequence[object]) -> Validate:
    """Return the function that applies pydantic's `metadata` to a value of the type `hint`."""
    cls = typing.get_origin(hint) or hint
    # The items and fields have their own converters, and pydantic may not know their classes.
    is_simple = isinstance(cls, type) and not is_record(cls)
    is_simple = is_simple and (cls in (str, bytes) or not issubclass(cls, Collection))
    return _validator(constrained(cls if is_simple else Any, metadata))


def _validator(annotation: Any, **options: bool) -> Validate:
    try:
        import pydantic  # noqa: PLC0415 - a program may have only annotated-types

        adapter = pydantic.TypeAdapter(annotation, config={"arbitrary_types_allowed": True})
    except Exception as error:  # noqa: BLE001 - a class that has stored data must still start
        return partial(_refuse, f"pydantic is needed to check this value, but fails with {error!r}")
    validate: Validate = partial(adapter.validator.validate_python, **options)  # type: ignore[arg-type] # they are all bools
    if imports_names(adapter.core_schema):
        return guarded(validate, adapter.core_schema)
    return validate


def _refuse(reason: str, _: Any) -> Any:
    raise Mismatch(f"{reason}. Install pydantic 2.11 or later, or correct the annotation")


def dataclass_validator(cls: Any) -> Validate:
    """Return a function that lets pydantic make another instance from the fields of a dataclass."""
    # pydantic takes a configuration only for a type around the class.
    hint = types.GenericAlias(tuple, cls)
    make = _validator(hint, strict=False, by_name=True, by_alias=False)
    fields = [each for each in dataclasses.fields(cls) if each.init]
    # pydantic does not check a default.
    defaults = {each.name: getattr(each.default, "default", each.default) for each in fields}

    def validate(record: Any) -> Any:
        values = {name: getattr(record, name) for name in defaults}
        given = {n: v for n, v in values.items() if not _is_equal(v, defaults[n])}
        # A validator with mode="before" expects the input that pydantic usually gives it.
        is_built = hasattr(cls, "__pydantic_validator__")
        (made,) = make([sys.modules["pydantic_core"].ArgsKwargs((), given) if is_built else given])
        for each in dataclasses.fields(cls):
            if not each.init and hasattr(record, each.name):
                object.__setattr__(made, each.name, getattr(record, each.name))
        return made

    return validate
