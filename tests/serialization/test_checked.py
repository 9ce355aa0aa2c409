"""pydantic checks the constraints that msgspec cannot, wherever a new value is admitted."""

import asyncio
import contextlib
import dataclasses
import datetime as dt
import math
import sys
import uuid
from collections import deque
from collections.abc import Iterator
from decimal import Decimal
from typing import Annotated, Any, ClassVar, Literal, NamedTuple, TypedDict

import annotated_types
import attrs
import msgspec
import pydantic
import pytest
from pydantic import AfterValidator, Field, PlainSerializer, StringConstraints
from pydantic.alias_generators import to_camel

import liferaft
from liferaft.actors.arguments import decode_arguments, encode_arguments
from liferaft.actors.classes import ActorClass
from liferaft.errors import BadInput, InterfaceError, InvalidArgument
from liferaft.http import Gateway
from liferaft.recipes.helpers.values import Values
from liferaft.recipes.job_json import CHECKED_MARK, JSON_MARK, json_text
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.rpc.wire.codec import ArgumentsCodec
from liferaft.serialization.modes import Mode
from liferaft.testing import SimulatedCluster
from tests.actors.harness import simulated
from tests.http.test_gateway import client_of
from tests.replicated.commands import ALICE, Log, result_of
from tests.support.json_codec import json_codec
from tools.memory_network import MemoryNetwork

Amount = Annotated[Decimal, Field(gt=0)]
Word = Annotated[str, Field(pattern=r"^[a-z]+$")]
GOOD, BAD = Decimal(5), Decimal(-100)


def german(iban: str) -> str:
    if not iban.startswith("DE"):
        raise ValueError("no German IBAN")
    return iban


@dataclasses.dataclass
class Line:
    price: Amount


@dataclasses.dataclass
class Defaulted:
    word: str = Field(pattern=r"^[a-z]+$")


@dataclasses.dataclass
class Tree:
    word: Word
    children: list["Tree"]


@attrs.define
class Attributed:
    price: Amount


class Structured(msgspec.Struct):
    price: Amount


class Keyed(TypedDict):
    price: Amount


class Named(NamedTuple):
    price: Amount


@pydantic.dataclasses.dataclass
class Account:
    iban: str

    _check = pydantic.field_validator("iban")(german)


def changed(record: Any, **fields: Any) -> Any:
    vars(record).update(fields)
    return record


@pydantic.dataclasses.dataclass(config={"regex_engine": "python-re", "str_max_length": 3})
class Configured:
    word: Annotated[str, Field(pattern="^(?!x)")] = "x"


def after_start(end: int, info: pydantic.ValidationInfo) -> int:
    assert end > info.data["start"]
    return end


@pydantic.dataclasses.dataclass
class Period:
    start: int
    end: Annotated[int, AfterValidator(after_start)]


@pydantic.dataclasses.dataclass
class Login:
    phrase: str = dataclasses.field(repr=False)

    _hide = pydantic.field_validator("phrase")(lambda text: "*" * len(text))


@pydantic.dataclasses.dataclass(config={"strict": True})
class Numbered:
    price: Amount
    id: uuid.UUID = dataclasses.field(init=False, default_factory=uuid.uuid4)


@dataclasses.dataclass
class Configurable:
    __pydantic_config__: ClassVar = {"extra": "forbid"}
    line: Structured


@dataclasses.dataclass
class Transfer:
    iban: str

    _check = pydantic.field_validator("iban")(german)


@dataclasses.dataclass
class Optionals:
    word: Word = ""


class Positive(annotated_types.GroupedMetadata):
    def __iter__(self):
        yield annotated_types.Gt(0)


def sorting(numbers: list[int]) -> list[int]:
    numbers.sort()
    return numbers


def present(value: Any) -> Any:
    assert value is not None
    return value


NOON = dt.datetime(2020, 1, 1, 12, tzinfo=dt.UTC)


class Order(pydantic.BaseModel):
    line: Line


class Span(NamedTuple):
    low: int
    high: int


def ordered(span: Span) -> Span:
    assert span.low <= span.high
    return span


