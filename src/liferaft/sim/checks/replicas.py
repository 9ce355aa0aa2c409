"""Finds the first command at which the replicas of a user's class differ, and the differing value.

Real nodes compare digests once a minute, which is cheap but reveals only which attribute differs. A
simulation has all replicas in one process. So it keeps a copy of the state before and after each
command, and compares it with the state of each other node that executes the command.
"""

import dataclasses
import pickle
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

import msgspec
from typing_extensions import override

from liferaft.cluster.engine.executor import EntryUnfinished
from liferaft.errors import InvariantViolated
from liferaft.raft.types import Entry, NodeId
from liferaft.replicated.command import CommandKind, unpack
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state.digest import encoded_state, has_custom_state
from liferaft.replicated.timers import TimerCall
from liferaft.rpc.wire.frames import Call

COPIES_BYTES_MAX: Final = 64 * 1024 * 1024
"""If the stored state copies exceed this size, the oldest are dropped. The replicas are still
compared at the end of the run."""

SHOWN_MAX: Final = 200
"""Maximum number of characters of a value in a report."""

_MISSING: Final = object()


class Moment(Enum):
    """Before or after a command.

    Each value is the advice to print if the states first differ at that moment.
    """

    BEFORE = (
        "The state changed outside of a command. Check that __init__ is deterministic, that queries"
        " and invariants change nothing, and that restore() restores the whole state."
    )
    AFTER = (
        "The command is not deterministic. Use liferaft.now(), liferaft.random() and"
        " liferaft.uuid4(), sort sets before you use their order, and use no global variables."
    )


class Difference(NamedTuple):
    """The innermost value in which two states differ, as text."""

    path: str
    one: str
    other: str

    def report(self, nodes: tuple[str, str], when: str = "") -> str:
        """Return the text of the violation, with one line for the value of each node."""
        values = f"\n  {nodes[0]}: {self.one}\n  {nodes[1]}: {self.other}"
        return f"equal replicas: {self.path} differs{when}{values}"


def compare_replicas(replicas: Mapping[NodeId, Mapping[str, object]]) -> InvariantViolated:
    """Return the violation for nodes that applied the same entries and have different digests."""
    first, *others = sorted(replicas)
    for other in others:
        found = _difference("", _state_of(replicas[first]), _state_of(replicas[other]))
        if found:
            return InvariantViolated(found.report((first, other)))
    return InvariantViolated(
        "equal replicas: the objects are equal, but the stored replies or the client sessions"
        " differ, or the timers do. Check that the results, exceptions and timers of all commands"
        " are deterministic."
    )


class ReplicaChecker:
    """Compares the nodes at each command, and passes the first difference to `violate`."""

    def __init__(self, violate: Callable[[Exception], None]) -> None:
        self._violate = violate
        self._copies: dict[tuple[int, Moment], tuple[NodeId, bytes]] = {}
        self._copies_bytes = 0
        self._has_failed = False

    def check(
        self,
        node_id: NodeId,
        entry: Entry,
        moment: Moment,
        state: Mapping[str, object],
        timers: Sequence[TimerCall] = (),
    ) -> None:
        """Compare a node's state with the copy saved by the first node to apply the same entry.

        `moment` says whether `state` is from before or after the entry. `timers` are the timers
        that ran while the entry was applied.
        """
        if self._has_failed:
            return
        try:
            copy = pickle.dumps(state)  # a fast deep copy; these bytes never leave the process
        except (pickle.PicklingError, TypeError, AttributeError):
            # A class with a custom codec may not support pickling. Skip this check; the replicas
            # are still compared at the end of the run.
            return
        if (entry.index, moment) not in self._copies:
            self._copies[entry.index, moment] = node_id, copy
            self._copies_bytes += len(copy)
            while self._copies_bytes > COPIES_BYTES_MAX:
                self._copies_bytes -= len(self._copies.pop(next(iter(self._copies)))[1])
            return
        first, expected = self._copies[entry.index, moment]
        if copy != expected and (found := _difference("", pickle.loads(expected), state)):  # noqa: S301
            self._has_failed = True
            nodes = first, f"{node_id} after a restart" if node_id == first else node_id
            when = f" {moment.name.lower()} {_entry_text(entry, timers)}"
            self._violate(InvariantViolated(f"{found.report(nodes, when)}\n{moment.value}"))


