"""Writes the files of one run: state changes as JSON lines, and a timeline as an HTML page."""

from pathlib import Path
from typing import Final

import msgspec

from liferaft.testing.sim.environment.fault_log import FaultLog
from liferaft.testing.sim.report.events import CycleObserver, Transition, TransitionRecorder
from liferaft.testing.sim.report.timeline import RunSummary, render_page


class Recording:
    """Collects the data for the requested files, and writes them at the end of the run.

    Raises `OSError` immediately if a file cannot be written, instead of after the run.
    """

    def __init__(self, events: Path | None = None, page: Path | None = None) -> None:
        self.fault_log: Final = FaultLog()
        self._events = events
        self._page = page
        self._transitions: list[Transition] = []
        for path in (events, page):
            if path is not None:
                path.open("ab").close()

    @property
    def observers(self) -> tuple[CycleObserver, ...]:
        """The observers to pass to the run. The tuple is empty if no file was requested."""
        if self._events is None and self._page is None:
            return ()
        return (TransitionRecorder(self._transitions.append),)

    def finish(self, summary: RunSummary) -> None:
        """Write the event file and the HTML page, each only if it was requested."""
        if self._events is not None:
            encode = msgspec.json.Encoder().encode
            with self._events.open("wb") as file:
                file.writelines(encode(transition) + b"\n" for transition in self._transitions)
        if self._page is not None:
            page = render_page(summary, self._transitions, self.fault_log)
            self._page.write_text(page, encoding="utf-8")
