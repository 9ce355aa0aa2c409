"""Finds the user's code that runs when a value is decoded or created: hooks, validators and codecs.

Such code runs again whenever stored data is read, so a replicated class must know what it does. The
functions here read only what the libraries declare. They do not find a validator that is hidden in
a closure, such as the function of an `annotated_types.Predicate`.
"""

from collections.abc import Container, Iterable, Iterator
from typing import Any, Final

from liferaft.serialization.records.classes import field_names
from liferaft.serialization.records.pydantic_models import is_model, is_table
from liferaft.serialization.types.custom import CODECS

_HOOKS: Final = ("__post_init__", "__attrs_pre_init__", "__attrs_post_init__", "model_post_init")
_VALIDATOR_KINDS: Final = ("no-info", "with-info")
"""The types of the parts of a pydantic schema that contain a validator's function."""


def hooks_of(cls: Any, *, is_called: bool, apart: Container[str] = ()) -> Iterator[object]:
    """Yield the functions and classes that are called when an instance of a class is decoded.

    With `is_called`, also yield those that only a call of the class runs, because the decoder
    bypasses the `__init__` of dataclasses and attrs classes. The default factories of fields
    are left out, because the sender runs those. So are the nested models whose `schema_names` are
    in `apart`: a caller that asks for each of many linked models must not get all for each.
    """
    parts = list(_schema_parts(cls, apart, is_called=is_called))
    yield from (part["function"] for _, _, part in parts if part.get("type") in _VALIDATOR_KINDS)
    # pydantic also creates the records inside a model, if it gets their fields as dicts.
    for each in dict.fromkeys([cls, *(owner for owner, _, _ in parts)]):
        yield from (getattr(each, name) for name in _HOOKS if hasattr(each, name))
        if is_model(each):
            yield from _model_hooks(each)
    for field in getattr(cls, "__attrs_attrs__", ()):
        yield from _attrs_functions(field.validator)
        if is_called:
            yield from _attrs_functions(field.converter)
    if codec := CODECS.get(cls):
        yield codec.decode


def varying_fields(
    cls: type, *, is_called: bool, apart: Container[str] = ()
) -> Iterator[tuple[type, str]]:
    """Yield the class and the name of each field for which pydantic itself reads a clock or a disk.

    It does that for types such as `FutureDate` and `FilePath`. See `hooks_of` for the options.
    """
    for owner, field, part in _schema_parts(cls, apart, is_called=is_called):
        function = getattr(part.get("function"), "__qualname__", "")
        if type(part.get("now_op")) is str or function.startswith("PathType."):
            yield owner, field


def schema_names(classes: Iterable[type]) -> frozenset[str]:
    """Return the names by which pydantic's schemas refer to the models among these classes."""
    return frozenset(
        filter(None, (_name_of(_schema_of(each)) for each in classes if is_model(each)))
    )


def _schema_of(model: Any) -> Any:
    model.model_rebuild(raise_errors=False)  # With a forward reference, it has no schema yet.
    return model.__pydantic_core_schema__


def _name_of(schema: Any) -> str | None:
    match schema:
        case dict({"type": "definitions", "schema": dict() as root}):
            return _name_of(root)
        case dict({"ref": str() as name} | {"schema_ref": str() as name}):
            return name
    return None


def _model_hooks(model: Any) -> Iterator[object]:
    """Yield the further functions that create a model, which its schema does not show."""
    yield model.__init__
    if is_table(model):
        yield model.model_validate
    # The schema has the validators in the style of pydantic 1 only inside closures.
    declared = model.__pydantic_decorators__
    yield from (getattr(model, name) for name in declared.validators | declared.root_validators)
    private = getattr(model, "__private_attributes__", {})  # `BaseModel` itself has none.
    yield from (each.default_factory for each in private.values())


def _attrs_functions(value: object) -> Iterator[object]:
    """Yield a validator or a converter of attrs, or the validators that one such as `and_` has."""
    if isinstance(value, list | tuple):
        for each in value:
            yield from _attrs_functions(each)
    elif type(value).__module__.startswith("attr."):
        for name in field_names(type(value)):
            if "validator" in name:
                yield from _attrs_functions(getattr(value, name))
    elif value is not None:
        yield value


def _schema_parts(
    cls: Any, apart: Container[str], *, is_called: bool
) -> Iterator[tuple[type, str, dict[str, Any]]]:
    """Yield each dict in the pydantic schema of a class, after the class and field that have it."""
    if not (is_model(cls) or (is_called and hasattr(cls, "__pydantic_core_schema__"))):
        return
    schema = _schema_of(cls) if is_model(cls) else cls.__pydantic_core_schema__
    own_name = _name_of(schema)
    waiting: list[tuple[type, str, Any]] = [(cls, "", schema)]
    for owner, field, part in waiting:
        if type(part) in (list, tuple):
            waiting += [(owner, field, each) for each in part]
        elif type(part) is dict:
            if type(name := part.get("ref")) is str and name in apart and name != own_name:
                continue
            yield owner, field, part
            waiting += _inner_parts(owner, field, part)


def _inner_parts(owner: type, field: str, part: dict[str, Any]) -> list[tuple[type, str, Any]]:
    match part:
        case {"type": "model" | "dataclass" | "typed-dict", "cls": type() as cls, **rest}:
            return _inner_parts(cls, "", rest)
        case {"fields": dict() as fields, **rest}:
            inner = [(owner, name, each) for name, each in fields.items()]
            return inner + _inner_parts(owner, field, rest)
        case {"type": "dataclass-field", "name": str() as name}:
            return [(owner, name, part["schema"])]
    return [(owner, field, each) for each in part.values()]
