"""Forge values and exceptions, and check that each accepted one is safe to keep.

A fuzzer that changes single bytes never reaches most of these inputs, because each needs several
names, lengths and numbers to fit at once. So this test parses valid encodings into trees, and
changes their structure. The receiver must refuse the result, or else:

- A value prints, compares, and comes back equal as a result and from a state, also as a key.
  `limits.py` lists the exceptions that we accept, with their reasons.
- An exception can be printed, logged and sent on. That imports nothing, opens no file, and writes
  no control character.

No input may crash the process, or need memory or output out of proportion to its size. Exit status
1 means that there is a finding. The test needs Linux.
"""

import argparse
import contextlib
import itertools
import logging
import os
import re
import shlex
import sys
import time
import warnings
from collections import Counter
from collections.abc import Sequence
from random import Random

# The threads of NumPy's linear algebra must not exist when the process forks.
os.environ["OPENBLAS_NUM_THREADS"] = "1"

from tests.fuzz.forged import batch, exceptions, values
from tests.fuzz.forged.planted import PLANTED
from tests.mutation.mutant import applied

COMMAND = "python -m tests.fuzz.forged"


def main(arguments: Sequence[str]) -> int:
    """Return 1 if there is a finding, and otherwise 0."""
    parser = argparse.ArgumentParser(
        prog=COMMAND, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seed", type=int, default=0, help="the same seed gives the same inputs")
    parser.add_argument("--seconds", type=float, default=0, help="try further seeds for this long")
    parser.add_argument("--only", default="", help="a pattern for the names of the batches")
    parser.add_argument("--plant", choices=PLANTED, help="run with this deliberate fault")
    options = parser.parse_args(arguments)
    logging.disable(logging.CRITICAL)  # A node logs each invalid state.
    warnings.simplefilter("ignore")  # NumPy warns when it converts extreme numbers.
    sys.setrecursionlimit(5000)
    with applied(PLANTED[options.plant].mutant) if options.plant else contextlib.nullcontext():
        return _search(options.only, options.seed, time.monotonic() + options.seconds)


def _search(pattern: str, first_seed: int, end: float) -> int:
    batches: list[batch.Batch] = [*values.batches(), *exceptions.batches()]
    batches = [each for each in batches if re.search(pattern, each.name)]
    if not batches:
        raise SystemExit(f"no batch has a name that matches {pattern!r}")
    totals = Counter[str]()
    limits = Counter[str]()
    for seed in itertools.count(first_seed):
        for each in batches:
            inputs = list(dict.fromkeys(each.inputs(Random(f"{seed} {each.name}"))))
            report = batch.run(each, inputs)
            totals.update(inputs=len(inputs), accepted=report.accepted)
            totals.update(findings=len(report.findings))
            limits += report.limits
            if report.findings:
                _show(each.name, seed, report.findings)
        if totals["findings"] or time.monotonic() >= end:
            break
    for reason, count in limits.most_common():
        print(f"{count:>7,} times the limit: {reason}")
    counts = ", ".join(f"{count:,} {name}" for name, count in totals.items())
    print(f"Python {sys.version.split()[0]}, seeds {first_seed} to {seed}: {counts}")
    return int(totals["findings"] > 0)


def _show(name: str, seed: int, findings: list[batch.Finding]) -> None:
    for step, problem, data in findings:
        print(f"{name}, at the step {step!r}: {ascii(problem)[1:-1]}\n    input: {data!r:.400}")
    pattern = shlex.quote(f"^{re.escape(name)}$")
    print(f"    repeat it: {COMMAND} --seed {seed} --only {pattern}", flush=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
