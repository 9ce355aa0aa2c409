"""A changed record class loses no data, and no node fills in a field differently."""

import dataclasses
import enum
import uuid
from typing import Any

import attrs
import msgspec
import pydantic
import pytest
import typing_extensions

import liferaft
from liferaft.errors import ConfigurationError
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.serialization.modes import Mode
from liferaft.serialization.stored.field_check import FieldCheck
from tests.replicated.commands import ALICE, Log, failure_of, result_of

KINDS: dict[str, Any] = {
    "dataclass": ((), dataclasses.dataclass(frozen=True), dataclasses.field),
    "attrs": ((), attrs.define, lambda default_factory: attrs.field(factory=default_factory)),
    "struct": ((msgspec.Struct,), lambda cls: cls, msgspec.field),
    "model": ((pydantic.BaseModel,), lambda cls: cls, pydantic.Field),
}


def job_class(kind: str, hints: dict[str, Any], **factories: Any) -> Any:
    if kind == "dict":
        make: Any = typing_extensions.TypedDict
        return make("Job", hints)
    bases, decorate, field = KINDS[kind]
    namespace = {name: field(default_factory=each) for name, each in factories.items()}
    namespace |= {"__annotations__": hints, "__module__": __name__}
    return decorate(type((*bases, object)[0])("Job", bases, namespace))


def book_of(job: Any, hint: Any = None, jobs: Any = None) -> Any:
    class Book:
        __annotations__ = {"jobs": hint or list[job | None]}

        def __init__(self) -> None:
            self.jobs = jobs or (hint or list)()

        def add(self, new: job) -> int:
            self.jobs.append(new)
            return len(self.jobs)

    return Book()


def load(old: Any, new: Any) -> Any:
    chunks = ReplicatedMachine({"Book": old}).snapshot()
    ReplicatedMachine({"Book": new}).prepare(chunks).install()
    return new.jobs


@pytest.mark.parametrize("kind", [*KINDS, "dict"])
@pytest.mark.parametrize("renamed", [{}, {"user": str}])
@pytest.mark.parametrize("owner", ["ann", 0])
def test_a_removed_field_with_data_is_refused(kind: str, renamed: Any, owner: Any) -> None:
    old = job_class(kind, {"title": str, "owner": str | int})
    book = book_of(old, jobs=[old(title="a", owner=""), old(title="b", owner=owner)])

    with pytest.raises(ConfigurationError, match=r"Book\.jobs .*Job\.owner has data"):
        load(book, book_of(job_class(kind, {"title": str, **renamed})))


def test_a_removed_field_of_a_dictionary_key_is_refused() -> None:
    old: Any = job_class("dataclass", {"title": str, "owner": str})
    new: Any = job_class("dataclass", {"title": str})

    with pytest.raises(ConfigurationError, match=r"Job\.owner has data"):
        load(book_of(old, dict[old, int], {old("a", "ann"): 1}), book_of(new, dict[new, int]))


@pytest.mark.parametrize("kind", [*KINDS, "dict"])
def test_empty_fields_can_be_removed(kind: str) -> None:
    old = job_class(kind, {"title": str, "owner": str | None, "tags": list[str]})
    new = job_class(kind, {"title": str})
    book = book_of(old, jobs=[old(title="a", owner=each, tags=[]) for each in (None, "")])

    assert [new(title="a")] * 2 == load(book, book_of(new))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("hint", "default", "same", "other"),
    [
        (int, lambda: 3, 3, 0),
        (bool, lambda: False, False, True),
        (str, lambda: "normal", "normal", "urgent"),
        (float, lambda: 0, 0.0, 0.5),
        (list[int], lambda: [1], [1], [1, 1]),
    ],
)
def test_a_field_can_be_removed_while_it_has_its_default(
    kind: str, hint: Any, default: Any, same: Any, other: Any
) -> None:
    old = job_class(kind, {"title": str})
    new = job_class(kind, {"title": str, "added": hint}, added=default)
    jobs = [new(title="a"), new(title="a", added=same)]
    assert [old(title="a")] * 2 == load(book_of(new, jobs=jobs), book_of(old))

    jobs.append(new(title="b", added=other))
    with pytest.raises(ConfigurationError, match=r"Job\.added has data.*add the field"):
        load(book_of(new, jobs=jobs), book_of(old))


def test_a_field_with_a_plain_default_can_be_removed() -> None:
    class Level(enum.Enum):
        LOW = 1

    old: Any = dataclasses.make_dataclass("Job", [("title", str)])
    new: Any = dataclasses.make_dataclass("Job", [("title", str), ("level", Level, Level.LOW)])

    assert [old("a")] == load(book_of(new, jobs=[new("a")]), book_of(old))


def test_an_attribute_can_be_removed_while_it_has_its_initial_value() -> None:
    class Old:
        def __init__(self) -> None:
            self.jobs: list[int] = []

        def add(self) -> None: ...

    class New(Old):
        def __init__(self) -> None:
            super().__init__()
            self.limit = 10
            self.tags: dict[str, int] = {}

    new, old = New(), Old()
    machine = ReplicatedMachine({"Book": new})
    new.jobs.append(1)
    ReplicatedMachine({"Book": old}).prepare(machine.snapshot()).install()
    assert {"jobs": [1]} == vars(old)

    new.limit = 0
    with pytest.raises(ConfigurationError, match=r"Old\.limit.*add the attribute"):
        ReplicatedMachine({"Book": Old()}).prepare(machine.snapshot())


@pytest.mark.parametrize("kind", KINDS)
def test_a_new_field_needs_a_constant_default(kind: str) -> None:
    old = job_class(kind, {"title": str})
    book = book_of(old, jobs=[old(title="a")])
    new = job_class(kind, {"title": str, "a": list[int], "b": list[int]}, a=list, b=lambda: [1])

    assert [1] == load(book, book_of(new))[0].b
    for factory in (uuid.uuid4, liferaft.uuid4, lambda: uuid.uuid4().hex):
        with pytest.raises(ConfigurationError, match=r"Job\.id is missing.*constant default"):
            load(book, book_of(job_class(kind, {"title": str, "id": uuid.UUID}, id=factory)))


def test_a_new_float_field_does_not_get_the_value_of_another_field() -> None:
    old = job_class("dataclass", {"price": float})
    new = job_class("dataclass", {"price": float, "tax": float}, tax=float)

    assert [new(1), new(2)] == load(book_of(old, jobs=[old(1), old(2)]), book_of(new))


@pytest.mark.parametrize("kind", KINDS)
def test_a_command_must_not_omit_a_field_with_a_random_default(kind: str) -> None:
    job = job_class(kind, {"id": uuid.UUID, "at": float}, id=uuid.uuid4, at=liferaft.now)
    log, machine = Log(), ReplicatedMachine({"Book": book_of(job)})
    machine.apply(log.opening(ALICE))
    refusal = failure_of(machine.apply(log.call(ALICE, 1, "add", {})))

    assert "InvalidArgument" == refusal.type_name
    assert "Book.add(new): Job.id is missing" in refusal.message
    assert 1 == result_of(machine.apply(log.call(ALICE, 2, "add", {"id": uuid.uuid4()})))


def test_arguments_with_constant_defaults_are_not_checked() -> None:
    job = job_class("struct", {"tags": list[str]}, tags=list)

    assert not FieldCheck(job, Mode.CALL).is_needed
