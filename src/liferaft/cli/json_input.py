"""Reads the JSON that a user types as an argument, or pipes into a command line by line."""

import base64
import codecs
import re
from collections.abc import Iterable, Iterator
from enum import Enum
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

import msgspec

from liferaft.cli.output import shortened
from liferaft.errors import InvalidArgument
from liferaft.serialization.errors import Mismatch, UnsupportedType
from liferaft.serialization.formats.library_errors import json_error
from liferaft.serialization.modes import UnknownFields
from liferaft.serialization.readable.compilers import ReadableCompiler
from liferaft.serialization.values import JsonCodec

_LOOKS_LIKE_JSON: Final = re.compile(
    r"""(?:[\s']|//.*|#.*|/\*[\s\S]*?\*/)*+[{\["]|\s*(?:True|False|None)\s*\Z"""
)
"""A bracket or a double quote at the start, also after comments and after the single quote that
cmd.exe keeps; or Python's word for true, false or null."""


def as_json(data: bytes, where: str, *, is_string: bool = False) -> bytes:
    """Return JSON as it is, and other text as a JSON string; raises `InvalidArgument`.

    Text that looks like mistyped JSON is refused, unless the value can only be a string.
    """
    data = data.removeprefix(codecs.BOM_UTF8)  # PowerShell 5 writes one.
    try:
        text = data.decode()
        # `Raw` checks the JSON, and keeps its text. Decoding it could round a number.
        return bytes(msgspec.json.decode(data, type=msgspec.Raw))
    except UnicodeDecodeError as error:
        raise InvalidArgument(
            f"{where} is not UTF-8 text (byte {error.start}). Nothing was sent. Convert text to"
            " UTF-8, and binary data to Base64"
        ) from None
    except RecursionError:
        raise InvalidArgument(f"{where} is nested too deeply. Nothing was sent") from None
    except msgspec.DecodeError as error:
        if is_string or not _LOOKS_LIKE_JSON.match(text):
            return msgspec.json.encode(text)
        cause = json_error(str(error), data)
        raise InvalidArgument(
            f"{where}: {shortened(text)!r} is not JSON: {cause}. Nothing was sent. Correct it, or"
            " put it in JSON's double quotes if you mean a string"
        ) from None


def read_json(text: str, hint: Any, where: str) -> Any:
    """Return the value of an argument, in which a string needs no quotes.

    Raises `InvalidArgument` if the value does not fit the annotation.
    """
    members = _members_of(hint)
    is_string = members == [str] or any(text in _choices_of(each) for each in members)
    typed = text.encode(errors="surrogatepass")
    data = as_json(typed, where, is_string=is_string)
    is_word = data.startswith(b'"') and b'"' not in typed
    # Many words are valid Base64, and would arrive as other bytes.
    if is_word and any(each in (bytes, bytearray, memoryview) for each in members):
        example = shortened(base64.b64encode(typed).decode())
        raise InvalidArgument(
            f"{where} takes bytes, as Base64 in double quotes. Nothing was sent. If this text is"
            f" Base64, only add those quotes. For the bytes of the text itself, write"
            f" '\"{example}\"'"
        )
    try:
        return _decoded(_codec_of(hint, where), data, where)
    except InvalidArgument as error:
        if members != [str] or data.startswith(b'"'):
            raise
        advice = "Put text that is valid JSON in JSON's double quotes, as in '\"123\"'"
        raise InvalidArgument(f"{error}. {advice}") from error


def read_lines(lines: Iterable[bytes], hint: Any, where: str) -> Iterator[Any]:
    """Yield the JSON value on each line that is not blank; raises `InvalidArgument`."""
    codec = _codec_of(hint, where)
    for number, line in enumerate(lines, 1):
        # Files that were joined have a byte order mark in the middle.
        if data := line.removeprefix(codecs.BOM_UTF8).strip():
            yield _decoded(codec, data, f"{where}, line {number}")


def _codec_of(hint: Any, where: str) -> JsonCodec:
    try:
        return JsonCodec(hint, unknown=UnknownFields.REFUSE, compiler=ReadableCompiler)
    except UnsupportedType as error:
        raise InvalidArgument(f"{where}: {error}") from error


def _decoded(codec: JsonCodec, data: bytes, where: str) -> Any:
    try:
        return codec.decode(data)
    except (msgspec.DecodeError, Mismatch, UnicodeDecodeError, RecursionError) as error:
        raise InvalidArgument(f"{where}: {error}") from error


def _choices_of(hint: Any) -> list[Any]:
    """Return the values of an enum or a `Literal`."""
    if isinstance(hint, type) and issubclass(hint, Enum):
        return [each.value for each in hint]
    return list(get_args(hint)) if get_origin(hint) is Literal else []


def _members_of(hint: Any) -> list[Any]:
    """Return the types that an annotation allows besides None, without their constraints."""
    if get_origin(hint) is Annotated:
        return _members_of(get_args(hint)[0])
    if get_origin(hint) in (Union, UnionType):
        return [member for each in get_args(hint) for member in _members_of(each)]
    return [] if hint is NoneType else [hint]
