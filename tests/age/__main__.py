"""Checks that no process grows while the live state is constant: `make soak PART=age`.

The exit status is 1 if a process ends, a call fails for another reason than a busy machine, or a
quantity grows too much.
docs/development/chaos.md describes the run.
"""

import argparse
import signal
import sys
import tempfile
import threading
import time
import traceback
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from pathlib import Path

import msgspec

import liferaft
from tests.age import growth
from tests.age.deployment import Deployment
from tests.age.load import BUSY, Load

SAMPLE_INTERVAL = 12.7
"""Not a multiple of an interval of the load, so that samples also fall between its rounds."""
FAULT_INTERVAL = 60.0


class Pacer:
    """Repeats functions at fixed rates, so that the load does not depend on the machine's speed."""

    def __init__(self) -> None:
        self.failures: list[str] = []
        self.stopped = threading.Event()
        self._start = time.monotonic()

    def elapsed(self) -> float:
        return time.monotonic() - self._start

    def repeat(self, action: Callable[[str], None], interval: float, seconds: float) -> None:
        """Call `action` once in each interval, and make up for late rounds until the time is up."""
        rounds = max(1, round(seconds / interval))
        for number in range(rounds):
            if number > 0 and self.elapsed() > seconds:
                print(f"{action.__name__} had time for {number} of {rounds} rounds")  # noqa: T201
                return
            if self.stopped.wait((number + 0.5) * interval - self.elapsed()):
                return
            try:
                action(uuid.uuid4().hex)
            except BUSY as error:
                print(f"{action.__name__} gave up a round: {error!r}", flush=True)  # noqa: T201
            except Exception as error:  # noqa: BLE001  # The samples are still of use.
                traceback.print_exc()
                self.failures.append(f"{action.__name__} at {self.elapsed():.0f} s: {error!r}")


def run(directory: Path, seconds: float) -> list[str]:
    """Run the load, write `samples.jsonl`, and return the ended processes and the failed rounds."""
    with ExitStack() as stack:
        deployment = Deployment(directory, stack)
        config = deployment.cluster.config("client")
        load = Load(config, deployment.host, deployment.dashboard_token)
        stack.callback(load.close)
        plan = [(action, interval, seconds) for action, interval in load.rounds().items()]
        plan.append((deployment.restart_worker, min(FAULT_INTERVAL, seconds), seconds))
        # A later change would spread a leak of the leader over three nodes, or free the memory.
        plan.append((deployment.change_leader, seconds / 9, seconds / 3))
        file = stack.enter_context((directory / "samples.jsonl").open("wb", buffering=0))
        pacer = Pacer()
        with ThreadPoolExecutor(len(plan)) as threads:
            repeats = [threads.submit(pacer.repeat, *each) for each in plan]
            try:
                while not all(each.done() for each in repeats) and not deployment.ended():
                    for sample in deployment.samples(round(pacer.elapsed(), 1)):
                        file.write(msgspec.json.encode(sample) + b"\n")
                    wait(repeats, timeout=SAMPLE_INTERVAL)
            finally:
                pacer.stopped.set()
        return deployment.ended(with_restarted=True) + pacer.failures


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.age", description=__doc__)
    parser.add_argument("--seconds", type=int, default=3600)
    parser.add_argument("--directory", help="for samples and logs; by default a new one")
    options = parser.parse_args(arguments)
    seconds = options.seconds
    directory = Path(options.directory or tempfile.mkdtemp(prefix="liferaft-age-")).resolve()
    directory.mkdir(parents=True, exist_ok=True)
    if any(directory.iterdir()):
        parser.error(f"{directory} is not empty; choose another --directory")
    print(f"source: {Path(liferaft.__file__).parent}\noutput: {directory}", flush=True)  # noqa: T201

    failures = run(directory, seconds)
    return growth.judge(growth.read_samples(directory / "samples.jsonl"), seconds, failures)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Also then, kill the processes.
    sys.exit(main(sys.argv[1:]))
