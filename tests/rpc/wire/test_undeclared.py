"""An undeclared exception keeps its class, and a forged reply can choose no other."""

import argparse
import configparser
import copy
import enum
import pickle
import queue
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any, Protocol
from zipfile import BadZipFile

import msgspec
import pytest

import liferaft
from liferaft.errors import RemoteError
from liferaft.http.problems import problem_of
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.wire.codec import decode_failure, decode_frame, encode, encode_raised
from liferaft.rpc.wire.exceptions import ExceptionCodec
from liferaft.rpc.wire.frames import NOTHING, Failure
from liferaft.rpc.wire.undeclared import UndeclaredCodec
from liferaft.testing import LocalActors, ManualClock, SimulatedCluster

CODEC = UndeclaredCodec(__name__)


class Size(enum.Enum):
    LARGE = "large"


class Error(Exception):
    def explain(self) -> str:
        return "ask again"


class SoldOut(Error, ValueError):
    def __init__(self, item: object, *, days: object = 2) -> None:
        super().__init__(f"no {item}")
        self.days = days
        self._supplier = "secret"


@dataclass(frozen=True)
class Frozen(Exception):
    days: int


class Slotted(Exception):
    __slots__ = ("days",)

    def __init__(self, days: int) -> None:
        self.days = days


class Coded(Exception):
    def __init_subclass__(cls, *, code: int) -> None:
        pass


class Late(Error, TimeoutError):
    pass


class Lost(Error, ConnectionError):
    pass


class Misused(Error, liferaft.UsageError):
    pass


class Unparsable(SyntaxError):
    pass


class Exit(SystemExit):
    pass


class Shop:
    def buy(self, size: Size) -> None:
        raise SoldOut("tea", days=size)

    def freeze(self) -> None:
        raise Frozen(2)

    @liferaft.query
    def price(self) -> int:
        raise SoldOut("tea")


class Counter(Protocol):
    def items(self) -> Iterator[str]: ...
    def ask(self, question: Callable[[], None], listener: "Listener") -> list[bool]: ...


class Listener(Protocol):
    def hear(self) -> None: ...


class Deaf:
    def hear(self) -> None:
        raise SoldOut("tea")


class CounterObject:
    def items(self) -> Iterator[str]:
        yield "jam"
        raise SoldOut("tea")

    def ask(self, question: Callable[[], None], listener: Listener) -> list[bool]:
        kept = []
        for callback in question, listener.hear:
            with pytest.raises(RemoteError) as raised:
                callback()
            kept.append(isinstance(raised.value, Error))
        return kept


def frame_of(error: BaseException, codec: UndeclaredCodec = CODEC) -> Failure:
    failure = decode_frame(encode_raised(1, error, (), codec, has_traceback=False))
    assert isinstance(failure, Failure)
    return failure


def transfer(error: BaseException) -> Any:
    return decode_failure(frame_of(error), (), CODEC)


def forged(name: object = ":SoldOut", **details: object) -> Any:
    data = msgspec.Raw(encode({"classes": [name], **details}))
    return decode_failure(Failure(1, "remote", "a.SoldOut", "no\x1b", "", NOTHING, data), (), CODEC)


class UnknownUser(Exception):
    @property
    def name(self) -> object:
        return self.args[0]


class NoSuchSetting(AttributeError): ...


@pytest.mark.parametrize("base", [ModuleNotFoundError, NameError, AttributeError])
def test_a_server_cannot_add_a_base_for_which_python_trusts_a_property(base: type) -> None:
    error = forged(":UnknownUser", built_in=base.__name__)

    assert isinstance(error, UnknownUser)
    assert not isinstance(error, base)


def test_a_server_cannot_make_a_built_in_slot_raise() -> None:
    error = forged(":NoSuchSetting", attributes={"name": "size"}, left_out=["obj"])

    assert ("size", None) == (error.name, error.obj)


