"""The plots of the benchmark page."""

from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from tools.bench.samples import Results

if TYPE_CHECKING:
    from matplotlib.axes import Axes

Plot = Callable[["Axes", Results], None]


def failover_gaps(axes: "Axes", results: Results) -> None:
    """Draw a bar for the median of each system and case, and a point for each round."""
    systems = results.rounds("gap")
    for case, system in dict.fromkeys((each.case, each.system) for each in results.samples):
        gaps = systems[system][case]
        label = f"{system}\n{case}"
        axes.barh(label, median(gaps), height=0.5, color="lightsteelblue")
        axes.plot(gaps, [label] * len(gaps), "o", color="black")
    axes.invert_yaxis()
    axes.set(xlabel="ms (bar: median, points: rounds)")
    axes.set_title("Time without writes after the leader fails")


def write_plot(path: Path, plot: Plot, results: Results) -> None:
    """Write a plot as an SVG file."""
    # matplotlib takes a second to import, and only the page needs it.
    from matplotlib import rc_context  # noqa: PLC0415
    from matplotlib.figure import Figure  # noqa: PLC0415

    figure = Figure(figsize=(8, 4.5), layout="tight")
    axes = figure.subplots()
    plot(axes, results)
    axes.set_xlim(left=0)
    # A constant salt gives stable ids, so that equal results produce the same file.
    with rc_context({"svg.hashsalt": "liferaft", "svg.fonttype": "none"}):
        figure.savefig(path, metadata={"Date": None})
