"""A peer sets only those slots of a built-in exception that the allowlist names."""

import builtins
import contextlib
import copy
import dataclasses
import enum
import pickle
import traceback
import types
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Protocol

import msgspec
import numpy as np
import pytest

import liferaft
from liferaft.rpc.wire import exceptions, undeclared
from liferaft.rpc.wire.codec import decode_failure, encode
from liferaft.rpc.wire.exception_attributes import BUILT_IN_SLOTS, attributes_in, has_fitting_args
from liferaft.rpc.wire.exceptions import ExceptionCodec
from liferaft.rpc.wire.frames import NOTHING, Failure
from liferaft.serialization.values import ValueCodec
from liferaft.testing import LocalActors, SimulatedCluster


def test_each_slot_of_a_built_in_exception_has_been_reviewed() -> None:
    """After a failure, read how Python's `traceback` and `str` use the slot, and add its rule."""
    unreviewed = [
        f"{cls.__name__}.{name}"
        for cls in vars(builtins).values()
        if isinstance(cls, type) and issubclass(cls, BaseException)
        for name, slot in vars(cls).items()
        if isinstance(slot, types.MemberDescriptorType) and name not in BUILT_IN_SLOTS.get(cls, ())
    ]

    assert [] == unreviewed


def received(cls: type[BaseException], **attributes: object) -> Any:
    """Return the exception in a frame that gives a declared class these attributes."""
    details = {"attributes": ValueCodec(Any).pack(attributes)}
    encoded = msgspec.Raw(encode([[]])), msgspec.Raw(encode(details))
    failure = Failure(1, "declared", cls.__name__, "text", "", *encoded)
    return decode_failure(failure, [ExceptionCodec(cls, {})])


def slot_of(error: BaseException, name: str) -> object:
    """Return a slot, or None if this Python lacks it."""
    return getattr(error, name) if hasattr(type(error), name) else None


@pytest.mark.parametrize(
    ("cls", "name", "value"),
    [
        (AttributeError, "name", "__eq__\x1b"),
        (AttributeError, "name", 7),
        (AttributeError, "obj", "text"),
        (ImportError, "name", "\x1b"),
        (ImportError, "name_from", "anything"),
        (ImportError, "msg", 7),
        (ModuleNotFoundError, "name", "script.anything"),
        (ModuleNotFoundError, "name", "script"),
        (NameError, "name", "close"),
        (OSError, "errno", "text"),
        (OSError, "strerror", 7),
        (OSError, "filename", [1]),
        (SyntaxError, "_metadata", (1, 0, None)),
        (SyntaxError, "end_offset", 1001),
        (SyntaxError, "end_offset", np.int64(5)),
        (SyntaxError, "filename", Path("\x1b")),
        (SyntaxError, "lineno", "\x1b"),
        (SyntaxError, "msg", Path("\x1b")),
        (SyntaxError, "offset", -2),
        (SyntaxError, "offset", 1.5),
        (SyntaxError, "text", b"text"),
        (SystemExit, "code", "\x1b"),
        (UnicodeDecodeError, "end", -1),
        (UnicodeDecodeError, "object", "text"),
        (UnicodeDecodeError, "start", -1),
        (UnicodeDecodeError, "start", 2**63),
        (UnicodeEncodeError, "object", b"text"),
        (UnicodeTranslateError, "object", 1.5),
    ],
)
def test_a_forged_slot_stays_empty(cls: type[BaseException], name: str, value: object) -> None:
    error = received(cls, **{name: value})

    assert isinstance(error, cls)
    assert "text" == str(error)
    assert slot_of(error, name) in (None, 0)


@pytest.mark.parametrize(
    ("cls", "args", "text", "name"),
    [
        (UnicodeDecodeError, ["utf-8", b"x", -5, -4, "reason"], "", "start"),
        (UnicodeEncodeError, ["ascii", "x", -5, -4, "reason"], "", "start"),
        (UnicodeTranslateError, ["x", -5, -4, "reason"], "", "start"),
        (SyntaxError, ["bad", ["file.py", 1, 1, "x", 1, 2**26]], "None", "end_offset"),
    ],
)
def test_a_copy_does_not_fill_the_slots_from_forged_args(
    cls: type[BaseException], args: list[object], text: str, name: str
) -> None:
    failure = Failure(1, "declared", cls.__name__, text, "", msgspec.Raw(encode([args])))
    error = decode_failure(failure, [ExceptionCodec(cls, {})])

    assert not getattr(copy.copy(error), name)
    assert not getattr(pickle.loads(pickle.dumps(error)), name)  # noqa: S301 - as a process pool does


