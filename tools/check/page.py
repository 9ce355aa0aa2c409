"""`render_page`: the result of a check as an HTML page, with a timeline of the operations.

Each process has a lane, in which its operations are bars. The page is a single file without scripts
or external resources. All text from the history is escaped. For a large history the page shows the
operations near the violation.
"""

import html
import re
from collections.abc import Collection, Hashable, Iterator, Sequence
from importlib import resources
from typing import Final

import msgspec

from tools.check.explanation import Violation
from tools.check.history import Operation, describe, describe_value, location_of
from tools.check.linearizability import Outcome, Verdict

SHOWN_MAX: Final = 400
"""Maximum number of operations in the timeline, so that a browser can draw it quickly."""

PREFIX_SHOWN_MAX: Final = 30
"""The page lists at most this many operations from the end of the linearizable prefix."""

_COLUMN: Final = 44
"""Width in pixels of the column for one point in time. A short label fits into two columns."""

_LANE: Final = 34


HEADLINES: Final = {
    Outcome.LINEARIZABLE: "Linearizable",
    Outcome.VIOLATION: "Not linearizable",
    Outcome.UNDECIDED: "Undecided",
}


class _Scene(msgspec.Struct, frozen=True):
    """The operations that are shown, and their positions."""

    indexes: list[int]
    """The operations in the order of their invocations."""
    column: dict[float, int]
    """The column of each point in time. The columns are evenly spaced."""
    lane: dict[int | str, int]
    placed: dict[int, int]
    """The position of each operation of the prefix in the legal order, counted from 1."""
    unplaceable: frozenset[int]
    first: int | None
    """The index of the first operation that does not fit into any legal order."""
    stopped_at: float | None
    """When the operation `first` returned."""


def render_page(verdict: Verdict, operations: Sequence[Operation], title: str) -> str:
    """Return the HTML page. `operations` are those that were checked."""
    scene = _scene(verdict.violation, operations)
    parts = {
        "title": html.escape(title),
        "style": _part("page.css"),
        "outcome": verdict.outcome.name.lower(),
        "headline": HEADLINES[verdict.outcome],
        "reason": html.escape(verdict.reason),
        "facts": html.escape(_facts(verdict, len(scene.indexes))),
        "lanes": "\n".join(_lanes(scene, operations)),
        "explanation": "\n".join(_explanation(verdict.violation, operations)),
        "rows": "\n".join(_rows(scene, operations)),
    }
    # Replace all placeholders in one pass, so that `{{...}}` in text from the history is not
    # mistaken for a placeholder.
    return re.sub(r"\{\{(\w+)\}\}", lambda place: parts[place[1]], _part("page.html"))


def neighbourhood(
    operations: Sequence[Operation], *, unplaceable: Collection[int], key: Hashable, around: float
) -> list[int]:
    """Return the indexes of at most `SHOWN_MAX` operations, in the order of their invocations.

    The selection prefers unplaceable operations, and then the operations on the same object that
    are nearest to `around`.
    """

    def distance(index: int) -> tuple[bool, float, int]:
        operation = operations[index]
        returned_at = operation.returned_at
        # If the operation never returned, measure from its invocation. Otherwise its distance to
        # every later time would be 0.
        end = operation.invoked_at if returned_at is None else returned_at
        apart = max(operation.invoked_at - around, around - end, 0)
        return (index not in unplaceable, apart, index)

    same = [index for index, each in enumerate(operations) if each.key == key]
    # A model can also divide the history by something other than keys. If no operation has this
    # key, choose from all operations.
    chosen = {*same, *unplaceable} if same else range(len(operations))
    nearest = sorted(chosen, key=distance)[:SHOWN_MAX]
    return sorted(nearest, key=lambda index: (operations[index].invoked_at, index))


def _scene(violation: Violation | None, operations: Sequence[Operation]) -> _Scene:
    stopped_at: float | None = None
    if violation is None:
        by_invocation = sorted(range(len(operations)), key=lambda at: operations[at].invoked_at)
        indexes = by_invocation[:SHOWN_MAX]
    else:
        first = operations[violation.unplaceable[0]] if violation.unplaceable else None
        stopped_at = first.returned_at if first else None
        around = stopped_at if stopped_at is not None else 0
        indexes = neighbourhood(
            operations,
            unplaceable=frozenset(violation.unplaceable),
            key=violation.key,
            around=around,
        )
    drawn = [operations[index] for index in indexes]
    moments = {each.invoked_at for each in drawn}
    moments.update(each.returned_at for each in drawn if each.returned_at is not None)
    processes = sorted({each.process for each in drawn}, key=lambda name: (str(type(name)), name))
    return _Scene(
        indexes=indexes,
        column={moment: at for at, moment in enumerate(sorted(moments))},
        lane={process: at for at, process in enumerate(processes)},
        placed={index: at for at, index in enumerate(violation.prefix if violation else (), 1)},
        unplaceable=frozenset(violation.unplaceable if violation else ()),
        first=violation.unplaceable[0] if violation and violation.unplaceable else None,
        stopped_at=stopped_at,
    )


