"""The command `python -m tools.core_sim`."""

import sys
from typing import Final

from cyclopts import App, Parameter

from liferaft.cli.sim import RunOptions, run_simulations
from liferaft.sim.run import Simulator
from tools.command_line import run_app
from tools.core_sim.coverage import known_marks
from tools.core_sim.options import CoreOptions
from tools.core_sim.world import simulate_core


def core_sim(*, runs: RunOptions | None = None) -> int:
    """Simulate clusters of Raft cores, without the rest of the node, and check their guarantees.

    This runs many more seeds per second than liferaft sim. Nodes take snapshots in the runs that
    --changes selects.
    """
    simulator = Simulator(simulate_core, known_marks)
    return run_simulations(runs or RunOptions(), CoreOptions(), simulator)


APP: Final = App(
    name="python -m tools.core_sim",
    default_command=core_sim,
    default_parameter=Parameter(negative=()),
    version_flags=(),
)

if __name__ == "__main__":
    sys.exit(run_app(APP, sys.argv[1:]))
