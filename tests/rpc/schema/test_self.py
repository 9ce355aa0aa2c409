"""`typing.Self` means the class, except where a chain of calls would change a copy."""

import dataclasses
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Any, Generic, Protocol, Self, TypeVar

import attrs
import msgspec
import pydantic
import pytest

import liferaft
from liferaft.actors.classes import interface_of
from liferaft.replicated.interface import replicated_interface
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.wire.codec import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.values import ValueCodec
from tools.memory_network import MemoryNetwork

ItemT = TypeVar("ItemT")


@contextmanager
def served(instance: object, interface: Any = None) -> Iterator[Any]:
    network = MemoryNetwork()
    interface = interface or type(instance)
    with (
        liferaft.serve(instance, interface, "memory:a", network=network),
        liferaft.connect(interface, "memory:a", network=network) as stub,
    ):
        yield stub


class Adding(Protocol):
    def add(self) -> Self: ...


class Chain:
    count = 0

    def add(self) -> Self:
        self.count += 1
        return self


class LongChain(Chain):
    def size(self) -> int:
        return self.count

    def parent(self) -> Self | None:
        return None

    def parts(self) -> list[Self]:
        return [self]

    def is_same(self, other: Self) -> bool:
        return other is self


def test_an_inherited_method_returns_a_reference_to_the_subclass() -> None:
    with served(LongChain()) as chain:
        assert 2 == chain.add().add().size()
        assert 2 == chain.size()


def test_self_may_be_optional_an_item_or_a_parameter() -> None:
    with served(LongChain()) as chain:
        assert chain.parent() is None
        assert chain.is_same(chain.parts()[0])


def test_self_offers_no_more_than_the_interface() -> None:
    with served(LongChain(), Adding) as chain:
        assert not hasattr(chain.add(), "size")


class Cursor:
    def __iter__(self) -> Self:
        return self

    def __next__(self) -> int:
        raise StopIteration


class NamedCursor:
    def __iter__(self) -> "NamedCursor":
        return self

    def __next__(self) -> int:
        raise StopIteration

    def position(self) -> int:
        return 0


@pytest.mark.parametrize("cls", [Cursor, NamedCursor])
def test_an_object_that_is_its_own_iterator_must_name_its_items(cls: type) -> None:
    with pytest.raises(liferaft.InterfaceError, match=r"write `Iterator\[Item\]`"):
        Interface.of(cls)


@dataclasses.dataclass
class Cart(Chain):
    pass


@dataclasses.dataclass
class FullCart:
    def add(self) -> Annotated[Self | None, "None if it is full"]:
        return None


@pytest.mark.parametrize(
    ("reflect", "cls"),
    [
        (Interface.of, Cart),
        (Interface.of, FullCart),
        (replicated_interface, Cart),
        (replicated_interface, Chain),
        (interface_of, Cart),
        (interface_of, Chain),
    ],
)
def test_a_result_that_would_be_a_copy_is_refused(reflect: Any, cls: type) -> None:
    with pytest.raises(
        liferaft.InterfaceError, match=r"add -> return: .*silently change that copy"
    ):
        reflect(cls)


class Box(Generic[ItemT]):
    def merge(self, other: Self) -> None: ...

    def clear(self) -> Self:
        return self


class IntBox(Box[int]):
    pass


def test_a_generic_class_is_told_to_use_a_subclass() -> None:
    with pytest.raises(liferaft.InterfaceError, match=r"merge.*a subclass.*\n.*clear.*a subclass"):
        Interface.of(Box[int])

    with served(IntBox()) as box:
        box.merge(box.clear())


@dataclasses.dataclass
class DataTree:
    children: list[Self]


class StructTree(msgspec.Struct):
    children: list[Self]


@attrs.define
class AttrsTree:
    children: list[Self]


class ModelTree(pydantic.BaseModel):
    children: list[Self]


@pytest.mark.parametrize("mode", [Mode.CALL, Mode.STORED_CALL])
@pytest.mark.parametrize("cls", [DataTree, StructTree, AttrsTree, ModelTree])
def test_a_field_may_refer_to_its_own_record(cls: type, mode: Mode) -> None:
    tree = cls(children=[cls(children=[])])
    codec = ValueCodec(cls, mode=mode)

    assert tree == codec.decode(encode(codec.pack(tree)))
