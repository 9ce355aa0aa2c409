"""`@liferaft.sealed`: a base class stands for the subclasses in its module."""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass, make_dataclass
from typing import Annotated, Any, Generic, NamedTuple, TypeVar

import msgspec
import pydantic
import pytest

import liferaft
from liferaft.rpc.schema.compatibility import Adapters, encoded_description
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.schema.outlines import annotation_text
from liferaft.serialization.admission.checks import checking_codec
from liferaft.serialization.context import sharing_records
from liferaft.serialization.errors import Mismatch, UnsupportedType
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.records.sealed import members_of_sealed
from liferaft.serialization.stored.type_graph import annotation_of, graph_of
from liferaft.serialization.values import ValueCodec
from tests.support.json_codec import json_codec

T = TypeVar("T")


@liferaft.sealed
class Rule(ABC):
    @abstractmethod
    def cost(self) -> int: ...


@dataclass(frozen=True, slots=True)
class Flat(Rule):
    cents: int

    def cost(self) -> int:
        return self.cents


@dataclass(frozen=True)
class Both(Rule):
    first: Rule
    second: Rule | None = None

    def cost(self) -> int:
        return 2


@dataclass(frozen=True)
class Unfinished(Rule):
    note: str


Alias = Flat


@liferaft.sealed
class Lone: ...


class Group(Lone): ...


@dataclass
class Only(Group):
    count: int


@liferaft.sealed
class Event(pydantic.BaseModel):
    number: int


@liferaft.sealed
class Paid(Event):
    cents: int


class Refunded(Paid): ...


class Noted(Event, Generic[T]):
    note: T


NotedNumber = Noted[int]


class Batch(pydantic.BaseModel):
    events: list[Event]


@liferaft.sealed
class Message(pydantic.BaseModel):
    @pydantic.model_serializer
    def _write(self):
        return "hidden"


class Login(Message):
    name: str


@liferaft.sealed
class Credential(pydantic.BaseModel): ...


class Password(Credential):
    text: pydantic.SecretStr


class Account(pydantic.BaseModel):
    credential: Credential

    @pydantic.field_serializer("credential")
    def _write(self, value):
        return value.text.get_secret_value()


@liferaft.sealed
class Careless: ...


class Undecorated(Careless): ...


@liferaft.sealed
class SealedWithCodec: ...


liferaft.codec(SealedWithCodec, lambda _: 7, lambda _: SealedWithCodec())

TREE = Both(Flat(1), Both(Flat(2)))


def encoded(hint: Any, value: object, mode: Mode = Mode.STATE) -> bytes:
    return encode(ValueCodec(hint, mode=mode).pack(value))


VALUES = [
    (list[Rule], [Flat(1), TREE]),
    (dict[str, Rule | int], {"a": 2, "b": TREE}),
    (list[Lone | None], [Only(1), None]),
    (list[Paid], [Paid(number=1, cents=2), Refunded(number=1, cents=2)]),
    (Batch, Batch(events=[Event(number=1), Refunded(number=2, cents=3)])),
]


@pytest.mark.parametrize("mode", [Mode.CALL, Mode.STORED_CALL, Mode.STATE])
@pytest.mark.parametrize(("hint", "value"), [*VALUES, (dict[Rule, int], {TREE: 1})])
def test_a_value_keeps_its_class(hint, value, mode):
    assert value == ValueCodec(hint, mode=mode).decode(encoded(hint, value, mode))


@pytest.mark.parametrize(("hint", "value"), VALUES)
def test_a_value_keeps_its_class_in_json(hint, value):
    codec = json_codec(hint)

    assert value == codec.decode(codec.encode(value))


@pytest.mark.parametrize(
    ("base", "members"),
    [(Rule, [Both, Flat]), (Lone, [Only]), (Event, [Event, Noted, Paid, Refunded]), (Flat, [])],
)
def test_the_members_are_the_concrete_records_of_the_source(base, members):
    assert members == members_of_sealed(base)


def test_it_replaces_a_union_without_a_migration():
    assert encoded(list[Flat | Both], [TREE]) == encoded(list[Rule], [TREE])
    assert annotation_text("", list[Flat | Both]) == annotation_text("", list[Rule])


def test_a_member_that_is_also_named_keeps_its_tag():
    assert {"type": "Flat", "value": {"cents": 1}} == msgspec.msgpack.decode(
        encoded(Rule | Flat, Flat(1))
    )


@pytest.mark.parametrize("hint", [Lone, Lone | None])
def test_a_single_member_has_a_tag(hint):
    assert encoded(Only | Flat, Only(1)) == encoded(hint, Only(1))


@pytest.mark.parametrize("hint", [Lone, Lone | None, Lone | list[int] | tuple[int]])
def test_a_subclass_elsewhere_changes_nothing_and_is_refused(hint):
    before = annotation_text("", hint)

    @dataclass
    class Late(Only): ...

    assert before == annotation_text("", hint)
    with pytest.raises(Mismatch, match=f"got `Late`, and the sealed `Lone`.* level of {__name__}"):
        encoded(hint, Late(1))


