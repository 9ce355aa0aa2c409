"""The leader refuses an argument that a call can carry, but a snapshot could not store."""

import enum
import math
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pydantic
import pytest

from liferaft.errors import InvalidArgument
from liferaft.levels import LEVEL
from liferaft.replicated.hosted_object import ReplicatedObject
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.serving import commands
from liferaft.testing import ManualClock, SimulatedCluster
from tests.replicated.commands import ALICE, Log, result_of


class Open(enum.StrEnum):
    @classmethod
    def _missing_(cls, value):
        member = str.__new__(cls, value)
        member._name_ = member._value_ = value
        return member


class Reason(Open):
    STOP = "STOP"


class Hint(Open):
    FAST = "FAST"


class Rights(enum.IntFlag):
    READ = 1
    CHANGE = 6


class Mood(enum.Enum):
    GLAD = "glad"


class Reply(pydantic.BaseModel):
    reason: Reason


class Note(pydantic.BaseModel):
    mood: Mood


@dataclass
class Event:
    reason: Reason
    details: Any


@dataclass
class Route:
    stops: list[str]
    remaining: list[str] | None = None

    def __post_init__(self) -> None:
        if self.stops == self.remaining:
            self.remaining = self.stops


class Price(pydantic.BaseModel):
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def _check(cls, cents: int) -> int:
        assert cents >= 0
        return cents


class Label(pydantic.BaseModel):
    text: str
    _length: int = 0

    @pydantic.model_validator(mode="after")
    def _measure(self) -> "Label":
        self._length = len(self.text)
        return self


class Upload(pydantic.BaseModel):
    path: str
    tags: list[str] = []

    @pydantic.field_validator("path")
    @classmethod
    def _count(cls, path: str) -> str:
        with Path(path).open("a") as file:
            file.write("x")
        return path


class Book:
    liferaft_ignores_set_order = True

    def __init__(self) -> None:
        self.replies: list[Reply] = []
        self.rights: Rights = Rights.READ
        self.levels: set[float] = set()
        self.routes: list[Route] = []
        self.notes: list[Note] = []
        self.prices: list[Price] = []
        self.labels: list[Label] = []
        self.uploads: list[Upload] = []

    def add(self, reply: Reply) -> None:
        self.replies.append(reply)

    def skip(self, reply: Reply) -> None: ...

    def report(self, event: Event) -> None:
        self.replies.append(Reply(reason=event.reason))

    def grant(self, rights: Rights) -> None:
        self.rights = rights

    def measure(self, levels: set[float]) -> None:
        self.levels |= levels

    def plan(self, route: Route) -> None:
        self.routes.append(route)

    def note(self, note: Note, price: Price, hint: Hint) -> None:
        self.notes.append(note)

    def label(self, label: Label) -> None:
        self.labels.append(label)

    def upload(self, upload: Upload) -> None:
        self.uploads.append(upload)


CASES = [
    ("add", Reply(reason="STOP"), Reply(reason="TOO_LONG")),
    ("report", Event(Reason.STOP, {"a": [1]}), Event(Reason("TOO_LONG"), None)),
    ("grant", Rights(7), Rights(2)),
    ("measure", {0.5}, {math.nan}),
    ("label", Label(text=""), Label(text="tea")),
    ("plan", Route(["a"], []), Route(["a"], ["a"])),
]


@pytest.mark.parametrize(("method", "good", "bad"), CASES)
def test_the_leader_does_not_log_the_command(method, good, bad):
    with SimulatedCluster(Book, size=1) as cluster:
        command = getattr(cluster.stub(Book), method)
        cluster.run(command(good))
        before = repr(vars(cluster.replica("n1")))

        with pytest.raises(InvalidArgument, match=f"Book.{method} was not executed"):
            cluster.run(command(bad))

        assert repr(vars(cluster.replica("n1"))) == before


@pytest.mark.parametrize(("method", "good", "bad"), CASES)
def test_the_manual_clock_refuses_the_same(method, good, bad):
    command = getattr(ManualClock(Book()).stub, method)
    command(good)

    with pytest.raises(InvalidArgument, match="could not store"):
        command(bad)


def test_the_leader_refuses_nothing_under_older_rules(monkeypatch):
    monkeypatch.setattr(commands, "STRICT_LEVEL", LEVEL + 1)

    with SimulatedCluster(Book, size=1) as cluster:
        assert cluster.run(cluster.stub(Book).skip(Reply(reason="TOO_LONG"))) is None


def test_a_logged_command_is_replayed():
    book, log = Book(), Log()
    machine = ReplicatedMachine({"Book": book})
    machine.apply(log.opening(ALICE))

    assert result_of(machine.apply(log.call(ALICE, 1, "grant", 2))) is None
    assert book.rights == 2


def test_plain_types_and_those_that_the_state_lacks_get_no_check():
    assert ReplicatedObject("Book", Book()).methods["note"].stored == {}


def test_the_check_does_not_let_a_validator_use_files(tmp_path):
    hosted = ReplicatedObject("Book", Book())
    path = tmp_path / "count"
    data = hosted.methods["upload"].signature.arguments.encode((Upload(path=str(path)),))
    path.unlink()

    hosted.check_storable("upload", data)

    assert hosted.methods["upload"].stored
    assert not path.exists()