CASES = {
    "a bound on a Decimal": (Amount, GOOD, BAD),
    "digits": (pydantic.condecimal(max_digits=3), GOOD, Decimal("1e999999999")),
    "a pattern": (Word, "tea", "../secret"),
    "multiple_of": (Annotated[int, annotated_types.MultipleOf(6)], 12, 7),
    "a predicate": (Annotated[str, annotated_types.Predicate(str.islower)], "a", "A"),
    "a date": (Annotated[dt.date, Field(ge=dt.date(2020, 1, 1))], dt.date.max, dt.date.min),
    "a UUID": (pydantic.UUID4, uuid.UUID(int=0, version=4), uuid.UUID(int=0, version=1)),
    "a validator": (Annotated[str, AfterValidator(german)], "DE12", "XX12"),
    "a change": (
        Annotated[str, StringConstraints(strip_whitespace=True, max_length=3)],
        "a",
        " a  ",
    ),
    "beside a serializer": (Annotated[int, Field(gt=0), PlainSerializer(str)], 1, 0),
    "below a validator": (Annotated[list[pydantic.PositiveInt], AfterValidator(list)], [1], [0]),
    "optional": (Annotated[Decimal | None, Field(gt=0)], None, BAD),
    "a member": (Annotated[Decimal | str, Field(gt=0)], "text", BAD),
    "tagged": (list[Word] | list[int], [1], ["A"]),
    "many items": (list[Amount], [GOOD] * 99, [GOOD] * 98 + [BAD]),
    "a key": (dict[Word, int], {"a": 1}, {"A": 1}),
    "a deque": (deque[Word], deque("a"), deque("A")),
    "a dataclass": (Line, Line(GOOD), Line(BAD)),
    "a Field as default": (Defaulted, Defaulted("a"), Defaulted("A")),
    "a tree": (Tree, Tree("a", [Tree("b", [])]), Tree("a", [Tree("B", [])])),
    "attrs": (Attributed, Attributed(GOOD), Attributed(BAD)),
    "a Struct": (Structured, Structured(GOOD), Structured(BAD)),
    "a TypedDict": (Keyed, {"price": GOOD}, {"price": BAD}),
    "a NamedTuple": (Named, Named(GOOD), Named(BAD)),
    "pydantic's dataclass": (Account, Account("DE12"), changed(Account("DE"), iban="XX12")),
    "its configuration": (Configured, Configured(), changed(Configured(), word="long")),
    "its other fields": (Period, Period(1, 2), changed(Period(1, 2), start=3)),
    "a field without repr": (Login, Login("a"), changed(Login("a"), phrase="plain")),
    "a field without init": (Numbered, Numbered(GOOD), changed(Numbered(GOOD), price=BAD)),
    "unused settings": (Configurable, *(Configurable(Structured(each)) for each in (GOOD, BAD))),
    "a validator in a plain dataclass": (Transfer, Transfer("DE12"), Transfer("XX12")),
    "a default that does not fit": (Optionals, Optionals(), Optionals("A")),
    "a literal": (Word | Literal["*"], "*", "A"),
    "the first twin": (Word | Annotated[str, Field(pattern="^[0-9]+$")], "a", "A"),
    "the second twin": (Word | Annotated[str, Field(pattern="^[0-9]+$")], "1", "A"),
    "two members": (Annotated[int | str, Field(gt=0, pattern="^a$")], 1, "b"),
    "multiple_of beside a text": (Annotated[int | str, Field(multiple_of=2)], "50%", 3),
    "a validator of None": (Annotated[str | None, AfterValidator(present)], "a", None),
    "a change in place": (Annotated[list[int], AfterValidator(sorting)], [1, 2], [2, 1]),
    "a TypeError": (
        Annotated[dt.datetime, annotated_types.Predicate(lambda at: at >= NOON)],
        NOON,
        NOON.replace(tzinfo=None),
    ),
    "a key beside Any": (dict[Word, Any], {"a": 1}, {"A": 1}),
    "Any in a dict": (dict[str, Annotated[Any, AfterValidator(present)]], {"a": 1}, {"a": None}),
    "a group": (Annotated[int, Positive()], 1, 0),
    "in a model": (Order, Order(line=Line(GOOD)), Order(line=Line(BAD))),
    "a whole record": (Annotated[Span, AfterValidator(ordered)], Span(1, 2), Span(2, 1)),
}
cases = pytest.mark.parametrize(("hint", "good", "bad"), CASES.values(), ids=CASES)


def bank_of(hint: Any) -> type:
    class Bank:
        def __init__(self) -> None:
            self.count = 0

        def use(self, value: hint) -> int:
            self.count += 1
            return self.count

        @liferaft.query
        def look(self, value: hint) -> int:
            return self.count

    return Bank


@cases
def test_only_a_new_value_is_checked(hint, good, bad):
    codec = ArgumentsCodec("use", ["value"], [hint])

    assert codec.admit(codec.encode((good,))) == (good,)
    with pytest.raises(InvalidArgument, match=r"use\(value\)"):
        codec.admit(codec.encode((bad,)))
    assert codec.decode(codec.encode((bad,))) == (bad,)


@cases
async def test_the_gateway_answers_422(hint, good, bad):
    gateway, bank = Gateway(), bank_of(hint)()
    gateway.host(bank, type(bank))
    headers = {"content-type": "application/json"}
    async with client_of(gateway) as web:
        for value, status in (good, 200), (bad, 422):
            body = b'{"value": %s}' % json_codec(hint).encode(value)
            answer = await web.post("/Bank/use", content=body, headers=headers)
            assert answer.status_code == status
    gateway.close()

    assert answer.json()["errors"][0]["loc"][0] == "value"
    assert bank.count == 1


