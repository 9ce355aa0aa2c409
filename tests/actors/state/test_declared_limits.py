"""A command that takes a stored model beyond a declared limit is undone."""

import pydantic
import pytest

import liferaft
from liferaft import History, InvalidState
from liferaft.actors.classes import ActorClass
from liferaft.testing import LocalActors


class Stock(pydantic.BaseModel):
    count: int = pydantic.Field(ge=0)
    note: str = ""


class Product:
    def __init__(self) -> None:
        self.stock: Stock = Stock(count=1)
        self.past: History[Stock] = History()
        self.views = 0

    def sell(self, count: int) -> None:
        self.stock.count -= count

    def log(self, note: str) -> None:
        self.past.append(Stock.model_construct(count=-1, note=note))

    @liferaft.query
    def show(self) -> Stock:
        return self.stock


@pytest.mark.slow
def test_the_command_is_undone_and_the_error_names_the_limit():
    with LocalActors(Product):
        tea = liferaft.Actors(Product)["tea"]
        with pytest.raises(InvalidState, match=r"Product\.stock\.count: -4 breaks the limit ge=0"):
            tea.sell(5)

        assert 1 == tea.show().count


@pytest.mark.parametrize("length", [1, 20_000])
def test_an_item_of_a_history_is_checked_in_the_tail_and_in_a_page(length):
    with LocalActors(Product), pytest.raises(InvalidState, match="ge=0"):
        liferaft.Actors(Product)["tea"].log("x" * length)


def test_an_actor_that_was_stored_beyond_a_limit_stays_usable_until_it_is_repaired():
    class Shelf:
        def __init__(self) -> None:
            self.stock: Stock = Stock(count=1)

        def touch(self) -> None: ...

    unchecked = ActorClass(Shelf())
    unchecked._limits = {}
    actor = unchecked.load(Shelf(), None)
    actor.instance.stock.count = -4
    state, _ = unchecked.dump(actor)

    code = ActorClass(Shelf())
    actor = code.load(Shelf(), state)
    for count in -3, 0:
        actor.instance.stock.count = count
        code.dump(actor)

    actor.instance.stock.count = -1
    with pytest.raises(InvalidState, match="ge=0"):
        code.dump(actor)
