"""The harness for schedules: sequences of faults that break a simpler design of replicated objects.

A schedule is a test in this directory with the decorator `@seeds`. It starts a `SimulatedCluster`
with its parameter `seed`, and draws its own choices from `cluster.world.random(name)`. The tests
run the seeds 0 to 7, and `make soak PART=schedules` runs new ones. To repeat the seed 4711:

    LIFERAFT_FIRST_SEED=4711 pytest tests/replicated/schedules -k 4711
"""

import asyncio
import os
from collections.abc import Callable
from functools import partial
from random import Random

import pytest
from msgspec.structs import replace

import liferaft
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.testing.sim.settings import Settings, draw_settings
from liferaft.testing.simulated import SimulatedCluster

SEEDS = 8
FIRST_SEED = int(os.environ.get("LIFERAFT_FIRST_SEED", "0"))

seeds = pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))


def is_full_size(seed: int) -> bool:
    """Return whether an expensive schedule runs at full size: CI has time for one seed."""
    return seed == 0 or seed >= SEEDS


sized_seeds = pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=[pytest.mark.slow] if is_full_size(seed) else [])
        for seed in range(FIRST_SEED, FIRST_SEED + SEEDS)
    ],
)
"""Like `seeds`, for a schedule that is slow at its full size."""


def settings_of(seed: int, *, election_timeout: float = 0.3) -> Settings:
    """Draw settings with few heartbeats, so that long idle times are cheap to simulate."""
    drawn = draw_settings(lambda name: Random(f"{seed} {name}"))
    interval = election_timeout / 4
    raft = replace(drawn.raft, election_timeout=election_timeout, heartbeat_interval=interval)
    # The smallest drawn queue refuses a few simultaneous commands with `Overloaded`.
    raft = replace(raft, uncommitted_bytes_max=Settings().raft.uncommitted_bytes_max)
    return replace(drawn, raft=raft)


def machine_of(cluster: SimulatedCluster, node_id: str) -> ReplicatedMachine:
    """Return the state machine of a running node."""
    machine = cluster.world.nodes[node_id].machine
    assert isinstance(machine, ReplicatedMachine)
    return machine


async def until(condition: Callable[[], object], *, within: float, step: float = 0.01) -> None:
    """Let virtual time pass until the condition holds; raises `TimeoutError`."""
    async with asyncio.timeout(within):
        while not condition():  # noqa: ASYNC110 - the time is virtual
            await asyncio.sleep(step)


def charge_timers(cluster: SimulatedCluster, node_id: str, seconds: float) -> None:
    """Let each timer block a node's event loop for `seconds` of virtual time."""

    def charged(execute: Callable[..., bool], *arguments: object) -> bool:
        cluster.world.machines[node_id].work(seconds)
        return execute(*arguments)

    for hosted in machine_of(cluster, node_id).objects.values():
        vars(hosted)["execute_timer"] = partial(charged, hosted.execute_timer)


class Leases:
    """Named locks with leases and fencing tokens. The token 0 means that there is no holder."""

    def __init__(self) -> None:
        self.tokens: dict[str, int] = {}
        self.last_token: int = 0
        # The log time at which each name was last acquired or renewed, and at which it expired.
        self.renewed_at: dict[str, float] = {}
        self.ended_at: dict[str, float] = {}

    def acquire(self, name: str, seconds: float) -> int:
        if name in self.tokens:
            return 0
        self.tokens[name] = self.last_token = self.last_token + 1
        self.renew(name, self.last_token, seconds)
        return self.last_token

    def acquire_many(self, count: int, seconds: float) -> None:
        for number in range(count):
            self.acquire(str(number), seconds)

    def renew(self, name: str, token: int, seconds: float) -> bool:
        if self.tokens.get(name) != token:
            return False
        liferaft.after(seconds, self._expire, name)
        self.renewed_at[name] = liferaft.monotonic()
        return True

    def release(self, name: str, token: int) -> None:
        if self.tokens.get(name) == token:
            liferaft.cancel_timer(self._expire, name)
            del self.tokens[name]

    @liferaft.query
    def holder(self, name: str) -> int:
        return self.tokens.get(name, 0)

    def _expire(self, name: str) -> None:
        del self.tokens[name]
        self.ended_at[name] = liferaft.monotonic()