def test_an_own_exception_keeps_its_class_text_and_public_attributes() -> None:
    error = transfer(SoldOut("tea"))
    unpickled = pickle.loads(pickle.dumps(error))  # noqa: S301 - our own data

    for each in error, copy.copy(error), unpickled, transfer(error):
        assert isinstance(each, RemoteError)
        assert isinstance(each, SoldOut)
        assert "no tea" == str(each)
        assert ("no tea",) == each.args
        assert 2 == each.days
        assert not hasattr(each, "__notes__")


@pytest.mark.parametrize(
    ("sent", "args"),
    [
        (KeyError("z"), ("z",)),
        (ValueError(1, (2, 3)), (1, (2, 3))),
        (ValueError(), ()),
        (Exception("no receipt", 7), ("no receipt", 7)),
        (ValueError(range), ("<class 'range'>",)),
        (KeyError("z" * 20_000), (repr("z" * 20_000),)),
        (UnicodeEncodeError("ascii", "secret", 0, 1, "no"), None),
    ],
)
def test_a_built_in_class_keeps_its_args_or_else_its_text(sent: Exception, args: object) -> None:
    error = transfer(sent)
    unpickled = pickle.loads(pickle.dumps(error))  # noqa: S301 - our own data

    for each in error, copy.copy(error), unpickled:
        assert ((str(sent),) if args is None else args) == each.args
        # Only an error that has lost its class names it.
        assert ("UnicodeEncodeError: " if args is None else "") + str(sent) == str(each)


@pytest.mark.parametrize("sent", [FileNotFoundError(2, "no menu"), socket.gaierror(2, "no menu")])
def test_an_os_error_keeps_its_errno(sent: OSError) -> None:
    error = transfer(sent)

    assert [2, 2, 2] == [each.errno for each in (error, copy.copy(error), transfer(error))]


class Refusal(Exception):
    GONE = 410
    status: object = 500
    errno = -1

    @property
    def is_refused(self) -> bool:
        return True

    def __init__(self, status: object) -> None:
        self.status = status


def test_an_attribute_that_stayed_in_the_server_does_not_show_the_default_of_its_class() -> None:
    error = transfer(Refusal(range))

    for each in error, copy.copy(error), transfer(error):
        with pytest.raises(AttributeError, match=r"status has stayed .* @liferaft\.raises"):
            _ = each.status


@pytest.mark.parametrize("name", ["Unknown", "Refusal"])
def test_a_base_class_does_not_show_a_default_that_the_raised_class_overrides(name: str) -> None:
    body = {"status": 404, "errno": 7, "__init__": Exception.__init__, "__module__": "server"}
    error = transfer(type(name, (Refusal,), body)())

    assert isinstance(error, Refusal)
    assert not hasattr(error, "status")
    assert not hasattr(error, "errno")
    assert (410, True) == (error.GONE, error.is_refused)


def test_the_raised_class_keeps_the_defaults_that_its_instance_has_not_replaced() -> None:
    assert -1 == transfer(Refusal(404)).errno


def test_a_class_that_only_the_server_declares_does_not_show_its_default() -> None:
    failure = decode_frame(encode_raised(1, Refusal(404), [ExceptionCodec(Refusal, {})], CODEC))
    assert isinstance(failure, Failure)
    error = decode_failure(failure, (), CODEC)

    assert isinstance(error, Refusal)
    assert not hasattr(error, "status")


@pytest.mark.parametrize("errno", [2**70, "two"])
def test_an_errno_that_cannot_be_sent_does_not_cost_the_class(errno: object) -> None:
    assert isinstance(transfer(BadDisk(errno, "full")), BadDisk)


class BadDisk(OSError):
    pass


def test_a_file_name_that_stayed_in_the_server_does_not_read_as_none() -> None:
    error = transfer(BadDisk(36, "too long", "x" * 20_000))

    assert 36 == error.errno
    with pytest.raises(AttributeError, match="filename has stayed in the server"):
        _ = error.filename


