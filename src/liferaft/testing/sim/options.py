"""The options of a run, the command line that repeats it, and the steps of its fault schedule."""

import shlex
from collections.abc import Sequence
from typing import Final, Literal

import msgspec
from typing_extensions import override

from liferaft.errors import ConfigurationError
from liferaft.testing.sim.checks.coverage import MARKS
from liferaft.testing.sim.checks.membership import MEMBER_MARKS, UPGRADE_MARKS

PROFILES: Final = ("mixed", "network", "process", "disk", "clock", "calm")
"""The names of the fault profiles. Each selects the kinds of faults to inject; "calm" has none."""


class FaultStep(msgspec.Struct, frozen=True):
    """One fault of a schedule. `at` is its start, in virtual seconds."""

    number: int
    at: float
    kind: str


Changes = Literal["no", "some", "all"]


class SimulationOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of one run. Together with a seed they determine the run.

    Faults are injected for `seconds` of virtual time. Each client makes `burst` concurrent calls,
    at least one, and waits for all of them.

    `keep` lists the steps of the fault schedule that are executed; None means all. `changes`
    selects the runs that include membership changes, leadership transfers and upgrades: "no"
    (none), "some" (chosen by the seed) or "all".

    Each program that runs simulations has a subclass, whose fields select the workload.
    """

    nodes: int = 3
    clients: int = 4
    commands_per_second: float = 60.0
    burst: int = 1
    seconds: float = 8.0
    profile: str = "mixed"
    changes: Changes = "some"
    keep: tuple[int, ...] | None = None

    @property
    def program(self) -> tuple[str, ...]:
        """The words of the command that come before its options."""
        raise NotImplementedError

    @property
    def known_marks(self) -> tuple[str, ...]:
        """The names of all coverage marks that runs with these options can hit."""
        return MARKS if self.changes == "no" else (*MARKS, *MEMBER_MARKS, *UPGRADE_MARKS)

    def kept(self, schedule: Sequence[FaultStep]) -> tuple[FaultStep, ...]:
        """Return the steps of the fault schedule that `keep` selects."""
        if self.keep is None:
            return tuple(schedule)
        return tuple(step for step in schedule if step.number in self.keep)

    def command(self, seed: int) -> str:
        """Return the command that repeats the run of a seed."""
        words = [*self.program, "--seed", str(seed)]
        for field in msgspec.structs.fields(self):
            value = getattr(self, field.name)
            if field.name != "target" and value != field.default:
                words += _option(field.name, value)
        return shlex.join(words)


class UserOptions(SimulationOptions, frozen=True, kw_only=True):
    """The options of `liferaft sim`. They name a user's class and functions as `module:name`."""

    target: str
    workload: str = ""
    invariants: tuple[str, ...] = ()

    @property
    @override
    def program(self) -> tuple[str, ...]:
        return "liferaft", "sim", self.target


def _option(name: str, value: object) -> list[str]:
    if name == "keep":
        assert isinstance(value, tuple)
        return ["--keep", ",".join(map(str, value)) or "none"]
    if name == "invariants":
        assert isinstance(value, tuple)
        return [word for each in value for word in ("--invariant", each)]
    if value is True:
        return [f"--{name.replace('_', '-')}"]
    shown = repr(value).removesuffix(".0") if isinstance(value, float) else str(value)
    return [f"--{name.replace('_', '-')}", shown]


def check_options(options: SimulationOptions) -> None:
    """Raise `ConfigurationError` if a value is invalid."""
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
