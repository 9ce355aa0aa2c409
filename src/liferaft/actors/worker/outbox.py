"""`Outbox`: the reports of a worker that wait for a commit."""

import asyncio
from collections import deque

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


class Outbox:
    """Keeps reports in their order, and cuts them into batches.

    Invariant: `is_committed` is set only while no report is here or in an unanswered commit.
    """

    def __init__(self) -> None:
        self._reports: deque[tuple[RunningTurn, Report]] = deque()
        self.needs_commit = asyncio.Event()
        self.is_committed = asyncio.Event()
        self.is_committed.set()

    def __len__(self) -> int:
        return len(self._reports)

    def add(self, turn: RunningTurn, report: Report) -> None:
        """Add a report, and ask for a commit."""
        self._reports.append((turn, report))
        self.is_committed.clear()
        self.needs_commit.set()

    def clear(self) -> None:
        """Drop all reports, because the store would refuse them."""
        self._reports.clear()
        self.is_committed.set()

    def take_batch(self) -> list[Report]:
        """Remove the reports for the next commit, and return them."""
        reports: list[Report] = []
        # The last report with a state of each turn, and its place in `reports`.
        last_states: dict[int, tuple[int, Done]] = {}
        work = 0
        size_bytes = 0
        while self._reports and size_bytes < BATCH_BYTES_MAX:
            turn, report = self._reports[0]
            work += _work_of(turn, report)
            if reports and work > BATCH_ITEMS_MAX:
                break
            self._reports.popleft()
            size_bytes += _report_bytes(report)
            if isinstance(report, Done) and report.state is not None:
                # A commit is atomic, so it needs only the last state of each actor.
                if report.turn in last_states:
                    place, earlier = last_states.pop(report.turn)
                    size_bytes -= len(earlier.state or b"")
                    reports[place] = replace(earlier, state=None)
                # The store accepts pages only together with a state.
                if report.effects is None or not report.effects.pages:
                    last_states[report.turn] = len(reports), report
            reports.append(report)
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
