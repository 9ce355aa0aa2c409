"""Actors in a simulated cluster, and a class whose methods the tests script."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import liferaft
from liferaft.actors.store import ActorStore
from liferaft.client.client import default_clients
from liferaft.testing import SimulatedCluster
from liferaft.testing.sim.settings import Settings

effects: list[str] = []
"""What the methods have done outside of the cluster."""

script: list[Callable[[Any], object]] = []
"""The functions that `Probe.do` and `Probe.peek` call."""


class Declined(Exception):
    pass


class Probe:
    def __init__(self) -> None:
        self.notes: list[str] = []

    def note(self, text: str) -> list[str]:
        effects.append(text)
        self.notes.append(text)
        return self.notes

    async def slow(self, text: str, seconds: float) -> None:
        self.note(text)
        await asyncio.sleep(seconds)

    @liferaft.raises(Declined)
    def do(self, number: int) -> str:
        return str(script[number](self))

    async def ado(self, number: int) -> None:
        work: Any = script[number](self)
        await work

    def _ring(self, text: str = "ring") -> None:
        self.note(text)

    @liferaft.query
    def peek(self, number: int) -> str:
        return str(script[number](self))

    @liferaft.query
    def read(self, least: int = 0) -> list[str]:
        if len(self.notes) < least:
            raise liferaft.NotYet
        return self.notes


probes = liferaft.Actors(Probe)


def scripted(function: Callable[[Any], object]) -> int:
    """Return the argument with which a method of `Probe` calls the function."""
    script.append(function)
    return len(script) - 1


async def do(function: Callable[[Any], object], key: str = "a") -> str:
    return await liferaft.acall(probes[key].do, scripted(function))


async def notes(key: str = "a", least: int = 0) -> list[str]:
    return await liferaft.acall(probes[key].read, least)


def simulated(test: Callable[[SimulatedCluster], Awaitable[None]]) -> Callable[[], None]:
    """Run an async test in a cluster of one node, which module-level `Actors` use."""

    def run() -> None:
        effects.clear()
        script.clear()
        with SimulatedCluster(
            ActorStore, size=1, settings=Settings(), checks_class=False
        ) as cluster:
            cluster.run(cluster.wait_leader)
            default_clients.append(client := cluster.client())
            try:
                cluster.run(test(cluster))
            finally:
                default_clients.remove(client)

    return run
