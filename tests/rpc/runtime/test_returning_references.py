"""A reference that comes back to its owner must have the declared type."""

from collections.abc import Callable
from typing import Any, Protocol
from unittest.mock import Mock

import pytest

import liferaft
from liferaft.errors import InvalidArgument
from liferaft.rpc.runtime.references import ReferenceTable
from liferaft.rpc.schema.interface import Interface


class Input(Protocol):
    def read(self) -> str: ...


class Output(Protocol):
    def write(self, text: str) -> None: ...


class Draft:
    def read(self) -> str:
        return "draft"

    def write(self, text: str) -> None: ...


class Note:
    def read(self) -> str:
        return "note"


class Document:
    def read(self) -> str:
        return "contract"

    @liferaft.role("writer")
    def write(self, text: str) -> None: ...


class Contract(Document, Output): ...


class Callback(Protocol):
    def __call__(self, text: str) -> None: ...


def round_trip(value: object, sent_as: Any, declared: Any) -> object:
    class Owner:
        def swap(self, reference: Any) -> Any: ...

    Owner.swap.__annotations__ = {"reference": declared, "return": sent_as}
    method = Interface.of(Owner).methods["swap"]
    table = ReferenceTable(make_stub=Mock(), on_release=Mock(), is_server=True)
    number, _ = table.result_out(method, value)
    return table.arguments_in(method, (-number,))[0]


@pytest.mark.parametrize(
    ("value", "sent_as", "declared"),
    [
        (Draft(), Output, Output),
        (Document(), Document, Input),
        (Contract(), Contract, Document),
        (Draft().write, Callable[[str], None], Callable[[str], Any]),
        (print, Callable[[str | int], None], Callable[[str], None]),
        (Draft().write, Callback, Callable[[str], None]),
        (Draft().write, Callable[[str], None], Callback),
    ],
)
def test_a_matching_reference_is_the_object(value: object, sent_as: Any, declared: Any) -> None:
    assert value is round_trip(value, sent_as, declared)


@pytest.mark.parametrize(
    ("value", "sent_as", "declared"),
    [
        (Document(), Input, Document),
        (Document(), Document, Output),
        (Document(), Document, Note),
        (Draft(), Input, Output),
        (Draft(), Draft, Callable[[str], None]),
        (Contract(), Contract, Output),
        (Contract(), Input, Output),
        (Contract(), Output, Output),
        (Document().write, Callback, Callback),
        (Document().write, Callable[[str], None], Callable[[str], None]),
    ],
)
def test_any_other_reference_is_refused(value: object, sent_as: Any, declared: Any) -> None:
    with pytest.raises(InvalidArgument, match="cannot go back to its owner"):
        round_trip(value, sent_as, declared)


def test_a_reference_survives_if_its_older_stub_is_deleted_while_it_arrives() -> None:
    class Receiver:
        def first(self, reference: Input) -> None: ...
        def second(self, reference: Output) -> None: ...

    def make_stub(*_: object) -> object:
        held.clear()
        return Draft()

    held: list[object] = []
    methods = Interface.of(Receiver).methods
    table = ReferenceTable(make_stub=make_stub, on_release=lambda: None)
    held.append(table.arguments_in(methods["first"], (1,)))
    held.append(table.arguments_in(methods["second"], (1,)))

    assert not table.take_released()
