"""The rules of reflection that replicated classes and actors share."""

import abc
import dataclasses
from collections.abc import Callable
from typing import Any, Protocol, overload

import pytest

import liferaft
from liferaft.actors.classes import interface_of
from liferaft.replicated.interface import replicated_interface
from liferaft.rpc.schema.decorators import QUERY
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


class Task(abc.ABC):
    @liferaft.query
    @abc.abstractmethod
    def progress(self) -> int: ...


class Finished:
    def progress(self) -> int:
        return 100


class Export(Task):
    def progress(self) -> int:
        return 0


class FinishedTask(Finished, Task):
    pass


class MarkedExport(Export):
    @liferaft.query
    def progress(self) -> int:
        return 0


@pytest.mark.parametrize("cls", [Export, FinishedTask])
def test_an_override_cannot_turn_a_query_into_a_command(reflect: Reflect, cls: type) -> None:
    with pytest.raises(liferaft.InterfaceError, match=r"Task marks.* add @liferaft\.query"):
        reflect(cls)


def test_an_override_with_the_decorator_is_a_query(reflect: Reflect) -> None:
    assert reflect(MarkedExport).methods["progress"].is_query


def test_no_wrapper_is_advised_for_an_invalid_result(reflect: Reflect) -> None:
    error = reflect(Finished).methods["progress"].result.error(ValueError("no int"))

    assert str(error).endswith("returned an invalid result: no int")


class Table:
    @overload
    @liferaft.query
    def get(self, key: int) -> int: ...
    @overload
    def get(self, key: str) -> int: ...
    def get(self, key: int | str) -> int:
        return len(str(key))


class OtherTable(Table):
    def get(self, key: int | str) -> int:
        return int(key)


def test_the_first_overload_of_the_base_says_whether_it_is_a_query(reflect: Reflect) -> None:
    assert reflect(Table).methods["get"].is_query

    with pytest.raises(liferaft.InterfaceError, match="although Table marks it"):
        reflect(OtherTable)


class MarkedLate:
    @overload
    def get(self, key: int) -> int: ...
    @overload
    def get(self, key: str) -> int: ...
    @liferaft.query
    def get(self, key: int | str) -> int:
        return int(key)


def test_a_mark_behind_the_overloads_is_not_silently_ignored(reflect: Reflect) -> None:
    with pytest.raises(liferaft.InterfaceError, match="with overloads, to the first one"):
        reflect(MarkedLate)


class Writable(Protocol):
    @overload
    def put(self, key: int) -> None: ...
    @overload
    def put(self, key: str) -> None: ...


class Writer(Writable):
    def put(self, key: int | str) -> None: ...


def test_a_mark_above_an_overload_of_another_class_does_not_count(
    reflect: Reflect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Writable.put, QUERY, True, raising=False)

    assert not reflect(Writer).methods["put"].is_query
