"""One mistake for each way to use an actor."""

from typing import Protocol

import liferaft


class Cart:
    def add(self, count: int) -> None:
        liferaft.after(60, self.add, str(count))  # error: "after"
        liferaft.after(60, self.pay)  # error: "after"

    async def pay(self, cents: int) -> int:
        return cents

    @liferaft.query
    def price(self, item: str) -> int:
        return len(item)


class Adding(Protocol):
    def add(self, count: int) -> None: ...


async def use() -> None:
    cart = liferaft.Actors(Cart)[7.5]  # error: Invalid index type
    cart = liferaft.Actors(Cart)["ann"]
    cart.add("two")  # error: "add"
    cart.pay(5)  # error: must be used
    liferaft.Actors(Adding)["ann"].price("tea")  # error: has no attribute "price"
    liferaft.send(cart.add, "two")  # error: "send"
    liferaft.send(cart.pay(5))  # error: "send"
    liferaft.send_once("order-1", cart.add)  # error: "send_once"
    await liferaft.asend(cart.pay, cents="five")  # error: "asend"
    await liferaft.asend_once(1, cart.pay, 5)  # error: "asend_once"
    await liferaft.acall(cart.pay, "five")  # error: "acall"
    liferaft.watch(cart.price, 5)  # error: "watch"
    liferaft.Worker([Cart()])  # error: incompatible type "Cart"
