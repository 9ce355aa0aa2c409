"""A served object with each kind of call. As a program, it serves until its input ends."""

import asyncio
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any

from warehouse import Customer, Line, OutOfStock

import liferaft


class Overdue(Exception):
    """No method declares this exception."""

    def __init__(self, days: int) -> None:
        super().__init__(f"{days} days overdue")
        self.days = days


class Shelf:
    def __init__(self) -> None:
        self._titles: list[str] = []

    def add(self, title: str) -> list[str]:
        self._titles.append(title)
        return self._titles


class Library:
    def __init__(self) -> None:
        self._shelf = Shelf()
        self._visits = 0
        self._listeners: list[Callable[[str], None]] = []
        self._is_closed = threading.Event()

    def echo(self, line: Line, customer: Customer, *, extra: Any) -> tuple[Line, Customer, Any]:
        return line, customer, extra

    def visit(self) -> int:
        self._visits += 1
        return self._visits

    @liferaft.oneway
    def pass_by(self) -> None:
        self._visits += 1

    @property
    def visits(self) -> int:
        return self._visits

    def shelf(self) -> Shelf:
        return self._shelf

    @liferaft.raises(OutOfStock)
    def borrow(self, title: str) -> None:
        raise OutOfStock(title)

    def give_back(self, days: int) -> None:
        raise Overdue(days)

    def look_up(self, title: str) -> int:
        raise KeyError(title)

    @liferaft.raises(OutOfStock)
    def pages(self, count: int) -> Iterator[int]:
        yield from range(count)
        raise OutOfStock("paper")

    def endless(self) -> Iterator[bytes]:
        try:
            while True:
                yield bytes(1000)
        finally:
            self._is_closed.set()

    @liferaft.concurrent
    def is_closed(self) -> bool:
        return self._is_closed.wait(60)

    def total(self, numbers: Iterator[int]) -> int:
        return sum(numbers)

    def ask(self, question: Callable[[str], int]) -> int | str:
        try:
            return question("how many?") + 1
        except KeyError:
            return "no answer"

    def listen(self, listener: Callable[[str], None]) -> None:
        self._listeners.append(listener)

    def announce(self, text: str) -> None:
        for listener in self._listeners:
            listener(text)

    async def doubled(self, numbers: AsyncIterator[int]) -> AsyncIterator[int]:
        async for number in numbers:
            yield 2 * number

    async def ask_later(self, question: Callable[[str], Awaitable[int]]) -> int:
        return await question("how many?") + 1

    async def hang(self) -> None:
        await asyncio.Event().wait()


def serve():
    with liferaft.serve(Library(), "127.0.0.1:0") as server:
        print(server.address, flush=True)
        sys.stdin.read()
