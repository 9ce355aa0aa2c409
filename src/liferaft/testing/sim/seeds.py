"""Runs many seeds, summarizes their results, and shrinks a failing run.

The combined digest is computed from the digests of the runs in the order of their seeds, so it does
not depend on the number of processes.

`shrink` searches for a run with the same failure but fewer faults, fewer clients and less time.
The steps of a schedule are independent of each other, so the remaining steps behave as before. The
method is delta debugging: Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing
Input", IEEE TSE 2002 (ddmin).
"""

import hashlib
import multiprocessing
import signal
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from itertools import islice

import msgspec

from liferaft.testing.sim.checks.coverage import MARKS
from liferaft.testing.sim.options import SimulationOptions
from liferaft.testing.sim.run import SimulationFailed, SimulationResult


class SeedFailure(msgspec.Struct, frozen=True):
    """A seed that violated a property, and the command that repeats its run."""

    seed: int
    violated: str
    violation: str
    command: str


class Summary(msgspec.Struct, frozen=True):
    """The combined results of several seeds. `never` lists the coverage marks that no run hit."""

    seeds: int
    first_seed: int
    digest: str
    virtual_hours: float
    events: int
    elections: int
    applied: int
    outcomes: dict[str, int]
    faults: dict[str, int]
    marks: dict[str, int]
    never: tuple[str, ...]
    failures: tuple[SeedFailure, ...]

    @property
    def is_ok(self) -> bool:
        """Whether no property was violated."""
        return not self.failures


Outcome = SimulationResult | SeedFailure
OnSeed = Callable[[Outcome], None]

RunSeed = Callable[..., SimulationResult]
"""A function with the parameters of `isolation.run_isolated`, for one class of options. Other
processes must be able to import it."""


def run_seeds(
    run: RunSeed,
    first_seed: int,
    seeds: int,
    options: SimulationOptions,
    *,
    jobs: int = 1,
    on_seed: OnSeed = lambda _: None,
) -> Summary:
    """Run `seeds` consecutive seeds and return a summary; call `on_seed` after each of them."""
    numbers = range(first_seed, first_seed + seeds)
    outcomes: dict[int, Outcome] = {}
    for outcome in _run_all(run, numbers, options, jobs):
        outcomes[outcome.seed] = outcome
        on_seed(outcome)
    return summarize(first_seed, [outcomes[seed] for seed in numbers], options.known_marks)


def _run_all(
    run: RunSeed, numbers: range, options: SimulationOptions, jobs: int
) -> Iterator[Outcome]:
    if jobs == 1:
        for seed in numbers:
            yield _try_seed(run, seed, options)
        return
    # Start new interpreters, because forked ones would share the open files of the parent.
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(jobs, mp_context=context, initializer=_prepare_job) as pool:
        remaining = iter(numbers)
        running: set[Future[Outcome]] = set()
        while True:
            running |= {
                pool.submit(_try_seed, run, seed, options)
                for seed in islice(remaining, 2 * jobs - len(running))
            }
            if not running:
                return
            done, running = wait(running, return_when=FIRST_COMPLETED)
            for future in done:
                yield future.result()


def _prepare_job() -> None:
    """Let Ctrl-C end this process."""
    # The pool would take `KeyboardInterrupt` for the result of one seed, and begin the next.
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)


def _try_seed(run: RunSeed, seed: int, options: SimulationOptions) -> Outcome:
    try:
        return run(seed, options)
    except SimulationFailed as failure:
        return SeedFailure(seed, failure.violated_property, failure.violation, failure.command)


def summarize(
    first_seed: int, outcomes: Sequence[Outcome], known: Sequence[str] = MARKS
) -> Summary:
    """Return a summary of runs, which are in the order of their seeds.

    `known` lists the coverage marks that these runs could hit.
    """
    results = [outcome for outcome in outcomes if isinstance(outcome, SimulationResult)]
    digest = hashlib.blake2b(digest_size=16)
    for outcome in outcomes:
        digest.update(repr((outcome.seed, getattr(outcome, "digest", "failed"))).encode())
    marks = _added(results, "marks")
    return Summary(
        seeds=len(outcomes),
        first_seed=first_seed,
        digest=digest.hexdigest(),
        virtual_hours=sum(result.virtual_seconds for result in results) / 3600,
        events=sum(result.events for result in results),
        elections=sum(result.elections for result in results),
        applied=sum(result.applied for result in results),
        outcomes=_added(results, "outcomes"),
        faults=_added(results, "faults"),
        marks={mark: marks[mark] for mark in known if mark in marks},
        never=tuple(mark for mark in known if mark not in marks),
        failures=tuple(outcome for outcome in outcomes if isinstance(outcome, SeedFailure)),
    )


