"""An argument of the wrong type for `acall`."""

import liferaft


class Counter:
    def add(self, amount: int) -> int:
        return amount


async def use(address: str) -> None:
    counter = await liferaft.aconnect(Counter, address)
    await liferaft.acall(counter.add, "five")  # error: "acall"