@cases
def test_a_job_is_checked_by_its_producer_or_else_by_the_worker(hint, good, bad):
    values, json = Values(hint), json_codec(hint, mode=Mode.STORED_JSON)

    assert values.decode(values.encode(good), 1) == good
    assert values.decode(CHECKED_MARK + json.encode(good), 1) == good
    with pytest.raises(BadInput, match="Nothing was added"):
        values.encode(bad)
    with pytest.raises(BadInput, match="job 1 does not fit"):
        values.decode(CHECKED_MARK + json.encode(bad), 1)
    assert values.decode(JSON_MARK + json.encode(bad), 1) == bad


def test_the_mark_of_a_checked_job_is_not_shown():
    assert json_text(CHECKED_MARK + b"[1]") == "[1]"


async def test_a_server_checks_arguments_uploads_and_known_records_under_any():
    class Till:
        def add(self, line: Line) -> None: ...

        def anything(self, value: Any) -> None: ...

        def upload(self, amounts: Iterator[Amount]) -> int:
            return len(list(amounts))

        @liferaft.oneway
        def note(self, amount: Amount) -> None: ...

    network = MemoryNetwork()
    async with (
        await liferaft.aserve(Till(), "memory:a", network=network),
        await liferaft.aconnect(Till, "memory:a", network=network) as till,
    ):
        assert await till.upload(iter([GOOD])) == 1
        for call in (
            lambda: till.add(Line(BAD)),
            lambda: till.anything([Line(BAD)]),
            lambda: till.upload(iter([GOOD, BAD])),
            lambda: till.note(BAD),
        ):
            with pytest.raises(liferaft.LiferaftError, match="greater than 0"):
                await call()


@pytest.mark.slow
def test_the_leader_refuses_a_command_and_a_query():
    cls = bank_of(Amount)
    with SimulatedCluster(cls, size=1) as cluster:
        bank = cluster.stub(cls)
        for method in bank.use, bank.look:
            with pytest.raises(InvalidArgument, match=r"greater than 0.*Nothing was executed"):
                cluster.run(method(BAD))

        assert cluster.run(bank.use(GOOD)) == 1


def test_a_logged_command_is_not_checked():
    machine, log = ReplicatedMachine({"Book": bank_of(Word)()}), Log()
    machine.apply(log.opening(ALICE))

    assert result_of(machine.apply(log.call(ALICE, 1, "use", "NOT A WORD"))) == 1


def test_the_mail_of_an_actor_is_checked_by_its_sender_and_its_worker():
    checked, plain = (ActorClass(bank_of(h)()).method("use", "message") for h in (Amount, Decimal))
    mail = encode_arguments(plain, (BAD,))
    earlier = msgspec.msgpack.encode(msgspec.msgpack.decode(mail)[:-1])
    timer = encode_arguments(checked, (BAD,), is_timer=True)

    with pytest.raises(InvalidArgument, match="greater than 0"):
        encode_arguments(checked, (BAD,))
    with pytest.raises(InvalidArgument, match="greater than 0"):
        decode_arguments(checked, mail, "message")
    assert decode_arguments(checked, earlier, "message") == (BAD,)
    assert decode_arguments(checked, timer, "timer") == (BAD,)


@pytest.mark.parametrize(("kind", "is_checked"), [("message", False), ("call", True)])
def test_a_worker_does_not_check_a_message_that_its_sender_has_accepted(kind, is_checked):
    earlier = Annotated[Decimal, Field(gt=-1000)]
    sender, worker = (ActorClass(bank_of(h)()).method("use", kind) for h in (earlier, Amount))

    with pytest.raises(InvalidArgument) if is_checked else contextlib.nullcontext():
        assert decode_arguments(worker, encode_arguments(sender, (BAD,)), kind) == (BAD,)


@pytest.mark.slow
@simulated
async def test_the_timer_of_an_actor_is_not_checked(cluster):
    class Account:
        def __init__(self) -> None:
            self.total = Decimal(0)

        def plan(self) -> None:
            liferaft.after(0.1, self.add, BAD)

        def add(self, amount: Amount) -> Decimal:
            self.total += amount
            return self.total

    async with liferaft.Worker([Account]):
        account = liferaft.Actors(Account)["a"]
        await liferaft.acall(account.plan)
        await asyncio.sleep(1.0)

        assert await liferaft.acall(account.add, GOOD) == GOOD + BAD


