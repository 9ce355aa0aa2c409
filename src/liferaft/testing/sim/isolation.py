"""Makes the runs of a user's class repeatable, by giving each run its own process.

A user's code may keep state in its modules. If all runs shared one process, a run would depend on
the runs before it, and rerunning a single seed might not reproduce its failure. The code may also
read the real clock or real randomness, so a failure is reported with a command to repeat it only if
it occurs again with the same seed.
"""

import multiprocessing
import signal
from collections.abc import Sequence
from multiprocessing.connection import Connection
from typing import Final

from liferaft.errors import LiferaftError
from liferaft.system.operating_system import CAN_FORK
from liferaft.system.processes import without_fork_warning
from liferaft.testing.sim.environment.fault_log import FaultLog
from liferaft.testing.sim.options import UserOptions
from liferaft.testing.sim.report.events import CycleObserver
from liferaft.testing.sim.run import SimulationFailed, SimulationResult, run_seed
from liferaft.testing.sim.workloads import user_workload

REPETITIONS: Final = 5
"""How many reruns must reproduce a failure whose message varies, for example because it contains
the real time. If the message is the same, two reruns are enough."""


def run_isolated(
    seed: int,
    options: UserOptions,
    *,
    observers: Sequence[CycleObserver] = (),
    fault_log: FaultLog | None = None,
) -> SimulationResult:
    """Like `run_seed`, but in a new process; a failure that does not repeat has no `command`.

    Observers collect their data in this process, so a run with observers is not isolated. Such a
    run must be the last in this process, because it can leave state in the user's modules.
    """
    if observers:
        return run_seed(seed, options, observers=observers, fault_log=fault_log)
    # Import the user's modules once, instead of in each forked process.
    user_workload(options.target, options.workload, options.invariants)
    outcome = _run_in_process(seed, options)
    if isinstance(outcome, SimulationResult):
        return outcome
    for count in range(1, REPETITIONS + 1):
        again = _run_in_process(seed, options)
        if (
            isinstance(again, SimulationResult)
            or again.violated_property != outcome.violated_property
        ):
            raise SimulationFailed(
                seed, outcome.violated_property, outcome.violation, "", outcome.steps
            )
        if count >= 2 and again.violation == outcome.violation:
            break
    raise outcome


def _run_in_process(seed: int, options: UserOptions) -> SimulationResult | SimulationFailed:
    context = (
        multiprocessing.get_context("fork") if CAN_FORK else multiprocessing.get_context("spawn")
    )
    receiver, sender = context.Pipe(duplex=False)
    process = context.Process(target=_run_and_report, args=(seed, options, sender))
    with receiver:
        with sender, without_fork_warning():
            process.start()
        try:
            outcome = receiver.recv()
        except EOFError:
            raise LiferaftError(
                f"the process of seed {seed} ended without a result: {options.command(seed)}"
            ) from None
        except BaseException:
            process.kill()  # An interrupt must not wait for a run that may never end.
            raise
        finally:
            process.join()
    return outcome if isinstance(outcome, SimulationResult) else SimulationFailed(seed, *outcome)


def _run_and_report(seed: int, options: UserOptions, sender: Connection) -> None:
    # Let Ctrl-C end the child process without a traceback.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        sender.send(run_seed(seed, options))
    except SimulationFailed as failure:
        sender.send((failure.violated_property, failure.violation, failure.command, failure.steps))
