"""Declared exceptions keep their attributes, args, text, cause and notes."""

import copy
import dataclasses
import json
import pathlib
import subprocess
import threading
import traceback
from typing import Any, Self

import msgspec
import pydantic
import pydantic_core
import pytest

import liferaft
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.wire.codec import decode_failure, decode_frame, encode, encode_raised
from liferaft.rpc.wire.exceptions import NESTED_MAX, ExceptionCodec, exception_of, failure_of
from liferaft.rpc.wire.frames import Failure
from tests.rpc.values import Level, Order


class Refusal(Exception):
    def __init__(self, level: Level, *, order: Order | None = None, other: object = None) -> None:
        self.level, self.order, self._other = level, order, other

    def __str__(self) -> str:
        return f"{self.level.name}: {self.order!r}, {self._other!r}"


class FinalRefusal(Refusal):
    def __str__(self) -> str:
        return "never"


class Slotted(Exception):
    __slots__ = ("code",)

    def __new__(cls, *, code: int | None) -> Self:
        return super().__new__(cls)

    def __init__(self, *, code: int | None) -> None:
        self.code = code


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    order: Order
    _count: int


def transfer(error: BaseException, cls: type[BaseException] | None = None) -> Any:
    class Desk:
        @liferaft.raises(cls or type(error))
        def ask(self) -> None: ...

    declared = Interface.of(Desk).methods["ask"].declared
    failure = decode_frame(encode_raised(1, error, declared))
    assert isinstance(failure, Failure)
    return decode_failure(failure, declared)


def state_of(error: BaseException) -> dict[str, str]:
    names = {name for name in dir(error) if not name.startswith("__")} - {"remote_traceback"}
    values = {name: getattr(error, name, "missing") for name in names}
    return {name: repr(value) for name, value in values.items() if not callable(value)}


