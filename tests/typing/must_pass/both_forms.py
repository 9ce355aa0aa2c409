"""`acall` awaits any method of a stub, with the types of its arguments and its result."""

from collections.abc import Iterator
from typing import assert_type

import liferaft


class Counter:
    def add(self, amount: int, *, by: str = "") -> int:
        return amount + len(by)

    async def name(self) -> str:
        return "counter"

    def history(self) -> Iterator[int]:
        yield 1


async def use(address: str) -> None:
    async with await liferaft.aserve(Counter(), address):
        counter = await liferaft.aconnect(Counter, address)
        assert_type(await liferaft.acall(counter.add, 5, by="ann"), int)
        assert_type(await liferaft.acall(counter.name), str)
        async for number in await liferaft.acall(counter.history):
            assert_type(number, int)
