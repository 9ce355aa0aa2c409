"""Runs the demonstration on real processes, and draws the picture of the README from it.

python -m tools.docs.picture docs/demo.svg
"""

import argparse
import asyncio
import itertools
from pathlib import Path
from typing import Final

from matplotlib import rc_context
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from msgspec.structs import replace
from typing_extensions import override

from liferaft.cli.commands.demo.display import SilentDisplay, State
from liferaft.cli.commands.demo.scenario import OBJECT, Demo, DemoOptions, Summary
from liferaft.node.local_cluster import LocalCluster

COLORS: Final = {
    "leader": "#2e8b57",
    "follower": "#8aa4bf",
    "pre-candidate": "#e0c040",
    "candidate": "#e0c040",
    "killed": "#c0392b",
    "disconnected": "#d9822b",
    "no answer": "#b0b0b0",
}
LABELED_SECONDS_MIN: Final = 1.0
"""A shorter bar has no room for its label."""


class Recording(SilentDisplay):
    """Keeps the states of the demonstration, and the number of acknowledged writes in each."""

    def __init__(self) -> None:
        self.states: list[State] = []
        self.writes: list[int] = []

    @override
    def update(self, state: State) -> None:
        self.states.append(replace(state, faults=dict(state.faults)))  # the demo changes `faults`
        self.writes.append(sum(each.added + each.completed for each in state.clients.values()))


async def record(options: DemoOptions) -> tuple[Recording, Summary]:
    """Run the demonstration."""
    recording = Recording()
    cluster = LocalCluster(options.nodes, objects=[OBJECT], leak=options.leak, seed=options.seed)
    async with cluster:
        return recording, await Demo(options, cluster, recording).run()


def draw(recording: Recording, summary: Summary, path: Path) -> None:
    """Draw the roles of the nodes above the acknowledged writes."""
    options, states = summary.options, recording.states
    figure = Figure(figsize=(9, 3.4), layout="constrained")
    nodes, writes = figure.subplots(2, sharex=True, height_ratios=(2, 3))
    nodes.set_title(
        f"{options.clients} clients share a to-do list on {options.nodes} nodes;"
        f" {options.loss:.0%} of all messages are lost",
        loc="left",
    )
    nodes.set_title(
        "gray: no answer; yellow: asks for votes", loc="right", fontsize="small", color="gray"
    )
    for row, node in enumerate(states[0].nodes):
        _draw_roles(nodes, row, node, states)
    nodes.set_yticks(range(options.nodes), list(states[0].nodes))
    nodes.invert_yaxis()
    nodes.spines[:].set_visible(False)
    nodes.tick_params(length=0)

    writes.plot([state.elapsed for state in states], recording.writes, color="black")
    killed_at = next(state.elapsed for state in states if "killed" in state.faults.values())
    writes.axvline(killed_at, color=COLORS["killed"], linestyle=":")
    kill = f"kill -9 of the leader:\nno write for {summary.gap_after_kill:.1f} s"
    writes.text(killed_at + 0.1, recording.writes[-1], kill, color=COLORS["killed"], va="top")
    result = "At the end, every node has every\nacknowledged write exactly once."
    writes.text(0.99, 0.06, result, transform=writes.transAxes, ha="right")
    writes.set(xlabel="seconds", ylabel="acknowledged writes", xlim=(0, options.seconds))
    writes.spines[["top", "right"]].set_visible(False)
    with rc_context({"svg.hashsalt": "liferaft", "svg.fonttype": "none"}):
        figure.savefig(path, metadata={"Date": None})


def _draw_roles(axes: Axes, row: int, node: str, states: list[State]) -> None:
    def role(period: tuple[State, State]) -> str:
        status = period[0].nodes[node]
        return period[0].faults.get(node) or ("no answer" if status is None else status.role)

    for name, group in itertools.groupby(itertools.pairwise(states), role):
        periods = list(group)
        begin, end = periods[0][0].elapsed, periods[-1][1].elapsed
        axes.barh(row, end - begin, left=begin, color=COLORS[name])
        if end - begin >= LABELED_SECONDS_MIN:
            axes.text((begin + end) / 2, row, name, color="white", ha="center", va="center")


def main() -> None:
    """Write the picture, unless the demonstration finds a problem."""
    parser = argparse.ArgumentParser(prog="python -m tools.docs.picture", description=__doc__)
    parser.add_argument("file", type=Path, help="the SVG file to write")
    path = parser.parse_args().file
    recording, summary = asyncio.run(record(DemoOptions()))
    if not summary.is_ok:
        raise SystemExit("\n".join(summary.lines()))
    draw(recording, summary, path)


if __name__ == "__main__":
    main()
