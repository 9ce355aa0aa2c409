"""NaN and the infinities in JSON, which has no such numbers: "nan", "inf" and "-inf".

msgspec would write `null` for them, which a reader takes for None.
"""

import contextlib
import functools
import math
import re
from decimal import Decimal
from typing import Any, Final

import msgspec
from msgspec import inspect as types

_PACKED: Final = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""The start of such a number in MessagePack. Other data may have these bytes too."""
_WORDS: Final = ("nan", "inf", "-inf")
_REFUSED_WORD: Final = re.compile(r"Expected `[^`]*\bfloat\b[^`]*`, got `str`")
_ANY: Final = types.AnyType()

# A `float` would lose digits that a field of the type `Decimal` keeps.
_parse: Final = msgspec.json.Decoder(float_hook=Decimal).decode
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


def encode_json(packed: Any) -> bytes:
    """Return a packed value as JSON, with a string for each number that is not finite."""
    data = msgspec.json.encode(packed)
    if b"null" not in data:
        return data
    # Most of these are None. MessagePack shows that many times faster than a walk in Python.
    with contextlib.suppress(OverflowError):  # It has no large integers.
        if not _PACKED.search(msgspec.msgpack.encode(packed)):
            return data
    parts = msgspec.to_builtins(packed, builtin_types=[msgspec.Raw], str_keys=True)
    return msgspec.json.encode(_with_words(parts))


def _with_words(value: Any) -> Any:
    if type(value) is dict:
        return {key: _with_words(each) for key, each in value.items()}
    if type(value) in (list, tuple):
        return list(map(_with_words, value))
    return str(value) if type(value) is float and not math.isfinite(value) else value


def decode_json(decoder: msgspec.json.Decoder[Any], data: bytes | str | msgspec.Raw) -> Any:
    """Decode JSON in which a `float` may be one of the strings of `encode_json`."""
    try:
        return decoder.decode(data)
    except msgspec.ValidationError as error:
        text = data if isinstance(data, str) else str(data, errors="replace")
        if not (_REFUSED_WORD.match(str(error)) and any(f'"{each}"' in text for each in _WORDS)):
            raise
    # msgspec reads the words with `strict=False`, but then also reads "5" as 5 in `Decimal | int`.
    parts = _with_numbers(_parse(data), _type_info(decoder))
    return msgspec.convert(parts, decoder.type, str_keys=True)


@functools.lru_cache
def _type_info(decoder: msgspec.json.Decoder[Any]) -> types.Type:
    return types.type_info(decoder.type)


def _with_numbers(value: Any, info: types.Type) -> Any:
    """Return parsed JSON with a `float` for each word that its type does not take as a string."""
    members = _members(info)
    kinds = set(map(type, members))
    if types.RawType in kinds:
        return msgspec.Raw(_encode(value))
    if type(value) is dict:
        fields, others = _parts(members, value)
        return {key: _with_numbers(each, fields.get(key, others)) for key, each in value.items()}
    if type(value) is list:
        fields, others = _parts(members, value)
        return [_with_numbers(each, fields.get(at, others)) for at, each in enumerate(value)]
    if type(value) is Decimal:
        is_decimal = types.DecimalType in kinds and types.FloatType not in kinds
        # Unlike `float`, msgspec refuses a number that is out of range.
        return value if is_decimal else msgspec.json.decode(f"{value:e}", type=float)
    is_number = value in _WORDS and types.FloatType in kinds and not _takes_word(members, value)
    return float(value) if is_number else value


def _members(info: types.Type) -> list[Any]:
    if isinstance(info, types.UnionType):
        return [member for each in info.types for member in _members(each)]
    return _members(info.type) if isinstance(info, types.Metadata) else [info]


def _takes_word(members: list[Any], word: str) -> bool:
    return any(
        isinstance(each, types.StrType)
        or (isinstance(each, types.LiteralType) and word in each.values)
        or (isinstance(each, types.EnumType) and word in [choice.value for choice in each.cls])
        for each in members
    )


def _parts(members: list[Any], value: Any) -> tuple[dict[Any, types.Type], types.Type]:
    """Return the types in an object or an array by key or index, and the type of all others."""
    is_array = type(value) is list
    for each in members:
        tag = getattr(each, "tag", None)
        has_positions = isinstance(each, types.NamedTupleType) or getattr(each, "array_like", False)
        if isinstance(each, types.CollectionType if is_array else types.DictType):
            return {}, each.value_type if isinstance(each, types.DictType) else each.item_type
        if is_array and isinstance(each, types.TupleType):
            return dict(enumerate(each.item_types)), _ANY
        if is_array and has_positions and (tag is None or value[:1] == [tag]):
            return dict(enumerate((f.type for f in each.fields), 0 if tag is None else 1)), _ANY
        has_names = hasattr(each, "fields") and not has_positions
        if not is_array and has_names and (tag is None or value.get(each.tag_field) == tag):
            return {field.encode_name: field.type for field in each.fields}, _ANY
    return {}, _ANY
