"""A response with the status 422 lists each invalid field, and OpenAPI has the fields' limits."""

import contextlib
import dataclasses
import enum
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Annotated, NamedTuple

import jsonschema
import msgspec
import pydantic
import pytest
from openapi_spec_validator import validate
from pydantic import Field, PositiveInt, Secret, SecretStr

import liferaft
from liferaft.actors.classes import ActorClass
from liferaft.http import Gateway
from liferaft.levels import PLACE_LEVEL
from liferaft.replicated.log_time import LogTime
from liferaft.replicated.object_api import CommandContext, running_in
from liferaft.replicated.timers import Timers
from liferaft.rpc.schema.compatibility import encoded_description
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.rpc.schema.redaction import describe_for
from liferaft.rpc.server.directory import read_description
from liferaft.rpc.wire.codec import (
    decode_failure,
    decode_frame,
    encode,
    encode_raised,
    place_of,
    with_place,
)
from liferaft.rpc.wire.frames import Failure
from liferaft.serialization.errors import Place
from liferaft.serialization.readable.invalid_fields import (
    FIELDS_MAX,
    invalid_fields,
    refused_fields,
)
from tests.actors.harness import simulated
from tests.http.test_gateway import client_of
from tests.support.json_codec import json_codec
from tools.memory_network import MemoryNetwork

validated = []


class Color(enum.Enum):
    RED = "red"


class Address(pydantic.BaseModel):
    code: str = Field(pattern=r"^\d+$", description="The postal code")


class Login(pydantic.BaseModel):
    password: SecretStr = Field(min_length=20)
    color: Secret[Color] | None
    keys: dict[SecretStr, int] = {}


class Person(pydantic.BaseModel):
    name: str = Field(min_length=2, description="As in the passport")
    age: int = Field(default=1, ge=0, lt=150)
    nick: Annotated[str, Field(max_length=3)] | None = None
    scores: list[PositiveInt] = Field(default=[], max_length=5)
    by_year: dict[int, pydantic.conint(le=9)] = {}
    homes: list[Address] = []
    price: Decimal = Field(default=Decimal(1), gt=Decimal("0.5"))
    fee: int | Decimal = 0
    words: list[pydantic.constr(pattern="^a")] = []
    huge: float = Field(default=0, le=2**70, ge=float("-inf"))
    place: tuple[Annotated[float, Field(le=90)], float] = (0, 0)
    codes: pydantic.RootModel[list[PositiveInt]] | None = None
    mixed: list[Address | int | Decimal | str] = []
    word: pydantic.constr(pattern=re.compile("^a")) = "a"

    @pydantic.model_validator(mode="after")
    def _is_adult(self):
        if self.name == "adult" and self.age < 18:
            raise ValueError("too young")
        return self


class Node(pydantic.BaseModel):
    number: PositiveInt
    below: list["Node"] = []

    @pydantic.field_validator("number")
    @classmethod
    def _count(cls, number):
        validated.append(number)
        return number


class Pair(NamedTuple):
    left: int
    right: int


@dataclasses.dataclass
class Span:
    start: Annotated[int, Field(ge=0, description="The first day")]
    end: int

    def __post_init__(self):
        if self.end < self.start:
            raise ValueError("it ends before its start")


class People:
    def add(self, person: Person, times: int = 1) -> Person:
        return person

    def plan(self, spans: Annotated[list[Span], Field(max_length=3)], pair: Pair) -> None: ...

    def either(self, one: Span | Address) -> None: ...

    def log_in(self, login: Login) -> None: ...

    def plant(self, tree: Node) -> None: ...

    def load(self, spans: Iterator[Span]) -> None:
        list(spans)

    def enroll(self, people: Iterator[Person]) -> None:
        list(people)


def described(cls):
    encoded = msgspec.msgpack.encode(describe("", Interface.of(cls)))
    return liferaft.interface_class(read_description(encoded))


@pytest.fixture
async def web():
    gateway = Gateway()
    gateway.host(People(), People)
    with contextlib.closing(gateway):
        async with client_of(gateway) as client:
            yield client


