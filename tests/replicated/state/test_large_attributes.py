"""A large dict or list is stored in pieces, and is checked and restored as a whole."""

from dataclasses import dataclass

import pytest

from liferaft.errors import ConfigurationError
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state.encoding import PIECE_ITEMS
from tests.rpc.modules import module_of

COUNT = 2 * PIECE_ITEMS + 1


@dataclass
class Order:
    price: float


class Shop:
    def __init__(self) -> None:
        self.orders: dict[int, Order] = {}
        self.history: list[Order] = []

    def fill(self) -> None:
        self.orders = {-number: Order(number if number % 3 else 0.5) for number in range(COUNT)}
        self.history = [Order(number) for number in range(COUNT)]


def test_the_pieces_are_joined_in_their_order_with_the_types_of_their_numbers() -> None:
    shop, copy = Shop(), Shop()
    machine = ReplicatedMachine({"Shop": shop})
    shop.fill()
    ReplicatedMachine({"Shop": copy}).prepare(machine.snapshot()).install()

    assert ("orders",) * 3 + ("history",) * 3 == machine.objects["Shop"].state.names()
    assert repr(vars(shop)) == repr(vars(copy))


def test_a_record_that_two_pieces_share_is_refused() -> None:
    shop = Shop()
    machine = ReplicatedMachine({"Shop": shop})
    shop.fill()
    shop.history[-1] = shop.history[0]

    with pytest.raises(ConfigurationError, match=rf"history\[{COUNT - 1}:\]\[0\] .* another part"):
        list(machine.snapshot())


SHOP = """
@dataclass
class Order:
    price: int
    {}

class Shop:
    orders: list[Order]

    def __init__(self) -> None:
        self.orders = []

    def add(self) -> None:
        self.orders.append(Order(1))
"""


def test_a_field_that_got_its_default_keeps_its_value_when_the_default_changes() -> None:
    shops = [module_of(SHOP.format(each)).Shop() for each in ("", "fee: int = 5", "fee: int = 9")]
    first, second, third = (ReplicatedMachine({"Shop": each}) for each in shops)
    shops[0].add()
    second.prepare(first.snapshot()).install()
    third.prepare(second.snapshot()).install()

    assert 5 == shops[2].orders[0].fee
