"""A stub of an actor has the type of its class or interface, in all ways to call it."""

from typing import Protocol, assert_type

import liferaft
from liferaft.testing import LocalActors, LocalActorsFactory
from liferaft.types import ActorState, DeadLetter


class Cart:
    def add(self, item: str, count: int = 1) -> int:
        liferaft.after(60, self.add, item, count)
        liferaft.after(60, self.pay, count)
        assert_type(liferaft.cancel_timer(self.pay, count), bool)
        liferaft.send(carts[liferaft.key()].pay, count)
        return count

    @liferaft.raises(ValueError)
    async def pay(self, cents: int) -> str:
        liferaft.delete_actor()
        return liferaft.call_id()

    @liferaft.query
    def contents(self) -> dict[str, int]:
        return {}

    @liferaft.query
    async def price(self, item: str) -> float:
        return len(item)


class Adding(Protocol):
    def add(self, item: str, count: int = 1) -> int: ...


carts = liferaft.Actors(Cart)


def blocking() -> None:
    assert_type(carts, liferaft.Actors[Cart])
    assert_type(carts[7], Cart)
    assert_type(carts[liferaft.uuid4()], Cart)
    carts.delete(liferaft.uuid4())
    assert_type(carts["ann"].add("tea"), int)
    assert_type(liferaft.Actors(Adding, name="Cart")["ann"], Adding)
    liferaft.Actors.named("Cart")["ann"].anything()
    liferaft.send(carts["ann"].add, "tea", count=2)
    assert_type(liferaft.send_once("order-1", carts["ann"].pay, 5), bool)
    for contents in liferaft.watch(carts["ann"].contents):
        assert_type(contents, dict[str, int])
    assert_type(list(carts), list[str])
    assert_type(carts.state("ann"), ActorState | None)
    with liferaft.Worker([Cart], concurrency=4):
        pass


async def awaiting() -> None:
    assert_type(await carts["ann"].pay(5), str)
    assert_type(await liferaft.acall(carts["ann"].pay, 5), str)
    assert_type(await liferaft.acall(carts["ann"].add, "tea"), int)
    await liferaft.asend(carts["ann"].pay, cents=5)
    assert_type(await liferaft.asend_once("order-1", carts["ann"].add, "tea"), bool)
    async for contents in liferaft.watch(carts["ann"].contents):
        assert_type(contents, dict[str, int])
    async for price in liferaft.watch(carts["ann"].price, "tea"):
        assert_type(price, float)
    async for letter in carts.adead_letters():
        assert_type(letter, DeadLetter)
    async with liferaft.Worker([Cart]):
        pass


def with_the_fixture(local_actors: LocalActorsFactory) -> None:
    assert_type(local_actors(Cart), LocalActors)


async def with_a_history() -> None:
    history = liferaft.History(["tea"])
    assert_type(history[-1], str)
    assert_type(history[-50:], list[str])
    assert_type(list(history), list[str])
    assert_type(next(reversed(history)), str)
    assert_type(await history.aread(-50), list[str])