async def places(web, method, **body):
    answer = await web.post(f"/People/{method}", json=body)
    assert 422 == answer.status_code
    return sorted(".".join(map(str, each["loc"])) for each in answer.json()["errors"])


async def test_an_entry_has_the_place_the_message_and_the_kind(web):
    body = {"person": {"name": "", "age": "old"}, "time": 1}

    problem = (await web.post("/People/add", json=body)).json()

    assert [
        {"loc": ["person", "age"], "msg": "Expected `int`, got `str`", "type": "value_error"},
        {
            "loc": ["person", "name"],
            "msg": "String should have at least 2 characters",
            "type": "string_too_short",
        },
        {"loc": ["time"], "msg": "Unknown field", "type": "extra_forbidden"},
    ] == problem["errors"]
    detail = "add: Expected `int`, got `str` - at `$.person.age` (and 2 more in `errors`)"
    assert detail == problem["detail"]


@pytest.mark.parametrize(
    ("person", "expected"),
    [
        ({"age": -1, "nick": "long"}, "age name nick"),
        ({"name": "ann", "scores": [0, "a", 1, -1]}, "scores.0 scores.1 scores.3"),
        ({"name": "ann", "by_year": {"1": 10, "2": "a", "x": 1}}, "by_year.1 by_year.2 by_year.x"),
        ({"name": "", "homes": [{"code": "x"}, {}, 1]}, "homes.0.code homes.1.code homes.2 name"),
        ({"name": "ann", "price": 0.5, "place": [91, "a"]}, "place.0 place.1 price"),
        ({"name": "ann", "codes": {"root": [0, "a"]}}, "codes.root.0 codes.root.1"),
        ({"name": "ann", "mixed": [{"type": "Address", "value": {}}]}, "mixed.0.value.code"),
        ({"name": "adult", "age": "old"}, "age"),  # The model's validator would see the default.
    ],
)
async def test_each_invalid_field_of_a_model_is_listed_once(web, person, expected):
    assert [f"person.{each}" for each in expected.split()] == await places(
        web, "add", person=person
    )


async def test_the_validator_of_a_whole_model_is_listed_beside_other_parameters(web):
    assert ["person", "times"] == await places(web, "add", person={"name": "adult"}, times="x")


async def test_dataclasses_lists_and_named_tuples_are_listed(web):
    spans = [{"start": -1}, {"start": 2, "end": 1}, {"start": 0, "end": 0, "x": 1}, 4]

    found = await places(web, "plan", spans=spans, pair=[1, "a"])

    assert "pair.1 spans spans.0.end spans.0.start spans.1 spans.2.x spans.3" == " ".join(found)


async def test_the_fields_of_a_tagged_value_are_listed(web):
    found = await places(web, "either", one={"type": "Span", "value": {"start": -1}})

    assert ["one.value.end", "one.value.start"] == found


async def test_each_line_of_a_stream_is_listed(web):
    lines = b'{"start": -1, "end": 1}\n{"start": 1, "end": 1}\n{"start": 1}'
    headers = {"content-type": "application/x-ndjson"}

    answer = await web.post("/People/load", content=lines, headers=headers)

    found = [each["loc"] for each in answer.json()["errors"]]
    assert [["spans", 0, "start"], ["spans", 2, "end"]] == found


async def test_a_huge_decimal_in_a_union_does_not_reach_pydantic(web):
    # It would compute all digits to see whether this is an `int`, and a longer one takes hours.
    answer = await web.post("/People/add", json={"person": {"name": "ann", "fee": "1e9999"}})

    assert 422 == answer.status_code
    assert "exponent of at most" in answer.json()["errors"][0]["msg"]


async def test_no_secret_is_quoted(web):
    login = {"password": "PRIVATE", "color": "PRIVATE", "keys": {"PRIVATE": "a"}}

    answer = await web.post("/People/log_in", json={"login": login})

    assert 3 == len(answer.json()["errors"])
    assert "PRIVATE" not in answer.text


async def test_the_response_has_a_limited_size(web):
    body = {"person": {"name": "ann", "by_year": {str(n) + "x" * 2000: 1 for n in range(200)}}}

    answer = await web.post("/People/add", json=body)

    assert FIELDS_MAX == len(answer.json()["errors"])
    assert len(answer.content) < 50_000


