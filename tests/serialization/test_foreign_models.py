"""Forms of models that other libraries and applications have. See also tests/real_models."""

import datetime as dt
from dataclasses import dataclass, field, make_dataclass
from types import GenericAlias
from typing import Any, Self

import pydantic
import pytest

from liferaft.errors import ConfigurationError
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.serialization import compiler
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.messagepack import encode
from liferaft.serialization.records.classes import layout_of
from liferaft.serialization.records.hooks import varying_fields
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.rules import REPLICATED
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.values import ValueCodec


class Note(pydantic.BaseModel):
    title: str

    @classmethod
    def model_validate(cls, data: Any) -> Self:  # type: ignore[override] # as in SQLModel
        return cls(**data)


def test_a_model_may_override_model_validate_without_its_parameters() -> None:
    codec = ValueCodec(Note)

    assert Note(title="tea") == codec.decode(encode(codec.pack(Note(title="tea"))))


class Trip(pydantic.BaseModel):
    legs: list["Leg"]


class Leg(pydantic.BaseModel):
    start: pydantic.FutureDate


def test_the_fields_of_a_model_are_found_before_anything_has_completed_it() -> None:
    assert [(Leg, "start")] == list(varying_fields(Trip, is_called=True))


class Letter(pydantic.BaseModel):
    sender: str = pydantic.Field("", alias="from")

    def __init__(self, sender: str = "", **fields: Any) -> None:
        super().__init__(**{"from": sender} | fields)


def test_the_own_init_of_a_model_may_take_the_name_of_a_field_that_has_an_alias() -> None:
    assert "Ann" == ValueCodec(Letter).decode(encode({"sender": "Ann"})).sender


class Profile(pydantic.BaseModel, extra="allow"):
    first_name: str = pydantic.Field("", alias="firstName")

    def __init__(self, **fields: Any) -> None:
        super().__init__(**fields)


def test_a_field_that_would_become_an_extra_is_refused() -> None:
    with pytest.raises(ValueError, match="would lose its field first_name"):
        ValueCodec(Profile).decode(encode({"first_name": "Anna"}))


class Booking(pydantic.BaseModel, populate_by_name=True, validate_by_name=False):
    booked_on: dt.date = pydantic.Field(default_factory=dt.date.today, alias="bookedOn")
    is_paid: bool = pydantic.Field(default=False, alias="isPaid")

    def __init__(self, **fields: Any) -> None:
        super().__init__(**fields)


def test_a_default_factory_that_would_run_again_in_a_replay_is_refused() -> None:
    with pytest.raises(ValueError, match="would lose its field booked_on"):
        ValueCodec(Booking).pack(Booking())


def test_an_ignored_field_is_refused_although_it_was_set_to_its_default() -> None:
    with pytest.raises(ValueError, match="would lose its field is_paid"):
        ValueCodec(Booking).decode(encode({"is_paid": False}))


def test_an_attribute_that_a_library_adds_to_a_model_would_be_lost() -> None:
    note: Any = Note(title="tea")
    note._request_id = "r1"

    with pytest.raises(
        ConfigurationError, match=r"note\._request_id is no field, and would be lost"
    ):
        StateCodec(Note, REPLICATED).encode(note, "note", EncodingCheck())


def test_the_refusal_of_any_in_a_state_names_the_innermost_field() -> None:
    hint: Any = make_dataclass("Hint", [("text", str), ("details", dict[str, Any] | None)])
    line = make_dataclass("Line", [("hints", list[hint])])

    with pytest.raises(UnsupportedType, match=r"^Hint\.details: a missing type"):
        StateCodec(line, REPLICATED)


@dataclass
class Link:
    target: pydantic.HttpUrl | None = None
    others: list[pydantic.HttpUrl] = field(default_factory=list)


class Page(pydantic.BaseModel):
    link: Link


def test_a_dataclass_in_a_model_may_have_a_default_for_a_type_of_pydantic() -> None:
    codec = StateCodec(Page, REPLICATED)

    assert encode(None) == codec.defaults_by_path["[0].link.target"]
    assert codec.default_digests


def compilations_in_a_start(monkeypatch: pytest.MonkeyPatch, default: Any) -> int:
    """Count the compiled records for six models, of which each refers to all earlier ones."""
    models: list[Any] = []
    for number in range(6):
        fields: Any = {
            each.__name__.lower(): (GenericAlias(list, each) | None, default) for each in models
        }
        models.append(pydantic.create_model(f"Model{number}", **fields))
    last = models[-1]

    class Desk:
        items: list[last]  # type: ignore[valid-type] # made at run time

        def __init__(self) -> None:
            self.items = []

        def add(self, item: last) -> None: ...  # type: ignore[valid-type] # made at run time

    hints = []

    def counted(hint: Any, mode: Any) -> Any:
        hints.append(hint)
        return layout_of(hint, mode)

    monkeypatch.setattr(compiler, "layout_of", counted)
    list(ReplicatedMachine({"Desk": Desk()}).snapshot())
    return len(hints)


@pytest.mark.slow
@pytest.mark.parametrize("default", [None, []])
def test_the_default_of_a_field_does_not_compile_its_records_again(
    monkeypatch: pytest.MonkeyPatch, default: Any
) -> None:
    compilations_in_a_start(monkeypatch, ...)  # The first start also compiles records of liferaft.

    assert compilations_in_a_start(monkeypatch, ...) == compilations_in_a_start(
        monkeypatch, default
    )
