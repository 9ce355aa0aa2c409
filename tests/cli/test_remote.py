"""`describe` and `call` for objects whose interface the program does not have."""

import codeop
import dataclasses
import io
import json
import subprocess
import sys
from collections.abc import Iterator
from typing import Protocol

import pytest

import liferaft
from liferaft.cli import main
from liferaft.cli.exits import ExitStatus
from tests.cli.harness import DEADLINE
from tests.rpc.modules import module_of
from tests.rpc.schema.test_plain_classes import PUMP
from tests.support.running import running


@dataclasses.dataclass
class Item:
    id: int
    text: str
    priority: int = 1


class NoItem(Exception):
    id: int


class Todo(Protocol):
    """A list of things to do."""

    def add(self, text: str, priority: int = 1) -> Item:
        """Add one, last."""

    def items(self) -> list[Item]: ...
    def clear(self) -> None: ...
    def upwards(self, start: int) -> Iterator[int]: ...
    def total(self, numbers: Iterator[int], *, factor: int = 1) -> int: ...
    @liferaft.raises(NoItem)
    def get(self, id: int) -> Item: ...  # noqa: A002
    def fail(self) -> None: ...


class TodoList:
    def __init__(self) -> None:
        self._items: list[Item] = []

    def add(self, text: str, priority: int = 1) -> Item:
        self._items.append(Item(len(self._items) + 1, text, priority))
        return self._items[-1]

    def items(self) -> list[Item]:
        return self._items

    def clear(self) -> None:
        self._items.clear()

    def upwards(self, start: int) -> Iterator[int]:
        yield from range(start, start + 3)

    def total(self, numbers: Iterator[int], *, factor: int = 1) -> int:
        return factor * sum(numbers)

    def get(self, id: int) -> Item:  # noqa: A002
        error = NoItem(f"no item {id}")
        error.id = id
        raise error

    def fail(self) -> None:
        raise ValueError("a fault")


@pytest.fixture
def address() -> Iterator[str]:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0", name="todo") as host:
        yield host.address


@pytest.fixture
def two_objects() -> Iterator[str]:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0", name="todo") as host:
        host.host(TodoList(), Todo, name="other")
        yield host.address


def say(*arguments: str) -> int:
    return main.run(arguments)


SHOP = """
    @dataclass
    class Item:
        "A thing to buy."
        price: int = 1
    class SoldOut(Exception):
        "Come back later."
        days: int
    class Basket(Protocol):
        @liferaft.query
        def items(self) -> list[Item]: ...
    class Shop:
        "Sells things."
        @liferaft.raises(SoldOut)
        def buy(self, name: str, *, count: int = 1) -> Basket:
            "Fill a basket."
"""

SHOP_DESCRIBED = """\
The object shop (Shop)
    Sells things.

    buy(name: str, *, count: int = 1) -> Ref[Basket]
        Fill a basket.
        Raises SoldOut {days: int}
            Come back later.

Item = {price: int = 1}
    A thing to buy.

Ref[Basket]

    items() -> list[Item]  [query]

"""