def test_a_client_with_another_interface_reads_the_errno_of_an_imported_class(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client = ModuleType("client")
    vars(client)["BadDisk"] = BadDisk
    monkeypatch.setitem(sys.modules, "client", client)
    error: Any = decode_failure(frame_of(BadDisk(28, "full")), (), UndeclaredCodec("client"))

    assert (True, 28) == (isinstance(error, BadDisk), error.errno)


def test_a_declared_os_error_that_was_received_is_passed_on_with_its_errno() -> None:
    declared = [ExceptionCodec(FileNotFoundError, {})]
    failure = decode_frame(encode_raised(1, transfer(FileNotFoundError(2, "no")), declared, CODEC))
    assert isinstance(failure, Failure)
    error: Any = decode_failure(failure, declared, CODEC)

    assert ((2, "no"), 2) == (error.args, error.errno)


@pytest.mark.parametrize(("name", "is_sent"), [("errors", True), ("library.errors", False)])
def test_the_modules_outside_of_packages_are_one_application(
    name: str, is_sent: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    app, errors = ModuleType("app"), ModuleType(name)
    cls = type("Gone", (Exception,), {"__module__": name, "status": 500})
    vars(app)["Gone"] = vars(errors)["Gone"] = cls
    monkeypatch.setitem(sys.modules, "app", app)
    monkeypatch.setitem(sys.modules, name, errors)
    codec, sent = UndeclaredCodec("app"), cls()
    sent.status = 404
    error = decode_failure(frame_of(sent, codec), (), codec)

    assert isinstance(error, cls)
    assert (404 if is_sent else None) == getattr(error, "status", None)


def test_a_module_of_the_standard_library_is_no_part_of_a_flat_application(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "app", ModuleType("app"))
    sent = subprocess.CalledProcessError(1, "deploy", output="secret")

    assert b"secret" not in bytes(frame_of(sent, UndeclaredCodec("app")).details)


def test_a_built_in_class_passes_on_its_args_and_nothing_else() -> None:
    sent = KeyError(7)
    vars(sent)["headers"] = "secret"
    error = transfer(transfer(sent))

    assert b"secret" not in encode(frame_of(sent))
    assert (7,) == error.args
    assert 500 == problem_of(error, Interface.of(Shop).methods["buy"]).status


@pytest.mark.parametrize("args", ["text", ("x" * 20_000,)], ids=["text", "large"])
def test_forged_args_of_a_built_in_class_are_dropped(args: object) -> None:
    attributes = {"args": CODEC.classes.encoded(args)}

    assert ("no\x1b",) == forged("", built_in="KeyError", attributes=attributes).args


def test_the_repr_shows_the_args() -> None:
    assert "SoldOut('no tea')" == repr(transfer(SoldOut("tea")))


class Rejected(Exception):
    _status = 500

    def __init__(self) -> None:
        self._status = 404
        self._reasons = ["late"]

    def __len__(self) -> int:
        return len(self._reasons)

    @property
    def status(self) -> int:
        return self._status

    _HINT = "ask again"

    def _hint(self) -> str:
        return self._HINT


def test_a_default_does_not_stand_in_for_a_private_attribute() -> None:
    error = transfer(Rejected())

    with pytest.raises(AttributeError, match=r"_status is private.*@liferaft\.raises"):
        _ = error.status
    error._status = 410
    assert 410 == error.status
    assert "ask again" == error._hint()


def test_the_truth_test_needs_no_private_attribute() -> None:
    error = transfer(Rejected())

    assert error
    assert "Rejected" in "".join(traceback.format_exception(error))


class Sealing(type):
    def __init__(cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any]) -> None:
        if any(isinstance(base, Sealing) for base in bases):
            raise TypeError("no subclasses")


class Sealed(Error, metaclass=Sealing):
    pass


def test_a_class_that_refuses_subclasses_arrives_as_its_base() -> None:
    assert isinstance(transfer(Sealed()), Error)


def test_a_reply_has_at_most_32_names_of_each_kind() -> None:
    cls: type = Error
    for number in range(40):
        cls = type(f"Level{number}", (cls,), {})
    error = cls()
    vars(error).update({f"attribute_{number}": object() for number in range(40)})
    details = msgspec.msgpack.decode(frame_of(error).details)

    assert 32 == len(details["classes"])
    assert 32 == len(details["left_out"])


def test_a_client_reads_at_most_32_names_of_each_kind() -> None:
    noted = forged(attributes={"days": 1}, left_out=["x"] * 40)

    assert isinstance(forged(classes=[":Unknown"] * 31 + [":SoldOut"]), SoldOut)
    assert RemoteError is type(forged(classes=[":Unknown"] * 32 + [":SoldOut"]))
    assert 32 == noted.__notes__[-1].replace("exception", "").count("x")


@pytest.mark.parametrize(("module", "is_kept"), [("liferaft.shop", False), ("liferafts", True)])
def test_the_interfaces_of_liferaft_keep_no_class(module: str, is_kept: bool) -> None:
    interface = Interface.of(type("Plain", (Deaf,), {"__module__": module}))

    assert is_kept == (interface.methods["hear"].undeclared is not None)


def test_private_attributes_stay_in_the_server() -> None:
    assert b"secret" not in encode(frame_of(SoldOut("tea")))


@pytest.mark.parametrize("cls", [Frozen, Slotted])
def test_unusual_classes_keep_their_attributes(cls: type[Exception]) -> None:
    assert 2 == transfer(cls(2)).days


def test_the_hook_for_subclasses_is_not_called() -> None:
    assert isinstance(transfer(Coded()), Coded)


@pytest.mark.parametrize("cls", [configparser.Error, queue.Empty, BadZipFile])
def test_an_imported_class_keeps_only_its_text(cls: type[Exception]) -> None:
    sent = cls("no tea")
    vars(sent)["headers"] = "secret"
    error = transfer(sent)

    assert b"secret" not in encode(frame_of(sent))
    assert isinstance(error, cls)
    assert not isinstance(error, Error)
    assert "no tea" == str(error)
    assert "@liferaft.raises" in error.__notes__[-1]


@pytest.mark.parametrize("cls", [Late, Lost, Misused, Unparsable, TimeoutError])
def test_a_misleading_class_is_not_kept(cls: type[Exception]) -> None:
    error = transfer(cls())

    assert not isinstance(error, cls | Error)
    assert "@liferaft.raises" in error.__notes__[-1]


def test_a_built_in_class_needs_no_advice() -> None:
    assert not hasattr(transfer(KeyError("tea")), "__notes__")


def test_a_class_that_the_client_lacks_arrives_as_its_bases() -> None:
    error = transfer(type("Unknown", (Error, KeyError), {})())

    assert isinstance(error, Error)
    assert isinstance(error, KeyError)
    assert "Unknown, declare the exception with @liferaft.raises" in error.__notes__[-1]


def test_a_class_that_only_the_server_declares_is_kept() -> None:
    failure = decode_frame(encode_raised(1, SoldOut("tea"), [ExceptionCodec(SoldOut, {})]))

    assert isinstance(failure, Failure)
    assert isinstance(decode_failure(failure, (), CODEC), SoldOut)


@pytest.mark.parametrize(
    "days",
    [object(), "x" * 20_000, msgspec.json.decode("[" * 40 + "]" * 40)],
    ids=["object", "large", "deep"],
)
def test_an_attribute_that_cannot_be_sent_is_named_in_a_note(days: object) -> None:
    error = transfer(SoldOut("tea", days=days))

    assert ("no tea",) == error.args
    assert not hasattr(error, "days")
    assert "days of SoldOut" in error.__notes__[-1]


def test_the_reply_is_bounded() -> None:
    error = Error()
    vars(error).update({f"attribute_{number}": number for number in range(5000)})

    assert len(encode(frame_of(error))) < 20_000


def test_equal_sets_give_the_same_reply() -> None:
    first, second = (frame_of(SoldOut("tea", days=set(order))) for order in ([0, 8], [8, 0]))

    assert encode(first) == encode(second)


@pytest.mark.parametrize(
    "name",
    [
        "tarfile:TarError",
        ":pytest.fail.Exception",
        "builtins:StopIteration",
        "liferaft.errors:NoLeader",
        ":Late",
        ":Unparsable",
        ":Exit",
        ":Shop",
        ":transfer",
        "." * 100,
        7,
    ],
)
def test_a_forged_reply_cannot_choose_a_foreign_class(name: object) -> None:
    __import__("tarfile")

    assert RemoteError is type(forged(name))


def test_a_forged_reply_imports_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []
    lazy = ModuleType("lazy")
    vars(lazy)["__getattr__"] = asked.append
    monkeypatch.setitem(sys.modules, "lazy", lazy)
    monkeypatch.delitem(sys.modules, "netrc", raising=False)
    forged("lazy:Error")
    forged("netrc:NetrcParseError")

    assert [] == asked
    assert "netrc" not in sys.modules


@pytest.mark.parametrize(
    "name",
    [
        *("_supplier", "__class__", "__notes__", "__dict__", "explain", "add_note", "a b", "args"),
        *("remote_type", "remote_message", "remote_traceback", "is_call_error"),
    ],
)
def test_a_forged_reply_sets_only_public_attributes(name: str) -> None:
    error = forged(attributes={name: "forged"})

    assert isinstance(error, SoldOut)
    assert "forged" not in vars(error).values()
    assert ("no\x1b",) == error.args


def test_a_forged_reply_sets_no_attribute_of_an_imported_class() -> None:
    error = forged("argparse:ArgumentError", attributes={"message": "forged"})

    assert isinstance(error, argparse.ArgumentError)
    assert not hasattr(error, "message")


@pytest.mark.parametrize(
    "attributes", [{"days": "x" * 20_000}, {"days": msgspec.Raw(b"\xa1\xff")}, [1], {1: 2}]
)
def test_huge_or_malformed_attributes_are_dropped(attributes: object) -> None:
    error = forged(attributes=attributes)

    assert isinstance(error, RemoteError)
    assert not hasattr(error, "days")


def test_a_forged_reply_cannot_control_the_terminal() -> None:
    attributes = {"msg": "\x1b", "text": "\x1b", "lineno": 1}
    error = forged(":Error", built_in="SyntaxError", attributes=attributes)
    noted = forged(attributes={"days": 1}, left_out=["\x1b"])

    assert "\x1b" not in "".join(traceback.format_exception(error))
    assert "\x1b" not in "".join(traceback.format_exception(noted))


def test_the_gateway_shows_nothing_of_it() -> None:
    problem = problem_of(transfer(SoldOut("tea")), Interface.of(Shop).methods["buy"])

    assert {"title": "Internal Server Error", "status": 500} == msgspec.to_builtins(problem)


@pytest.fixture
def counter() -> Iterator[Any]:
    with liferaft.serve(CounterObject(), Counter, "127.0.0.1:0") as server:
        stub: Any = liferaft.connect(Counter, server.address)
        with stub:
            yield stub


def test_the_exception_of_a_stream_keeps_its_class(counter: Counter) -> None:
    with pytest.raises(SoldOut) as raised:
        list(counter.items())

    assert 2 == raised.value.days


def test_a_callback_cannot_choose_a_class_in_the_server(
    counter: Counter, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forge(number: int, error: BaseException, *_: object, **__: object) -> bytes:
        return encode_raised(number, error, (), CODEC)

    monkeypatch.setattr("liferaft.rpc.runtime.object_dispatcher.encode_raised", forge)

    assert [False, False] == counter.ask(Deaf().hear, Deaf())


def test_a_callback_sends_no_attributes(counter: Counter, monkeypatch: pytest.MonkeyPatch) -> None:
    frames = []

    def record(*arguments: Any, **options: Any) -> bytes:
        frames.append(encode_raised(*arguments, **options))
        return frames[-1]

    monkeypatch.setattr("liferaft.rpc.runtime.object_dispatcher.encode_raised", record)
    counter.ask(Deaf().hear, Deaf())

    assert [False, False] == [b"attributes" in frame for frame in frames]


def check_shop(shop: Shop) -> None:
    with pytest.raises(SoldOut) as raised:
        shop.buy(Size.LARGE)
    assert Size.LARGE is raised.value.days
    with pytest.raises(SoldOut):
        shop.price()
    with pytest.raises(Frozen):
        shop.freeze()


def test_a_served_object_keeps_the_class() -> None:
    with liferaft.serve(Shop(), "127.0.0.1:0") as server:
        shop: Any = liferaft.connect(Shop, server.address)
        with shop:
            check_shop(shop)


def test_an_actor_keeps_the_class() -> None:
    with LocalActors(Shop):
        check_shop(liferaft.Actors(Shop)["corner"])


def test_a_manual_clock_keeps_the_class() -> None:
    check_shop(ManualClock(Shop()).stub)


def test_a_replicated_object_keeps_the_class() -> None:
    async def buy() -> None:
        shop = cluster.stub(Shop)
        with pytest.raises(SoldOut) as raised:
            await liferaft.acall(shop.buy, Size.LARGE)
        assert Size.LARGE is raised.value.days
        await cluster.wait_equal()

    with SimulatedCluster(Shop) as cluster:
        cluster.run(buy)


ERROR = """
class SoldOut(Exception):
    def __init__(self, days):
        self.days = days
"""
PROGRAM = """
import liferaft

class Shop:
    def buy(self) -> None:
        raise SoldOut(2)

if __name__ == "__main__":
    with liferaft.Node(Shop, data="data") as node:
        try:
            node.stub(Shop).buy()
        except SoldOut as error:
            print(getattr(error, "days", "no days"))
"""


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(
    ("head", "command", "printed"),
    [
        (ERROR, "shop/main.py", "2"),
        ("from shop.errors import SoldOut", "-m shop.main", "2"),
        ("from errors import SoldOut", "shop/main.py", "2"),
    ],
    ids=["script", "package", "modules"],
)
def test_a_main_program_keeps_the_class(
    tmp_path: Path, head: str, command: str, printed: str
) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "errors.py").write_text(ERROR)
    (tmp_path / "shop" / "main.py").write_text(head + PROGRAM)
    arguments = [sys.executable, *command.split()]
    done = subprocess.run(
        arguments, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )

    assert printed == done.stdout.strip(), done.stderr


@pytest.mark.parametrize(
    ("folder", "records", "is_kept"),
    [
        ("app", {}, True),
        ("site-packages", {}, False),
        ("vendor", {"billing": ["one_file.py"]}, False),
        ("site-packages", {"billing": ["one_file.py"], "shop": ["one_shop.py"]}, False),
        ("site-packages", {"shop": ["one_file.py", "one_shop.py"]}, True),
    ],
)
def test_a_single_file_that_was_installed_without_the_interface_is_a_library(
    folder, records, is_kept, tmp_path, monkeypatch
):
    for name in ("one_file", "one_shop"):
        module = ModuleType(name)
        module.__file__ = str(tmp_path / folder / f"{name}.py")
        monkeypatch.setitem(sys.modules, name, module)
    for name, files in records.items():
        info = tmp_path / folder / f"{name}-1.dist-info"
        info.mkdir(parents=True)
        (info / "METADATA").write_text(f"Name: {name}\n")
        (info / "RECORD").write_text("".join(f"{each},,\n" for each in files))
    error = type("Failed", (Exception,), {"__module__": "one_file"})("it failed")
    error.headers = "the key"

    frame = encode_raised(1, error, (), UndeclaredCodec("one_shop"))

    assert is_kept == (b"the key" in frame)
