"""Pages of an object's state."""

from dataclasses import dataclass
from unittest.mock import AsyncMock

import pytest

from liferaft.errors import InvalidArgument, NoSuchObject
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state_source import StateItem, StatePage
from liferaft.replicated.state_tree import StateTree


@dataclass
class Item:
    text: str


class Shop:
    def __init__(self) -> None:
        self.items: dict[tuple[int, str], Item] = {(n, "a"): Item("x" * 999) for n in range(120)}

    def clear(self) -> None:
        self.items.clear()


async def test_a_page_has_a_limited_number_of_short_texts() -> None:
    tree = StateTree(ReplicatedMachine({"Shop": Shop()}), AsyncMock())

    assert [StateItem("items", "dict of 120", 120)] == (await tree.page("Shop", [], 0)).items
    assert 50 == len((await tree.page("Shop", [0], 0)).items)
    assert [StateItem("(119, 'a')", "Item", 1)] == (await tree.page("Shop", [0], 119)).items
    assert f"{'x' * 200!r}..." == (await tree.page("Shop", [0, 7], 0)).items[0].text
    assert StatePage([StateItem("800", repr("x" * 199), 0)], 5) == await tree.page(
        "Shop", [0, 7, 0], 4
    )
    assert StatePage([], 0) == await tree.page("Shop", [0, 500, 1], 0)
    with pytest.raises(InvalidArgument):
        await tree.page("Shop", [-1], 0)
    with pytest.raises(NoSuchObject):
        await tree.page("Other", [], 0)
