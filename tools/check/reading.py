"""`read_history`: read a history from JSON lines, EDN maps or a Jepsen log.

The reader detects the format from the contents. Each line is an event: a process invokes a
function, or the call ends with "ok", "fail" or "info" (unknown). The order of the lines is the
order of the events. Timestamps are ignored, because clocks can disagree. Values are parsed and
never evaluated.
"""

import re
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, Literal, cast

import msgspec

from tools.check.edn import DEPTH_MAX, decode_line, read_value
from tools.check.history import HistoryError, Operation

LINE_BYTES_MAX: Final = 1 << 20
"""Maximum length of a line. Without it, a large file with no newlines would be read into memory."""

EventType = Literal["invoke", "ok", "fail", "info"]

EVENT_TYPES: Final = ("invoke", "ok", "fail", "info")

NEMESIS: Final = "nemesis"
"""The process that injects faults in Jepsen's histories. Its events are ignored."""

JSON_FORM: Final = 'a JSON object such as {"process": 1, "type": "invoke", "f": "read"}'
EDN_FORM: Final = "a map such as {:process 1, :type :invoke, :f :read}"
JEPSEN_FORM: Final = "a line such as INFO jepsen.util - 3 :invoke :cas [1 2]"

Lines = Iterable[tuple[int, bytes]]
"""Lines with their numbers, counted from 1."""

_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_EDN_START: Final = re.compile(rb'#|\{[\s,]*(:|"(?:[^"\\]|\\.)*+"[\s,]+(?!:\s))')
_EDN_TAG: Final = re.compile(r"#[A-Za-z][\w.*+!?$%&=<>/-]*\s*(?=\{)")
_JEPSEN_EVENT: Final = re.compile(
    r"(?:jepsen\.util\s+-\s+(?P<logged>\S+)|(?<!\S)(?P<process>[0-9]+))"
    r"\s+:(?P<type>invoke|ok|fail|info)(?!\S)(?P<rest>.*)",
    re.DOTALL,
)
_JEPSEN_FUNCTION: Final = re.compile(
    r"\s+:(?P<function>[^\s\[\](){}\",:]+)(?!\S)(?P<value>.*)", re.DOTALL
)
_JEPSEN_PROCESS: Final = re.compile(r"[0-9]{1,18}")


class HistoryEvent(msgspec.Struct, frozen=True):
    """One line of a history: a process invokes a function, or its call ends."""

    process: int | str
    type: EventType
    function: str
    value: object
    key: Hashable
    line: int


def read_history(path: Path | str) -> list[Operation]:
    """Return the operations of a file in the order of their invocations. Times are line numbers.

    An empty file is a history without operations. Raises `HistoryError` with the file, the line and
    the expected form if the file is malformed, and `OSError` if it cannot be read.
    """
    try:
        lines = list(_read_lines(Path(path)))
        if not lines:
            return []
        return operations_of(_detect_format(lines)(lines))
    except HistoryError as error:
        raise HistoryError(error.problem, file=str(path), line=error.line) from error


def _read_lines(path: Path) -> Iterator[tuple[int, bytes]]:
    """Yield the lines that are not blank."""
    with path.open("rb") as file:
        number = 0
        while text := file.readline(LINE_BYTES_MAX + 1):
            number += 1
            if len(text) > LINE_BYTES_MAX:
                raise HistoryError(
                    f"the line is too long: the limit is {LINE_BYTES_MAX} bytes", line=number
                )
            if number == 1:
                text = text.removeprefix(_BYTE_ORDER_MARK)
            text = text.strip()
            if text:
                yield number, text


def _detect_format(lines: Sequence[tuple[int, bytes]]) -> Callable[[Lines], Iterator[HistoryEvent]]:
    """Return the function that parses lines of this format."""
    first_line, first = next(((n, t) for n, t in lines if not t.startswith(b";")), lines[0])
    if first.startswith(b"{") or _EDN_TAG.match(first.decode(errors="replace")):
        is_edn = _EDN_START.match(first) is not None and not _is_json(first)
        return edn_events if is_edn else json_events
    if any(_is_jepsen_event(text) for _, text in lines):
        return jepsen_events
    raise HistoryError(
        f"this is not a history: expected {JSON_FORM}, {EDN_FORM}, or {JEPSEN_FORM}",
        line=first_line,
    )


