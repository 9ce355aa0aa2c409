"""Formats an exception as `traceback.format_exception` does, but each stack only once.

To underline a place, Python reads and parses the source line of each frame. That takes several
times as long as the rest of a call, and a method that fails often does so in few places.
"""

import sys
import traceback
from types import CodeType, TracebackType
from typing import Any, Final

STACKS_MAX: Final = 256


class _FormattedStack(traceback.StackSummary):
    """The frames of a traceback with their text, and without their variables."""

    def __init__(self, first: TracebackType | None, codes: list[CodeType]) -> None:
        super().__init__(traceback.extract_tb(first))
        self._text = "".join(super().format())
        self._codes = codes  # Their ids are in the key of this stack, so they must stay alive.

    def format(self, **_options: Any) -> list[str]:
        """Return the text of all frames."""
        return [self._text]


_stacks: Final[dict[tuple[object, ...], _FormattedStack]] = {}


def format_exception(error: BaseException) -> str:
    """Return the traceback of an exception and of its causes. This runs the exception's code."""
    whole = traceback.TracebackException(
        type(error), error, error.__traceback__, limit=0, compact=True
    )
    parts: list[tuple[Any, Any]] = [(whole, error)]
    for summary, each in parts:
        summary.stack = _stack_of(each.__traceback__)
        if summary.__cause__ is not None:
            parts.append((summary.__cause__, each.__cause__))
        if summary.__context__ is not None:
            parts.append((summary.__context__, each.__context__))
        if summary.exceptions:
            parts += zip(summary.exceptions, each.exceptions, strict=True)
    return "".join(whole.format())


def _stack_of(first: TracebackType | None) -> _FormattedStack:
    codes: list[CodeType] = []
    places: list[object] = [getattr(sys, "tracebacklimit", None)]
    entry = first
    while entry is not None:
        codes.append(entry.tb_frame.f_code)
        # Code objects compare by their contents, which leave out the name of the file.
        places += (id(codes[-1]), entry.tb_lasti, entry.tb_lineno)
        entry = entry.tb_next
    stack = _stacks.get(key := tuple(places))
    if stack is None:
        if len(_stacks) >= STACKS_MAX:
            _stacks.clear()
        stack = _stacks[key] = _FormattedStack(first, codes)
    return stack
