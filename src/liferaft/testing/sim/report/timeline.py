"""The timeline of a run as an HTML page: a lane for each node, with its roles, messages and faults.

The page is a single file that loads nothing: it contains its style, script and data. `timeline.js`
draws the timeline, and `page.js` the rest. This module collects the data from the state changes of
`events` and from the `FaultLog`, and escapes it for HTML.
"""

import html
import re
from collections.abc import Iterable, Iterator, Sequence
from importlib import resources
from typing import Final

import msgspec

from liferaft.raft.types import NodeId
from liferaft.testing.sim.environment.fault_log import Cut, FaultLog, FaultSpan
from liferaft.testing.sim.report.events import TracedMessage, Transition


class RunSummary(msgspec.Struct, frozen=True):
    """General information about the run. `violation` is empty if there was none.

    `command` repeats the run; `digest` is empty if the run did not complete. `violated` is the name
    of the violated property.
    """

    seed: int
    command: str
    violation: str = ""
    digest: str = ""
    violated: str = ""


class MessageRow(msgspec.Struct, array_like=True):
    """A message; `received` is empty if it was lost, and lists the arrival time of each copy.

    `source`, `target` and `vote` are positions in the list of nodes; `vote` is -1 for no vote.
    """

    type: str
    source: int
    target: int
    sent: float
    received: list[float]
    term: int
    entries: int
    log_term: int
    index: int
    commit: int
    vote: int
    reject: bool
    round: int


class StateRow(msgspec.Struct, frozen=True, array_like=True):
    """The state of a node from `time` until its next row."""

    time: float
    role: str
    term: int
    commit: int
    log: int
    vote: int


class ConditionRow(msgspec.Struct, frozen=True, array_like=True):
    """A period in which a node was down or paused."""

    node: int
    condition: str
    why: str
    begin: float
    end: float


class FaultRow(msgspec.Struct, frozen=True, array_like=True):
    """A fault. `family` is network, process, disk or clock."""

    number: int
    kind: str
    family: str
    begin: float
    end: float
    notes: list[str]


class NotableEvent(msgspec.Struct, frozen=True, array_like=True):
    """An entry of the page's event list. `node` is -1 if it concerns the whole cluster.

    `family` is that of a fault, and empty for other events.
    """

    time: float
    kind: str
    node: int
    text: str
    family: str = ""


class PageData(msgspec.Struct, frozen=True, rename="camel"):
    """All data of the page. Times are virtual seconds."""

    seed: int
    command: str
    digest: str
    violation: str
    violated: str
    violated_at: float | None
    end: float
    nodes: Sequence[NodeId]
    states: Sequence[Sequence[StateRow]]
    steps: Sequence[Sequence[tuple[float, str]]]
    messages: Sequence[MessageRow]
    conditions: Sequence[ConditionRow]
    faults: Sequence[FaultRow]
    events: Sequence[NotableEvent]


def render_page(summary: RunSummary, transitions: Sequence[Transition], fault_log: FaultLog) -> str:
    """Return the HTML page."""
    data = page_data(summary, transitions, fault_log)
    parts = {
        "title": html.escape(f"liferaft sim: seed {summary.seed}"),
        "style": _part("colours.css") + _part("page.css"),
        # A page that is opened as a file cannot import a module, so both become one.
        "script": _part("timeline.js") + re.sub(r"(?m)^import .*", "", _part("page.js")),
        "data": embedded(msgspec.json.encode(data).decode()),
    }
    # All parts are inserted in one pass, so that placeholders inside of the data are not replaced.
    return re.sub(r"\{\{(\w+)\}\}", lambda place: parts[place[1]], _part("page.html"))


def embedded(json: str) -> str:
    """Return equivalent JSON that cannot contain the end tag of a script element."""
    return json.replace("&", r"\u0026").replace("<", r"\u003c").replace(">", r"\u003e")


def page_data(
    summary: RunSummary,
    transitions: Sequence[Transition],
    fault_log: FaultLog,
    *,
    end: float | None = None,
) -> PageData:
    """Return the data of the page. `end` is the present time of a run that has not ended."""
    nodes = _nodes_of(transitions)
    position = {node_id: at for at, node_id in enumerate(nodes)}
    last = transitions[-1].time if transitions else 0.0
    if end is None:
        end = fault_log.ended_at if fault_log.ended_at is not None else last
    violated_at = fault_log.violated_at
    if violated_at is None and summary.violation:
        violated_at = end
    events = [*_changes(transitions, position), *_fault_events(fault_log, position)]
    if violated_at is not None:
        events.append(NotableEvent(_rounded(violated_at), "violation", -1, summary.violation))
    return PageData(
        seed=summary.seed,
        command=summary.command,
        digest=summary.digest,
        violation=summary.violation,
        violated=summary.violated,
        violated_at=None if violated_at is None else _rounded(violated_at),
        end=_rounded(max(end, last)),
        nodes=nodes,
        states=_states(transitions, position),
        steps=_steps(transitions, position),
        messages=_messages(transitions, position),
        conditions=[
            ConditionRow(
                at,
                span.condition,
                span.why,
                _rounded(span.begin),
                _rounded(end if span.end is None else span.end),
            )
            for span in fault_log.nodes
            if (at := position.get(span.node_id)) is not None
        ],
        faults=[_fault_row(fault, end, position) for fault in fault_log.faults],
        events=sorted(events, key=lambda event: event.time),
    )


def _part(name: str) -> str:
    return resources.files(__package__).joinpath(name).read_text(encoding="utf-8")


def _rounded(time: float) -> float:
    """Return a time rounded to microseconds, to make the page smaller."""
    return round(time, 6)


