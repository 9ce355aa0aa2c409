"""pydantic's `JsonValue` outside a model, and the defaults of type variables."""

import datetime as dt
from dataclasses import dataclass
from typing import Any, Generic

import pydantic
import pytest
from typing_extensions import TypeVar

import liferaft
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.rpc.schema.interface import Interface
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.values import ValueCodec
from tests.http.test_described_records import gateway_for, post, with_class_or_description
from tests.replicated.commands import ALICE, Log, result_of
from tests.serialization.test_unsendable_fields import copies_of

T = TypeVar("T", default=str)
DATA: Any = {"sizes": [1, 2.5, None, True, {"a": []}]}


@dataclass
class Event:
    data: pydantic.JsonValue


@dataclass
class Answer(Generic[T]):
    content: T


class Reply(pydantic.BaseModel, Generic[T]):
    content: T


def test_a_json_value_is_sent_and_stored() -> None:
    assert [repr(Event(DATA))] * 3 == list(map(repr, copies_of(Event(DATA), Event)))


@pytest.mark.parametrize("item", [dt.date(2027, 1, 1), (1, 2), b"bytes", {1: 2}])
def test_a_json_value_has_only_the_types_of_json(item: Any) -> None:
    with pytest.raises(Mismatch, match=r"\.data\[0\]"):
        ValueCodec(Event).pack(Event([item]))


@with_class_or_description
async def test_a_json_value_is_a_parameter_of_the_gateway(is_described: bool) -> None:
    class Log:
        def echo(self, data: pydantic.JsonValue, more: pydantic.JsonValue = None) -> Event:
            return Event([data, more])

    with gateway_for(Log, is_described=is_described) as gateway:
        assert gateway.openapi()
        assert {"data": [DATA, None]} == await post(gateway, "Log/echo", {"data": DATA})


def test_a_generic_class_means_its_default() -> None:
    class Tools:
        def echo(self, answer: Answer, reply: Reply) -> Answer:
            return Answer(answer.content + reply.content)

    interface: Any = Tools
    number: Any = Answer(5)
    with (
        liferaft.serve(Tools(), Tools, "127.0.0.1:0") as server,
        liferaft.connect(interface, server.address) as stub,
    ):
        assert Answer("teapot") == stub.echo(Answer("tea"), Reply(content="pot"))
        with pytest.raises(liferaft.InvalidArgument, match="Expected `str`"):
            stub.echo(number, Reply(content="pot"))


def test_the_signature_of_a_nested_generic_class_stays_that_of_the_first_release() -> None:
    class Tools:
        def use(self, answers: list[Answer]) -> None: ...

    text = "use(answers: list[Answer]) -> None where Answer = {content: Any}"
    assert text == Interface.of(Tools).methods["use"].text


class Book(Generic[T]):
    answers: list[Answer[T]]
    others: list[Answer]

    def __init__(self) -> None:
        self.answers = []
        self.others = [Answer("jam")]

    def add(self, content: T) -> None:
        self.answers.append(Answer(content))


def test_a_replicated_class_uses_the_defaults() -> None:
    second, log = Book(), Log()
    machine, restored = ReplicatedMachine({"Book": Book()}), ReplicatedMachine({"Book": second})
    machine.apply(log.opening(ALICE))

    result_of(machine.apply(log.call(ALICE, 1, "add", "tea")))
    restored.prepare(list(machine.snapshot([]))).install()

    assert ([Answer("tea")], [Answer("jam")]) == (second.answers, second.others)
