"""`Operation`: what a client requested, the result, and when. A history is a list of operations.

`recorder` writes a history while the clients run, `reading` reads histories from files, and
`linearizability` checks them.
"""

import enum
from collections.abc import Hashable
from typing import Final

import msgspec

CHARACTERS_MAX: Final = 80
"""Length to which values are shortened in messages."""


class Unknown(enum.Enum):
    """The type of `UNKNOWN`."""

    UNKNOWN = "unknown"

    def __repr__(self) -> str:
        return "UNKNOWN"


UNKNOWN: Final = Unknown.UNKNOWN
"""The result of an operation that did not return. A model treats it as matching any result."""


class Operation(msgspec.Struct, frozen=True):
    """One operation of one process.

    A history must not contain operations that are known not to have been executed.
    """

    process: int | str
    function: str
    argument: object
    result: object
    """The result; ignored if `returned_at` is None."""
    invoked_at: float | int
    """When the operation was invoked, in any unit. Only the order of times matters."""
    returned_at: float | int | None
    """When the operation returned, or None if it never did. An operation that never returned may
    take effect at any time after its invocation, or not at all."""
    key: Hashable | None = None
    """The name of the object that the operation acts on, if the history has several objects."""
    line: int | None = None
    """The line of the invocation in the file, counted from 1."""


class HistoryError(ValueError):
    """A history is malformed, so it cannot be checked.

    `problem` is the error message without the file name and line number. `file` and `line` (counted
    from 1) are set if they are known.
    """

    problem: str
    file: str
    line: int | None

    def __init__(self, problem: str, *, file: str = "", line: int | None = None) -> None:
        where = [file] if file else []
        if line is not None:
            where.append(f"line {line}")
        super().__init__(f"{', '.join(where)}: {problem}" if where else problem)
        self.problem = problem
        self.file = file
        self.line = line


def describe(operation: Operation) -> str:
    """Return the operation as text."""
    argument = "" if operation.argument is None else f" {describe_value(operation.argument)}"
    key = "" if operation.key is None else f" on {describe_value(operation.key)}"
    call = f"process {operation.process}: {operation.function}{argument}{key}"
    if operation.returned_at is None or operation.result is UNKNOWN:
        return f"{call}, did not return"
    return f"{call}, returned {describe_value(operation.result)}"


def describe_value(value: object) -> str:
    """Return the value as text on one line, shortened if it is long."""
    text = "nil" if value is None else repr(value)
    return text if len(text) <= CHARACTERS_MAX else f"{text[: CHARACTERS_MAX - 1]}…"


def location_of(operation: Operation) -> str:
    """Return the operation's line numbers in the history file as text, or "" if unknown."""
    if operation.line is None:
        return ""
    if operation.returned_at is None:
        return f"line {operation.line}"
    return f"lines {operation.line} and {operation.returned_at}"