@pytest.mark.parametrize(("leaf", "runs"), [(21, 21), (0, 20)])
async def test_a_validator_runs_once_at_any_depth(web, leaf, runs):
    tree = {"number": leaf}
    for number in range(1, 21):
        tree = {"number": number, "below": [tree]}
    validated.clear()

    await web.post("/People/plant", json={"tree": tree})

    assert runs == len(validated)


async def test_without_the_class_the_refusal_of_the_server_is_listed():
    gateway, network, cls = Gateway(), MemoryNetwork(), described(People)
    async with (
        await liferaft.aserve(People(), "memory:a", network=network),
        await liferaft.aconnect(cls, "memory:a", network=network) as stub,
        client_of(gateway) as web,
    ):
        gateway.host(stub, cls)
        limits = await places(web, "add", person={"name": "", "scores": [1, 0]})
        nested = await places(web, "add", person={"name": "", "homes": [{"code": "x"}]})
        whole = await places(web, "add", person={"name": "adult"})
        types = await places(web, "add", person={"age": "old", "scores": [0]}, times="x")
        many = await places(web, "add", person={"name": "ann", "words": ["x" * 60] * 120})
        large = await places(web, "add", person={"name": "ann"}, times=2**70)
        headers = {"content-type": "application/x-ndjson"}
        upload = await web.post("/People/load", content='{"start": 2, "end": 1}', headers=headers)
        lines = await web.post("/People/enroll", content='{"name": ""}', headers=headers)
    gateway.close()

    assert FIELDS_MAX == len(many)
    assert ["times"] == large
    assert [["spans"]] == [each["loc"] for each in upload.json()["errors"]]
    assert [["people", 0, "name"]] == [each["loc"] for each in lines.json()["errors"]]
    assert ["person.name", "person.scores.1"] == limits
    assert ["person.homes.0.code", "person.name"] == nested
    assert ["person"] == whole
    assert ["person.age", "person.name", "person.scores.0", "times"] == types


class Streets:
    def __init__(self) -> None:
        self.count: int = 0

    def add(self, name: str, homes: list[Address]) -> None:
        self.count += len(homes)


@pytest.mark.parametrize(
    ("level", "expected"), [(PLACE_LEVEL, [["homes", 1, "code"]]), (PLACE_LEVEL - 1, [])]
)
def test_the_reply_to_a_command_has_the_place_only_from_its_level_on(level, expected):
    context = CommandContext(LogTime(), Timers({}))
    context.rules = level
    codec = Interface.of(Streets).methods["add"].arguments
    with running_in(context), pytest.raises(liferaft.InvalidArgument) as caught:
        codec.decode(encode(["High Street", [{"code": "1"}, {"code": "x"}]]))

    failure = decode_frame(encode_raised(1, caught.value))

    assert expected == [list(e.loc) for e in refused_fields(place_of(decode_failure(failure)))]
    assert bool(expected) == (bytes(failure.fields) != encode(None))


def test_the_place_does_not_double_a_long_refusal():
    error = with_place(liferaft.InvalidArgument(), Place("name", "", "x" * 1_000_000))

    assert len(encode_raised(1, error)) < 40_000


@pytest.mark.parametrize("fields", [b"\x01", b"\x91\xa1a", b"\x93\xa1\xff\xa0\xa0"])
def test_an_invalid_place_of_a_server_is_ignored(fields):
    error = decode_failure(Failure(1, "liferaft", "InvalidArgument", "no", "", msgspec.Raw(fields)))

    assert ("no", None) == (str(error), place_of(error))


async def test_the_text_of_a_refusal_is_not_read():
    class Shop:
        def buy(self, item: str) -> None:
            raise liferaft.InvalidArgument(item)

    gateway = Gateway()
    gateway.host(Shop(), Shop)
    with contextlib.closing(gateway):
        async with client_of(gateway) as web:
            answer = await web.post("/Shop/buy", json={"item": "buy(price): no - at `a`"})

    assert (422, None) == (answer.status_code, answer.json().get("errors"))


class Club:
    def join(self, person: Person) -> None: ...


class Street:
    def add(self, address: Address) -> None: ...


