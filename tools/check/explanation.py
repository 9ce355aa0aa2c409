"""Describes a violation: the operation that fits no order, among the operations of its key."""

from collections.abc import Sequence
from typing import Final

from tools.check.history import Operation

LISTED_MAX: Final = 50
"""A key with more operations than this is listed only around the violation."""

NEIGHBORS: Final = 8
"""The number of operations of each kind that such a listing has: see `_relevant`."""

CHARACTERS_MAX: Final = 60
"""Longer values are shortened in the listing, but not in the sentence above it."""


def explain(operations: Sequence[Operation], stuck: int, ordered: Sequence[int]) -> str:
    """Return a sentence and a table of the operations, which are sorted by their invocation.

    `ordered` has the ascending indexes of the operations in the longest legal order that the search
    has found. `stuck` is the index of the operation that prevents a longer one.
    """
    fault = operations[stuck]
    lines = [
        f"on key {fault.key!r}, no order allows process {fault.process}: {_call(fault)}",
        f"The key has {len(operations)} operations. The longest legal order has those with a +.",
        f"  {'invoked':>16} {'returned':>16}  process: operation",
    ]
    marks = dict.fromkeys(ordered, "+") | {stuck: ">"}
    shown = set(range(len(operations)))
    if len(operations) > LISTED_MAX:
        shown &= _relevant(operations, stuck, ordered)
    previous = -1
    for index in [*sorted(shown), len(operations)]:
        if index > previous + 1:
            lines.append(f"  ... {index - previous - 1} more")
        if index < len(operations):
            lines.append(f"{marks.get(index, ' ')} {_row(operations[index])}")
        previous = index
    return "\n".join(lines)


def _relevant(operations: Sequence[Operation], stuck: int, ordered: Sequence[int]) -> set[int]:
    """Return the indexes of the operations that a reader needs to see the violation."""
    fault = operations[stuck]
    writes = [index for index in ordered if not operations[index].is_read]
    # A stale read has found a value that may have been written much earlier.
    wanted = fault.argument[0] if isinstance(fault.argument, tuple) else fault.result
    sources = [
        index
        for index, each in enumerate(operations)
        if not each.is_read and each.written == wanted
    ]
    return {
        *range(stuck - NEIGHBORS, stuck + NEIGHBORS + 1),
        *ordered[-NEIGHBORS:],
        *writes[-NEIGHBORS:],
        *sorted(sources, key=lambda index: abs(index - stuck))[:NEIGHBORS],
    }


def _row(operation: Operation) -> str:
    returned = "never" if operation.returned_at is None else f"{operation.returned_at:.6f}"
    call = _call(operation, is_short=True)
    return f"{operation.invoked_at:16.6f} {returned:>16}  {operation.process}: {call}"


def _call(operation: Operation, *, is_short: bool = False) -> str:
    def text(value: object) -> str:
        whole = repr(value)
        if not is_short or len(whole) <= CHARACTERS_MAX:
            return whole
        # Appends change the end of a value, so most of the space goes to the end.
        head = CHARACTERS_MAX // 4
        return f"{whole[:head]}...{whole[head - CHARACTERS_MAX :]}"

    call = operation.function
    if operation.function not in ("get", "delete"):
        call += f" {text(operation.argument)}"
    if operation.function not in ("put", "append") and operation.returned_at is not None:
        call += f" -> {text(operation.result)}"
    return call
