"""The search for a seed with which the simulator detects a mutant.

Some mutants need a hundred seeds. So `seeds.json` has the seed that succeeded last time, and it is
tried first. A change of the simulated code can invalidate these seeds. The tests then only take
longer, until `python -m tests.mutation.seeds` has recorded them again.
"""

import json
from pathlib import Path

from liferaft.testing.sim.run import SimulationFailed
from tests.mutation.catalog import ALL
from tests.mutation.mutant import Mutant, applied
from tools.sim.options import OwnOptions
from tools.sim.run import simulate

SEEDS_MAX = 400
SIMULATED = [mutant for mutant in ALL if mutant.simulation is not None]
FILE = Path(__file__).with_name("seeds.json")
KNOWN: dict[str, int] = json.loads(FILE.read_text(encoding="utf-8"))


def options_of(mutant: Mutant) -> OwnOptions:
    return OwnOptions(**mutant.simulation or {})


def first_failure(mutant: Mutant) -> SimulationFailed:
    """Simulate seeds with the mutant until one fails."""
    with applied(mutant):
        for seed in dict.fromkeys([KNOWN.get(mutant.name, 0), *range(SEEDS_MAX)]):
            try:
                simulate(seed, options_of(mutant))
            except SimulationFailed as failure:
                return failure
    raise AssertionError(f"none of {SEEDS_MAX} seeds detects {mutant.name}")


def record() -> None:
    seeds = {}
    for mutant in SIMULATED:
        failure = first_failure(mutant)
        seeds[mutant.name] = failure.seed
        print(f"{mutant.name}: seed {failure.seed}: {failure.violation}"[:160], flush=True)  # noqa: T201
    FILE.write_text(json.dumps(seeds, indent=2, sort_keys=True) + "\n", encoding="utf-8")


if __name__ == "__main__":
    record()