@pytest.mark.parametrize(
    "error",
    [
        Refusal(Level.LOW, order=Order(item="tea"), other={"a": (1, 2)}),
        Refusal(Level.LOW, other=KeyError("inner")),
        Slotted(code=None),
        Frozen(Order(item="tea"), 2),
        KeyError((1, "a")),
        OSError("only a text"),
        FileNotFoundError(2, "No such file", "a", None, "b"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid start byte"),
        SyntaxError("bad", ("file.py", 1, 2, "text")),
        UnicodeEncodeError("ascii", "é", 0, 1, "ordinal not in range"),
        OSError(2, "No such file", pathlib.Path("a")),
        ImportError("missing", name="package.module", path="module.py"),
        StopIteration([1]),
        json.JSONDecodeError("Expecting value", "[", 1),
        subprocess.CalledProcessError(1, [pathlib.Path("false")], output=b"out"),
        ExceptionGroup("two", [ValueError(1), ExceptionGroup("one", [KeyError("a")])]),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_exception_keeps_its_class_state_and_text(error: Exception) -> None:
    received = transfer(error)

    assert (type(error), str(error)) == (type(received), str(received))
    assert state_of(error) == state_of(received)


def test_causes_keep_their_class_if_it_is_declared_or_built_in() -> None:
    error = Refusal(Level.LOW)
    error.__cause__ = second = Refusal(Level.LOW, other=2)
    second.__cause__ = third = KeyError("a")
    third.__cause__ = Slotted(code=1)
    cause = transfer(error).__cause__

    assert (Refusal, 2) == (type(cause), cause._other)
    assert "KeyError('a')" == repr(cause.__cause__)
    assert cause.__cause__.__cause__.remote_type.endswith(".Slotted")


def test_a_cycle_of_causes_is_cut() -> None:
    error = KeyError("a")
    error.__cause__ = error
    received = transfer(error)
    for _ in range(NESTED_MAX):
        received = received.__cause__

    assert received.__cause__ is None


def test_the_remote_traceback_is_printed_below_the_local_one_and_the_notes() -> None:
    with pytest.raises(ValueError, match="server") as remote:
        int("on the server")
    remote.value.add_note("a note")
    with pytest.raises(ValueError, match="server") as local:
        raise transfer(remote.value)
    printed = "".join(traceback.format_exception(local.value))

    assert printed.index("raise transfer") < printed.index("a note") < printed.index('int("on')
    assert 'int("on the server")' in vars(local.value)["remote_traceback"]
    assert ["a note"] == local.value.__notes__[:-1] == transfer(local.value).__notes__[:-1]


def test_a_built_in_subclass_keeps_its_class() -> None:
    assert FileNotFoundError is type(transfer(FileNotFoundError(2, "No such file"), OSError))


def test_an_undeclared_subclass_keeps_its_text() -> None:
    received = transfer(FinalRefusal(Level.LOW), Refusal)

    assert isinstance(received, Refusal)
    assert ("never", "never") == (str(received), str(copy.copy(received)))


def test_an_attribute_that_cannot_be_sent_is_replaced_and_named_in_a_note() -> None:
    error = Refusal(Level.LOW, other=threading.Lock())
    received = transfer(error)

    assert (str(error), "<unlocked _thread.lock object>") == (str(received), received._other)
    assert "replaced _other, because its type lock" in received.__notes__[0]


def test_a_server_can_replace_neither_the_class_nor_its_methods() -> None:
    details = {"attributes": {"add_note": 1, "__notes__": 1}, "built_in": "MemoryError"}
    encoded = msgspec.Raw(encode([[]])), msgspec.Raw(encode(details))
    failure = Failure(1, "declared", "KeyError", "", "", *encoded)
    received = decode_failure(failure, [ExceptionCodec(KeyError, {})])

    assert (KeyError, {"remote_traceback": ""}) == (type(received), vars(received))


def test_an_attribute_error_does_not_send_its_object() -> None:
    received = transfer(AttributeError("missing", name="size", obj={"password": "secret"}))

    assert ("size", None) == (received.name, received.obj)


def test_a_server_cannot_raise_an_undeclared_built_in_exception() -> None:
    failure = Failure(1, "declared", "KeyError", "", "", msgspec.Raw(encode([[]])))

    assert liferaft.RemoteError is type(decode_failure(failure))


def test_annotations_may_be_unresolvable_and_attributes_unset() -> None:
    hints = {"response": "Missing | None", "code": "int", "level": "Level"}
    cls = type("Partial", (Exception,), {"__annotations__": hints, "__module__": __name__})
    error = cls("text")
    error.response, error.level = "gone", Level.LOW
    received = transfer(error)

    assert (cls, state_of(error)) == (type(received), state_of(received))


def test_a_large_group_keeps_its_members() -> None:
    error = ExceptionGroup("many", [ValueError(number) for number in range(40)])

    assert repr(error) == repr(transfer(error))


@pytest.mark.parametrize("is_hidden", [False, True])
def test_a_validation_error_keeps_its_errors(is_hidden: bool) -> None:
    class Form(pydantic.BaseModel, hide_input_in_errors=is_hidden):
        count: int = pydantic.Field(gt=0)
        name: str
        city: str

        @pydantic.field_validator("name", "city")
        @classmethod
        def refuse(cls, text: str) -> str:
            raise ValueError("no") if text else pydantic_core.PydanticCustomError("own", "empty")

    with pytest.raises(pydantic.ValidationError) as raised:
        Form(count=0, name="secret", city="")
    received = transfer(raised.value)

    assert isinstance(received, pydantic.ValidationError)
    assert str(raised.value) == str(received)
    assert raised.value.json(include_input=False) == received.json(include_input=False)
    assert is_hidden == ("secret" not in received.json())


def test_a_validation_error_with_a_forged_title_is_a_remote_error() -> None:
    fields = msgspec.Raw(encode([[7, "[]"]]))
    failure = Failure(1, "declared", "ValidationError", "text", "", fields)
    received = decode_failure(failure, [ExceptionCodec(pydantic.ValidationError, {})])

    assert "RemoteError('ValidationError', 'text')" == repr(received)


@pytest.mark.parametrize(
    "line",
    [
        {"type": "own", "msg": "{a}", "ctx": {"a": "large"}},
        {"type": "own", "msg": "{a}", "ctx": {"a": "{b}{b}", "b": "{c}{c}", "c": "large"}},
        {"type": "own", "msg": "{a}", "ctx": {str(key): 1 for key in range(17)}},
        {
            "type": "union_tag_invalid",
            "url": "",
            "msg": "{a}",
            "ctx": {"discriminator": "{tag}", "tag": "{expected_tags}", "expected_tags": "large"},
        },
    ],
)
def test_a_validation_error_does_not_expand_its_message(line: dict[str, Any]) -> None:
    fields = msgspec.Raw(encode([["Form", json.dumps([{"loc": [], **line}])]]))
    failure = Failure(1, "declared", "ValidationError", "text", "", fields)
    received = decode_failure(failure, [ExceptionCodec(pydantic.ValidationError, {})])

    assert isinstance(received, pydantic.ValidationError)
    assert [(line["type"], "{a}")] == [(each["type"], each["msg"]) for each in received.errors()]
    assert "ctx" not in received.errors()[0]


def test_an_invalid_retry_delay_is_left_out() -> None:
    delay: Any = "soon"

    assert transfer(liferaft.Overloaded("busy", delay), KeyError).retry_after is None


class Shortened(Exception):
    def __init__(self, parts, code=0):
        super().__init__("".join(parts))


@pytest.mark.parametrize("parts", ["\x1b[2J", ["\x1b[2J"], {"\x1b[2J": 1}])
def test_the_text_of_a_copy_has_no_control_characters(parts):
    error = Shortened("")
    error.args = (parts, 1)
    declared = [ExceptionCodec(Shortened, {})]

    received = exception_of(failure_of(1, error, declared, has_traceback=False), declared)

    assert "\x1b" not in str(copy.copy(received))
    assert (parts, 1) == received.args