def _is_json(text: bytes) -> bool:
    try:
        msgspec.json.decode(text, type=dict[str, msgspec.Raw])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return False
    return True


# JSON lines, as `HistoryRecorder` writes them.


def json_events(lines: Lines) -> Iterator[HistoryEvent]:
    """Yield the events of lines in JSON; raises `HistoryError`."""
    for line, text in lines:
        if not text.strip():
            continue
        event = event_of(_json_object(text, line), line=line)
        if event is not None:
            yield event


def _json_object(text: bytes, line: int) -> dict[str, object]:
    try:
        fields = msgspec.json.decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise HistoryError(f"{error}: expected {JSON_FORM}", line=line) from error
    except RecursionError as error:
        raise _too_deep(line) from error
    if not isinstance(fields, dict):
        raise HistoryError(f"expected {JSON_FORM}", line=line)
    if _is_too_deep(fields):
        raise _too_deep(line)
    return fields


def _too_deep(line: int) -> HistoryError:
    return HistoryError(f"values are nested too deeply: the limit is {DEPTH_MAX} levels", line=line)


def _is_too_deep(value: object) -> bool:
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        level = [
            part
            for whole in level
            if isinstance(whole, dict | list)
            for part in (whole.values() if isinstance(whole, dict) else whole)
        ]
        if not level:
            return False
    return True


# EDN maps, as Jepsen and Porcupine write them.


def edn_events(lines: Lines) -> Iterator[HistoryEvent]:
    """Parse lines of EDN, Jepsen's format, and yield their events. Raises `HistoryError`."""
    for line, encoded in lines:
        text = decode_line(encoded, line).strip()
        if not text or text.startswith(";"):
            continue
        tag = _EDN_TAG.match(text)
        fields = read_value(text[tag.end() :] if tag else text, line=line)
        if not isinstance(fields, dict):
            raise HistoryError(f"expected {EDN_FORM}", line=line)
        event = event_of(fields, line=line)
        if event is not None:
            yield event


# Logs of Jepsen's tests of registers. The columns are separated by tabs, and there may be other
# text before the name of the logger:
#
#     INFO  jepsen.util - 3   :invoke :cas    [1 2]


def jepsen_events(lines: Lines) -> Iterator[HistoryEvent]:
    """Yield the events of a Jepsen log, and skip all other lines; raises `HistoryError`."""
    for line, text in lines:
        if not _is_jepsen_event(text):
            continue
        match = _JEPSEN_EVENT.search(decode_line(text, line))
        if match is None:
            raise HistoryError(f"expected {JEPSEN_FORM}", line=line)
        process = match["logged"] or match["process"]
        if not process.startswith(":"):
            yield _jepsen_event(process, match["type"], match["rest"], line)


def _is_jepsen_event(text: bytes) -> bool:
    return _JEPSEN_EVENT.search(text.decode(errors="replace")) is not None


def _jepsen_event(process: str, kind: str, rest: str, line: int) -> HistoryEvent:
    if _JEPSEN_PROCESS.fullmatch(process) is None:
        raise HistoryError(
            f"the process is {process!r}: expected a number, in {JEPSEN_FORM}", line=line
        )
    match = _JEPSEN_FUNCTION.match(rest)
    if match is None:
        raise HistoryError(
            f"expected a function such as :read after :{kind}, in {JEPSEN_FORM}", line=line
        )
    # A "fail" or "info" line ends with a reason, which may be any text and is not parsed.
    has_value = kind in ("invoke", "ok") and bool(match["value"].strip())
    return HistoryEvent(
        process=int(process),
        type=cast(EventType, kind),
        function=match["function"],
        value=read_value(match["value"], line=line) if has_value else None,
        key=None,
        line=line,
    )


# Helpers shared by the formats. They convert parsed fields to events, and events to operations.