def test_a_copy_does_not_take_its_args_from_an_attribute() -> None:
    failure = Failure(1, "declared", "UnicodeDecodeError", "", "", msgspec.Raw(encode([[]])))
    details = {"attributes": {"args": ["utf-8", b"x", -5, -4, "reason"]}}
    failure = msgspec.structs.replace(failure, details=msgspec.Raw(encode(details)))

    assert "args" not in vars(decode_failure(failure, [ExceptionCodec(UnicodeDecodeError, {})]))


@pytest.mark.parametrize("has_slots", [False, True])
def test_a_field_that_is_named_args_keeps_its_value(has_slots: bool) -> None:
    fields = [("args", tuple[str, ...], dataclasses.field(default=()))]
    cls = dataclasses.make_dataclass("Failed", fields, bases=(Exception,), slots=has_slots)
    declared = [ExceptionCodec(cls, {"args": tuple[str, ...]})]
    failure = exceptions.failure_of(1, cls(("-l",)), declared, has_traceback=False)

    assert ("-l",) == decode_failure(failure, declared).args


def test_a_peer_cannot_replace_a_method_that_is_named_args() -> None:
    cls = type("Failed", (Exception,), {"args": lambda _: ()})

    assert "args" not in vars(received(cls, args="forged"))


def test_a_field_that_is_named_args_does_not_hide_forged_args() -> None:
    class Hiding(SyntaxError):
        args = ()

    assert not has_fitting_args(Hiding.__new__(Hiding, "bad", ("file.py", 1, 2**26, "text")))


def test_args_must_have_the_values_of_the_slots_that_they_repeat() -> None:
    error = SyntaxError("bad", ("file.py", 1, 2, "text"))
    error.args = ("bad", ["file.py", 1, 2, "text"])
    assert has_fitting_args(error)

    error.args = ("bad", ["file.py", 1, 2**26, "text"])
    assert not has_fitting_args(error)


def test_args_must_have_the_types_of_the_slots_that_they_repeat() -> None:
    error = SyntaxError("bad", ("file.py", 1, 2, "text"))
    assert has_fitting_args(error)

    error.args = ("bad", ("file.py", 1, np.int64(2), "text"))
    assert not has_fitting_args(error)


@pytest.mark.parametrize("cls", [SyntaxError, ExceptionGroup])
def test_a_lazy_sequence_in_args_is_not_read(cls: type[Exception]) -> None:
    read = []

    class Lazy(Sequence[Exception]):
        def __len__(self) -> int:
            return 4

        def __getitem__(self, index: Any) -> Any:
            read.append(index)
            raise IndexError

    with contextlib.suppress(TypeError):
        assert not has_fitting_args(exceptions.create_exception(cls, ("text", Lazy()), {}))

    assert [] == read


def test_an_error_code_may_be_an_enum() -> None:
    class Code(enum.IntEnum):
        FULL = 28

    class DiskError(OSError): ...

    failure = Failure(1, "declared", "DiskError", "", "", msgspec.Raw(encode([[], 28])))
    error: Any = decode_failure(failure, [ExceptionCodec(DiskError, {"errno": Code})])

    assert Code.FULL is error.errno


def test_a_slot_without_a_rule_stays_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(BUILT_IN_SLOTS[OSError], "errno")

    assert received(OSError, errno=2).errno is None


def test_the_text_of_a_syntax_error_cannot_control_the_terminal() -> None:
    error = received(SyntaxError, msg="\x1b", filename="\x1b", text="\x1b")

    assert ["\\x1b"] * 3 == [error.msg, error.filename, error.text]


def test_no_other_exception_can_pose_as_a_syntax_error() -> None:
    assert not hasattr(received(ValueError, print_file_and_line=None), "print_file_and_line")


def test_a_class_from_a_description_cannot_pose_as_one_either() -> None:
    class Described(Exception): ...

    codec = ExceptionCodec(Described, {"print_file_and_line": int, "lineno": int})
    failure = Failure(1, "declared", "Described", "", "", msgspec.Raw(encode([[], 1, 2])))

    assert {"lineno": 2, "remote_traceback": ""} == vars(decode_failure(failure, [codec]))


class ApiError(Exception):
    """Shows the items of a response as its attributes."""

    def __getattr__(self, name: str) -> Any:
        try:
            return vars(self)["body"][name]
        except KeyError:
            raise AttributeError(name) from None


