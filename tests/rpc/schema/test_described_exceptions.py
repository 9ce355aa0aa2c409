"""A stub from `interface_class` restores the undeclared exceptions in `types`, and no others."""

import queue
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Protocol

import pytest

import liferaft


class Jammed(Exception):
    def __init__(self, blade: int) -> None:
        super().__init__(f"blade {blade} is stuck")
        self.blade = blade


class BadlyJammed(Jammed):
    pass


class Motor(Protocol):
    def turn(self) -> None: ...


class Shutter:
    class Error(Exception):
        pass

    def fail(self) -> None:
        raise self.Error("shutter", 7)

    def open(self) -> None:
        raise Jammed(3)

    def force(self) -> None:
        raise BadlyJammed(4)

    def take(self) -> None:
        raise queue.Empty

    def find(self) -> None:
        raise KeyError("blade")

    def turn(self) -> None:
        raise Jammed(5)

    def motor(self) -> Motor:
        return self


@contextmanager
def described_shutter(*types: type) -> Iterator[Any]:
    with liferaft.serve(Shutter(), "127.0.0.1:0") as server:
        interface = liferaft.interface_class(liferaft.describe(server.address), types=types)
        stub: Any = liferaft.connect(interface, server.address)
        with stub:
            yield stub


def test_an_exception_in_types_keeps_its_class_and_attributes() -> None:
    with described_shutter(Jammed) as shutter, pytest.raises(Jammed, match="is stuck") as raised:
        shutter.open()

    assert 3 == raised.value.blade


def test_the_class_in_types_may_be_a_copy_of_one_beside_the_interface() -> None:
    copy = type("Jammed", (Exception,), {"__module__": "client.errors"})

    with described_shutter(copy) as shutter, pytest.raises(copy):
        shutter.open()


def test_the_exception_of_a_library_is_not_taken_for_a_namesake_in_types() -> None:
    namesake = type("Empty", (Exception,), {"__module__": "client.errors"})

    with described_shutter(namesake) as shutter, pytest.raises(liferaft.RemoteError) as raised:
        shutter.take()

    assert not isinstance(raised.value, namesake)


def test_the_exception_of_a_library_may_be_in_types() -> None:
    with described_shutter(queue.Empty) as shutter, pytest.raises(queue.Empty):
        shutter.take()


def test_a_nested_class_is_not_taken_for_a_namesake_in_types() -> None:
    with described_shutter(shutil.Error) as shutter, pytest.raises(liferaft.RemoteError) as raised:
        shutter.fail()

    assert not isinstance(raised.value, shutil.Error)


def test_a_nested_class_may_be_in_types() -> None:
    with described_shutter(Shutter.Error) as shutter, pytest.raises(Shutter.Error) as raised:
        shutter.fail()

    assert ("shutter", 7) == raised.value.args


def test_a_subclass_arrives_as_its_base_in_types() -> None:
    with described_shutter(Jammed) as shutter, pytest.raises(Jammed) as raised:
        shutter.force()

    assert not isinstance(raised.value, BadlyJammed)


def test_a_reference_knows_the_exceptions_in_types_too() -> None:
    with described_shutter(Jammed) as shutter, pytest.raises(Jammed):
        shutter.motor().turn()


@pytest.mark.parametrize(("method", "loaded"), [("open", Jammed), ("take", queue.Empty)])
def test_a_loaded_class_that_is_not_in_types_is_not_chosen(method: str, loaded: type) -> None:
    with described_shutter(BadlyJammed) as shutter, pytest.raises(liferaft.RemoteError) as raised:
        getattr(shutter, method)()

    assert not isinstance(raised.value, loaded)


def test_a_class_in_types_that_would_mislead_its_caller_is_not_chosen() -> None:
    misleading = type("Jammed", (StopIteration,), {})

    with described_shutter(misleading) as shutter, pytest.raises(liferaft.RemoteError) as raised:
        shutter.open()

    assert not isinstance(raised.value, StopIteration)


def test_a_built_in_exception_still_keeps_its_class() -> None:
    with described_shutter(Jammed) as shutter, pytest.raises(KeyError):
        shutter.find()


def test_a_server_keeps_the_attributes_of_a_class_in_types() -> None:
    """The class may be a library's, whose attributes hold secrets."""
    with liferaft.serve(Shutter(), "127.0.0.1:0") as server:
        interface = liferaft.interface_class(liferaft.describe(server.address), types=[Jammed])

    with (
        liferaft.serve(Shutter(), interface, "127.0.0.1:0") as server,
        pytest.raises(Jammed, match="is stuck") as raised,
    ):
        liferaft.connect(Shutter, server.address).open()

    assert not hasattr(raised.value, "blade")