def test_an_advised_annotation_has_the_base_and_the_members():
    assert "Lone | Only | None" == annotation_of(ValueCodec(Lone | None).converter)


def test_all_uses_of_a_base_share_a_node_of_the_graph():
    graph = graph_of(ValueCodec(tuple[Lone, Lone], mode=Mode.STATE).converter)

    assert {"[0]": 1, "[1]": 1} == graph[0]["tuple"].parts


def test_a_class_with_the_name_of_a_member_gets_a_tag_of_its_own():
    other = make_dataclass("Only", [("count", int)])
    hint = list[Lone | other]

    assert [Only(1), other(2)] == ValueCodec(hint).decode(encoded(hint, [Only(1), other(2)]))


def test_a_wrong_field_of_a_member_is_named():
    with pytest.raises(Mismatch, match=r"Expected `int`, got `str` - at `\$.first.cents`"):
        encoded(Rule, Both(Flat("1")))


def test_a_further_subclass_leaves_the_other_results_valid_for_both_versions():
    class Old:
        def get(self) -> Rule: ...

    class New:
        def get(self) -> Rule | Lone: ...

    old = Interface.of(Old)
    adapters = Adapters(old, encoded_description(Interface.of(New)))
    adapter = adapters.calls[old.methods["get"].key]

    assert adapter.is_result_by_name
    assert adapter.may_refuse_result
    with pytest.raises(liferaft.InterfaceMismatch, match="the class 'Only', which the receiver"):
        adapter.convert_result(msgspec.Raw(encoded(Lone, Only(1))))


def test_a_base_in_a_function_is_refused_with_the_rule():
    @liferaft.sealed
    @dataclass
    class Local: ...

    with pytest.raises(UnsupportedType, match="at the top level of"):
        ValueCodec(Local)


def test_a_subclass_that_is_no_record_is_refused_at_the_start():
    with pytest.raises(UnsupportedType, match=r"Undecorated cannot be sent.*@dataclass"):
        ValueCodec(Careless)


def test_a_codec_of_the_base_is_used():
    assert encoded(SealedWithCodec, SealedWithCodec()) == encode(7)


class Pair(NamedTuple):
    first: int


@pytest.mark.parametrize("cls", [Noted, Pair, type("Failure", (Exception,), {})])
def test_some_classes_cannot_be_sealed(cls):
    with pytest.raises(liferaft.InterfaceError, match="cannot be sealed"):
        liferaft.sealed(cls)


def test_a_validator_of_the_base_checks_each_member():
    def is_cheap(rule):
        if rule is not None and rule.cost() > 5:
            raise ValueError("too expensive")
        return rule

    hint = Annotated[Rule | None, pydantic.AfterValidator(is_cheap)]
    with sharing_records():
        codec = checking_codec(ValueCodec(hint), {})

    assert Flat(5) == codec.decode(encoded(hint, Flat(5)))
    with pytest.raises(Mismatch, match="too expensive"):
        codec.decode(encoded(hint, Flat(6)))


def test_a_response_has_the_tag_beside_a_serializer():
    response = json_codec(Message, mode=Mode.RESPONSE).encode(Login(name="ann"))

    assert b'{"type":"Login","value":"hidden"}' == response


class Feed(pydantic.BaseModel):
    events: Iterable[Event]


class Wrapped(pydantic.BaseModel):
    batch: Batch

    @pydantic.model_serializer(mode="wrap")
    def _write(self, write):
        return write(self)


class WithWrappedField(pydantic.BaseModel):
    event: Annotated[Event, pydantic.WrapSerializer(lambda value, write: write(value))]


@pytest.mark.parametrize(
    ("hint", "mode"),
    [(Feed, Mode.JSON), (Wrapped, Mode.RESPONSE), (WithWrappedField, Mode.RESPONSE)],
)
def test_pydantic_must_not_write_a_subclass_as_its_base(hint, mode):
    with pytest.raises(UnsupportedType, match="a subclass of the sealed Event as its base"):
        json_codec(hint, mode=mode)


def test_a_secret_may_hold_a_subclass():
    class Vault(pydantic.BaseModel):
        event: pydantic.Secret[Event]

    vault = Vault(event=Paid(number=1, cents=2))

    assert vault == ValueCodec(Vault).decode(encoded(Vault, vault, Mode.CALL))


@liferaft.sealed
@dataclass
class Chain:
    rest: "Chain | None"


def test_a_second_subclass_does_not_lower_the_allowed_depth():
    assert ValueCodec(Chain).may_be_deeper_when_stored


def test_a_serializer_must_not_get_the_secret_of_a_subclass():
    with pytest.raises(UnsupportedType, match="might reveal it"):
        json_codec(Account, mode=Mode.RESPONSE)
