"""The random schedules of the Raft core with new seeds: `python -m tests.raft.soak --seeds 1000`.

Each seed is one run of test_random_changes.py, and also decides the initial number of voters. The
exit status is 1 if a seed has failed; the output has the command that repeats it.
"""

import argparse
import os
import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

from tests.raft.test_random_changes import SIZES, ChangingRun

COMMAND = "python -m tests.raft.soak"
BATCH = 100
"""Seeds between two progress lines, and between two checks of the time limit."""


class Result(NamedTuple):
    """The stats of one seed, and its traceback if it has failed."""

    stats: dict[str, int]
    failure: str | None


def main(arguments: Sequence[str]) -> int:
    """Run the seeds and return 1 if one of them has failed."""
    options = _parse(arguments)
    began_at = time.monotonic()
    first = options.first_seed
    totals = Counter({"seeds": 0, "failed": 0})
    with ExitStack() as stack:
        # One job runs in this process, so that a debugger can follow it.
        pool = stack.enter_context(ProcessPoolExecutor(options.jobs)) if options.jobs > 1 else None
        while True:
            count = BATCH if options.seeds is None else min(BATCH, options.seeds - totals["seeds"])
            seeds = range(first, first + count)
            for result in pool.map(_run, seeds) if pool else map(_run, seeds):
                totals.update(result.stats, seeds=1)
                if result.failure is not None:
                    totals["failed"] += 1
                    _print(result.failure)
            first += count
            elapsed = time.monotonic() - began_at
            _print(
                f"{elapsed:.0f} s: {totals['seeds']} seeds ({options.first_seed} to {first - 1}),"
                f" {totals['failed']} failed"
            )
            is_time_up = options.seeds is None and elapsed >= options.seconds
            if is_time_up or totals["seeds"] == options.seeds:
                break
    _print(", ".join(f"{name}: {total}" for name, total in totals.items()))
    return 1 if totals["failed"] else 0


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
    parser.add_argument("--seconds", type=float, default=600, help="time limit without --seeds")
    parser.add_argument("--seeds", type=int, help="number of seeds")
    parser.add_argument("--first-seed", type=int, default=time.time_ns() // 1_000_000 % 10**9)
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes")
    options = parser.parse_args(arguments)
    if options.seeds is not None and options.seeds < 1:
        parser.error("--seeds must be at least 1")
    return options


def _run(seed: int) -> Result:
    run = ChangingRun(SIZES[seed % len(SIZES)], seed)
    failure = None
    try:
        run.check()
    except Exception:  # noqa: BLE001 - any error is a finding, and is reported with its seed
        repeat = f"{COMMAND} --first-seed {seed} --seeds 1 --jobs 1"
        failure = f"{traceback.format_exc()}repeat it: {repeat}"
    stats = {
        "committed entries": len(run.cluster.committed),
        "accepted changes of members": run.seen["change accepted"],
        "installed snapshots": run.seen["snapshot installed"],
    }
    return Result(stats, failure)


def _print(text: str) -> None:
    print(text, flush=True)  # noqa: T201


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
