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


def latency_and_memory(axes: "Axes", results: Results) -> None:
    """Draw the latencies and the memory in each interval of a long run."""
    intervals = [each.figures for each in results.samples if "minute" in each.figures]
    minutes = [each["minute"] for each in intervals]
    for figure, label in (("longest now", "longest wait"), ("p999 now", "99.9th percentile")):
        axes.plot(minutes, [each[figure] for each in intervals], label=label)
    axes.set(xlabel="minutes", ylabel="latency, ms")
    axes.set_ylim(0, 1.3 * max(each["longest now"] for each in intervals))
    axes.set_title("Latency and memory at half of the highest rate")
    axes.legend(loc="upper left", ncols=2)
    right, memory = axes.twinx(), [each["memory now"] for each in intervals]
    right.plot(minutes, memory, "--", color="dimgray", label="memory")
    right.set(ylabel="memory of the three nodes, MiB", ylim=(0, 1.3 * max(memory)))
    right.legend(loc="upper right")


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
