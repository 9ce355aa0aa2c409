"""Records: classes with named fields.

Dataclasses, attrs classes, Structs, named tuples, typed dictionaries and pydantic models declare
their fields in different ways. `layout_of` describes all of them by one `Layout`. This module never
imports attrs or pydantic: a program that has such a class has imported its library already.
"""

import copy
import dataclasses
import datetime as dt
import enum
import functools
import inspect
import sys
import typing
from collections.abc import Callable, Mapping
from fractions import Fraction
from typing import Any, Final, NamedTuple

import msgspec
import typing_extensions
from msgspec import UNSET

from liferaft.serialization.custom import CustomCodec
from liferaft.serialization.generics import bindings_by_class, hints_of, substitute, with_none

_UNSET_FIELDS: Final = "_unset"
_EXTRA_FIELDS: Final = "model_extra"
_CACHED_HASH: Final = "_attrs_cached_hash"
_CONDITIONS: Final = ("now_op", "gt", "ge", "lt", "le", "min_length", "max_length", "pattern")
"""Keys of a pydantic schema that reject values but do not convert them."""
_RESERVED_ATTRIBUTES: Final = 30
"""The number of attributes for which Python reserves room in the first instance of a class."""


class Field(NamedTuple):
    """A field of a record."""

    name: str
    hint: Any
    is_required: bool
    factory: object = None
    """The function that makes the default value, if there is one."""
    default: Any = UNSET
    """The default value if the field is optional and has no factory."""


class Layout(NamedTuple):
    """The fields of a record class, and how to read and create its instances."""

    cls: type[Any]
    """The exact class of the instances."""
    fields: list[Field]
    create: Callable[[dict[str, Any]], Any]
    read: Callable[[Any, str, Any], Any] = getattr
    options: Mapping[str, Any] = {}
    """The msgspec options that give a generated Struct the same encoding as this class."""
    is_native: bool = True
    """Whether msgspec encodes and decodes all fields."""
    runs_user_code: bool = False
    """Whether `create` runs code that may change the fields."""


def is_model(cls: object) -> bool:
    """Return whether `cls` is a pydantic model."""
    # The attribute is tested first, because `issubclass` is slow for an abstract base class.
    if not (hasattr(cls, "__pydantic_root_model__") and isinstance(cls, type)):
        return False
    return issubclass(cls, sys.modules["pydantic"].BaseModel)


def is_record(cls: type) -> bool:
    """Return whether `cls` is any kind of record class."""
    return is_model(cls) or any(hasattr(cls, mark) for mark in _LAYOUTS)


def is_record_or_enum(cls: type) -> bool:
    """Return whether `cls` is a user's class that is sent by value without a codec."""
    return is_record(cls) or issubclass(cls, enum.Enum)


def field_names(cls: Any) -> tuple[str, ...]:
    """Return the field names of a Struct, dataclass, attrs class or model; otherwise `()`."""
    if issubclass(cls, msgspec.Struct):
        return tuple(cls.__struct_fields__)
    if hasattr(cls, "__dataclass_fields__"):
        return tuple(field.name for field in dataclasses.fields(cls))
    if is_model(cls):
        return tuple(cls.model_fields)
    return tuple(field.name for field in getattr(cls, "__attrs_attrs__", ()))


def attributes_of(value: Any) -> dict[str, Any]:
    """Return the state of an object: its fields and other attributes, without cached properties."""
    cls = type(value)
    found = {name: getattr(value, name, UNSET) for name in field_names(cls)}
    for name, attribute in getattr(value, "__dict__", {}).items():
        is_cached = isinstance(getattr(cls, name, None), functools.cached_property)
        if not is_cached and name != _CACHED_HASH and not name.startswith("__"):
            found[name] = attribute
    if is_model(cls):
        found |= (value.model_extra or {}) | (value.__pydantic_private__ or {})
    return found


def layout_of(hint: Any, *, is_exact: bool, has_validators: bool = True) -> Layout | None:
    """Return the layout of a record class, or None for any other annotation.

    With `is_exact`, a pydantic model has one more field, which names the fields that were not set.
    Raises `TypeError` or `NameError` if the annotations of the class are invalid.
    """
    cls = typing.get_origin(hint) or hint
    if not isinstance(cls, type):
        return None
    if is_model(cls):
        return _model_layout(cls, is_exact=is_exact, has_validators=has_validators)
    for mark, make_layout in _LAYOUTS.items():
        if hasattr(cls, mark):
            # msgspec does not know every kind of type alias.
            is_plain = hints_of(cls) == typing.get_type_hints(cls, include_extras=True)
            layout = _allowing_none(make_layout(cls, hint))
            return layout if is_plain else layout._replace(is_native=False)
    return None