def test_the_default_of_a_parameter_is_not_checked():
    codec = ArgumentsCodec("use", ["count", "word"], [int, Word], {"word": ""})

    assert codec.admit(codec.encode((1, ""))) == (1, "")
    with pytest.raises(InvalidArgument, match="pattern"):
        codec.admit(codec.encode((1, "A")))


def test_a_field_as_the_default_of_a_parameter_gets_advice_that_keeps_it():
    class Shop:
        def take(self, count: int = Field(1, gt=0)) -> None: ...

    with pytest.raises(InterfaceError, match="Move it into the annotation"):
        Interface.of(Shop)


def test_the_error_names_the_field_of_a_dataclass_that_is_checked_whole():
    codec = ArgumentsCodec("use", ["value"], [Transfer])

    with pytest.raises(InvalidArgument, match="at `iban`"):
        codec.admit(codec.encode((Transfer("XX12"),)))


def test_pydantic_gets_no_huge_decimal():
    codec = ArgumentsCodec("use", ["value"], [Annotated[Decimal, AfterValidator(present)]])

    with pytest.raises(InvalidArgument, match="exponent"):
        codec.admit(codec.encode((Decimal("1e999999999"),)))


def test_a_lack_of_memory_in_a_validator_is_no_refusal():
    def exhaust(_: int) -> int:
        raise MemoryError

    codec = ArgumentsCodec("use", ["value"], [Annotated[int, AfterValidator(exhaust)]])

    with pytest.raises(MemoryError):
        codec.admit(codec.encode((1,)))


def test_a_copy_of_a_nan_is_no_change():
    hint = Annotated[list[float], AfterValidator(lambda numbers: [2 * n for n in numbers])]
    codec = ArgumentsCodec("use", ["value"], [hint])

    assert math.isnan(codec.admit(codec.encode(([math.nan],)))[0][0])


def test_a_constraint_does_not_change_a_signature():
    checked, plain = (describe("", Interface.of(bank_of(each))) for each in (Amount, Decimal))

    assert checked == plain


@pytest.mark.parametrize(
    "hint",
    [
        Decimal,
        pydantic.PositiveInt,
        pydantic.constr(max_length=3),
        pydantic.StrictInt,
        Annotated[str, Field(description="a text"), PlainSerializer(str)],
    ],
)
def test_a_parameter_without_such_a_constraint_is_decoded_once(hint):
    assert not ArgumentsCodec("use", ["value"], [hint]).needs_admission


def test_a_change_that_gives_an_equal_value_is_allowed():
    hint = Annotated[Decimal, AfterValidator(lambda value: value.quantize(Decimal("0.01")))]
    codec = ArgumentsCodec("use", ["value"], [hint])

    assert codec.admit(codec.encode((GOOD,))) == (GOOD,)


def test_no_name_is_imported():
    codec = ArgumentsCodec("use", ["value"], [Annotated[str, pydantic.ImportString()]])

    with pytest.raises(InvalidArgument, match="ImportString"):
        codec.admit(codec.encode(("this",)))
    assert "this" not in sys.modules


def test_without_pydantic_the_class_starts_and_the_call_is_refused(monkeypatch):
    monkeypatch.setitem(sys.modules, "pydantic", None)
    codec = ArgumentsCodec("use", ["value"], [Annotated[int, annotated_types.MultipleOf(6)]])

    with pytest.raises(InvalidArgument, match="Install pydantic"):
        codec.admit(codec.encode((6,)))


class Wrapped(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(alias_generator=to_camel)
    item_count: int = 1

    @pydantic.model_validator(mode="wrap")
    @classmethod
    def forget_the_names(cls, data, handler):
        """Do with each version of pydantic what those before 2.14 do."""
        return handler({} if "item_count" in data else data)


def test_an_aliased_field_behind_a_wrap_validator_is_not_lost_in_a_new_call(monkeypatch):
    monkeypatch.setattr(pydantic, "VERSION", "2.13.5")
    codec = ArgumentsCodec("use", ["value"], [Wrapped])
    data = msgspec.msgpack.encode([{"item_count": 5}])

    assert codec.needs_admission
    with pytest.raises(InvalidArgument, match=r"would lose its field item_count.*pydantic 2\.14"):
        codec.admit(data)
    assert codec.decode(data)[0].item_count == 1


def test_a_pydantic_that_is_too_old_is_named(monkeypatch):
    monkeypatch.setattr(pydantic, "VERSION", "2.10.6")

    with pytest.raises(InterfaceError, match=r"needs pydantic 2\.11 or later, and 2\.10\.6 is"):
        Interface.of(bank_of(Order))


def test_a_model_of_pydantic_1_is_named():
    model = type("Old", (), {"__pre_root_validators__": []})

    with pytest.raises(InterfaceError, match=r"model of pydantic 1.* 2\.11 or later"):
        Interface.of(bank_of(model))