def event_of(fields: Mapping[str, object], *, line: int) -> HistoryEvent | None:
    """Return the event with these fields, or None for an event of the nemesis.

    Unknown fields are ignored. Raises `HistoryError`.
    """
    process, kind, function = (_field(fields, name, line) for name in ("process", "type", "f"))
    if process == NEMESIS:
        return None
    if isinstance(process, bool) or not isinstance(process, int | str):
        raise HistoryError(f"process is {process!r}: expected an integer or a string", line=line)
    if kind not in EVENT_TYPES:
        raise HistoryError(f"type is {kind!r}: expected invoke, ok, fail or info", line=line)
    if not isinstance(function, str):
        raise HistoryError(f"f is {function!r}: expected the name of a function", line=line)
    time = fields.get("time")
    if isinstance(time, bool) or not isinstance(time, int | float | None):
        raise HistoryError(f"time is {time!r}: expected a number", line=line)
    return HistoryEvent(
        process=process,
        type=kind,
        function=function,
        value=fields.get("value"),
        key=_key(fields.get("key"), line),
        line=line,
    )


def operations_of(events: Iterable[HistoryEvent]) -> list[Operation]:
    """Return the operations of the events in the order of their invocations.

    Times are line numbers. Failed operations are left out, because they were not executed. An
    operation that ended with "info", or not at all, has no time of return. A process may invoke
    further operations after an "info" event.

    Raises `HistoryError` if an event does not match the last invocation of its process, or if a
    process invokes a function before its last call has ended.
    """
    ends: dict[int, HistoryEvent] = {}
    invocations: list[HistoryEvent] = []
    running: dict[int | str, HistoryEvent] = {}
    for event in events:
        invocation = running.pop(event.process, None)
        if event.type == "invoke":
            if invocation is not None:
                raise HistoryError(
                    f"process {event.process} invokes {event.function}, but its"
                    f" {invocation.function} of line {invocation.line} has not ended: expected ok,"
                    " fail or info first",
                    line=event.line,
                )
            running[event.process] = event
            invocations.append(event)
        else:
            ends[_matching(invocation, event).line] = event
    pairs = ((event, ends.get(event.line)) for event in invocations)
    return [_operation(event, end) for event, end in pairs if end is None or end.type != "fail"]


def _matching(invocation: HistoryEvent | None, end: HistoryEvent) -> HistoryEvent:
    """Return the invocation of an ended call; raises `HistoryError` if they do not match."""
    text = f"{end.function} of process {end.process} ends with {end.type}"
    if invocation is None:
        raise HistoryError(f"{text}, but was not invoked", line=end.line)
    if end.function != invocation.function:
        raise HistoryError(
            f"{text}, but the process invoked {invocation.function} in line {invocation.line}",
            line=end.line,
        )
    if end.key is not None and end.key != invocation.key:
        raise HistoryError(
            f"{text} for key {end.key!r}, but was invoked for key {invocation.key!r} in line"
            f" {invocation.line}",
            line=end.line,
        )
    return invocation


def _operation(event: HistoryEvent, end: HistoryEvent | None) -> Operation:
    has_returned = end is not None and end.type == "ok"
    return Operation(
        process=event.process,
        function=event.function,
        argument=event.value,
        result=end.value if end is not None and has_returned else None,
        invoked_at=event.line,
        returned_at=end.line if end is not None and has_returned else None,
        key=event.key,
        line=event.line,
    )


def _field(fields: Mapping[str, object], name: str, line: int) -> object:
    if name not in fields:
        raise HistoryError(f"{name} is missing: expected process, type and f", line=line)
    return fields[name]


def _key(key: object, line: int) -> Hashable:
    """Return a hashable key. Booleans are refused, because True equals 1 in Python."""
    if key is None or (isinstance(key, str | int) and not isinstance(key, bool)):
        return key
    if isinstance(key, list):
        return tuple(_key(part, line) for part in key)
    raise HistoryError(
        f"key is {key!r}: expected a string, an integer or a list of these", line=line
    )
