"""Arguments that are the user's data, and so may begin with a hyphen like an option."""

import os
import re
import sys
from collections.abc import Sequence
from typing import Annotated, TypeAlias

from cyclopts import Parameter

from liferaft.errors import ConfigurationError

Typed: TypeAlias = Annotated[Sequence[str], Parameter(parse=False)]
"""The words of the command line, including liferaft's own options. `cli.main` passes them."""

Value: TypeAlias = Annotated[str | None, Parameter(allow_leading_hyphen=True)]
"""The value that a command stores, such as -5. The parser also puts an unknown option there."""


def read_value(value: str | None, typed: Sequence[str]) -> bytes:
    """Return the value, or else standard input; raises `ConfigurationError` for an option."""
    if value is None:
        return sys.stdin.buffer.read()
    if value == "-" and "--" not in typed:
        raise ConfigurationError(
            "the value is -. Nothing was stored. To read standard input, leave the value out; to"
            " store a hyphen, write -- before it"
        )
    if re.match("--[A-Za-z]", value) and "--" not in typed[: typed.index(value)]:
        raise ConfigurationError(
            f"{value.partition('=')[0]} is not an option of this command. Nothing was stored."
            " Correct the option, or write -- before a value that begins with two hyphens"
        )
    return os.fsencode(value)  # This restores the bytes of the argument, even if not UTF-8.
