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

    A commit is atomic, so only the last state of the actor has to be sent. `replaceable` has the
    index and the report whose state can be dropped when a newer state is added. `work` estimates
    the cost of the reports for the store; see `_work_of`.
    """

    turn: RunningTurn
    reports: list[Report] = []
    work: int = 0
    size_bytes: int = 0
    replaceable: tuple[int, Done] | None = None

    def try_add(self, report: Report) -> bool:
        """Add a report, and drop the earlier state that it replaces.

        Returns False, and changes nothing, if the group would no longer fit into one commit.
        """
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
            # A report with pages must keep its state, because the store refuses pages without one.
            has_pages = with_state.effects is not None and with_state.effects.pages
            self.replaceable = None if has_pages else (len(self.reports) - 1, with_state)
        return True


class Outbox:
    """Keeps the reports of each turn in their order, and cuts them into batches.

    Methods can be much faster than commits. So a turn begins no further mail once its waiting
    reports fill a commit, and the memory does not grow with the backlog.

    Invariant: once `announce` was called for a report, `is_committed` stays clear until the store
    has answered the commit with that report, or the reports are discarded.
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
        """Add a report if its turn is still in `held`. Any thread may call this.

        The worker's loop must call `announce` afterwards.
        """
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
        """Ask for a commit, unless an earlier commit has already taken all reports."""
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
            # A thread may have added these reports with `put`, and `announce` may not have run yet.
            self.is_committed.clear()
        return reports


def _work_of(turn: RunningTurn, report: Report) -> int:
    """Estimate the store's work for a report. A report without effects or timers counts as 1."""
    work = 1 + len(turn.timers) // 8
    if isinstance(report, Done) and report.effects is not None:
        work += len(report.effects.messages) + len(report.effects.timers)
        work += len(report.effects.pages) + len(report.effects.drops)
    if turn.timers or (isinstance(report, Undone) and report.error):
        # The store must reschedule the actor's next timer, or record the error.
        work += 2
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