def _nodes_of(transitions: Iterable[Transition]) -> list[NodeId]:
    """Return all nodes that occur in the transitions, with n2 before n10."""
    found = {
        node_id
        for transition in transitions
        for node_id in (transition.nid, *transition.conf[0], *transition.conf[1])
    }
    return sorted(found, key=lambda node_id: (len(node_id), node_id))


def _states(transitions: Iterable[Transition], position: dict[NodeId, int]) -> list[list[StateRow]]:
    """Return, for each node, its state after each change."""
    rows: list[list[StateRow]] = [[] for _ in position]
    for each in transitions:
        vote = position.get(each.vote, -1) if each.vote is not None else -1
        row = StateRow(_rounded(each.time), each.role, each.term, each.commit, each.log, vote)
        before = rows[position[each.nid]]
        if not before or msgspec.structs.replace(before[-1], time=row.time) != row:
            before.append(row)
    return rows


def _steps(
    transitions: Iterable[Transition], position: dict[NodeId, int]
) -> list[list[tuple[float, str]]]:
    """Return each node's transitions as (time, name), omitting sent and received messages."""
    rows: list[list[tuple[float, str]]] = [[] for _ in position]
    for each in transitions:
        if each.msg is None:
            rows[position[each.nid]].append((_rounded(each.time), each.name))
    return rows


def _messages(transitions: Iterable[Transition], position: dict[NodeId, int]) -> list[MessageRow]:
    """Return all messages with the times at which they arrived.

    A received message is matched with the latest equal message that is still under way. If there is
    none, the network has duplicated a message that already arrived.
    """
    rows: list[MessageRow] = []
    under_way: dict[TracedMessage, list[MessageRow]] = {}
    latest: dict[TracedMessage, MessageRow] = {}
    for each in transitions:
        message = each.msg
        if message is None:
            continue
        if each.name.startswith("Send"):
            row = _message_row(message, each.time, position)
            rows.append(row)
            under_way.setdefault(message, []).append(row)
            latest[message] = row
        elif message in latest:
            waiting = under_way[message]
            row = waiting.pop() if waiting else latest[message]
            row.received.append(_rounded(each.time))
    return rows


def _message_row(message: TracedMessage, time: float, position: dict[NodeId, int]) -> MessageRow:
    return MessageRow(
        type=message.type,
        source=position.get(message.source, -1),
        target=position.get(message.target, -1),
        sent=_rounded(time),
        received=[],
        term=message.term,
        entries=message.entries,
        log_term=message.logTerm,
        index=message.index,
        commit=message.commit,
        vote=-1 if message.vote is None else position.get(message.vote, -1),
        reject=message.reject,
        round=message.round,
    )


def _fault_row(fault: FaultSpan, end: float, position: dict[NodeId, int]) -> FaultRow:
    return FaultRow(
        fault.number,
        fault.kind,
        fault.family,
        _rounded(fault.begin),
        _rounded(end if fault.end is None else fault.end),
        _condensed(fault.notes, position),
    )


def _condensed(notes: Sequence[str | Cut], position: dict[NodeId, int]) -> list[str]:
    """Shorten a fault's notes: merge the two directions of a cut, and group all clients as one."""
    condensed: list[str] = []
    for note in notes:
        if isinstance(note, str):
            text = note
        elif note.target not in position:
            text = f"{note.source} → clients"
        elif Cut(note.target, note.source) in notes:
            text = " ↔ ".join(sorted((note.source, note.target)))
        else:
            text = f"{note.source} → {note.target}"
        if text not in condensed:
            condensed.append(text)
    return condensed


_ROLE_EVENTS: Final = {
    "BecomeLeader": ("election", "{node} leads term {term}"),
    "BecomeCandidate": ("campaign", "{node} starts an election in term {term}"),
}


def _changes(
    transitions: Iterable[Transition], position: dict[NodeId, int]
) -> Iterator[NotableEvent]:
    """Yield elections and changed configurations."""
    roles: dict[NodeId, str] = {}
    configurations: dict[NodeId, tuple[tuple[NodeId, ...], tuple[NodeId, ...]]] = {}
    for each in transitions:
        time, at = _rounded(each.time), position[each.nid]
        if each.name in _ROLE_EVENTS:
            kind, text = _ROLE_EVENTS[each.name]
            yield NotableEvent(time, kind, at, text.format(node=each.nid, term=each.term))
        elif each.name == "BecomeFollower" and roles.get(each.nid) == "leader":
            yield NotableEvent(time, "deposed", at, f"{each.nid} steps down in term {each.term}")
        if each.name.startswith("Become") or each.name in ("InitState", "Restart"):
            roles[each.nid] = each.role
        before = configurations.get(each.nid)
        if before is not None and before != each.conf and each.name != "Restart":
            yield NotableEvent(time, "configuration", at, f"{each.nid}: {_configuration(each)}")
        configurations[each.nid] = each.conf


def _configuration(transition: Transition) -> str:
    voters, outgoing = transition.conf
    joint = f", together with {', '.join(outgoing)}" if outgoing else ""
    return f"the voters are {', '.join(voters)}{joint}"


def _fault_events(fault_log: FaultLog, position: dict[NodeId, int]) -> Iterator[NotableEvent]:
    """Yield faults, crashes, pauses and restarts."""
    for fault in fault_log.faults:
        notes = "; ".join(_condensed(fault.notes, position))
        text = f"{fault.kind}: {notes or 'no node was affected'}"
        yield NotableEvent(_rounded(fault.begin), "fault", -1, text, fault.family)
    for span in fault_log.nodes:
        at = position.get(span.node_id, -1)
        yield NotableEvent(_rounded(span.begin), span.condition, at, f"{span.node_id}: {span.why}")
        if span.end is not None:
            text = "runs again" if span.condition == "down" else "continues"
            yield NotableEvent(_rounded(span.end), "back", at, f"{span.node_id} {text}")