def _allowing_none(layout: Layout) -> Layout:
    """Return a layout in which each field whose default is None allows None."""
    fields = [
        f._replace(hint=with_none(f.hint)) if f.default is None and not f.is_required else f
        for f in layout.fields
    ]
    return layout if fields == layout.fields else layout._replace(fields=fields, is_native=False)


def _field_hints(cls: type, hint: Any) -> dict[str, Any]:
    """Return the annotations of a class, with the values of its type variables."""
    bindings = bindings_by_class(cls, typing.get_args(hint))
    hints = hints_of(cls)
    # A TypedDict copies the annotations of its bases, which are not in its `__mro__`. `bindings`
    # has each base after the classes that derive from it.
    classes = bindings if hasattr(cls, "__required_keys__") else reversed(cls.__mro__)
    owners = {name: owner for owner in classes for name in getattr(owner, "__annotations__", ())}
    return {name: substitute(hints[name], bindings.get(owners[name], {})) for name in hints}


def _factory_of(field: Any) -> object:
    return field.default_factory if callable(field.default_factory) else None


def _struct_layout(cls: Any, hint: Any) -> Layout:
    fields = msgspec.structs.fields(hint)
    copied = ("tag", "tag_field", "array_like", "forbid_unknown_fields")
    return Layout(
        cls,
        [Field(f.name, f.type, f.required, _factory_of(f), f.default) for f in fields],
        lambda values: cls(**values),
        options={
            "rename": {field.name: field.encode_name for field in fields},
            **{name: getattr(cls.__struct_config__, name) for name in copied},
        },
        runs_user_code=hasattr(cls, "__post_init__"),
    )


def _shrink_instances(cls: Any) -> None:
    """Let Python 3.11 and 3.12 learn how many attributes the instances of a record class have.

    They reserve room for one attribute less after each `object.__new__`. msgspec bypasses that
    function, so each record that a restarted node loads would take about 220 bytes more.
    """
    if sys.version_info >= (3, 13) or not cls.__dictoffset__:
        return
    if cls.__new__ is not object.__new__ or inspect.isabstract(cls):
        return  # `object.__new__` may refuse the class.
    if hasattr(cls, "__del__"):
        return  # The user's code must not see these incomplete instances.
    attributes = dict.fromkeys(field_names(cls))
    for _ in range(_RESERVED_ATTRIBUTES):
        # `update` with a dict could replace the keys that the instances share.
        vars(object.__new__(cls)).update(attributes.items())


def _dataclass_layout(cls: Any, hint: Any) -> Layout:
    hints = _field_hints(cls, hint)
    fields = dataclasses.fields(cls)
    missing = dataclasses.MISSING
    if any(isinstance(each, dataclasses.InitVar) for each in hints.values()):
        raise TypeError(f"{cls.__name__} has an `InitVar`, whose value its instances do not keep")
    _shrink_instances(cls)

    def create(values: dict[str, Any]) -> Any:
        # Bypass `__init__`, which may not accept all fields. msgspec does the same.
        record = object.__new__(cls)
        for field in fields:
            value = values.get(field.name, field.default)
            if value is missing and callable(field.default_factory):
                value = field.default_factory()
            object.__setattr__(record, field.name, value)
        if hasattr(cls, "__post_init__"):
            record.__post_init__()
        return record

    return Layout(
        cls,
        [
            Field(
                f.name,
                hints[f.name],
                f.default is missing and f.default_factory is missing,
                _factory_of(f),
                f.default,
            )
            for f in fields
        ],
        create,
        runs_user_code=hasattr(cls, "__post_init__"),
    )


def _attrs_layout(cls: Any, hint: Any) -> Layout:
    attr = sys.modules["attr"]
    hints = _field_hints(cls, hint)
    fields = cls.__attrs_attrs__
    hash_code = getattr(cls.__hash__, "__code__", None)
    caches_hash = hash_code is not None and _CACHED_HASH in hash_code.co_names
    _shrink_instances(cls)

    def create(values: dict[str, Any]) -> Any:
        # Bypass `__init__`, which would run the attrs converters of the fields a second time.
        record = object.__new__(cls)
        if caches_hash:
            object.__setattr__(record, _CACHED_HASH, None)
        if hasattr(cls, "__attrs_pre_init__"):
            record.__attrs_pre_init__()
        for field in fields:
            value = values.get(field.name, field.default)
            if isinstance(value, attr.Factory):
                value = value.factory(record) if value.takes_self else value.factory()
            object.__setattr__(record, field.name, value)
        attr.validate(record)
        if hasattr(cls, "__attrs_post_init__"):
            record.__attrs_post_init__()
        return record

    return Layout(
        cls,
        [
            Field(
                f.name,
                hints.get(f.name, f.type or Any),
                f.default is attr.NOTHING,
                f.default.factory if isinstance(f.default, attr.Factory) else None,
                f.default,
            )
            for f in fields
        ],
        create,
        # msgspec omits private fields, and supports neither unannotated fields nor defaults that
        # take `self`. It does not initialize a cached hash either.
        is_native=not caches_hash
        and not any(
            f.name.startswith("_") or f.name not in hints or getattr(f.default, "takes_self", False)
            for f in fields
        ),
        runs_user_code=hasattr(cls, "__attrs_post_init__"),
    )


