"""A parameter of the type `Iterable` arrives as a list, through each kind of stub."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pytest

import liferaft
from liferaft.rpc.schema.interface import Interface
from liferaft.testing import LocalActors, ManualClock


class Ledger:
    def __init__(self) -> None:
        self.amounts: list[int] = []

    def book(self, amounts: Iterable[int] = ()) -> list[int]:
        if all(amount > 0 for amount in amounts):
            self.amounts.extend(amounts)
        return self.amounts

    def book_later(self) -> None:
        liferaft.after(1, self.book, iter([5, 6]))


class Office(Ledger):
    def show(self, *, names: Iterable[str] | None = None) -> str:
        return repr(names)

    def tell(self, listener: Callable[[Iterable[int]], str]) -> str:
        return listener(iter([1, 2]))

    def echo(self, amounts: Iterable[int] = (0, 1)) -> Iterable[int]:
        return amounts

    def count(self, **groups: Iterable[int]) -> int:
        return len(groups)


@pytest.fixture
def office() -> Iterator[Any]:
    with liferaft.serve(Office(), "127.0.0.1:0") as server:
        stub = liferaft.connect(Office, server.address)
        yield stub
        liferaft.close(stub)


@pytest.mark.parametrize("make", [list, tuple, iter, dict.fromkeys, bytes])
def test_a_method_can_check_the_items_and_then_store_them(office: Any, make: Any) -> None:
    assert [2, 1] == office.book(make([2, 1]))


def test_the_parameter_may_be_optional(office: Any) -> None:
    assert "None" == office.show()
    assert "['a']" == office.show(names=iter("a"))


def test_a_set_has_the_same_order_in_each_process(office: Any) -> None:
    assert [1, 8] == office.book({8, 1})


def test_variable_keywords_keep_their_names(office: Any) -> None:
    assert 2 == office.count(first=[1], second=[2])


def test_another_value_is_refused_with_the_name_of_the_parameter(office: Any) -> None:
    with pytest.raises(liferaft.InvalidArgument, match=r"book\(amounts\)"):
        office.book(7)


def test_a_callback_gets_a_list(office: Any) -> None:
    assert "[1, 2]" == office.tell(repr)


def test_a_result_is_a_stream(office: Any) -> None:
    items = office.echo()

    assert isinstance(items, Iterator)
    assert [0, 1] == list(items)


async def test_an_awaited_call_takes_an_iterator(office: Any) -> None:
    assert [1, 2] == await liferaft.acall(office.book, iter([1, 2]))


def test_an_override_inherits_the_annotation() -> None:
    override = type("Override", (Ledger,), {"book": lambda _, amounts: amounts})

    assert ([1],) == Interface.of(override).methods["book"].parameters.flatten((iter([1]),), {})


@pytest.mark.slow
def test_the_calls_messages_and_timers_of_an_actor_take_an_iterator() -> None:
    with LocalActors(Ledger) as world:
        ledger = liferaft.Actors(Ledger)["a"]
        ledger.book(iter([1, 2]))
        liferaft.send(ledger.book, iter([3, 4]))
        ledger.book_later()
        world.advance(1)

        assert [1, 2, 3, 4, 5, 6] == ledger.book()


def test_the_timer_of_a_replicated_object_takes_an_iterator() -> None:
    clock = ManualClock(Ledger())
    clock.stub.book_later()
    clock.advance(1)

    assert [5, 6] == clock.stub.book()