@pytest.mark.slow
def test_a_worker_does_not_log_the_input_of_an_invalid_call(caplog):
    @simulated
    async def post(cluster):
        gateway = Gateway()
        async with liferaft.Worker([Club], cluster=cluster.client()), client_of(gateway) as web:
            gateway.host_actors(await liferaft.Actors.anamed("Club"))
            await web.post("/Club/chess/join", json={"person": {"name": "ann", "word": "PRIVATE"}})

    post()

    assert "String should match pattern" in caplog.text
    assert "PRIVATE" not in caplog.text


@pytest.mark.slow
@simulated
async def test_a_call_and_a_message_for_an_actor_are_listed(cluster):
    gateway = Gateway()
    gateway.host_actors(liferaft.Actors(Club))
    body = {"person": {"name": "", "age": -1}}
    async with liferaft.Worker([Club], cluster=cluster.client()), client_of(gateway) as web:
        call = await web.post("/Club/chess/join", json=body)
        message = await web.post("/Club/chess/join", json=body, headers={"Prefer": "respond-async"})
        gateway.host_actors(await liferaft.Actors.anamed("Club"), name="Copy")
        copy = await web.post("/Copy/chess/join", json=body)
        # Only the worker knows this validator.
        whole = await web.post("/Copy/chess/join", json={"person": {"name": "adult"}})

    expected = [["person", "name"], ["person", "age"]]
    for answer in (call, message, copy):
        assert expected == [each["loc"] for each in answer.json()["errors"]]
    assert [["person"]] == [each["loc"] for each in whole.json()["errors"]]


@pytest.mark.slow
@pytest.mark.parametrize("is_described", [False, True])
async def test_the_document_has_the_limits_and_descriptions_of_fields(web, is_described):
    gateway = Gateway()
    gateway.host(People(), described(People) if is_described else People)

    document = gateway.openapi()

    validate(document)
    schemas = document["components"]["schemas"]
    fields = schemas["Person"]["properties"]
    assert {"type": "string", "minLength": 2, "description": "As in the passport"} == fields["name"]
    assert {"minimum": 0, "exclusiveMaximum": 150}.items() <= fields["age"].items()
    assert [{"type": "string", "maxLength": 3}, {"type": "null"}] == fields["nick"]["anyOf"]
    assert 5 == fields["scores"]["maxItems"]
    assert {"type": "integer", "exclusiveMinimum": 0} == fields["scores"]["items"]
    assert 9 == fields["by_year"]["additionalProperties"]["maximum"]
    assert 0.5 == fields["price"]["exclusiveMinimum"]
    assert 90 == fields["place"]["prefixItems"][0]["maximum"]
    assert "^a" == fields["word"]["pattern"]
    assert r"^\d+$" == schemas["Address"]["properties"]["code"]["pattern"]
    assert "The first day" == schemas["Span"]["properties"]["start"]["description"]
    assert 20 == schemas["Login"]["properties"]["password"]["minLength"]
    problem = (await web.post("/People/add", json={})).json()
    assert "errors" in schemas["Problem"]["properties"]
    jsonschema.validate(problem, document | {"$ref": "#/components/schemas/Problem"})


def test_notes_change_no_fingerprint_and_no_handshake():
    assert "39ad7231f84d" == ActorClass(Street()).registration.code.fingerprint
    assert b"passport" not in encoded_description(Interface.of(Club))


def test_a_client_gets_no_notes_of_classes_that_it_may_not_use():
    class Office:
        def find(self, address: Address) -> None: ...

        @liferaft.role("admin")
        def add(self, person: Person) -> None: ...

    text = repr(describe_for("", Interface.of(Office), frozenset({"client"})))

    assert "postal code" in text
    assert "passport" not in text


def test_an_invalid_extra_field_is_reported_at_its_own_place():
    class Stock(pydantic.BaseModel, extra="allow"):
        __pydantic_extra__: dict[str, int]

    documents = [(("a",), b'{"tea": "much"}'), (("b",), b'{"tea": 1e999}')]
    fields = invalid_fields(json_codec(Stock).converter, documents)

    assert [("a", "tea"), ("b", "tea")] == [each.loc for each in fields]