def _typed_dict_layout(cls: Any, hint: Any) -> Layout:
    # Read `Required` and `NotRequired` from the resolved annotations. `__required_keys__` ignores
    # them if the annotations are strings.
    marks: dict[Any, bool] = {
        typing_extensions.Required: True,
        typing_extensions.NotRequired: False,
    }
    fields = [
        Field(name, each, marks.get(typing.get_origin(each), name in cls.__required_keys__))
        for name, each in _field_hints(cls, hint).items()
    ]
    # msgspec would not replace the type variables of a base.
    is_native = not any(map(typing.get_args, _bases_with_fields(cls)))
    return Layout(dict, fields, dict, read=dict.get, is_native=is_native)


def _bases_with_fields(cls: Any) -> list[Any]:
    """Return the direct and indirect bases of a TypedDict, with their type arguments."""
    found = []
    for base in getattr(cls, "__orig_bases__", ()):
        origin = typing.get_origin(base) or base
        if hasattr(origin, "__required_keys__"):
            found += [base, *_bases_with_fields(origin)]
    return found


def _named_tuple_layout(cls: Any, hint: Any) -> Layout:
    hints = _field_hints(cls, hint)
    defaults = cls._field_defaults
    return Layout(
        cls,
        [
            Field(name, hints.get(name, Any), name not in defaults, None, defaults.get(name))
            for name in cls._fields
        ],
        lambda values: cls._make((defaults | values)[name] for name in cls._fields),
        options={"array_like": True, "forbid_unknown_fields": True},
    )


_LAYOUTS: Final = {
    "__struct_fields__": _struct_layout,
    "__dataclass_fields__": _dataclass_layout,
    "__attrs_attrs__": _attrs_layout,
    "__required_keys__": _typed_dict_layout,
    "_field_defaults": _named_tuple_layout,
}
"""The attribute that identifies each kind of record class, and the function for its layout."""


def _model_layout(cls: Any, *, is_exact: bool, has_validators: bool) -> Layout:
    """Return the layout of a pydantic model.

    `model_dump` is not used, because it omits excluded fields, masks secrets and reduces subclasses
    to the annotated class.
    """
    if cls is sys.modules["pydantic"].BaseModel:
        raise TypeError("BaseModel has no fields: name the model, or a union of models")
    cls.model_rebuild()
    _check_fractions(cls)
    declared = cls.model_fields
    extra = cls.model_config.get("extra")
    fields = [
        # Allow None for a field whose default is None. pydantic does not validate defaults, so any
        # field can have that default.
        Field(
            name,
            f.annotation | None if f.default is None else f.annotation,
            f.is_required(),
            _factory_of(f),
            f.default,
        )
        for name, f in declared.items()
    ]
    if extra == "allow":
        fields.append(Field(_EXTRA_FIELDS, dict[str, Any], is_required=False))
    if is_exact:
        fields.append(Field(_UNSET_FIELDS, list[str], is_required=False))

    def read(model: Any, name: str, default: Any) -> Any:
        if name == _UNSET_FIELDS:
            return sorted(declared.keys() - model.model_fields_set) or default
        return model.model_extra if name == _EXTRA_FIELDS else vars(model).get(name, default)

    def create(values: dict[str, Any]) -> Any:
        unset = declared.keys() & values.pop(_UNSET_FIELDS, ())
        if not has_validators:
            return _construct(cls, values, unset)
        if cls.__pydantic_root_model__:
            return cls(**values)
        for name in unset & values.keys():
            # Omit a value that is the field's default. pydantic does not validate defaults, so the
            # field's validators may reject it.
            if (values[name] == declared[name].default) is True:
                del values[name]
        values = values.pop(_EXTRA_FIELDS, {}) | values
        model = _validate(cls, values)
        model.model_fields_set.difference_update(unset)
        return model

    options = {"forbid_unknown_fields": extra in ("allow", "forbid")}
    return Layout(cls, fields, create, read, options, is_native=False, runs_user_code=True)


