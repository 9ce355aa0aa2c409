"""An exception in a command is a result, which is the same on all nodes, and is logged."""

import logging
from dataclasses import dataclass

import pytest

from liferaft.errors import CannotApply
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.rpc.schema.decorators import raises
from tests.replicated.commands import ALICE, Log, failure_of


class Refused(Exception):
    """Declared by the interface."""


@dataclass(frozen=True)
class Frozen(Exception):
    line: str


class Mapped(Exception):
    def __getattr__(self, name: str) -> str:
        raise KeyError(name)


@dataclass
class Page:
    kind: str

    def __post_init__(self) -> None:
        if self.kind:
            raise {"memory": MemoryError, "exit": SystemExit}[self.kind]


class Book:
    def __init__(self) -> None:
        self.lines: list[str] = []

    def write(self, line: str, kind: str) -> None:
        """Raise after a change of the state."""
        self.lines.append(line)
        if kind == "wrapped":
            raise ValueError(line) from MemoryError()
        raise {
            "exit": SystemExit(3),
            "generator": GeneratorExit(),
            "value": ValueError("no such line"),
            "memory": MemoryError(),
            "group": ExceptionGroup(line, [MemoryError()]),
            "frozen": Frozen(line),
            "mapped": Mapped(),
        }[kind]

    def turn(self, page: Page, kind: str) -> Page:
        page.kind = kind
        return page

    @raises(Refused)
    def refuse(self) -> None:
        raise Refused


def opened(log: Log) -> ReplicatedMachine:
    machine = ReplicatedMachine({"Book": Book()})
    machine.apply(log.opening(ALICE))
    return machine


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        ("exit", "SystemExit"),
        ("generator", "GeneratorExit"),
        ("frozen", "Frozen"),
    ],
)
def test_an_exception_that_ends_processes_is_a_result(kind: str, name: str) -> None:
    log = Log()
    machine = opened(log)

    answer = failure_of(machine.apply(log.call(ALICE, 1, "write", "a line", kind)))

    assert name in answer.type_name


def test_the_state_keeps_what_a_command_changed_before_it_raised() -> None:
    logs = Log(), Log()
    replicas = [opened(log) for log in logs]
    for log, machine in zip(logs, replicas, strict=True):
        machine.apply(log.call(ALICE, 1, "write", "a line", "value"))
    book = replicas[0].objects["Book"].instance

    assert isinstance(book, Book)
    assert ["a line"] == book.lines
    assert replicas[0].digest() == replicas[1].digest()
    assert replicas[0].sessions.state() == replicas[1].sessions.state()


def test_an_undeclared_exception_is_logged_with_traceback_and_method(
    caplog: pytest.LogCaptureFixture,
) -> None:
    log = Log()
    machine = opened(log)
    with caplog.at_level(logging.INFO, "liferaft"):
        for number in range(1, 6):
            machine.apply(log.call(ALICE, number, "write", "secret", "value"))
        machine.apply(log.call(ALICE, 6, "refuse"))
    [record] = caplog.records

    assert (
        "Book.write raised ValueError. Its changes so far stay. If clients should handle this"
        " exception, declare it with @liferaft.raises"
    ) == record.getMessage()
    assert record.exc_info is not None
    assert "secret" not in caplog.text.replace("write(self", "")


def test_arguments_are_logged_at_the_level_debug(caplog: pytest.LogCaptureFixture) -> None:
    log = Log()
    machine = opened(log)
    with caplog.at_level(logging.DEBUG, "liferaft"):
        machine.apply(log.call(ALICE, 1, "write", "secret", "value"))

    assert "['secret', 'value']" in caplog.text


def test_an_exception_that_cannot_be_formatted_is_a_result() -> None:
    log = Log()

    answer = failure_of(opened(log).apply(log.call(ALICE, 1, "write", "a line", "mapped")))

    assert "Mapped" in answer.type_name


@pytest.mark.parametrize("kind", ["memory", "wrapped", "group"])
def test_a_lack_of_memory_is_not_a_result(kind: str) -> None:
    log = Log()
    machine = opened(log)

    with pytest.raises(CannotApply, match=r"too little memory for entry 2, a call of Book\.write"):
        machine.apply(log.call(ALICE, 1, "write", "a line", kind))


@pytest.mark.parametrize(("argument", "result"), [("memory", ""), ("", "memory")])
def test_a_lack_of_memory_in_a_codec_is_not_a_result(argument: str, result: str) -> None:
    log = Log()
    machine = opened(log)

    with pytest.raises(CannotApply, match="too little memory"):
        machine.apply(log.call(ALICE, 1, "turn", {"kind": argument}, result))


def test_an_exit_in_the_constructor_of_an_argument_refuses_the_command() -> None:
    log = Log()

    answer = failure_of(opened(log).apply(log.call(ALICE, 1, "turn", {"kind": "exit"}, "")))

    assert "InvalidArgument" == answer.type_name


def test_the_log_advises_to_correct_a_wrong_result(caplog: pytest.LogCaptureFixture) -> None:
    class Wrong:
        def get(self) -> int:
            return "text"  # type: ignore[return-value]

    log, machine = Log(), ReplicatedMachine({"Book": Wrong()})
    machine.apply(log.opening(ALICE))
    machine.apply(log.call(ALICE, 1, "get"))

    assert caplog.messages[-1].endswith("correct the value or the return annotation")
