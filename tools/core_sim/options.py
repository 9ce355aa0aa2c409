"""The options of one run, and the node settings and the load that its seed determines."""

from random import Random
from typing import ClassVar

from liferaft.raft.config import RaftConfig
from liferaft.sim.options import SimulationOptions
from tools.core_sim.clients import Load


class CoreOptions(SimulationOptions, frozen=True, kw_only=True):
    """The options of `liferaft sim`. Those for clients and for a user's own class have no effect.

    `changes` also decides whether nodes take snapshots.
    """

    program: ClassVar[tuple[str, ...]] = ("python", "-m", "tools.core_sim")

    # The load is drawn from the seed. With one client, `shrink` does not try to use fewer.
    clients: int = 1


def draw_config(random: Random) -> RaftConfig:
    """Return random settings: large, small, or so small that the run often reaches every limit."""
    election_timeout = random.choice((0.15, 0.3, 0.3, 0.5))
    heartbeat_interval = election_timeout / random.choice((3, 6, 10))
    unit = random.choice((0, 100, 1000))
    if not unit:
        return RaftConfig(election_timeout=election_timeout, heartbeat_interval=heartbeat_interval)
    append_bytes_max = unit * random.choice((1, 2, 5))
    return RaftConfig(
        election_timeout=election_timeout,
        heartbeat_interval=heartbeat_interval,
        append_bytes_max=append_bytes_max,
        inflight_messages_max=random.choice((1, 2, 8)),
        inflight_bytes_max=append_bytes_max * random.choice((1, 4)),
        tail_bytes_max=unit * random.choice((1, 10, 100)),
        uncommitted_bytes_max=append_bytes_max + unit * random.choice((10, 100)),
        apply_bytes_max=unit * random.choice((1, 10)),
        read_bytes_max=unit * random.choice((1, 10)),
    )


def draw_lease(random: Random) -> float | None:
    """Return `lease_clock_error` for a run with leader leases, or None for a run without them.

    Half of the runs have no leases, and their clocks may have any rate.
    """
    return random.choice((None, None, 0.1, 0.3))


def draw_load(random: Random) -> Load:
    """Return a random load of 50 to 200 commands per second."""
    return Load(
        clients=random.choice((3, 5, 5, 10)),
        commands_per_second=random.choice((50.0, 100.0, 100.0, 200.0)),
        burst=random.choice((1, 3, 10, 10, 20)),
        large=random.choice((0.0, 0.0, 0.02)),
    )
