"""Compare random and ranked election timeouts in the simulator, after a leader falls silent.

Prints the median, the 90th percentile and the maximum of the time without a leader, in virtual
seconds. The plot corresponds to Figure 16 of the Raft paper.
"""

import argparse
import asyncio
import logging
from pathlib import Path
from statistics import median, quantiles
from typing import Final

import msgspec

from liferaft.raft.config import RaftConfig
from liferaft.raft.state import Follower
from liferaft.recipes.todo import TodoList
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.testing.sim.environment.network import FAIR, Conditions
from liferaft.testing.sim.settings import Settings
from liferaft.testing.sim.world import DISK_LATENCY_MAX
from liferaft.testing.simulated import SimulatedCluster


class Case(msgspec.Struct, frozen=True):
    """The conditions of an election. The successor is the follower that is ranked first."""

    size: int = 3
    network: Conditions = FAIR
    sync_max: float = DISK_LATENCY_MAX
    is_successor_dead: bool = False
    is_successor_behind: bool = False


CASES: Final = {
    "Five nodes": Case(size=5),
    "Five nodes, first successor dead": Case(size=5, is_successor_dead=True),
    "First successor's log behind": Case(is_successor_behind=True),
    "10 % loss": Case(network=Conditions(loss=0.1)),
    "Round trips of 300 ms": Case(network=Conditions(delay_min=0.135, delay_max=0.165)),
    "Syncs of up to 0.4 s": Case(sync_max=0.4),
}
TIMEOUTS: Final = {"random": RaftConfig(has_early_elections=False), "ranked": RaftConfig()}


def time_without_leader(case: Case, config: RaftConfig, seed: int) -> float:
    """Return the seconds from the leader's power cut until another node has won an election."""
    settings = Settings(raft=config)
    with SimulatedCluster(
        TodoList, size=case.size, seed=seed, settings=settings, checks_class=False
    ) as cluster:
        cluster.run(_crash_leader(cluster, case))
        crashed_at = cluster.now
        cluster.sleep(60, until=lambda: cluster.leader is not None)
        return cluster.now - crashed_at


async def _crash_leader(cluster: SimulatedCluster, case: Case) -> None:
    world = cluster.world
    leader = await cluster.wait_leader()
    todo = cluster.stub(TodoList)
    await acall(todo.add, "on all nodes")
    world.network.set_conditions(case.network)
    world.disk_latency_max.update(dict.fromkeys(cluster.nodes, case.sync_max))
    # The crash comes at any time between two heartbeats.
    await asyncio.sleep(world.random("crash").uniform(0.3, 0.4))
    roles = {name: node.driver.core.state.role for name, node in world.nodes.items()}
    ranks = {name: role.rank for name, role in roles.items() if isinstance(role, Follower)}
    successor = min(ranks, key=lambda name: ranks[name])
    if case.is_successor_dead:
        cluster.crash(successor)
    if case.is_successor_behind:
        world.network.cut((leader, successor))
        await acall(todo.add, "not on the successor")
    cluster.crash(leader)


def write_plot(path: Path, results: dict[str, dict[str, list[float]]]) -> None:
    """Draw the cumulative distributions of each case."""
    # matplotlib takes a second to import, and only the plot needs it.
    from matplotlib import rc_context  # noqa: PLC0415
    from matplotlib.figure import Figure  # noqa: PLC0415

    figure = Figure(figsize=(8, 4.8), layout="constrained")
    grid = figure.subplots(2, 3, sharex="row", sharey=True)
    for axes, (name, times) in zip(grid.flat, results.items(), strict=True):
        axes.ecdf(times["random"], label="random", color="dimgray", linestyle="--")
        axes.ecdf(times["ranked"], label="ranked", linewidth=2)
        axes.set_title(name, size=10)
        axes.yaxis.set_major_formatter("{x:.0%}")
        axes.grid(alpha=0.3)
    for axes in figure.axes:
        axes.set(xlim=(0, None), ylim=(0, 1.03))
    figure.axes[-1].legend(loc="lower right", title="timeouts")
    figure.supxlabel("time without a leader, s (election timeout: 1 s)", size=10)
    figure.supylabel("cumulative share of the runs", size=10)
    # A constant salt gives stable ids, so that equal results produce the same file.
    with rc_context({"svg.hashsalt": "liferaft", "svg.fonttype": "none"}):
        figure.savefig(path, metadata={"Date": None})


def main() -> None:
    """Run each case with both kinds of timeouts."""
    parser = argparse.ArgumentParser(prog="python -m tools.bench.elections", description=__doc__)
    parser.add_argument("--seeds", type=int, default=50, help="runs for each line (default: 50)")
    parser.add_argument("--plot", type=Path, help="the SVG file to write")
    options = parser.parse_args()
    logging.disable(logging.WARNING)  # The nodes report the faults that the cases inject.
    results: dict[str, dict[str, list[float]]] = {name: {} for name in CASES}
    print(f"{'':42}median  90 %   max")
    for name, case in CASES.items():
        for kind, config in TIMEOUTS.items():
            times = [time_without_leader(case, config, seed) for seed in range(options.seeds)]
            results[name][kind] = times
            high = quantiles(times, n=10, method="inclusive")[-1]
            print(f"{name:34}{kind:8}{median(times):6.2f}{high:6.2f}{max(times):6.2f}", flush=True)
    if options.plot:
        write_plot(options.plot, results)


if __name__ == "__main__":
    main()
