"""Finds the values that pydantic keeps out of JSON, as secrets, or that a serializer may hide.

Calls and stored data have these values. Only `Mode.RESPONSE` hides them. A class that was made from
a description has none of pydantic's types, so its annotations carry a `Hidden` instead.
"""

import sys
import typing
from collections import abc, deque
from collections.abc import Callable
from typing import Any, Final

import msgspec

from liferaft.serialization.errors import Mismatch, UnsupportedType, call_user_code
from liferaft.serialization.records.classes import attributes_of, is_record
from liferaft.serialization.records.layout import Field, Layout
from liferaft.serialization.records.sealed import check_no_sealed, reached_by
from liferaft.serialization.types.constraints import has_decorator, is_field_info
from liferaft.serialization.types.generics import WRAPPERS, without_aliases

MASK: Final = "**********"
"""What a response shows in place of a secret."""

NEEDS_MODEL: Final = (
    "a serializer or `exclude_if` may hide a part of this value, and the gateway can run these only"
    " in a pydantic model whose class it has. Host the class in your own `Gateway`, or return a"
    " model that has only the values to show"
)

_MAY_REVEAL: Final = (
    "a serializer would get a record with a secret, and might reveal it. Return a model that has"
    " only the values to show"
)

_PLAIN: Final = frozenset({str, int, float})


class Hidden(msgspec.Struct, frozen=True):
    """How a response hides a value: it leaves out the field if `exclude`, and otherwise masks it.

    `levels` is the number of collections around the masked parts, such as 1 for `list[SecretStr]`.
    With `needs_class`, only the user's code knows what to hide, so no response may have the value.
    """

    exclude: bool = False
    levels: int = 0
    needs_class: bool = False


def is_secret(cls: object) -> bool:
    """Return whether `cls` is `SecretStr`, `SecretBytes`, `Secret`, or a subclass of them."""
    module = sys.modules.get("pydantic.types")
    if module is None or not isinstance(cls, type):
        return False
    return issubclass(cls, (module.SecretStr, module.SecretBytes, module.Secret))


def is_excluded(cls: type, field: Field) -> bool:
    """Return whether a field of a record class has pydantic's `Field(exclude=True)`."""
    return any(each.exclude for each in _settings_of(cls, field))


def _settings_of(cls: type, field: Field) -> list[Any]:
    """Return each `Hidden` and each result of `pydantic.Field` that applies to a field."""
    # Only models and pydantic's own dataclasses collect the settings of their fields.
    collected = getattr(cls, "__pydantic_fields__", {}).get(field.name)
    found = [collected, field.default, *_parts(field.hint)]
    return [each for each in found if isinstance(each, Hidden) or is_field_info(each)]


def is_serializer(metadata: Any) -> bool:
    """Return whether this metadata of `Annotated` lets the user's code decide about the JSON."""
    if is_field_info(metadata):
        has_condition = getattr(metadata, "exclude_if", None) is not None
        return has_condition or any(map(is_serializer, metadata.metadata))
    if isinstance(metadata, Hidden):
        return metadata.needs_class
    return type(metadata).__name__ in ("PlainSerializer", "WrapSerializer")


def has_serializer(cls: type, field: Field) -> bool:
    """Return whether the user's code decides what pydantic's JSON has for a field."""
    return bool(_conditions(cls, field)) or _is_written(cls, field)


def _conditions(cls: type, field: Field) -> list[Callable[[Any], bool]]:
    return [*filter(None, (getattr(each, "exclude_if", None) for each in _settings_of(cls, field)))]


def _is_written(cls: type, field: Field) -> bool:
    """Return whether a serializer makes the value of a field."""
    decorators = getattr(cls, "__pydantic_decorators__", None)
    if decorators is not None:
        named = [
            name for each in decorators.field_serializers.values() for name in each.info.fields
        ]
        if decorators.model_serializers or field.name in named or "*" in named:
            return True
    elif has_decorator(cls, "Serializer"):
        return True
    mask = mask_of(field.hint)
    metadata = [each for info in _settings_of(cls, field) for each in getattr(info, "metadata", ())]
    return bool(mask and mask.needs_class) or any(map(is_serializer, metadata))


def as_response(layout: Layout) -> Layout:
    """Return a layout without the excluded fields, in which pydantic runs the serializers.

    It writes only their fields, so that the others have the form that a request needs. Raises
    `UnsupportedType` for a serializer in another record than pydantic's own.
    """
    cls = layout.cls
    layout = layout.without(frozenset(f.name for f in layout.fields if is_excluded(cls, f)))
    # A serializer often reveals a secret on purpose, but for a database and not for a web page.
    shown = [f for f in layout.fields if not has_secret(f.hint)]
    written = {f.name: f.hint for f in shown if _is_written(cls, f)}
    conditions = {f.name: tests for f in shown if (tests := _conditions(cls, f))}
    if not (written or conditions):
        return layout
    if not hasattr(cls, "__pydantic_serializer__"):
        raise UnsupportedType(NEEDS_MODEL).inside(f"{cls.__name__}.{min(written | conditions)}")
    check_writable(*written.values())

    def read(record: Any, name: str, missing: Any) -> Any:
        if name in written:
            return call_user_code(serialized, record, {name}).get(name, missing)
        value = layout.read(record, name, missing)
        return missing if any(call_user_code(t, value) for t in conditions.get(name, ())) else value

    fields = [Field(f.name, f.hint, False) if f.name in conditions else f for f in layout.fields]
    fields = [Field(f.name, Any, False) if f.name in written else f for f in fields]
    return layout._replace(fields=fields, read=read, is_native=False)


