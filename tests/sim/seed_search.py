"""The search for a seed with which a simulation detects a removed guard.

Some guards need a hundred seeds. So `known_seeds.json` has the seed that succeeded last time, and
it is tried first. A change of the simulated code can invalidate these seeds. The tests then only
take longer, until `make seeds` has written the file again.
"""

import fcntl
import json
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from liferaft.sim.run import SimulationFailed

FILE = Path(__file__).with_name("known_seeds.json")
KNOWN: dict[str, int] = json.loads(FILE.read_text())


def find_failing_seed(name: str, simulate: Callable[[int], object], seeds_max: int) -> None:
    """Run seeds until one raises `SimulationFailed`; fail the test if none does."""
    for seed in dict.fromkeys([KNOWN.get(name, 0), *range(seeds_max)]):
        try:
            simulate(seed)
        except SimulationFailed as failure:
            print(f"{name}: seed {seed}: {failure.violation}"[:200])  # noqa: T201
            if os.environ.get("LIFERAFT_WRITE_SEEDS"):
                _write(name, seed)
            return
    pytest.fail(f"none of {seeds_max} seeds detected {name}")


def _write(name: str, seed: int) -> None:
    with FILE.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # the tests run in several processes
        seeds = {**json.load(file), name: seed}
        FILE.write_text(json.dumps(seeds, indent=2, sort_keys=True) + "\n")
