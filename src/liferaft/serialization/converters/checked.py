"""The converter that lets pydantic check the constraints which msgspec cannot check.

It exists only in the converters for new values (`modes.NewValues`). A log, a state and a
signature use other converters, so no constraint can change them.
"""

import sys
import typing
from collections.abc import Callable, Collection, Sequence
from typing import Any

from liferaft.serialization.constraints import constrained, may_change_value
from liferaft.serialization.converters.base import Converter
from liferaft.serialization.errors import Mismatch, call_user_code
from liferaft.serialization.import_strings import guarded, imports_names
from liferaft.serialization.modes import Mode
from liferaft.serialization.records.classes import field_names, is_record

Validate = Callable[[Any], Any]
"""Returns the value that pydantic makes of a value, or raises."""


class CheckedConverter(Converter):
    """Has the encoding of `inner`, and refuses a value that `validate` refuses or changes."""

    is_native = False

    def __init__(self, inner: Converter, mode: Mode, validate: Validate) -> None:
        super().__init__(inner.hint, mode)
        self.name = inner.name
        self.erased_type = inner.erased_type
        self.children = [inner]
        self._validate = validate

    def pack(self, value: Any) -> Any:
        return self.children[0].pack(value)

    def unpack(self, value: Any) -> Any:
        value = self.children[0].unpack(value)
        call_user_code(self._check, value)
        return value

    def _check(self, value: Any) -> None:
        try:
            result = self._validate(value)
        except getattr(sys.modules.get("pydantic_core"), "ValidationError", ()) as error:
            # The text of the error would quote the value, which may be a secret.
            raise Mismatch(error.errors()[0]["msg"]) from error
        # The log has the value that was sent, so the method cannot get a changed one. A NaN is
        # unequal to itself, and the `!=` of an array is no bool.
        if result is not value and (result != value) is True and repr(result) != repr(value):
            raise Mismatch(
                "a validator or a constraint such as `strip_whitespace` would change the value:"
                " send the changed value, or change it in the method instead"
            )

    def _wire_type(self) -> Any:
        return self.children[0].wire_type()


def validator_for(hint: Any, metadata: Sequence[object]) -> Validate:
    """Return the function that applies pydantic's `metadata` to a value of the type `hint`."""
    cls = typing.get_origin(hint) or hint
    # The items and fields have their own converters, and pydantic may not know their classes.
    is_simple = isinstance(cls, type) and not is_record(cls)
    is_simple = is_simple and (cls in (str, bytes) or not issubclass(cls, Collection))
    try:
        import pydantic  # noqa: PLC0415 - a program may have only annotated-types

        annotation = constrained(cls if is_simple else Any, metadata)
        adapter = pydantic.TypeAdapter(annotation, config={"arbitrary_types_allowed": True})
    except Exception as error:  # noqa: BLE001 - a class that has stored data must still start
        return _refusing(f"pydantic is needed to check this value, but fails with {error!r}")
    validate: Validate = adapter.validate_python
    if imports_names(adapter.core_schema):
        return guarded(validate, adapter.core_schema)
    if hint is Any or may_change_value(metadata):
        return validate

    def validate_if_it_fits(value: Any) -> Any:
        try:
            return validate(value)
        except TypeError:
            return value  # The limit is for another member of a union, as `gt` in `int | str`.

    return validate_if_it_fits


def _refusing(reason: str) -> Validate:
    def refuse(_: Any) -> Any:
        raise Mismatch(f"{reason}. Install pydantic 2.11 or later, or correct the annotation")

    return refuse


def dataclass_validator(cls: Any) -> Validate | None:
    """Return a function that runs the validator methods of a pydantic dataclass, if it has any."""
    decorators = getattr(cls, "__pydantic_decorators__", None)
    if not hasattr(cls, "__dataclass_fields__") or decorators is None:
        return None
    if not (decorators.field_validators or decorators.model_validators):
        return None

    def validate(record: Any) -> Any:
        # pydantic does not look into an instance, so it must make another one.
        fields = {name: getattr(record, name) for name in field_names(cls)}
        return cls.__pydantic_validator__.validate_python(
            sys.modules["pydantic_core"].ArgsKwargs((), fields),
            self_instance=object.__new__(cls),
            by_name=True,
            by_alias=False,
        )

    return validate
