"""`Values`: the conversion between the values of a queue and the JSON text of its jobs.

JSON has fewer types than Python, so an encoder changes many values without an error: a tuple
becomes a list, and NaN becomes null. Instead of listing these cases, `encode` decodes its own text
as a worker would, and compares the result with the value.
"""

import dataclasses
import math
from collections.abc import Iterator
from typing import Any, Final, Generic, Self

import msgspec
from typing_extensions import TypeVar

from liferaft.errors import BadInput

ValueT = TypeVar("ValueT", default=Any)

_PLAIN: Final = "dict with str keys, list, str, int, float, bool or None"


class Duplicate(int):
    """The result of a `put` that has added nothing: the id of the earlier job, but false."""

    __slots__ = ()

    def __new__(cls, job_id: int) -> Self:
        """Mark the id of an earlier job."""
        return super().__new__(cls, job_id)

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return f"Duplicate({self})"

    def __str__(self) -> str:
        return str(int(self))


class Values(Generic[ValueT]):
    """Encodes and decodes the values of one type. Raises `BadInput` if JSON cannot hold it."""

    def __init__(self, value_type: object) -> None:
        self._name = _name_of(value_type)
        self._is_typed = value_type not in (Any, object)
        try:
            _check_type(msgspec.inspect.type_info(value_type), set())
            self._decoder: msgspec.json.Decoder[ValueT] = msgspec.json.Decoder(
                value_type if self._is_typed else Any, dec_hook=_decode_model
            )
        except (TypeError, NameError) as error:
            raise BadInput(
                f"a queue cannot have values of the type {self._name}: {error}. Use a dataclass, a"
                " msgspec.Struct, a pydantic model, a TypedDict or a built-in type"
            ) from None

    def encode(self, value: ValueT) -> str:
        """Return the JSON text of a value. Raises `BadInput` if it would not arrive unchanged."""
        try:
            return self._encode(value)
        except RecursionError:
            raise BadInput(
                "the value contains itself, or is nested too deeply. Nothing was added"
            ) from None

    def decode(self, body: str, job_id: int) -> ValueT:
        """Return the value of a job. Raises `BadInput` if it does not fit the type."""
        try:
            return self._decoder.decode(body)
        except (ValueError, RecursionError) as error:
            raise BadInput(
                f"job {job_id} does not fit this worker's type {self._name}: {error}. Give the"
                " producer and the worker the same type"
            ) from None

    def _encode(self, value: ValueT) -> str:
        try:
            body = _encoder.encode(value)
            arrived = self._decoder.decode(body)
        except (TypeError, ValueError, OverflowError) as error:
            problem = f"the value does not fit the queue's type {self._name}: {error}"
        else:
            change = _first_change(value, arrived, "value")
            if change is None:
                return body.decode()
            problem = change
        # No type would help with a part that JSON cannot hold, so such a part is reported first.
        if impossible := _first_impossible(value, "value"):
            raise BadInput(f"{impossible}. Nothing was added: convert it, for example to a str")
        advice = (
            f"convert it, or change the queue's type {self._name}"
            if self._is_typed
            else f"convert it to a {_PLAIN}, or name its type: Jobs(name, TheType)"
        )
        raise BadInput(f"{problem}. Nothing was added: {advice}")


def _is_model(kind: object) -> bool:
    """Return whether a class is a pydantic model, without importing pydantic."""
    return hasattr(kind, "model_validate_json")


def _decode_model(kind: Any, plain: object) -> object:
    if not _is_model(kind):
        return plain  # a field of the type `object`
    # From text, a strict model also accepts a str for a date.
    return kind.model_validate_json(_encoder.encode(plain))


def _encode_other(value: Any) -> object:
    if _is_model(type(value)):
        return value.model_dump(mode="json", by_alias=True, round_trip=True)
    # A job may name another job by the result of its `put`.
    if isinstance(value, Duplicate):
        return int(value)
    raise TypeError(f"JSON has no form for the type {_name_of(type(value))}")


_encoder: Final = msgspec.json.Encoder(enc_hook=_encode_other)


def _check_type(info: object, seen: set[int]) -> None:
    """Raise `TypeError` for a class that msgspec would reject only when it decodes a job."""
    if isinstance(info, msgspec.inspect.CustomType):
        if info.cls is object or _is_model(info.cls):
            return
        raise TypeError(f"JSON has no form for the type {_name_of(info.cls)}")
    # A type can refer to itself.
    if id(info) not in seen:
        seen.add(id(info))
        for _, part in _parts(info):
            _check_type(part, seen)


def _first_change(sent: Any, arrived: Any, place: str) -> str | None:
    """Describe the first part of `sent` that differs in `arrived`, in its value or its type."""
    kind, new_kind = type(sent), type(arrived)
    # As for a type checker, an int may stand for a float. The values are still compared.
    if kind is not new_kind and (kind, new_kind) not in ((int, float), (Duplicate, int)):
        return f"{place} has the type {_name_of(kind)}, but would arrive as {_name_of(new_kind)}"
    if isinstance(sent, dict | set | frozenset):
        # Equal keys can differ in their type, as a StrEnum and a str do.
        keys = {key: key for key in arrived}
        for key in sent:
            if key not in keys:
                return f"the {_name_of(type(key))} key {key!r:.60} of {place} would not arrive"
            if change := _first_change(key, keys[key], f"the key {key!r:.60} of {place}"):
                return change
    parts, new_parts = dict(_parts(sent)), dict(_parts(arrived))
    # A record is compared by its fields, because its `==` may ignore some, or compare identity.
    if parts and parts.keys() == new_parts.keys():
        for step, part in parts.items():
            if change := _first_change(part, new_parts[step], place + step):
                return change
    elif sent != arrived:
        return f"{place} is {sent!r:.60}, but would arrive as {arrived!r:.60}"
    return None


def _first_impossible(value: object, place: str) -> str | None:
    """Describe the first part of a value that has no form in JSON."""
    if isinstance(value, float) and not math.isfinite(value):
        return f"{place} is {value}, which JSON cannot hold"
    for step, part in _parts(value):
        if problem := _first_impossible(part, place + step):
            return problem
    try:
        _encoder.encode(value)
    except (TypeError, ValueError, OverflowError) as error:
        return f"{place} cannot be encoded: {error}"
    return None


def _parts(value: Any) -> Iterator[tuple[str, object]]:
    """Yield the items or fields of a value, each with the Python text that selects it."""
    if isinstance(value, dict):
        yield from ((f"[{key!r}]", item) for key, item in value.items())
    elif isinstance(value, list | tuple):
        yield from ((f"[{index}]", item) for index, item in enumerate(value))
    else:
        for name in _field_names(type(value)):
            yield f".{name}", getattr(value, name, msgspec.UNSET)


def _field_names(kind: type) -> list[str]:
    if issubclass(kind, msgspec.Struct):
        return list(kind.__struct_fields__)
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    if _is_model(kind):
        return [*getattr(kind, "model_fields", ()), "model_extra", "__pydantic_private__"]
    return [field.name for field in getattr(kind, "__attrs_attrs__", ())]


def _name_of(kind: object) -> str:
    return kind.__name__ if isinstance(kind, type) else repr(kind)
