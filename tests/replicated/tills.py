"""Successive versions of one class, and a helper that deploys them in a simulated cluster."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

import liferaft

if TYPE_CHECKING:
    from liferaft.testing.simulated import SimulatedCluster


class Till:
    def __init__(self) -> None:
        self.sum: int = 0

    def sell(self, price: int) -> int:
        self.sum += self._charge(price)
        return self.sum

    def sell_later(self, seconds: float, price: int) -> None:
        liferaft.after(seconds, self.sell, price)

    @liferaft.query
    def version(self) -> int:
        return liferaft.version()

    def _charge(self, price: int) -> int:
        return price


class Edited(Till):
    """Adds a fee without a new version."""

    def _charge(self, price: int) -> int:
        return price + 10


class Second(Till):
    """Adds a fee from version 2 on. `upgrades` has each version with the sum at its rise."""

    liferaft_version = 2
    liferaft_behaves_like = 1

    def __init__(self) -> None:
        self.upgrades: list[tuple[int, int]] = []
        super().__init__()

    def liferaft_upgrade(self, version: int) -> None:
        self.upgrades.append((version, self.sum))

    def refund(self, price: int) -> int:
        self.sum -= price
        return self.sum

    def _charge(self, price: int) -> int:
        return price + 10 if liferaft.version() >= 2 else price


class Third(Second):
    """Cannot behave like version 1 any more."""

    liferaft_version = 3
    liferaft_behaves_like = 2

    def _charge(self, price: int) -> int:
        return price + 10


class Undeclared(Edited):
    """A new version that keeps none of the old behaviour, and does not claim to."""

    liferaft_version = 2

    def __init__(self) -> None:
        super().__init__()
        self.upgrades: list[tuple[int, int]] = []

    def liferaft_upgrade(self, version: int) -> None:
        self.upgrades.append((version, self.sum))


class Pretending(Undeclared):
    liferaft_behaves_like = 1


class FailingUndeclared(Undeclared):
    def liferaft_upgrade(self, version: int) -> None:
        self.sum = 1 // (self.sum - 100)  # fails only for the present state


class Strict(Till):
    def sell(self, price: int, customer: str) -> int:  # type: ignore[override] # the mistake
        return price


class Retyped(Till):
    sum: str  # type: ignore[assignment] # the mistake

    def __init__(self) -> None:
        self.sum = ""


class Reduced:
    """Has the state of `Till`, and only one of its methods."""

    def __init__(self) -> None:
        self.sum: int = 0

    def sell(self, price: int) -> int:
        return price


class Extended(Till):
    """Adds an attribute, and allows more values for another one."""

    def __init__(self) -> None:
        self.sum: int | None = 0  # type: ignore[assignment] # no command sets it to None
        self.limit = 10


class Hasty(Second):
    """Changes its new attribute before the version rises."""

    def _charge(self, price: int) -> int:
        self.upgrades.append((0, price))
        return super()._charge(price)


class Failing(Second):
    def liferaft_upgrade(self, version: int) -> None:
        raise ValueError(f"no way to {version}")


class Impatient(Second):
    """Has the same results as version 1, and a different state."""

    def sell_later(self, seconds: float, price: int) -> None:
        self.sell(price)


@dataclass
class Receipt:
    price: int


class Printing:
    def receipt(self, price: int) -> Receipt:
        return Receipt(price)


@dataclass
class NotedReceipt:
    note: str = ""
    price: int = 0


class Noting:
    """Adds a parameter, and a field to the result."""

    liferaft_version = 2
    liferaft_behaves_like = 1

    def receipt(self, price: int, note: str = "") -> NotedReceipt:
        return NotedReceipt(note, price)


class NotingEarly(Noting):
    def receipt(self, price: int, note: str = "") -> NotedReceipt:
        return NotedReceipt(note or "early", price)


async def deploy(cluster: "SimulatedCluster", cls: type, *node_ids: str) -> None:
    """Restart these nodes one after the other with the class; a running one stops gracefully."""
    for node_id in node_ids:
        await cluster.world.shut_down(node_id)
        cluster.world._objects = lambda: {"Till": cls()}
        await cluster.restart(node_id)
