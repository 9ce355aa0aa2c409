"""The logs of the nodes, with a short name for each entry."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Literal

import msgspec

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.status.observer import DriverCycle
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Persist
from liferaft.raft.log import RaftLog
from liferaft.raft.types import CONFIGURATION, NOOP, Entry, NodeId
from liferaft.replicated.command import CommandKind, unpack
from liferaft.rpc.wire.frames import Call
from liferaft.testing.sim.world import World

Status = Literal["memory", "synced", "committed", "applied"]


class Label(msgspec.Struct, frozen=True):
    """The name of a call or an entry: one word, and a longer text."""

    word: str
    text: str
    is_call: bool = False


_EMPTY: Final = Label("empty", "The empty entry with which a leader begins its term (section 8)")
_MEMBERS: Final = Label("nodes", "The members of the cluster (section 6)")
_SESSION: Final = Label("session", "Opens a client's session (dissertation, section 6.3)")
_INTERNAL: Final = Label("system", "The leader's clock, or the version of the code")


def label_of_call(call: Call) -> Label:
    """Return the name of a call. The word is its first argument if that is a text."""
    arguments = msgspec.msgpack.decode(call.arguments)
    values = list(arguments.values() if isinstance(arguments, dict) else arguments)
    while values and values[-1] in ("", None):
        values.pop()  # These are usually defaults, which the reader has not typed.
    text = f"{call.method}({', '.join(map(repr, values))})"
    is_named = call.method == "add" and values and isinstance(values[0], str)
    return Label(values[0] if is_named else call.method, text, is_call=True)


def label_of_entry(entry: Entry) -> Label:
    """Return the name of a log entry. The word "milk+2" stands for three commands."""
    if entry.kind in (NOOP, CONFIGURATION):
        return _EMPTY if entry.kind == NOOP else _MEMBERS
    envelope = unpack(entry.data)
    if labels := [label_of_call(call) for _, call in envelope.calls]:
        word = f"{labels[0].word}+{len(labels) - 1}" if labels[1:] else labels[0].word
        return Label(word, ", ".join(label.text for label in labels), is_call=True)
    return _SESSION if envelope.kind == CommandKind.OPEN_SESSION else _INTERNAL


class Cell(msgspec.Struct, frozen=True):
    """An entry in the log of one node."""

    index: int
    term: int
    label: Label
    status: Status


@dataclass(slots=True)
class _Life:
    """The latest driver of a node, and the mark and first index of its unsynced writes."""

    driver: Driver
    unsynced: deque[tuple[int, int]] = field(default_factory=deque)


class Logs:
    """Observes the cycles of the nodes, and lists their entries, also while a node is down."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._labels: dict[tuple[int, int], Label] = {}
        self._nodes: dict[NodeId, _Life] = {}

    def node_started(self, node_id: NodeId, core: RaftCore, now: Callable[[], float]) -> None:
        """See `CycleObserver`."""
        del core, now
        self._nodes[node_id] = _Life(self._world.nodes[node_id].driver)

    def cycle(self, node_id: NodeId, now: float, cycle: DriverCycle) -> None:
        """See `CycleObserver`."""
        del now
        for effect in cycle.effects:
            if type(effect) is Persist and effect.entries:
                for entry in effect.entries:
                    if (entry.index, entry.term) not in self._labels:
                        self._labels[entry.index, entry.term] = label_of_entry(entry)
                self._nodes[node_id].unsynced.append((effect.mark, effect.entries[0].index))

    def core(self, node_id: NodeId) -> RaftCore:
        """Return a node's Raft core; for a node that is down, the core that it had last."""
        return self._nodes[node_id].driver.core

    def label(self, log: RaftLog, index: int) -> Label:
        """Return the name of the entry at `index` of a log."""
        return self._labels[index, log.term_at(index)]

    def synced_index(self, node_id: NodeId) -> int:
        """Return the index through which a node's log is on its disk."""
        # `RaftLog.stable_index` is too old here: a follower acknowledges a write at once, but tells
        # its core only in the next cycle.
        driver, unsynced = self._nodes[node_id].driver, self._nodes[node_id].unsynced
        while unsynced and unsynced[0][0] <= driver.stored_mark:
            unsynced.popleft()
        return min([driver.core.last_index, *(first - 1 for _, first in unsynced)])

    def cells(self, node_id: NodeId, first: int) -> list[Cell]:
        """Return a node's entries from the index `first`; only the synced ones if it is down."""
        core, synced = self.core(node_id), self.synced_index(node_id)
        is_up, log = node_id in self._world.cores(), core.state.log
        applied = self._nodes[node_id].driver.applied_index
        committed = core.commit_index if is_up else 0

        def status(index: int) -> Status:
            if index <= committed:
                return "applied" if index <= applied else "committed"
            return "synced" if index <= synced else "memory"

        indexes = range(max(first, log.base_index + 1), (log.last_index if is_up else synced) + 1)
        return [Cell(at, log.term_at(at), self.label(log, at), status(at)) for at in indexes]
