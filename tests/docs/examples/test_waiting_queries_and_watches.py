"""The pending emails of docs/guides/replicated/waiting-queries-and-watches.md."""

import asyncio
from typing import Any

import pytest

import liferaft
from liferaft.testing import SimulatedCluster


class Shop:
    def __init__(self) -> None:
        self._orders: dict[str, str] = {}
        self._unsent: dict[str, str] = {}

    def order(self, order_id: str, address: str) -> None:
        if order_id not in self._orders:
            self._orders[order_id] = address
            self._unsent[order_id] = address

    @liferaft.query
    def next_email(self) -> tuple[str, str]:
        if not self._unsent:
            raise liferaft.NotYet
        return next(iter(self._unsent.items()))

    def mark_sent(self, order_id: str) -> None:
        self._unsent.pop(order_id, None)


def test_a_crash_of_the_sender_repeats_one_email_and_loses_none() -> None:
    sent: list[str] = []

    async def send_email(address: str, _: str) -> None:
        sent.append(address)
        if len(sent) == 1:
            raise ConnectionError

    async def send_all() -> None:
        async for order_id, address in liferaft.watch(shop.next_email):
            await send_email(address, f"Thank you for order {order_id}")
            await shop.mark_sent(order_id)

    with SimulatedCluster(Shop) as cluster:
        shop: Any = cluster.stub(Shop)
        for order_id, address in ("1", "ann"), ("2", "bob"), ("2", "bob"):
            cluster.run(shop.order(order_id, address))
        with pytest.raises(ConnectionError):
            cluster.run(send_all)
        with pytest.raises(TimeoutError):
            cluster.run(asyncio.wait_for(send_all(), 2))  # virtual seconds

    assert ["ann", "ann", "bob"] == sent
