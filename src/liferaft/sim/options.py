"""The options of a run, the command line that repeats it, and the steps of its fault schedule."""

import shlex
from collections.abc import Sequence
from typing import Final, Literal

import msgspec

from liferaft.errors import ConfigurationError

PROFILES: Final = ("mixed", "network", "process", "disk", "clock", "calm")
"""The names of the fault profiles. Each selects the kinds of faults to inject; "calm" has none."""


class FaultStep(msgspec.Struct, frozen=True):
    """One fault of a schedule. `at` is its start, in virtual seconds."""

    number: int
    at: float
    kind: str


Recipe = Literal["all", "coordination", "kv", "queue", "schedule", "limiter", "counter", "actors"]

Changes = Literal["no", "some", "all"]


class SimulationOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of one run. Together with a seed they determine the run.

    Faults are injected for `seconds` of virtual time. Each client makes `burst` concurrent calls
    and waits for all of them. With `burst=0`, about half of the runs have bursts of up to 20 calls;
    calm runs and runs of a user's class have none.

    `keep` lists the steps of the fault schedule that are executed; None means all. `changes`
    selects the runs that include membership changes, leadership transfers, upgrades and changes of
    the hosted code: "no" (none), "some" (chosen by the seed) or "all". `target`, `workload` and
    `invariants` name a user's own class and functions as `module:name`; if empty, the built-in ones
    are used. `recipe` selects the workload of a recipe instead.
    """

    nodes: int = 3
    clients: int = 4
    commands_per_second: float = 60.0
    burst: int = 0
    seconds: float = 8.0
    profile: str = "mixed"
    changes: Changes = "some"
    keep: tuple[int, ...] | None = None
    recipe: Recipe | None = None
    target: str = ""
    workload: str = ""
    invariants: tuple[str, ...] = ()

    @property
    def has_blobs(self) -> bool:
        """Whether the nodes keep values on disk, as they do for actors."""
        return self.recipe in ("actors", "all")

    def kept(self, schedule: Sequence[FaultStep]) -> tuple[FaultStep, ...]:
        """Return the steps of the fault schedule that `keep` selects."""
        if self.keep is None:
            return tuple(schedule)
        return tuple(step for step in schedule if step.number in self.keep)

    def command(self, seed: int) -> str:
        """Return the command that repeats the run of a seed."""
        words = ["liferaft", "sim", *([self.target] if self.target else []), "--seed", str(seed)]
        for field in msgspec.structs.fields(self):
            value = getattr(self, field.name)
            if field.name != "target" and value != field.default:
                words += _option(field.name, value)
        return shlex.join(words)


def _option(name: str, value: object) -> list[str]:
    if name == "keep":
        assert isinstance(value, tuple)
        return ["--keep", ",".join(map(str, value)) or "none"]
    if name == "invariants":
        assert isinstance(value, tuple)
        return [word for each in value for word in ("--invariant", each)]
    shown = repr(value).removesuffix(".0") if isinstance(value, float) else str(value)
    return [f"--{name.replace('_', '-')}", shown]


def checked(options: SimulationOptions) -> SimulationOptions:
    """Return the options; raise `ConfigurationError` if a value is invalid."""
    if not 1 <= options.nodes <= 15:
        raise ConfigurationError(f"nodes is {options.nodes}: use 1 to 15")
    if options.clients < 1:
        raise ConfigurationError(f"clients is {options.clients}: use 1 or more")
    if options.burst < 0:
        raise ConfigurationError(f"burst is {options.burst}: use 0 or more")
    if not (options.seconds > 0 and options.commands_per_second > 0):
        raise ConfigurationError("seconds and commands_per_second must be greater than 0")
    if options.profile not in PROFILES:
        raise ConfigurationError(
            f"unknown profile {options.profile!r}: use one of {', '.join(PROFILES)}"
        )
    if (options.workload or options.invariants) and not options.target:
        raise ConfigurationError("a workload or an invariant also needs a class as the target")
    if options.recipe and options.target:
        raise ConfigurationError("a run tests a recipe or your class: leave out one of them")
    return options
