"""`Outbox`: the reports of a worker that wait for a commit."""

import asyncio
import threading
from collections import deque
from collections.abc import Container

from msgspec import Struct
from msgspec.structs import replace

from liferaft.actors.mail import (
    BATCH_BYTES_MAX,
    BATCH_ITEMS_MAX,
    Done,
    Report,
    Undone,
    answer_bytes,
)
from liferaft.actors.worker.turn import RunningTurn


class _Group(Struct, eq=False):
    """Consecutive reports of one turn, which go into the same commit.

    A commit is atomic, so it needs only the last state. `replaceable` is the report with that
    state, and its place in `reports`.
    """

    turn: RunningTurn
    reports: list[Report] = []
    work: int = 0
    size_bytes: int = 0
    replaceable: tuple[int, Done] | None = None

    def try_add(self, report: Report) -> bool:
        """Add a report and drop the state that it replaces, unless the group would be too large."""
        with_state = report if isinstance(report, Done) and report.state is not None else None
        replaced = self.replaceable if with_state else None
        work = self.work + _work_of(self.turn, report)
        size_bytes = self.size_bytes + _report_bytes(report)
        if replaced:
            size_bytes -= len(replaced[1].state or b"")
        if self.reports and (work > BATCH_ITEMS_MAX or size_bytes > BATCH_BYTES_MAX):
            return False
        self.reports.append(report)
        self.work = work
        self.size_bytes = size_bytes
        if replaced:
            place, earlier = replaced
            self.reports[place] = replace(earlier, state=None)
        if with_state:
            # The store accepts pages only together with a state.
            has_pages = with_state.effects is not None and with_state.effects.pages
            self.replaceable = None if has_pages else (len(self.reports) - 1, with_state)
        return True


class Outbox:
    """Keeps the reports of each turn in their order, and cuts them into batches.

    Methods can be much faster than commits. So a turn begins no further mail once its waiting
    reports fill a commit, and the memory does not grow with the backlog.

    Invariant: `is_committed` is set only while no announced report is here or in an unanswered
    commit.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._groups: deque[_Group] = deque()
        self._newest: dict[RunningTurn, _Group] = {}
        self.needs_commit = asyncio.Event()
        self.is_committed = asyncio.Event()
        self.is_committed.set()

    def __len__(self) -> int:
        with self._lock:
            return sum(len(each.reports) for each in self._groups)

    def add(self, turn: RunningTurn, report: Report) -> None:
        """Add a report, and ask for a commit."""
        self.put(turn, report, held=(turn,))
        self.announce()

    def put(self, turn: RunningTurn, report: Report, held: Container[RunningTurn]) -> None:
        """Add a report from any thread, if its turn is still `held`. `announce` must follow."""
        with self._lock:
            if turn not in held:
                return
            if group := self._newest.get(turn):
                if group.try_add(report):
                    return
                turn.takes_no_more_mail = True
            group = _Group(turn)
            group.try_add(report)  # An empty group takes any report.
            self._newest[turn] = group
            self._groups.append(group)

    def announce(self) -> None:
        """Ask for a commit, unless one has already taken all reports."""
        if self._groups:
            self.is_committed.clear()
            self.needs_commit.set()

    def clear(self) -> None:
        """Drop all reports, because the store would refuse them."""
        with self._lock:
            self._groups.clear()
            self._newest.clear()
        self.is_committed.set()

    def take_batch(self) -> list[Report]:
        """Remove the reports for the next commit, and return them."""
        reports: list[Report] = []
        work = 0
        size_bytes = 0
        with self._lock:
            while self._groups and size_bytes < BATCH_BYTES_MAX:
                group = self._groups[0]
                work += group.work
                if reports and work > BATCH_ITEMS_MAX:
                    break
                self._groups.popleft()
                if self._newest[group.turn] is group:
                    del self._newest[group.turn]
                size_bytes += group.size_bytes
                reports += group.reports
        if reports:
            self.is_committed.clear()  # Their `announce` may come later.
        return reports


def _work_of(turn: RunningTurn, report: Report) -> int:
    """Return the store's work for a report, as a multiple of that for a plain one."""
    work = 1 + len(turn.timers) // 8
    if isinstance(report, Done) and report.effects is not None:
        work += len(report.effects.messages) + len(report.effects.timers)
        work += len(report.effects.pages) + len(report.effects.drops)
    if turn.timers or (isinstance(report, Undone) and report.error):
        work += 2  # It moves an alarm, or stores an error.
    return work


def _report_bytes(report: Report) -> int:
    if isinstance(report, Done):
        size_bytes = answer_bytes(report.answer) + len(report.state or b"")
        if effects := report.effects:
            size_bytes += sum(len(each.arguments) for each in effects.messages + effects.timers)
            size_bytes += sum(len(each.body) for each in effects.pages)
        return size_bytes
    if isinstance(report, Undone):
        return answer_bytes(report.answer) + len(report.error) + len(report.traceback)
    return 0
