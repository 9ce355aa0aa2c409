"""`acall` awaits any method of a stub, with the types of its arguments and its result."""

import asyncio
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
    async with liferaft.aserve(Counter(), address) as server, liferaft.deadline(1):
        assert_type(server, liferaft.CalleeStub)
    async with liferaft.aconnect(Counter, address) as stub:
        assert_type(stub, Counter)
    assert_type(await asyncio.create_task(liferaft.aconnect(Counter, address)), Counter)
    async with await liferaft.aserve(Counter(), address):
        counter = await liferaft.aconnect(Counter, address)
        assert_type(await liferaft.acall(counter.add, 5, by="ann"), int)
        assert_type(await liferaft.acall(counter.name), str)
        async for number in await liferaft.acall(counter.history):
            assert_type(number, int)
