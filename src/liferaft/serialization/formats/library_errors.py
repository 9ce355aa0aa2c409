"""Reads the error texts of msgspec and pydantic, for the facts that they have in no attribute.

No other module does that. A new version of either library may change a text, so each function has
a test that provokes the real error. A replay depends on `split_position` and `unknown_field`.
"""

import re
from collections.abc import Iterator
from typing import Final

_POSITION: Final = re.compile(r"(.*) - at `\$\[(\d{1,4})\]([^`]*)`", re.DOTALL)
_STEP: Final = re.compile(r"[^.\[\]]+")
_UNKNOWN_FIELD: Final = re.compile(r"Object contains unknown field `([^`]*)`")
_PYDANTIC_ENTRY: Final = re.compile(r"^(?:(\S.*)\n)?  (\S.*?) \[type=(\w+)[],]", re.MULTILINE)
_QUOTED_INPUT: Final = re.compile(
    r", input_value=(.{0,100}|(?s:.{0,100}?))(?=, input_type=[\w.<>]+\])"
)
"""Within a line the match is greedy, because the input may itself look like the end of the quote.
pydantic shortens the quote to 52 characters. Without a bound, a text could take quadratic time."""


def split_path(text: str) -> tuple[str, str]:
    """Return the reason and the path ".a[0]" of msgspec's "Expected `int` - at `$.a[0]`"."""
    reason, mark, path = text.rpartition(" - at `$")
    return (reason, path.removesuffix("`")) if mark else (text, "")


def split_position(text: str) -> tuple[str, int, str] | None:
    """Return the reason, the position 2 and the path ".a" of "Expected `int` - at `$[2].a`".

    The last path counts, because the message of a user's class may end in the same way.
    """
    found = _POSITION.fullmatch(text)
    return found and (found[1], int(found[2]), found[3])


def steps_of(path: str) -> tuple[str | int, ...]:
    """Return the keys and indexes of a path in msgspec's notation, which `Mismatch` uses too."""
    steps = [each.strip("'") for each in _STEP.findall(path)]
    return tuple(int(each) if re.fullmatch("[0-9]{1,9}", each) else each for each in steps)


def unknown_field(text: str) -> str | None:
    """Return the name in msgspec's "Object contains unknown field `name`"."""
    found = _UNKNOWN_FIELD.match(text)
    return found and found[1]


def json_error(text: str, data: bytes) -> str:
    """Return msgspec's error for JSON that a person has typed, with the place of an early end."""
    return text.replace("was truncated", f"ends too early (byte {len(data)})")


def secret_json_error(text: str, data: bytes) -> str:
    """Return msgspec's error for a JSON file with secrets, with a line in place of a byte."""
    # The decoder quotes only the name of an unknown field, which could be a token.
    text = re.sub(r"(?s)unknown field `.{16,}`(?= - at)", "an unknown field", text)
    if place := re.search(r"byte (\d+)", text):
        line = data.count(b"\n", 0, int(place[1])) + 1
        return text.replace(place[0], f"line {line}")
    return text


def pydantic_entries(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield the path, the message and the type of each entry in a `ValidationError`'s text."""
    for each in _PYDANTIC_ENTRY.finditer(without_quoted_input(text).partition("\n")[2]):
        yield each[1] or "", each[2], each[3]


def quotes_input(text: str) -> bool:
    """Return whether a `ValidationError` shows the input, which its model may forbid."""
    return "input_value=" in text


def without_quoted_input(text: str) -> str:
    """Remove the input from pydantic's errors in a text. It may have secrets or excluded fields."""
    return _QUOTED_INPUT.sub("", text)


def without_link(text: str) -> str:
    """Remove the link to its documentation that pydantic adds to a `NameError`."""
    return text.partition("\n")[0]
