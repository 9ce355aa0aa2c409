"""Tools for the tests of the recipes."""

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import pytest

from liferaft import RECIPES
from liferaft.replicated.state.digest import encoded_state
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster

BAD_SECONDS = [-1.0, float("nan"), float("inf"), 1e10]


@contextmanager
def refused(instance: object, error: type[Exception], match: str = "") -> Iterator[None]:
    """Check that the block raises `error`, and leaves the object unchanged."""
    before = encoded_state("object", instance)
    with pytest.raises(error, match=match or None):
        yield
    assert before == encoded_state("object", instance)


def simulated(name: str) -> Callable[[Callable[..., Awaitable[None]]], Callable[..., None]]:
    """Run an async test in a cluster that hosts one recipe, and is its first argument."""

    def decorate(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
        @functools.wraps(test)
        def run(**parameters: object) -> None:
            objects = {name: RECIPES[name]}
            with SimulatedCluster(objects, settings=Settings(), checks_class=False) as cluster:
                cluster.run(cluster.wait_leader)
                cluster.run(asyncio.wait_for(test(cluster, **parameters), 3600))

        signature = inspect.signature(test)
        rest = list(signature.parameters.values())[1:]
        vars(run)["__signature__"] = signature.replace(parameters=rest)
        del vars(run)["__wrapped__"]
        return run

    return decorate


def cut_off(cluster: SimulatedCluster, machine: str) -> None:
    """Drop all messages of the connections that a client has now, until `heal`."""
    hosts = [host for host in cluster.world.client_hosts if host.startswith(f"{machine}:")]
    cluster.cut(*((host, node) for host in hosts for node in cluster.nodes))


def commands(cluster: SimulatedCluster) -> int:
    """Return the number of applied log entries."""
    return len(cluster.world.safety.applied)
