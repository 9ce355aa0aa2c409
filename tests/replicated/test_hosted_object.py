"""A command is refused if a snapshot could not store its arguments."""

import enum
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID, uuid4

import pydantic
import pytest

from liferaft import query
from liferaft.recipes.kv import KeyValue, Transaction
from liferaft.replicated.machine import ReplicatedMachine
from tests.replicated.commands import ALICE, Log, failure_of, result_of


class Mood(enum.Enum):
    GLAD = "glad"


@dataclass
class Comment:
    mood: Mood
    replies: "list[Comment]"
    quoted: "Comment | None" = None  # It needs no tag.
    topic: "Constant | str" = ""  # Its tag adds only one level to the stored comment.
    id: UUID = field(default_factory=uuid4)


class Constant(enum.Enum):
    ONE = 1


@dataclass
class Negation:
    operand: "Negation | Constant | str"


class Note(pydantic.BaseModel):
    details: Any


class Book:
    def __init__(self) -> None:
        self.comments: dict[str, list[Comment]] = {"all": []}
        self.notes: list[Note] = []
        self.terms: list[Negation] = []

    def post(self, comment: Comment) -> None:
        self.comments["all"].append(comment)

    def note(self, details: Any) -> None:
        self.notes.append(Note(details=details))

    def negate(self, term: Negation) -> None:
        self.terms.append(term)

    @query
    def count(self, comment: Comment) -> int:
        return len(comment.replies)


KINDS = ["a recursive class", "Any", "a union that has tags only in the state"]


def comment_with(levels: int) -> list[Any]:
    """Return an argument that is nested this deep, with the array of the arguments."""
    replies: list[Any] = []
    for _ in range(levels // 2):
        replies = [{"mood": "glad", "replies": replies, "id": UUID(int=1)}]
    return replies


def lists_with(levels: int) -> list[Any]:
    lists: list[Any] = []
    for _ in range(levels - 1):
        lists = [lists]
    return lists


def negation_with(levels: int) -> list[Any]:
    term: Any = "x"
    for _ in range(levels - 1):
        term = {"operand": term}
    return [term]


def reply_to(machine: ReplicatedMachine, method: str, arguments: list[Any]) -> list[bytes]:
    log = Log()
    machine.apply(log.opening(ALICE))
    return machine.apply(log.call(ALICE, 1, method, *arguments))


@pytest.mark.parametrize(
    ("method", "arguments"),
    [("post", comment_with(111)), ("note", lists_with(112)), ("negate", negation_with(56))],
    ids=KINDS,
)
def test_the_deepest_arguments_can_be_stored(method: str, arguments: list[Any]) -> None:
    machine, restored = ReplicatedMachine({"Book": Book()}), ReplicatedMachine({"Book": Book()})
    invalid: list[Any] = []

    assert result_of(reply_to(machine, method, arguments)) is None
    restored.prepare(list(machine.snapshot(invalid))).install()

    assert [] == invalid
    assert machine.digest() == restored.digest()


@pytest.mark.parametrize(
    ("method", "arguments", "limit"),
    [
        ("post", comment_with(113), 112),
        ("note", lists_with(113), 112),
        ("negate", negation_with(57), 56),
    ],
    ids=KINDS,
)
def test_deeper_arguments_are_refused(method: str, arguments: list[Any], limit: int) -> None:
    book = Book()

    failure = failure_of(reply_to(ReplicatedMachine({"Book": book}), method, arguments))

    assert failure.type_name.endswith("InvalidArgument")
    assert f"nested more than {limit} deep" in failure.message
    assert vars(Book()) == vars(book)


def test_a_recipe_may_have_deeper_arguments_because_it_does_not_store_them() -> None:
    transaction = Transaction()
    for _ in range(57):
        transaction = Transaction(success=[transaction])

    assert result_of(reply_to(ReplicatedMachine({"Book": KeyValue()}), "transact", [transaction]))


def test_a_query_may_have_deeper_arguments() -> None:
    machine = ReplicatedMachine({"Book": Book()})

    assert 1 == result_of(reply_to(machine, "count", comment_with(121)))


def test_a_recursive_argument_still_needs_each_field_with_a_default_factory() -> None:
    machine = ReplicatedMachine({"Book": Book()})

    failure = failure_of(reply_to(machine, "post", [{"mood": "glad", "replies": []}]))

    assert "Comment.id is missing" in failure.message
