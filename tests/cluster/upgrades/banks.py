"""Good and bad releases of a bank, and helpers that deploy them in a simulated cluster."""

from typing import Any, ClassVar

import liferaft
from liferaft.testing.simulated import SimulatedCluster
from tests.replicated.tills import deploy
from tests.support.stubs import stub_of


class Euros:
    unit = 100

    def __init__(self) -> None:
        self.balances: dict[str, int] = {}
        self.rings: int = 0

    def put(self, name: str, cents: int) -> None:
        self.balances[name] = cents // self.unit

    def halve(self, name: str) -> None:
        self.balances[name] /= 2  # type: ignore[assignment] # the mistake

    def spoil(self, name: str) -> None:
        self.balances[name] = {1}  # type: ignore[assignment] # no snapshot can store this mistake

    def close(self, name: str) -> None:
        self.balances.pop(name, None)

    def ring(self) -> None:
        self.rings += 1

    @liferaft.query
    def cents(self) -> dict[str, int]:
        return {name: each * self.unit for name, each in self.balances.items()}


class Edited(Euros):
    def ring(self) -> None:
        self.rings += 2


class Cents(Euros):
    """A correct migration, which also uses the context of a command."""

    liferaft_version = 2
    unit = 1

    def _to_cents(self) -> None:
        liferaft.after(liferaft.random(), self.ring)
        liferaft.monotonic()
        for name in self.balances:
            self._convert(name)

    liferaft_migrations: ClassVar = {2: _to_cents}

    def _convert(self, name: str) -> None:
        self.balances[name] *= 100


class Raising(Cents):
    """Fails for an account whose name is not a number."""

    def _convert(self, name: str) -> None:
        int(name)
        super()._convert(name)


class Spoiling(Cents):
    """Leaves a float in an account whose name is not a number."""

    def _convert(self, name: str) -> None:
        self.balances[name] *= 100 if name.isdigit() else 100.5  # type: ignore[assignment]


def call(cluster: SimulatedCluster, method: str, *arguments: object, timeout: float = 20) -> Any:
    bank = stub_of(cluster, Euros, "Till", timeout=timeout)
    return cluster.run(getattr(bank, method)(*arguments))


def roll(cluster: SimulatedCluster, cls: type, *node_ids: str) -> None:
    """Restart these nodes, or all, one after the other with the class."""
    for node_id in node_ids or cluster.nodes:
        cluster.run(deploy(cluster, cls, node_id))
        cluster.sleep(1.5)