class CheckedMachine(ReplicatedMachine):
    """A state machine that passes its state to a `ReplicaChecker` before and after each command."""

    def __init__(
        self,
        checker: ReplicaChecker,
        node_id: NodeId,
        objects: Mapping[str, object],
        **options: Any,
    ) -> None:
        super().__init__(objects, **options)
        self._checker = checker
        self._checked_node = node_id
        self._instances = objects
        self._unfinished: Entry | None = None
        self._timers_run: list[TimerCall] = []

    @override
    def apply(self, entry: Entry) -> bytes:
        _, first_timer = next(iter(self.timers.queue), (0, None))
        if entry is not self._unfinished:
            if first_timer is None and unpack(entry.data).kind != CommandKind.CALL:
                return super().apply(entry)
            self._timers_run.clear()
            self._compare(entry, Moment.BEFORE)
        try:
            reply = super().apply(entry)
        except EntryUnfinished:
            assert first_timer is not None
            self._unfinished = entry
            self._timers_run.append(first_timer)
            raise
        self._compare(entry, Moment.AFTER)
        return reply

    def _compare(self, entry: Entry, moment: Moment) -> None:
        state = _state_of(self._instances)
        state["the due time in microseconds of the timers"] = {
            call: due for due, call in self.timers.queue
        }
        self._checker.check(self._checked_node, entry, moment, state, self._timers_run)


def _state_of(objects: Mapping[str, Any]) -> dict[str, object]:
    """Return the values that snapshots store, by names such as "Bank.accounts"."""
    state: dict[str, object] = {}
    for name, instance in objects.items():
        parts = (
            {"snapshot()": instance.snapshot()} if has_custom_state(instance) else vars(instance)
        )
        state |= {f"{name}.{part}": parts[part] for part in sorted(parts)}
    return state


def _entry_text(entry: Entry, timers: Sequence[TimerCall]) -> str:
    # An entry can run thousands of timers, so show one call of each method.
    examples = {timer[:2]: timer for timer in timers}
    parts = [f"the timer {_call_text(*timer)}" for timer in examples.values()]
    if len(timers) > len(examples):
        parts.append(f"{len(timers) - len(examples)} more of these timers")
    command = unpack(entry.data)
    if command.kind == CommandKind.CALL:
        call = msgspec.msgpack.decode(command.frame, type=Call)
        parts.append(f"the command {_call_text(call.object, call.method, bytes(call.arguments))}")
    return " and ".join(parts) or f"entry {entry.index}"


def _call_text(name: str, method: str, encoded: bytes) -> str:
    arguments = msgspec.msgpack.decode(encoded, type=list[msgspec.Raw])
    return f"{name}.{method}({', '.join(_shown(_decoded(each)) for each in arguments)})"


def _decoded(raw: msgspec.Raw) -> object:
    try:
        return msgspec.msgpack.decode(raw)
    # Without the declared type, a dictionary key may decode to an unhashable value.
    except (msgspec.DecodeError, TypeError):
        return bytes(raw)


def _difference(path: str, one: Any, other: Any) -> Difference | None:
    """Return the first difference of two values. The order of set elements is ignored."""
    if _is_equal(one, other):
        return None
    ones, others = _parts(path, one), _parts(path, other)
    if type(one) is not type(other) or ones is None or others is None:
        return Difference(path, _shown(one), _shown(other))
    if ones.keys() - others.keys() and others.keys() - ones.keys() and path:
        # Each side has keys that the other lacks, which is typical for random ids. Showing the keys
        # of both sides helps more than reporting one key as missing.
        shown = (
            _shown({key: own[key] for key in own if key not in foreign})
            for own, foreign in ((one, other), (other, one))
        )
        return Difference(path, *shown)
    for part in ones | others:
        if found := _difference(part, ones.get(part, _MISSING), others.get(part, _MISSING)):
            return found
    if list(ones) == list(others):
        return None
    return Difference(f"the order of {path}", _shown(list(one)), _shown(list(other)))


def _is_equal(one: object, other: object) -> bool:
    if one is _MISSING or other is _MISSING:
        return False
    if isinstance(one, (set, frozenset)):
        return one == other
    try:
        # Compare encodings instead of using ==, so that the order of dictionary keys matters and
        # NaN equals NaN.
        return msgspec.msgpack.encode(one) == msgspec.msgpack.encode(other)
    except (TypeError, OverflowError):
        # msgspec cannot encode this value directly, for example because it has a custom codec. Use
        # the slower encoding that the nodes use for their state.
        return len({encoded_state("the object", SimpleNamespace(v=v)) for v in (one, other)}) == 1


def _parts(path: str, value: Any) -> dict[str, object] | None:
    """Return the elements or fields of a value by their paths, or None if it has none."""
    if isinstance(value, dict):
        return {f"{path}[{_text(key)}]" if path else key: each for key, each in value.items()}
    if isinstance(value, (list, tuple)):
        return {f"{path}[{index}]": each for index, each in enumerate(value)}
    if isinstance(value, msgspec.Struct):
        names = list(value.__struct_fields__)
    elif dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
    else:
        names = [field.name for field in getattr(value, "__attrs_attrs__", ())]
    return {f"{path}.{name}": getattr(value, name) for name in names} or None


def _text(value: object) -> str:
    if isinstance(value, (set, frozenset)) and value:
        return f"{{{', '.join(sorted(map(_text, value)))}}}"
    return "missing" if value is _MISSING else repr(value)


def _shown(value: object) -> str:
    text = _text(value)
    return text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}..."