def received_declared(body: dict[str, Any]) -> Any:
    details = {"attributes": ValueCodec(Any).pack({"body": body})}
    encoded = msgspec.Raw(encode([[]])), msgspec.Raw(encode(details))
    # The text fits the empty `args`, so the class needs no subclass for its text.
    failure = Failure(1, "declared", "ApiError", "", "", *encoded)
    return decode_failure(failure, [ExceptionCodec(ApiError, {})])


def received_undeclared(body: dict[str, Any]) -> Any:
    details = {"classes": [":ApiError"], "attributes": ValueCodec(Any).pack({"body": body})}
    failure = Failure(1, "remote", "ApiError", "", "", NOTHING, msgspec.Raw(encode(details)))
    return decode_failure(failure, [], undeclared.UndeclaredCodec(__name__))


@pytest.mark.parametrize("receive", [received_declared, received_undeclared])
@pytest.mark.parametrize("name", ["__notes__", "print_file_and_line"])
def test_a_peer_cannot_supply_a_trusted_name_through_getattr(receive: Any, name: str) -> None:
    error = receive({"status": 404, name: ["\x1b[2J"]})

    assert isinstance(error, ApiError)
    assert 404 == error.status
    assert not hasattr(error, "print_file_and_line")
    assert "\x1b" not in "".join(traceback.format_exception(error))


def test_a_cause_cannot_supply_a_trusted_name_through_getattr() -> None:
    class Wrapper(Exception):
        def __getattr__(self, name: str) -> Any:
            return getattr(self.__cause__, name)

    failure = Failure(1, "declared", "Wrapper", "", "", msgspec.Raw(encode([[]])))
    error = decode_failure(failure, [ExceptionCodec(Wrapper, {})])
    error.__cause__ = SyntaxError()

    assert not hasattr(error, "print_file_and_line")


def forwarded(sent: BaseException, message: str) -> Any:
    """Return a declared exception as it arrives from a peer that claims this text for it."""
    declared = [ExceptionCodec(type(sent), {})]
    honest = exceptions.failure_of(1, sent, declared, has_traceback=True)
    return decode_failure(msgspec.structs.replace(honest, message=message), declared)


class ShowsCause(Exception):
    def __str__(self) -> str:
        return str(getattr(self.__cause__, "strerror", vars(self)["fallback"]))


@pytest.mark.parametrize(("cause", "fallback"), [("\x1b[2J", "failed"), ("failed", "\x1b[2J")])
def test_the_text_is_safe_with_its_cause_and_without_it(cause: str, fallback: str) -> None:
    sent = ShowsCause()
    vars(sent)["fallback"] = fallback
    sent.__cause__ = OSError(5, cause)

    error = forwarded(sent, "failed")

    assert "failed" == str(error) == str(copy.copy(error))
    assert isinstance(error.__cause__, OSError)
    assert 1 == len(error.__notes__)


def test_a_part_or_a_copy_of_a_group_has_no_control_characters() -> None:
    sent = ExceptionGroup("\x1b[2J", [ValueError(), KeyError()])

    group = forwarded(sent, str(sent))
    _, rest = group.split(ValueError)  # as `except*` does

    assert "\\x1b[2J (2 sub-exceptions)" == str(copy.copy(group))
    assert "\\x1b[2J (1 sub-exception)" == str(rest)


@pytest.mark.parametrize("cls", [ApiError, ValueError, KeyError])
def test_a_new_exception_of_the_received_class_has_its_own_text(cls: type[Exception]) -> None:
    wrapped = type(received(cls))("while paying")

    assert str(cls("while paying")) == str(wrapped) == str(copy.copy(wrapped))


def test_a_new_exception_of_the_received_class_escapes_its_text() -> None:
    assert "\\x1b[2J" == str(type(received(ValueError))("\x1b[2J"))


@pytest.mark.parametrize(
    ("cls", "forged"),
    [
        (UnicodeDecodeError, ("utf-8", b"x", -5, -4, "reason")),
        (UnicodeEncodeError, ("utf-8", "x", -5, -4, "reason")),
    ],
)
def test_a_new_unicode_error_does_not_read_memory_at_a_position_from_args(
    cls: type[Exception], forged: tuple[Any, ...]
) -> None:
    assert str(forged) == str(type(received(cls))(*forged))


def test_a_class_with_getattr_may_require_arguments_of_its_subclasses() -> None:
    class Coded(ApiError):
        def __init_subclass__(cls, code: int) -> None: ...

    assert isinstance(received(Coded), Coded)