def _construct(cls: Any, values: dict[str, Any], unset: set[str]) -> Any:
    """Create a model without its validators. The decoder has checked the types of the values."""
    if cls.__pydantic_root_model__:
        return cls.model_construct(values["root"], values.keys() - unset)
    extra = values.pop(_EXTRA_FIELDS, {})
    if declared := extra.keys() & cls.model_fields.keys():
        raise ValueError(f"{cls.__name__}.{min(declared)} is a field, but was stored as an extra")
    given = (values.keys() | extra.keys()) - unset
    fields: dict[str, Any] = {}
    for name in cls.model_fields:
        fields[name] = values[name] if name in values else _default_of(cls, name, fields)
    # Create the model as unpickling does. `model_construct` cannot take a field named `cls`, and
    # mistakes the name of one field for the alias of another.
    model = cls.__new__(cls)
    state = {
        "__dict__": fields,
        "__pydantic_fields_set__": given,
        "__pydantic_extra__": extra if cls.model_config.get("extra") == "allow" else None,
        "__pydantic_private__": None,
    }
    sys.modules["pydantic"].BaseModel.__setstate__(model, state)
    model.model_post_init(None)
    return model


def validates_default(cls: Any, name: str) -> bool:
    """Return whether a record class is a model that validates the default of this field."""
    field = cls.model_fields.get(name) if is_model(cls) else None
    if field is None or field.is_required():
        return False
    own = field.validate_default
    return bool(cls.model_config.get("validate_default") if own is None else own)


@functools.lru_cache
def validator_changes_default(cls: Any, name: str) -> bool:
    """Return whether the validators of a field do more to its default than convert its type."""
    try:
        default = cls.model_fields[name].get_default(call_default_factory=True, validated_data={})
        return _differ(_default_of(cls, name, {}), _converted(cls, name, default))
    except (LookupError, AttributeError, TypeError, ValueError):
        return True  # A validator needs other fields, or has no constant result.


def _default_of(cls: Any, name: str, earlier: dict[str, Any]) -> Any:
    """Return the value of a field that a stored model lacks, given the fields before it."""
    field = cls.model_fields[name]
    default = field.get_default(call_default_factory=True, validated_data=earlier)
    if not validates_default(cls, name):
        return default
    validate = _field_validator(cls, name, tuple(earlier))
    try:
        value, again = (validate(earlier | {name: copy.copy(default)})[0][name] for _ in range(2))
    except ValueError:
        # A condition such as `FutureDate` must not make a state unreadable.
        return _converted(cls, name, default)
    if _differ(value, again):
        # Each node would load another state.
        raise ValueError(
            f"{cls.__name__}.{name} is missing, and its validators give it another value each time:"
            " give it a constant default"
        )
    return value


def _differ(one: Any, other: Any) -> bool:
    kind: Any = type(one)
    if kind.__eq__ is object.__eq__ and not isinstance(one, enum.Enum):
        return kind is not type(other)
    return (one != other) is True and repr(one) != repr(other)  # NaN is unequal to itself.


def _converted(cls: Any, name: str, default: Any) -> Any:
    """Convert a default to the type of its field, if that needs none of the user's validators."""
    convert = _field_validator(cls, name, (), only_converts=True)
    try:
        return convert({name: copy.copy(default)})[0][name]
    except ValueError:
        return default


def _without_validators(schema: Any) -> Any:
    """Copy a pydantic schema without conditions, nested records and the user's validators."""
    if type(schema) in (list, tuple):
        return type(schema)(map(_without_validators, schema))
    if type(schema) is not dict:
        return schema
    kind = schema.get("type")
    if kind in ("model", "dataclass", "typed-dict", "call"):
        return {"type": "any"} | {key: schema[key] for key in schema.keys() & {"ref"}}
    if type(schema.get("function")) is dict:
        module = getattr(schema["function"].get("function"), "__module__", None) or ""
        if not module.startswith("pydantic."):
            inner = _without_validators(schema.get("schema", {"type": "any"}))
            return inner | {key: schema[key] for key in schema.keys() & {"ref"}}
    return {k: _without_validators(v) for k, v in schema.items() if k not in _CONDITIONS}