def test_describe_prints_signatures_types_and_docstrings(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with liferaft.serve(module_of(SHOP).Shop(), "127.0.0.1:0", name="shop") as server:
        assert 0 == say("describe", server.address)

    assert SHOP_DESCRIBED == capsys.readouterr().out


def test_the_output_of_describe_is_invalid_python_before_any_text_of_the_server(
    address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert 0 == say("describe", address)
    start, _, _ = capsys.readouterr().out.partition("todo")

    with pytest.raises(SyntaxError):
        codeop.compile_command(start)  # It returns None if more text could make this valid.


def test_describe_prints_all_objects_or_one(
    two_objects: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert 0 == say("describe", two_objects)
    both = capsys.readouterr().out
    assert 0 == say("describe", two_objects, "Other")
    one = capsys.readouterr().out

    assert both.index("The object todo (Todo)") < both.index("The object other (Todo)")
    assert 1 == one.count("The object")


def test_describe_prints_json(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert 0 == say("describe", address, "--json")

    described = json.loads(capsys.readouterr().out)
    assert ["todo", "Todo"] == [described["object"], described["interface"]]


@pytest.mark.parametrize(
    ("arguments", "shown"),
    [
        (("todo.add", '"milk"', "--priority", "2"), '{"id":1,"text":"milk","priority":2}'),
        (("Todo.add", "oat milk", "--priority=3"), '{"id":1,"text":"oat milk","priority":3}'),
        (("add", "--text", "[x]"), '{"id":1,"text":"[x]","priority":1}'),
        (("todo.add", "milk", "-5"), '{"id":1,"text":"milk","priority":-5}'),
        (("todo.items",), "[]"),
        (("todo.clear",), "null"),
        (("todo.upwards", "7"), "7\n8\n9"),
    ],
)
def test_call_prints_the_result_as_json(
    arguments: tuple[str, ...], shown: str, address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert 0 == say("call", address, *arguments)
    assert f"{shown}\n" == capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "status", "shown"),
    [
        ("call prime 2", 0, "[true,[2],true]"),
        ("call configure a 3 b [4] --checked 5 --rate 6", 0, '["a",3,["b",[4]],5,{"rate":6}]'),
        ("call configure a --rate high", 2, "configure(rate)"),
        ("call state", 0, '{"mode":2}'),
        ("call checksum 1", 2, "Pump.checksum is not served, because it is a static method"),
        ("describe", 0, "prime(seconds: Any, speed: Any = ..., log: Any = ..."),
        ("describe", 0, "*valves: Any, checked: int = 0, **options: int) -> Any"),
        ("describe", 0, "    Not served: checksum (static method)."),
    ],
)
def test_the_commands_use_a_class_without_annotations(
    arguments: str, status: int, shown: str, capsys: pytest.CaptureFixture[str]
) -> None:
    command, *rest = arguments.split()
    with liferaft.serve(module_of(PUMP).Pump(), "127.0.0.1:0") as server:
        assert status == say(command, server.address, *rest)

    assert shown in "".join(capsys.readouterr())


def test_call_reads_a_stream_from_standard_input(
    address: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\xef\xbb\xbf1\r\n\n2\n3\n \n")))

    assert 0 == say("call", address, "todo.total", "-", "--factor", "2")
    assert "12\n" == capsys.readouterr().out


@pytest.mark.parametrize("line", [b"[2,]", b'"two"', b"two", b'"\xff"', b"[" * 3000])
def test_a_bad_line_is_numbered_and_leaves_the_outcome_unknown(line, address, capsys, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"1\n\n2\n" + line + b"\n3\n")))

    assert ExitStatus.UNKNOWN == say("call", address, "todo.total", "-")
    printed = capsys.readouterr()
    assert "" == printed.out
    assert "total, argument 1, line 4: " in printed.err
    assert "total may have used the earlier lines" in printed.err


class Head:
    def first(self, numbers: Iterator[int]) -> int:
        return next(numbers)

    def pairs(self, left: Iterator[int], right: Iterator[int]) -> None: ...

    def refuse(self) -> None:
        raise liferaft.InvalidArgument("not today")


@pytest.mark.parametrize(
    ("words", "message"), [("pairs - -", "several streams"), ("refuse", "not today")]
)
def test_a_refusal_without_an_upload_keeps_its_status(words, message, capsys):
    with liferaft.serve(Head(), "127.0.0.1:0") as server:
        assert ExitStatus.USAGE == say("call", server.address, *words.split())

    assert message in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.processes
def test_call_ends_with_its_method_although_the_input_stays_open():
    with liferaft.serve(Head(), "127.0.0.1:0") as server:
        command = [sys.executable, "-m", "liferaft", "call", server.address, "first", "-"]
        with running(*command, stdin=subprocess.PIPE) as process:
            print(7, file=process.stdin, flush=True)

            assert 0 == process.wait(DEADLINE)
            assert "7\n" == process.stdout.read()


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        (("todo.ad", "x"), ExitStatus.USAGE, "did you mean add?"),
        (("todo.add",), ExitStatus.USAGE, "add() missing a required argument: 'text'"),
        (("todo.add", "7"), ExitStatus.USAGE, "add, argument 1: Expected `str`, got `int`"),
        (("todo.add", "x", "high"), ExitStatus.USAGE, "argument 2: Expected `int`, got `str`"),
        (("todo.total", "-", "--numbers", "-"), ExitStatus.USAGE, "multiple values"),
        (("todo.add", "x", "--colour", "1"), ExitStatus.USAGE, "add has no parameter 'colour'"),
        (("todo.add", "x", "1", "2"), ExitStatus.USAGE, "takes 2 positional arguments"),
        (("todo.add", "--text"), ExitStatus.USAGE, "--text needs a value"),
        (("todo.add", "--text", "a", "--text", "b"), ExitStatus.USAGE, "given twice"),
        (("todo.total", "[1]"), ExitStatus.USAGE, "is a stream: write -"),
        (("nobody.add", "x"), ExitStatus.REFUSED, "there is no object 'nobody'"),
        (("todo.get", "4"), ExitStatus.NEGATIVE, "NoItem: no item 4"),
        (("todo.fail",), ExitStatus.NEGATIVE, "ValueError: a fault"),
    ],
)
def test_call_prints_errors_on_one_line(
    arguments: tuple[str, ...],
    status: ExitStatus,
    message: str,
    address: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert status == say("call", address, *arguments)
    printed = capsys.readouterr()
    assert ("", 1) == (printed.out, printed.err.count("\n"))
    assert message in printed.err


def test_call_without_a_server(capsys: pytest.CaptureFixture[str]) -> None:
    status = say("call", "unix:/nowhere/at/all", "todo.items", "--timeout", "0.01")

    assert ExitStatus.UNREACHABLE == status
    message = capsys.readouterr().err
    assert "cannot connect to unix:/nowhere/at/all" in message
    assert 1 == message.count("/nowhere/at/all")