def test_the_getattr_of_a_metaclass_is_not_taken_for_that_of_the_exception() -> None:
    class Meta(type):
        def __getattr__(cls, name: str) -> Any:
            raise AttributeError(name)

    class Plain(Exception, metaclass=Meta): ...

    assert not hasattr(received(Plain), "status")


def test_the_guard_of_getattr_allows_a_name_that_is_no_identifier() -> None:
    assert 5 == getattr(received_undeclared({"retry-after": 5}), "retry-after")


def test_a_sender_leaves_out_what_the_receiver_would_drop() -> None:
    """Replicas with different versions of Python must store the same reply."""
    with pytest.raises(ImportError) as raised:
        from os import nothing  # type: ignore[attr-defined] # noqa: F401 - this must fail

    assert {"msg", "name", "path"} == attributes_in(raised.value).keys()


def test_a_sender_keeps_the_object_of_an_attribute_error() -> None:
    assert {"name": "size"} == attributes_in(AttributeError(name="size", obj={"password": "x"}))


# Each way in which an exception arrives.


class Garbled(UnicodeDecodeError):
    def __init__(self) -> None:
        super().__init__("utf-8", b"\xff", 0, 1, "honest")


class Declined(Exception): ...


class Source(Protocol):
    @liferaft.raises(Garbled)
    def read(self) -> None: ...


class Decoder:
    @liferaft.raises(Garbled)
    def declared(self) -> None:
        raise Garbled

    def undeclared(self) -> None:
        raise Garbled

    @liferaft.raises(Declined)
    def cause(self) -> None:
        raise Declined from UnicodeDecodeError("utf-8", b"\xff", 0, 1, "honest")

    @liferaft.raises(ExceptionGroup, Garbled)
    def group(self) -> None:
        raise ExceptionGroup("one", [Garbled()])


class ServedDecoder(Decoder):
    @liferaft.raises(Garbled)
    def stream(self) -> Iterator[int]:
        yield 1
        raise Garbled

    def call_back(self, source: Source) -> tuple[int, str]:
        with pytest.raises(Garbled) as raised:
            source.read()
        return raised.value.start, raised.value.reason


METHODS = pytest.mark.parametrize("method", ["declared", "undeclared", "cause", "group"])


@pytest.fixture
def forging_sender(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each sender forge `start`. Without `object`, a receiver that takes it does not crash."""
    for module in (exceptions, undeclared):
        monkeypatch.setattr(module, "attributes_in", lambda _: {"start": -5, "reason": "forged"})


def check_forged(error: Any) -> None:
    inner = error.exceptions[0] if isinstance(error, ExceptionGroup) else error.__cause__ or error

    assert isinstance(inner, UnicodeDecodeError)
    assert (0, "forged") == (inner.start, inner.reason)


@pytest.fixture
def served() -> Iterator[Any]:
    with liferaft.serve(ServedDecoder(), "127.0.0.1:0") as server:
        stub: Any = liferaft.connect(ServedDecoder, server.address)
        with stub:
            yield stub


@METHODS
@pytest.mark.usefixtures("forging_sender")
def test_the_rule_holds_for_a_served_object(served: Any, method: str) -> None:
    with pytest.raises((Garbled, Declined, ExceptionGroup)) as raised:
        getattr(served, method)()

    check_forged(raised.value)


@pytest.mark.usefixtures("forging_sender")
def test_the_rule_holds_for_a_stream(served: Any) -> None:
    with pytest.raises(Garbled) as raised:
        list(served.stream())

    check_forged(raised.value)


@pytest.mark.usefixtures("forging_sender")
def test_the_rule_holds_for_a_callback(served: Any) -> None:
    class Forger:
        def read(self) -> None:
            raise Garbled

    assert (0, "forged") == served.call_back(Forger())


@METHODS
@pytest.mark.usefixtures("forging_sender")
def test_the_rule_holds_for_the_reply_of_an_actor(method: str) -> None:
    with LocalActors(Decoder), pytest.raises((Garbled, Declined, ExceptionGroup)) as raised:
        getattr(liferaft.Actors(Decoder)["key"], method)()

    check_forged(raised.value)


@pytest.mark.usefixtures("forging_sender")
def test_the_rule_holds_for_the_stored_reply_of_a_command() -> None:
    async def call() -> None:
        with pytest.raises(Garbled) as raised:
            await liferaft.acall(cluster.stub(Decoder).declared)
        check_forged(raised.value)

    with SimulatedCluster(Decoder) as cluster:
        cluster.run(call)
