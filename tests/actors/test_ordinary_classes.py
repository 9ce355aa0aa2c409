"""Habits of ordinary classes: iteration, and other objects as arguments."""

import dataclasses
import itertools
import typing
from collections.abc import Iterator
from typing import Any, Self

import pydantic
import pytest

import liferaft
from liferaft.testing import LocalActors


@dataclasses.dataclass
class Jar:
    name: str


class Shelf:
    def __init__(self) -> None:
        self.jars: list[Jar] = []

    def put(self, name: str, count: int = 1) -> int:
        self.jars += [Jar(name) for _ in range(count)]
        return len(self.jars)

    def take_from(self, other: Any) -> None: ...

    def __iter__(self) -> Iterator[Jar]:
        yield from self.jars


@pytest.mark.slow
def test_a_loop_over_an_actor_gives_its_items() -> None:
    with LocalActors(Shelf):
        shelf = liferaft.Actors(Shelf)["top"]
        shelf.put("plum")

        assert [Jar("plum")] == list(shelf)
        assert Jar("plum") in shelf


def test_a_loop_that_stops_early_loses_no_item() -> None:
    class Queue:
        def __init__(self) -> None:
            self.items = [1, 2, 3]

        def __iter__(self) -> Iterator[int]:
            while self.items:
                yield self.items.pop(0)

    with LocalActors(Queue):
        queue = liferaft.Actors(Queue)["a"]

        assert 1 in queue
        assert [1, 2, 3] == list(queue)


class Node:
    def size(self) -> int:
        return 1


@pytest.mark.parametrize("result", [Self, Node, Iterator[Node], Iterator[object]])
def test_an_iter_whose_result_cannot_be_sent_leaves_the_class_usable(result: object) -> None:
    class Pair:
        def __iter__(self) -> Any:
            return iter([1, 2])

    Pair.__iter__.__annotations__["return"] = result
    with LocalActors(Pair):
        assert [1, 2] == list(liferaft.Actors(Pair)["a"])


def test_an_endless_iterator_exceeds_the_limit_of_a_reply() -> None:
    class Endless:
        def __iter__(self) -> Iterator[int]:
            return itertools.repeat(0)

    with LocalActors(Endless), pytest.raises(liferaft.LimitReached):
        list(liferaft.Actors(Endless)["a"])


@pytest.mark.parametrize("other", [Shelf(), Jar("plum")])
def test_the_advice_for_an_object_says_that_a_copy_is_sent(other: object) -> None:
    with LocalActors(Shelf), pytest.raises(liferaft.InvalidArgument, match="That sends a copy"):
        liferaft.Actors(Shelf)["top"].take_from(other)


def test_the_advice_for_the_stub_of_an_actor_is_to_send_its_key() -> None:
    with LocalActors(Shelf), pytest.raises(liferaft.InvalidArgument, match="send its key"):
        liferaft.Actors(Shelf)["top"].take_from(liferaft.Actors(Shelf)["bottom"])


def test_the_method_of_a_stub_has_the_annotations_of_its_class() -> None:
    with LocalActors(Shelf):
        put: Any = liferaft.Actors(Shelf)["top"].put

        assert {"name": str, "count": int, "return": int} == typing.get_type_hints(put)
        assert 2 == pydantic.validate_call(put)("plum", count="2")
