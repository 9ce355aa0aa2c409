"""Progress output of a run: live on a terminal, as plain lines, or none."""

from collections.abc import Mapping
from typing import Protocol, TextIO

import msgspec
from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from liferaft.cluster.status.report import NodeStatus
from liferaft.raft.types import NodeId


class RunState(msgspec.Struct, frozen=True):
    """The current state of a run; times in seconds.

    Nodes that do not answer have the status None.
    """

    elapsed: float
    seconds: float
    nodes: Mapping[NodeId, NodeStatus | None]
    marks: Mapping[NodeId, str]
    """The active fault of each affected node."""
    faults: Mapping[str, int]
    problems: int


class Progress(Protocol):
    """Receives the progress of a run."""

    def log(self, elapsed: float, sentence: str) -> None:
        """Report an event, `elapsed` seconds after the start."""

    def show(self, state: RunState) -> None:
        """Show the current state; called several times per second."""

    def close(self) -> None:
        """Release all resources; also called after an error."""


class SilentProgress:
    """Prints nothing."""

    def log(self, elapsed: float, sentence: str) -> None:
        """Ignore the event."""

    def show(self, state: RunState) -> None:
        """Ignore the state."""

    def close(self) -> None:
        """Do nothing."""


class PlainProgress:
    """Prints a line for each event, for logs and pipes."""

    def __init__(self, output: TextIO) -> None:
        self._output = output

    def log(self, elapsed: float, sentence: str) -> None:
        """Print the event."""
        print(f"{elapsed:6.1f} s  {sentence}", file=self._output, flush=True)

    def show(self, state: RunState) -> None:
        """Ignore the state; events are printed by `log`."""

    def close(self) -> None:
        """Do nothing."""


class LiveProgress:
    """Prints events on a terminal, and below them a live table of the nodes and their faults."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._live = Live(console=console, auto_refresh=False, transient=True)

    def log(self, elapsed: float, sentence: str) -> None:
        """Print the event above the live table."""
        line = Text(f"{elapsed:6.1f} s  ", style="dim")
        line.append(sentence, style="bold red" if "VIOLATION" in sentence else "not dim")
        self._console.print(line)

    def show(self, state: RunState) -> None:
        """Update the live table."""
        self._live.start()
        self._live.update(Group(_nodes(state), _stats(state)), refresh=True)

    def close(self) -> None:
        """Remove the live table and restore the terminal."""
        self._live.stop()


def _nodes(state: RunState) -> Table:
    table = Table("node", "role", "term", "commit index", "under", expand=True)
    for node, status in state.nodes.items():
        mark = Text(state.marks.get(node, ""), style="yellow")
        table.add_row(node, *_cells(status), mark)
    return table


def _cells(status: NodeStatus | None) -> tuple[Text | str, ...]:
    if status is None:
        return (Text("does not answer", style="red"), "", "")
    style = "bold green" if status.role == "leader" else ""
    return (Text(status.role, style=style), str(status.current_term), str(status.commit_index))


def _stats(state: RunState) -> Text:
    made = ", ".join(f"{count} {name}" for name, count in state.faults.items() if count)
    text = Text(f"{state.elapsed:.0f} of {state.seconds:.0f} s; faults: {made or 'none yet'}; ")
    style = "bold red" if state.problems else "green"
    return text.append(f"{state.problems} violations", style=style)