def _facts(verdict: Verdict, drawn: int) -> str:
    objects = f"{verdict.object_count} object{'' if verdict.object_count == 1 else 's'}"
    facts = [
        f"{verdict.operation_count} operations on {objects}",
        f"checked in {verdict.seconds:.2f} s",
    ]
    if drawn < verdict.operation_count:
        facts.append(f"{drawn} of them are shown")
    return ", ".join(facts)


def _lanes(scene: _Scene, operations: Sequence[Operation]) -> Iterator[str]:
    """Yield the names of the processes, and the bars."""
    height = _LANE * len(scene.lane)
    width = _COLUMN * (len(scene.column) + 1)
    yield '<div class="names">'
    for process in scene.lane:
        yield f'<div class="name">{html.escape(str(process))}</div>'
    yield "</div>"
    yield f'<div class="bars" style="width:{width}px;height:{height}px">'
    if scene.stopped_at is not None:
        left = _COLUMN * scene.column[scene.stopped_at] + _COLUMN - 2
        yield f'<div class="stop" style="left:{left}px" title="no order continues here"></div>'
    for index in scene.indexes:
        yield _bar(index, operations[index], scene, width)
    yield "</div>"


def _bar(index: int, operation: Operation, scene: _Scene, width: int) -> str:
    left = _COLUMN * scene.column[operation.invoked_at]
    kind, mark = _kind(index, scene)
    right = width
    if operation.returned_at is None:
        kind += " open"
    else:
        right = _COLUMN * scene.column[operation.returned_at] + _COLUMN - 4
    top = _LANE * scene.lane[operation.process] + 4
    title = ", ".join(filter(None, (describe(operation), location_of(operation))))
    name = ' id="violation"' if index == scene.first else ""
    label = f"{mark} {_label(operation)}".strip()
    return (
        f'<div class="bar {kind}"{name} style="left:{left}px;top:{top}px;width:{right - left}px" '
        f'title="{html.escape(title)}">{html.escape(label)}</div>'
    )


def _kind(index: int, scene: _Scene) -> tuple[str, str]:
    """Return the CSS class of an operation, and a text label that is readable without colour."""
    if index in scene.unplaceable:
        return "unplaceable", "✗"
    if index in scene.placed:
        return "placed", f"{scene.placed[index]}."
    return "other", ""


def _label(operation: Operation) -> str:
    argument = "" if operation.argument is None else f" {describe_value(operation.argument)}"
    has_result = operation.returned_at is not None and (
        operation.result is not None or operation.argument is None
    )
    result = f" → {describe_value(operation.result)}" if has_result else ""
    return f"{operation.function}{argument}{result}"


def _explanation(violation: Violation | None, operations: Sequence[Operation]) -> Iterator[str]:
    if violation is None:
        return
    if violation.states:
        states = " or ".join(violation.states)
        yield f'<p class="state">The possible state after it: <b>{html.escape(states)}</b>.</p>'
    yield "<h2>Operations that no order allows</h2>"
    yield '<p><a href="#violation">Show the first one in the timeline</a></p>'
    yield from _list(violation.unplaceable, operations, start=1)
    count = len(violation.prefix)
    last = violation.prefix[-PREFIX_SHOWN_MAX:]
    end = f", of which these are the last {len(last)}" if len(last) < count else ""
    yield f"<h2>Longest linearizable prefix: {count} operations in a legal order{end}</h2>"
    yield from _list(last, operations, start=count - len(last) + 1)


def _list(indexes: Sequence[int], operations: Sequence[Operation], *, start: int) -> Iterator[str]:
    yield f'<ol start="{start}">'
    for index in indexes:
        operation = operations[index]
        location = location_of(operation)
        text = describe(operation) + (f" ({location})" if location else "")
        yield f"<li>{html.escape(text)}</li>"
    yield "</ol>"


def _rows(scene: _Scene, operations: Sequence[Operation]) -> Iterator[str]:
    """Yield the rows of a table with the same information as the timeline."""
    words = {"unplaceable": "not possible", "other": ""}
    for index in scene.indexes:
        operation = operations[index]
        kind, _ = _kind(index, scene)
        mark = words.get(kind) if kind in words else f"position {scene.placed[index]}"
        texts = (location_of(operation), describe(operation), mark or "")

        cells = "".join(f"<td>{html.escape(text)}</td>" for text in texts)
        yield f'<tr class="{kind}">{cells}</tr>'


def _part(name: str) -> str:
    return resources.files(__package__).joinpath(name).read_text(encoding="utf-8")
