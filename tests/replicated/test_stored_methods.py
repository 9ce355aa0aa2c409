"""The rules of reflection that replicated classes and actors share."""

import dataclasses
from collections.abc import Callable
from typing import Any

import pytest

import liferaft
from liferaft.actors.classes import interface_of
from liferaft.replicated.hosted_object import replicated_interface
from liferaft.rpc.schema.interface import Interface

Reflect = Callable[[type], Interface]
pytestmark = pytest.mark.parametrize("reflect", [replicated_interface, interface_of])


@dataclasses.dataclass
class Item:
    name: str


class Shelf:
    def add(self, item: Item) -> None: ...

    def note(self, value: Any) -> None: ...


def test_a_class_is_reflected_once(reflect: Reflect) -> None:
    assert reflect(Shelf) is reflect(Shelf)


def test_a_stored_call_does_not_depend_on_the_classes_of_other_methods(reflect: Reflect) -> None:
    assert Interface.of(Shelf).methods["note"].arguments.encode((Item("tea"),))

    with pytest.raises(liferaft.InvalidArgument, match="Item"):
        reflect(Shelf).methods["note"].arguments.encode((Item("tea"),))
