"""The interface and the dataclasses of the RPC benchmark."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, Protocol

import msgspec

HOST: Final = "127.0.0.1"
ORDER_BYTES_MIN: Final = 60
"""The size of the fixed fields of an order; the note has the remaining bytes."""


@dataclass(frozen=True)
class Receipt:
    """The answer to an order. It has the same content, so that both directions carry equal data."""

    number: int
    customer: str
    note: str
    amounts: list[int]


class Order(msgspec.Struct, frozen=True, array_like=True):
    """An order as one message, for libraries that send messages instead of arguments."""

    number: int
    customer: str
    note: str
    amounts: list[int]


class Orders(Protocol):
    """The measured interface."""

    async def place(self, number: int, customer: str, note: str, amounts: list[int]) -> Receipt:
        """Place an order."""


class Counter:
    """A class as small as that of the README."""

    def __init__(self) -> None:
        self.value = 0

    def add(self, amount: int) -> int:
        """Add to the value, and return it."""
        self.value += amount
        return self.value

    def report(self, pages: int) -> str:
        """Return 50 kB for each page."""
        return "x" * (50_000 * pages)

    def fail(self, amount: int) -> None:
        """Raise an exception that the method does not declare."""
        raise ValueError(amount)


class AsyncCounter:
    """A counter whose method runs on the server's event loop."""

    def __init__(self) -> None:
        self.value = 0

    async def add(self, amount: int) -> int:
        """Add to the value, and return it."""
        self.value += amount
        return self.value


class Sink:
    """Receives uploads."""

    def upload(self, items: Iterator[bytes]) -> int:
        """Return the number of items."""
        return sum(1 for _ in items)


class OrderBook:
    """The implementation."""

    async def place(self, number: int, customer: str, note: str, amounts: list[int]) -> Receipt:
        """Place an order."""
        return Receipt(number, customer, note, amounts)


def note_for(size_bytes: int) -> str:
    """Return a note that gives an order about this size."""
    return "n" * max(0, size_bytes - ORDER_BYTES_MIN)