def check_writable(*hints: Any) -> None:
    """Raise `UnsupportedType` if pydantic, which runs all serializers, could reveal a secret."""
    if any(map(reaches_secret, hints)):
        raise UnsupportedType(_MAY_REVEAL)
    check_no_sealed("Return a model that has only the values to show", *hints)


def reaches_secret(hint: Any) -> bool:
    """Return whether a response masks any part of an annotation, also in its records."""
    return any(map(has_secret, reached_by(hint)))


def _holds_secret(value: Any) -> bool:
    """Return whether a value has a secret at any depth. Under `Any`, no annotation shows that."""
    cls = type(value)
    if isinstance(value, abc.Mapping):
        return _holds_secret([*value.items()])
    if isinstance(value, list | tuple | abc.Set | deque):
        return any(_holds_secret(each) for each in value if type(each) not in _PLAIN)
    return _holds_secret(attributes_of(value)) if is_record(cls) else is_secret(cls)


def is_written_whole(cls: Any) -> bool:
    """Return whether a serializer may give a model another form than a map of its fields."""
    decorators = getattr(cls, "__pydantic_decorators__", None)
    if decorators is not None and getattr(cls, "__pydantic_root_model__", False):
        return has_serializer(cls, Field("root", cls.model_fields["root"].annotation, True))
    return bool(decorators and decorators.model_serializers)


def serialized(record: Any, names: set[str] | None = None) -> Any:
    """Return pydantic's JSON of a model, or of some of its fields, as plain values."""
    if _holds_secret(record if names is None else [getattr(record, name) for name in names]):
        raise Mismatch(_MAY_REVEAL)
    write = record.__pydantic_serializer__.to_python
    # `round_trip` leaves out the computed fields, as all other responses do.
    return write(record, mode="json", by_alias=False, include=names, round_trip=True)


def requiring_hidden(layout: Layout, *, is_for_schema: bool) -> Layout:
    """Return a layout that refuses a record without a field that a response may have left out.

    A page that reads a record and saves it again would otherwise reset that field to its default.
    """
    hidden = [f.name for f in layout.fields if not f.is_required and _is_lost(layout.cls, f)]
    if not hidden:
        return layout

    def create(values: dict[str, Any]) -> Any:
        if missing := [name for name in hidden if name not in values]:
            raise Mismatch(
                "responses leave out this field, and saving the record without it would erase its"
                " value. Nothing was executed: send the real value, or give the method a model"
                " without this field",
                f".{missing[0]}",
            )
        return layout.create(values)

    shown = [f._replace(is_required=f.is_required or f.name in hidden) for f in layout.fields]
    fields = shown if is_for_schema else layout.fields
    return layout._replace(fields=fields, create=create, is_native=False)


def _is_lost(cls: type, field: Field) -> bool:
    """Return whether a response may leave out a field that does not have its default."""
    tests = _conditions(cls, field)
    # The usual condition, such as `lambda value: value is None`, only leaves out the default.
    default = field.factory() if field.factory in (list, dict, set) else field.default
    try:
        return is_excluded(cls, field) or not all(test(default) for test in tests)
    except Exception:  # noqa: BLE001 - the condition does not fit the default
        return True


def mask_of(hint: Any) -> Hidden | None:
    """Return how a response hides the secrets and serialized parts of an annotation, if it has any.

    The fields of a record do not count, because each has its own mask.
    """
    parts = [without_aliases(hint)]
    for part in parts:
        parts += (inner for each in _parts(part) for inner in _item_types(each))
    has_code = any(is_serializer(each) for part in parts for each in _parts(part))
    return _secret_mask_of(hint) or (Hidden(needs_class=True) if has_code else None)


def has_secret(hint: Any) -> bool:
    """Return whether a response masks an annotation, or its items."""
    return _secret_mask_of(hint) is not None


def _item_types(hint: Any) -> tuple[Any, ...]:
    cls = typing.get_origin(hint)
    is_collection = isinstance(cls, type) and issubclass(cls, abc.Collection) and not is_record(cls)
    return typing.get_args(hint) if is_collection else ()


def _secret_mask_of(hint: Any) -> Hidden | None:
    """Return the mask that covers all secrets of an annotation; None if it has none."""
    masks = []
    for part in _parts(without_aliases(hint)):
        cls = typing.get_origin(part) or part
        if isinstance(part, Hidden):
            masks += [] if part.needs_class or part.exclude else [part]
        elif is_secret(cls):
            masks.append(Hidden())
        else:
            for position, inner in enumerate(map(_secret_mask_of, _item_types(part))):
                if inner is not None:
                    is_key = position == 0 and issubclass(cls, abc.Mapping)
                    masks.append(Hidden(levels=0 if is_key else inner.levels + 1))
    return min(masks, key=lambda each: each.levels, default=None)


def _parts(hint: Any) -> list[Any]:
    """Return the types that a value of an annotation can have, and the annotation's metadata."""
    if typing.get_origin(hint) in WRAPPERS:
        return [part for each in typing.get_args(hint) for part in _parts(each)]
    if isinstance(hint, typing.NewType):
        return _parts(hint.__supertype__)
    return _parts(hint.__bound__) if isinstance(hint, typing.TypeVar) else [hint]