@functools.lru_cache
def _field_validator(
    cls: Any, name: str, earlier: tuple[str, ...], *, only_converts: bool = False
) -> Any:
    """Return a function that takes the `earlier` fields and `name`, and validates only `name`.

    A `TypeAdapter` would lack the model's `field_validator` methods.
    """
    core = sys.modules["pydantic_core"]
    build = core.core_schema
    schema = cls.__pydantic_core_schema__
    definitions = schema.get("definitions", [])
    config = None
    # Skip the validators of the whole model, which wrap the schema of its fields.
    while schema["type"] != "model-fields":
        config = schema.get("config", config)
        if schema["type"] == "definition-ref":
            schema = {each["ref"]: each for each in definitions}[schema["schema_ref"]]
        else:
            schema = schema["schema"]
    own = schema["fields"][name]["schema"]
    if only_converts:
        own, definitions = _without_validators((own, definitions))
    fields = {each: build.model_field(build.any_schema()) for each in earlier}
    fields[name] = build.model_field(own)
    reduced = build.definitions_schema(build.model_fields_schema(fields), definitions)
    return core.SchemaValidator(reduced, config).validate_python


def _validate(cls: Any, values: dict[str, Any]) -> Any:
    """Create a model, and name the field if a validator raises `AttributeError` or `TypeError`."""
    try:
        return cls.model_validate(values, by_name=True, by_alias=False)
    except (AttributeError, TypeError) as error:
        for name in filter(values.__contains__, cls.model_fields):
            try:
                cls.model_validate({name: values[name]}, by_name=True, by_alias=False)
            except Exception as again:  # noqa: BLE001 - the other fields are missing
                if repr(again) == repr(error):
                    text = f"validating {cls.__name__}.{name} raised {error!r}"
                    raise ValueError(text) from error
        raise


def is_model_datetime(cls: object) -> bool:
    """Return whether `cls` is one of pydantic's annotations for a `datetime` with a condition."""
    names = ("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime")
    return any(cls is getattr(sys.modules["pydantic"], name) for name in names)


def is_model_date(cls: object) -> bool:
    """Return whether `cls` is one of pydantic's annotations for a `date` with a condition."""
    return any(cls is getattr(sys.modules["pydantic"], name) for name in ("PastDate", "FutureDate"))


def _has_fraction(schema: Any) -> bool:
    """Return whether a pydantic schema validates a `Fraction` at any depth."""
    if type(schema) is dict:
        return schema.get("type") == "fraction" or _has_fraction(list(schema.values()))
    if type(schema) in (list, tuple):
        return any(map(_has_fraction, schema))
    return schema is Fraction or getattr(schema, "__name__", None) == "fraction_validator"


def _check_fractions(model: Any) -> None:
    """Raise `TypeError` if pydantic could compute all digits of the text "1e999999999".

    A peer can pass text to a `Fraction` in several ways, such as a union or an extra field.
    """
    version = tuple(map(int, sys.modules["pydantic"].VERSION.split(".")[:2]))
    if version < (2, 14) and _has_fraction(model.__pydantic_core_schema__):
        raise TypeError(
            f"{model.__name__} contains a `Fraction`, whose size pydantic limits only from version"
            " 2.14 on: upgrade pydantic, or use a dataclass"
        )


def _secret_codec(hint: Any) -> CustomCodec:
    """Return the codec of `Secret[T]`, which travels as a `T`."""

    def reveal(secret: Any) -> Any:
        return secret.get_secret_value()

    reveal.__annotations__["return"] = typing.get_args(hint)[0]
    return CustomCodec(object, reveal, typing.get_origin(hint))


def model_field_codec(hint: Any) -> CustomCodec | None:
    """Return a codec for a type that only pydantic supports, such as `HttpUrl`, or None."""
    pydantic = sys.modules["pydantic"]
    if typing.get_origin(hint) is pydantic.Secret:
        return _secret_codec(hint)
    try:
        adapter = pydantic.TypeAdapter(hint)
    except pydantic.PydanticUserError:
        return None
    if _has_fraction(adapter.core_schema):
        return None  # `decode` could not tell in which strings to refuse an exponent.

    def encode(value: Any) -> Any:
        if hasattr(value, "get_secret_value"):
            return value.get_secret_value()
        return adapter.dump_python(value, mode="json", round_trip=True, warnings=False)

    def decode(encoded: Any) -> Any:
        # Give pydantic no `Decimal`: for an `int`, it would compute all digits of 1e999999999. The
        # sender compares the decoded model, and refuses a value that this changes.
        encoded = msgspec.to_builtins(encoded, builtin_types=(bytes, dt.datetime))
        # Look up the enum member first: for `Literal[Color.RED]`, pydantic accepts the member but
        # not its value.
        choices = typing.get_args(hint) if typing.get_origin(hint) is typing.Literal else ()
        return adapter.validate_python(next((c for c in choices if encode(c) == encoded), encoded))

    return CustomCodec(object, encode, decode)
