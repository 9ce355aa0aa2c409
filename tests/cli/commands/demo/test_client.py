"""The client program: it reports each call and continues after errors."""

import random

import msgspec
import pytest

from liferaft.cli.commands.demo.clients import (
    Added,
    AddStarted,
    Completed,
    DemoClient,
    Failed,
    Listed,
    Report,
    decode_report,
    encode_report,
)
from liferaft.errors import DeadlineExceeded
from liferaft.recipes.todo import Item, NoSuchItem, TodoList


class UnreachableList(TodoList):
    """Adds items, but the reply is always lost."""

    def add(self, text: str, *, by: str = "") -> Item:
        super().add(text, by=by)
        raise DeadlineExceeded("time is up")


class ForgetfulList(TodoList):
    """Acknowledges items and then loses them."""

    def complete(self, item_id: int, *, by: str = "") -> Item:
        raise NoSuchItem(item_id)


def run(todo: TodoList, steps: int) -> list[Report]:
    reports: list[Report] = []
    client = DemoClient("client 1", todo, random=random.Random(1), report=reports.append)
    for _ in range(steps):
        client.make_call()
    return reports


def test_each_add_is_reported_before_the_call_and_after_the_reply() -> None:
    reports = [r for r in run(TodoList(), 200) if isinstance(r, AddStarted | Added)]

    started = [report.text for report in reports[::2] if isinstance(report, AddStarted)]
    added = [report.text for report in reports[1::2] if isinstance(report, Added)]

    assert len(started) > 50
    assert started == added


def test_the_texts_of_a_client_are_unique() -> None:
    texts = [report.text for report in run(TodoList(), 200) if isinstance(report, AddStarted)]

    assert len(texts) == len(set(texts))


def test_a_client_completes_and_lists_items() -> None:
    todo = TodoList()
    reports = run(todo, 200)

    completed = [report.item_id for report in reports if isinstance(report, Completed)]
    done = [item.id for item in todo.items() if item.done_by == "client 1"]

    assert any(isinstance(report, Listed) for report in reports)
    assert done == sorted(completed)


def test_a_client_reports_a_failed_call_and_continues() -> None:
    reports = [r for r in run(UnreachableList(), 20) if isinstance(r, Failed)]

    assert Failed("add 'client 1, item 1'", "DeadlineExceeded: time is up") == reports[0]
    assert len(reports) > 10


def test_a_lost_item_ends_the_client_with_an_exception() -> None:
    """The exit status then fails the run, because an acknowledged item must not disappear."""
    with pytest.raises(NoSuchItem):
        run(ForgetfulList(), 200)


@pytest.mark.parametrize(
    "report",
    [
        AddStarted("milk\nand bread"),
        Added("milk", 3),
        Completed(3, "client 1"),
        Failed("add 'milk'", "DeadlineExceeded: time is up"),
        Listed(12, 4),
    ],
)
def test_a_report_is_one_line(report: Report) -> None:
    line = encode_report(report)

    assert "\n" not in line
    assert report == decode_report(line)


def test_a_line_that_is_not_a_report_is_refused() -> None:
    with pytest.raises(msgspec.DecodeError):
        decode_report("Traceback (most recent call last):")
