"""The kinds of faults, and the random schedule of a run.

Each step of the schedule has its own random source. So a run can be repeated with a subset of its
steps. Each remaining step makes the same choices, unless the cluster's state differs.
"""

from collections import Counter
from random import Random
from typing import Final

import msgspec

from liferaft.errors import ConfigurationError
from liferaft.raft.config import RaftConfig
from liferaft.sim.options import SimulationOptions
from tools.core_sim.disk import SnapshotSettings
from tools.core_sim.faults import scenarios
from tools.core_sim.faults.injector import FaultInjector, Kind, Step
from tools.core_sim.faults.membership import CHANGES_WITH_FAULTS, PLAIN_CHANGES
from tools.core_sim.faults.snapshots import SNAPSHOTS

NETWORK: Final[dict[str, Kind]] = {
    **dict.fromkeys(
        ("loss", "duplicates", "long delays", "reordering"), FaultInjector.disturb_messages
    ),
    **dict.fromkeys(
        (
            "one-way cut",
            "halves",
            "ring",
            "bridge",
            "isolated leader",
            "isolated node",
            "deaf node",
            "mute node",
        ),
        FaultInjector.cut,
    ),
    "flapping": FaultInjector.flap,
    "slow connection": FaultInjector.slow_connection,
}

PROCESSES: Final[dict[str, Kind]] = {
    **dict.fromkeys(("crash", "crash of the leader", "crash of all"), FaultInjector.crash),
    "bounce": FaultInjector.bounce,
    "crash loop": FaultInjector.crash_loop,
    "crash at a moment": FaultInjector.crash_at_a_moment,
    **dict.fromkeys(("pause", "pause of the leader", "pause of all"), FaultInjector.pause),
    "starved": FaultInjector.starve,
}

DISKS: Final[dict[str, Kind]] = {
    "slow disk": FaultInjector.slow_disk,
    "stuck disk": FaultInjector.stuck_disk,
    **dict.fromkeys(("failed sync", "failed read"), FaultInjector.failing_disk),
}

CLOCKS: Final[dict[str, Kind]] = dict.fromkeys(("clock rate", "clock jump"), FaultInjector.clock)

SCENARIOS: Final[dict[str, Kind]] = {
    "changed majority": scenarios.change_majority,
    "figure 8": scenarios.figure_8,
    "stale leader": scenarios.stale_leader,
    "overwritten write": scenarios.overwritten_write,
    "end of a lease": scenarios.end_of_a_lease,
}

KINDS: Final[dict[str, Kind]] = {**NETWORK, **PROCESSES, **DISKS, **CLOCKS, **SCENARIOS}

CHANGES: Final[dict[str, Kind]] = {**PLAIN_CHANGES, **CHANGES_WITH_FAULTS, **SNAPSHOTS}
ALL_KINDS: Final[dict[str, Kind]] = {**KINDS, **CHANGES}

FAMILY_OF: Final[dict[str, str]] = {
    **dict.fromkeys(NETWORK, "network"),
    **dict.fromkeys(PROCESSES, "process"),
    **dict.fromkeys(DISKS, "disk"),
    **dict.fromkeys(CLOCKS, "clock"),
}
"""The part of the system that a fault affects. Scenarios and membership changes have none."""

PROFILES: Final[dict[str, tuple[str, ...]]] = {
    "calm": (),
    "network": tuple(NETWORK),
    "process": tuple(PROCESSES),
    "disk": (*DISKS, "crash", "bounce", "overwritten write"),
    "clock": (*CLOCKS, "stale leader", "isolated leader", "end of a lease"),
    "mixed": tuple(KINDS),
}


def draw_schedule(random: Random, *, profile: str, seconds: float) -> list[Step]:
    """Return the faults of a run, ordered by time.

    Each run uses only a few kinds of faults, so that each kind also meets cluster states that other
    kinds would prevent. Raises `ConfigurationError` for an unknown profile.
    """
    if profile not in PROFILES:
        raise ConfigurationError(
            f"there is no profile {profile!r}: choose one of {', '.join(PROFILES)}"
        )
    kinds = [kind for kind in PROFILES[profile] if random.random() < 0.4]
    kinds = kinds or list(PROFILES[profile])
    if not kinds:
        return []
    return _draw_steps(random, kinds, per_second=random.uniform(0.5, 4.0), seconds=seconds)


def _draw_steps(
    random: Random, kinds: list[str], *, per_second: float, seconds: float
) -> list[Step]:
    steps = []
    at = random.expovariate(per_second)
    while at < seconds:
        lasting = min(random.choice((0.3, 1.0, 2.0)) * (0.1 + random.random()), seconds - at)
        steps.append(Step(at, random.choice(kinds), lasting, random.getrandbits(32)))
        at += random.expovariate(per_second)
    return steps


def counts_of(faults: Counter[str]) -> dict[str, int]:
    """Return the number of injected faults of every kind, including 0."""
    return {kind: faults[kind] for kind in ALL_KINDS}


class Plan(msgspec.Struct, frozen=True):
    """The membership changes and snapshot faults of a run, and its snapshot settings.

    `keep_entries` is as in `RaftConfig`; `may_follow` lets followers answer reads.
    """

    steps: tuple[Step, ...]
    keep_entries: int
    pace: SnapshotSettings
    may_follow: bool

    @property
    def breaks_lease_clocks(self) -> bool:
        """Whether a step slows the leader's clock beyond the limits of leader leases."""
        return any(step.kind == "go far ahead" for step in self.steps)

    def applied_to(self, config: RaftConfig) -> RaftConfig:
        """Return the settings of the run's nodes."""
        return msgspec.structs.replace(config, keep_entries=self.keep_entries)


NO_PLAN: Final = Plan((), RaftConfig().keep_entries, SnapshotSettings(), may_follow=False)
"""No membership changes and no snapshots."""


def plan_of(options: SimulationOptions, random: Random) -> Plan:
    """Return the plan of a run.

    With `changes="some"`, about half of the runs get changes, except in the profile "calm".
    """
    is_calm = options.profile == "calm"
    is_drawn = options.changes == "some" and not is_calm and random.random() < 0.5
    if options.changes == "all" or is_drawn:
        return _draw_plan(random, seconds=options.seconds, is_calm=is_calm)
    return NO_PLAN


def _draw_plan(random: Random, *, seconds: float, is_calm: bool) -> Plan:
    """Return a random plan; in a calm run, it has only changes without faults.

    Runs without membership changes test nodes that fall behind and catch up. They take snapshots
    often and keep few entries, so that this happens within the short run.
    """
    families = [tuple(CHANGES), (*PLAIN_CHANGES, *CHANGES_WITH_FAULTS), tuple(SNAPSHOTS)]
    among = tuple(PLAIN_CHANGES) if is_calm else random.choice(families)
    kinds = [kind for kind in among if random.random() < 0.6] or list(among)
    is_about_snapshots = among == tuple(SNAPSHOTS)
    pace = SnapshotSettings(
        every=random.choice((5, 20) if is_about_snapshots else (5, 20, 60)),
        bytes_per_second=random.choice((1_000, 5_000, 20_000, 200_000)),
        chunks_max=random.choice((1, 4, 30)),
    )
    keep_entries = random.choice((1, 5) if is_about_snapshots else (1, 5, 40))
    may_follow = random.random() < 0.5
    steps = _draw_steps(random, kinds, per_second=random.uniform(0.5, 2.5), seconds=seconds)
    return Plan(tuple(steps), keep_entries, pace, may_follow)
