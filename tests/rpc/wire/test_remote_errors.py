"""An undeclared exception is a `RemoteError`, and an instance of its nearest built-in class."""

import builtins
import copy
import json
import pickle
import traceback
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest

import liferaft
from liferaft.errors import RemoteError
from liferaft.http.gateway import _close
from liferaft.http.problems import problem_of
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.wire.codec import decode_failure, decode_frame, encode, encode_raised
from liferaft.rpc.wire.exceptions import ExceptionCodec
from liferaft.rpc.wire.frames import NOTHING, Failure
from liferaft.rpc.wire.remote_errors import BUILT_IN_CLASSES


def transfer(error: BaseException, *classes: type[Exception]) -> Any:
    declared = [ExceptionCodec(cls, {}) for cls in classes]
    failure = decode_frame(encode_raised(1, error, declared))
    assert isinstance(failure, Failure)
    return decode_failure(failure, declared)


@pytest.mark.parametrize("name", BUILT_IN_CLASSES)
def test_each_class_can_be_caught_printed_and_copied(name: str) -> None:
    cls = getattr(builtins, name)
    error = transfer(type("Own", (cls,), {})("no tea"))
    error.add_note("a note")
    unpickled = pickle.loads(pickle.dumps(error))  # noqa: S301 - our own data

    for each in error, copy.copy(error), copy.deepcopy(error), unpickled:
        assert "no tea" in "".join(traceback.format_exception(each))
        assert ["a note"] == each.__notes__[1:]
        assert getattr(each, "errno", None) is None
        assert isinstance(each, RemoteError)
        assert isinstance(each, cls)


@pytest.mark.parametrize(
    "error",
    [
        StopIteration(),
        StopAsyncIteration(),
        TimeoutError(),
        BrokenPipeError(),
        MemoryError(),
        SystemExit(),
        ExceptionGroup("", [KeyError()]),
        type("Both", (ValueError, TimeoutError), {})(),
    ],
    ids=repr,
)
def test_a_misleading_class_arrives_as_a_plain_remote_error(error: BaseException) -> None:
    assert RemoteError is type(transfer(error))


@pytest.mark.parametrize("cls", [ValueError, SyntaxError, TimeoutError])
def test_the_traceback_is_printed_but_is_not_part_of_the_text(cls: type[Exception]) -> None:
    error = decode_failure(Failure(1, "remote", cls.__name__, "no tea", "shop.py\x1b", NOTHING))
    printed = "".join(traceback.format_exception(error))

    assert ("TimeoutError: no tea" if cls is TimeoutError else "no tea") == str(error)
    assert printed.splitlines()[0].endswith(f"{cls.__name__}: no tea")
    assert "shop.py" not in repr(error)
    assert 1 == printed.count("Remote traceback:\nshop.py")
    assert "\x1b" not in printed


def test_unicode_errors_count_as_their_base_class() -> None:
    error = transfer(UnicodeDecodeError("ascii", b"\xff", 0, 1, "too high"))

    assert isinstance(error, UnicodeError)
    assert not isinstance(error, UnicodeDecodeError)


@pytest.mark.parametrize("name", ["SystemExit", "TimeoutError", "eval", 7, []])
def test_a_server_cannot_choose_a_class_outside_the_table(name: object) -> None:
    details = msgspec.Raw(encode({"built_in": name}))

    assert RemoteError is type(decode_failure(Failure(1, "remote", "X", "", "", NOTHING, details)))


def test_a_declared_base_class_delivers_the_nearest_built_in_class() -> None:
    error = transfer(json.JSONDecodeError("no value", "", 0), Exception)

    assert ValueError is type(error)


class Shelf:
    def __getitem__(self, index: int) -> str:
        return ["tea", "jam"][index]

    def first(self) -> int:
        return next(iter(()))

    @liferaft.raises(KeyError)
    def forward(self) -> None:
        raise transfer(KeyError("salt"))


def test_only_an_index_error_ends_a_loop() -> None:
    with liferaft.serve(Shelf(), "127.0.0.1:0") as server:
        shelf: Any = liferaft.connect(Shelf, server.address)
        with shelf:
            assert ["tea", "jam"] == list(shelf)
            with pytest.raises(RemoteError) as raised:
                shelf.first()

    assert RemoteError is raised.type


def test_the_error_of_a_nested_call_stays_undeclared(caplog: pytest.LogCaptureFixture) -> None:
    with liferaft.serve(Shelf(), "127.0.0.1:0") as server:
        shelf: Any = liferaft.connect(Shelf, server.address)
        with shelf, pytest.raises(KeyError) as raised:
            shelf.forward()

    assert isinstance(raised.value, RemoteError)
    assert "does not declare" in caplog.text


def test_the_gateway_does_not_reveal_it_as_a_declared_exception() -> None:
    method = Interface.of(Shelf).methods["forward"]

    assert 500 == problem_of(transfer(KeyError("secret")), method).status


async def test_the_gateway_does_not_swallow_it_when_it_closes_a_stream() -> None:
    async def count() -> AsyncIterator[int]:
        try:
            yield 1
        finally:
            raise transfer(RuntimeError("no cleanup"))

    items = count()
    await anext(items)
    with pytest.raises(RemoteError):
        await _close(items)
