"""A sealed base stays the class that it was, so no call needs a cast."""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import assert_type

import liferaft


@liferaft.sealed
class Payment(ABC):
    @abstractmethod
    def fee(self) -> int: ...


@dataclass
class Card(Payment):
    number: str

    def fee(self) -> int:
        return 29


@liferaft.sealed
@dataclass
class Event:
    number: int


class Till:
    def pay(self, payment: Payment) -> Event:
        return Event(payment.fee())


def use(address: str) -> None:
    assert_type(liferaft.connect(Till, address).pay(Card("4242")), Event)
    assert_type(liferaft.Actors(Till)["a"].pay(Card("4242")).number, int)