def _added(results: Sequence[SimulationResult], field: str) -> dict[str, int]:
    total: Counter[str] = Counter()
    for result in results:
        total.update(getattr(result, field))
    return dict(sorted(total.items()))


SECONDS_AFTER = 1.0
"""When `shrink` shortens a run, it first tries to end it this many seconds after the last fault
starts."""

OnTry = Callable[[int, SimulationFailed], None]
"""A callback that `shrink` calls after each attempt. It receives the number of attempts and the
failure of the shortest failing run so far."""


def shrink(
    run: RunSeed,
    seed: int,
    options: SimulationOptions,
    failure: SimulationFailed,
    *,
    tries_max: int = 200,
    on_try: OnTry = lambda _tries, _failure: None,
) -> tuple[SimulationOptions, SimulationFailed]:
    """Return the options and the failure of the shortest run found that violates the same property.

    At most `tries_max` runs are made.
    """
    shrinker = _Shrinker(run, seed, options, failure, tries_max=tries_max, on_try=on_try)
    shrinker.drop_steps([number for number, _ in failure.steps])
    shrinker.drop_clients()
    shrinker.cut_time(dict(failure.steps))
    return shrinker.options, shrinker.failure


class _Shrinker:
    """Tries smaller variants of a failing run, and keeps the smallest one that still fails."""

    def __init__(
        self,
        run: RunSeed,
        seed: int,
        options: SimulationOptions,
        failure: SimulationFailed,
        *,
        tries_max: int,
        on_try: OnTry,
    ) -> None:
        self.options = options
        self.failure = failure
        self._run = run
        self._seed = seed
        self._tries = 0
        self._tries_max = tries_max
        self._on_try = on_try

    def drop_steps(self, numbers: list[int]) -> None:
        """Remove as many faults as possible, first in large groups and then in smaller ones."""
        kept = numbers
        pieces = 1
        while kept:
            size = max(1, -(-len(kept) // pieces))
            chunks = [kept[start : start + size] for start in range(0, len(kept), size)]
            fewer = next((rest for rest in self._without_each(kept, chunks)), None)
            if fewer is not None:
                kept = fewer
                pieces = max(1, pieces - 1)
            elif size == 1:
                return
            else:
                pieces = min(2 * pieces, len(kept))

    def _without_each(self, kept: list[int], chunks: list[list[int]]) -> "list[list[int]]":
        for chunk in chunks:
            rest = [number for number in kept if number not in chunk]
            if self._fails(msgspec.structs.replace(self.options, keep=tuple(rest))):
                return [rest]
        return []

    def drop_clients(self) -> None:
        """Reduce the number of clients; the number of commands per second stays the same."""
        for clients in range(1, self.options.clients):
            if self._fails(msgspec.structs.replace(self.options, clients=clients)):
                return

    def cut_time(self, times: dict[int, float]) -> None:
        """End the run soon after its last fault."""
        kept = self.options.keep
        last = max(
            (at for number, at in times.items() if kept is None or number in kept), default=0
        )
        for seconds in (last + SECONDS_AFTER, last + 2 * SECONDS_AFTER, self.options.seconds / 2):
            shorter = round(seconds, 1)
            if shorter < self.options.seconds and self._fails(
                msgspec.structs.replace(self.options, seconds=shorter)
            ):
                return

    def _fails(self, options: SimulationOptions) -> bool:
        """Try these options; keep them if the run violates the same property."""
        if self._tries >= self._tries_max:
            return False
        self._tries += 1
        try:
            self._run(self._seed, options)
        except SimulationFailed as failure:
            if failure.command and failure.violated_property == self.failure.violated_property:
                self.options, self.failure = options, failure
        self._on_try(self._tries, self.failure)
        return self.options is options
