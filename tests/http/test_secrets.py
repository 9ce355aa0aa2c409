"""A gateway hides secrets and excluded fields as pydantic's JSON does, also without the class."""

import dataclasses
import json
from collections.abc import AsyncIterator, Iterator
from typing import Annotated, Any, Generic, NamedTuple, NewType, NotRequired, TypeVar

import httpx
import jsonschema
import msgspec
import pydantic
import pydantic_core
import pytest
from openapi_spec_validator import validate
from pydantic import Field, Secret, SecretBytes, SecretStr
from typing_extensions import TypedDict

import liferaft
from liferaft.actors.classes import ActorClass
from liferaft.http import Gateway
from liferaft.http.problems import problem, problem_of
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.rpc.server.directory import read_description
from liferaft.serialization.modes import Mode
from liferaft.serialization.readable.hiding import Hidden, mask_of
from liferaft.serialization.types.custom import CODECS, CustomCodec
from liferaft.testing import SimulatedCluster
from tests.actors.harness import simulated
from tests.http.test_gateway import client_of
from tests.support.json_codec import json_codec
from tools.memory_network import MemoryNetwork

ItemT = TypeVar("ItemT")
Password = NewType("Password", SecretStr)
MASK = "**********"


class Token(SecretStr):
    """With a codec, a secret can stand outside of a model."""


def reveal(token: Token) -> str:
    return token.get_secret_value()


@pytest.fixture(autouse=True)
def _token_codec(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(CODECS, Token, CustomCodec(Token, reveal, Token))


class User(pydantic.BaseModel):
    name: str
    digest: str = Field(default="PRIVATE default", exclude=True)


class Login(pydantic.BaseModel):
    password: SecretStr
    code: int = Field(exclude=True)


class Box(pydantic.BaseModel, Generic[ItemT]):
    item: ItemT


@dataclasses.dataclass
class Plain:
    name: str
    digest: Annotated[str, Field(exclude=True)]


@pydantic.dataclasses.dataclass
class Checked:
    name: str
    digest: str = Field(exclude=True)


class Keyed(TypedDict):
    name: str
    digest: NotRequired[Annotated[str, Field(exclude=True)]]


class Pair(NamedTuple):
    name: str
    password: SecretStr


class Vault(pydantic.BaseModel):
    text: SecretStr
    empty: SecretStr
    data: SecretBytes
    number: Secret[int]
    words: Secret[list[str]]
    record: Secret[User]
    renamed: Password
    present: SecretStr | None
    absent: SecretStr | None
    either: SecretStr | int
    many: list[SecretStr]
    named: dict[str, list[SecretStr | None]]
    users: dict[str, User | None]
    box: Box[SecretStr]
    plain: Plain
    checked: Checked
    keyed: Keyed
    pair: Pair


ANN = User(name="ann", digest="PRIVATE")
LOGIN = Login(password=SecretStr("PRIVATE"), code=1)
VAULT = Vault.model_validate(
    dict.fromkeys(["text", "data", "renamed", "present", "either"], "PRIVATE")
    | {name: {"name": "a", "digest": "PRIVATE"} for name in ("record", "plain", "checked", "keyed")}
    | {"empty": "", "number": 7, "words": ["PRIVATE"], "absent": None, "many": ["PRIVATE"]}
    | {"named": {"a": ["PRIVATE", None]}, "users": {"a": ANN, "b": None}}
    | {"box": {"item": "PRIVATE"}, "pair": ["a", "PRIVATE"]}
)


class Taken(Exception):
    owner: User
    untyped: Any
    token: Token
    unset: int


class Accounts:
    def vault(self) -> Vault:
        return VAULT

    def either(self) -> User | Login:
        return ANN

    def untyped(self) -> Any:
        return {"all": [ANN, LOGIN]}

    def users(self) -> Iterator[User]:
        yield ANN

    def tokens(self) -> Iterator[list[Token]]:
        yield [Token("PRIVATE")]

    def rename(self, user: User) -> User:
        return user

    def check(self, login: Login) -> bool:
        return login == LOGIN

    @liferaft.raises(Taken)
    def take(self) -> None:
        error = Taken("it is taken")
        vars(error).update(owner=ANN, untyped=[1], token=Token("PRIVATE"))
        raise error


@pytest.fixture(params=["local", "stub", "described"])
async def web(request: pytest.FixtureRequest) -> AsyncIterator[httpx.AsyncClient]:
    cls: Any = Accounts
    if request.param == "described":
        encoded = msgspec.msgpack.encode(describe("", Interface.of(Accounts)))
        cls = liferaft.interface_class(read_description(encoded))
    gateway, network = Gateway(), MemoryNetwork()
    async with (
        await liferaft.aserve(Accounts(), "memory:a", network=network),
        await liferaft.aconnect(cls, "memory:a", network=network) as stub,
        client_of(gateway) as client,
    ):
        gateway.host(Accounts() if request.param == "local" else stub, cls)
        yield client
    gateway.close()


async def test_a_result_has_the_json_of_pydantic(web: httpx.AsyncClient) -> None:
    answer = await web.post("/Accounts/vault")

    assert json.loads(VAULT.model_dump_json()) == answer.json()
    assert "PRIVATE" not in answer.text


async def test_secrets_are_hidden_wherever_a_response_has_them(web: httpx.AsyncClient) -> None:
    names = "either", "untyped", "users", "tokens", "take"

    either, untyped, users, tokens, taken = [await web.post(f"/Accounts/{n}") for n in names]

    assert {"type": "User", "value": {"name": "ann"}} == either.json()
    assert {"all": [{"name": "ann"}, {"password": MASK}]} == untyped.json()
    assert {"name": "ann"} == users.json()
    assert [MASK] == tokens.json()
    fields = {"owner": {"name": "ann"}, "untyped": [1], "token": MASK, "unset": None}
    assert fields == taken.json()["fields"]


async def test_a_request_may_have_secrets_and_its_refusal_quotes_none(
    web: httpx.AsyncClient,
) -> None:
    accepted = await web.post("/Accounts/check", json={"login": {"password": "PRIVATE", "code": 1}})
    refused = await web.post(
        "/Accounts/check", json={"login": {"password": ["PRIVATE"], "code": 1}}
    )

    assert accepted.json() is True
    assert 422 == refused.status_code
    assert "Input should be a valid string" in refused.text
    assert "PRIVATE" not in refused.text


async def test_a_mask_that_comes_back_does_not_replace_a_secret(web):
    masked = await web.post("/Accounts/check", json={"login": {"password": MASK, "code": 1}})
    plain = await web.post("/Accounts/rename", json={"user": {"name": MASK, "digest": ""}})

    assert 422 == masked.status_code
    assert "in place of a secret" in masked.text
    assert {"name": MASK} == plain.json()


@pytest.mark.slow
async def test_the_document_has_excluded_fields_only_in_requests(web: httpx.AsyncClient) -> None:
    document = (await web.get("/openapi.json")).json()
    vault = (await web.post("/Accounts/vault")).json()

    validate(document)
    schemas = document["components"]["schemas"]
    assert ["name", "digest"] == list(schemas["User"]["properties"])
    assert ["name"] == list(schemas["Accounts.User"]["properties"])
    assert "PRIVATE" not in json.dumps(document)
    response = document["paths"]["/Accounts/vault"]["post"]["responses"]["200"]
    jsonschema.validate(vault, document | response["content"]["application/json"]["schema"])


def test_an_attribute_that_should_be_a_secret_is_not_shown_as_it_is() -> None:
    error = Taken()
    vars(error).update(token="PRIVATE", untyped=[ANN])  # noqa: S106

    details = problem_of(error, Interface.of(Accounts).methods["take"])

    fields = {"owner": None, "untyped": [{"name": "ann"}], "unset": None}
    assert fields == json.loads(msgspec.json.encode(details.fields))


@pytest.mark.parametrize("mode", [Mode.JSON, Mode.STORED_JSON])
def test_json_that_is_read_again_keeps_its_secrets(mode: Mode) -> None:
    codec = json_codec(Login, mode=mode)

    assert LOGIN == codec.decode(codec.encode(LOGIN))


class Member:
    def login(self) -> Login:
        return LOGIN


@pytest.mark.slow
@simulated
async def test_the_result_of_a_described_actor_is_hidden(cluster: SimulatedCluster) -> None:
    gateway = Gateway()
    async with liferaft.Worker([Member], cluster=cluster.client()), client_of(gateway) as client:
        await liferaft.acall(liferaft.Actors(Member)["ann"].login)
        gateway.host_actors(await liferaft.Actors.anamed("Member"))
        answer = await client.post("/Member/ann/login")

    assert {"password": MASK} == answer.json()


def test_an_actor_class_with_secrets_keeps_the_fingerprint_of_the_first_release() -> None:
    assert "82419ff2d0fe" == ActorClass(Member()).registration.code.fingerprint


@pytest.mark.slow
def test_a_text_that_looks_like_many_quotes_takes_linear_time():
    # With quadratic time, this would take a quarter of an hour.
    text = ", input_value=" * 70_000

    assert text == problem(422, text).detail


def test_secret_keys_are_masked_with_their_whole_dict():
    assert Hidden(levels=0) == mask_of(dict[SecretStr, int])
    assert Hidden(levels=1) == mask_of(dict[str, SecretStr])


def test_an_input_that_looks_like_the_end_of_the_quote_is_removed_whole():
    with pytest.raises(pydantic.ValidationError) as raised:
        Login.model_validate({"a": ", input_type=a]", "password": "PRIVATE"})

    assert "PRIVATE" in str(raised.value)
    assert "PRIVATE" not in problem(409, str(raised.value)).detail


def test_each_of_several_short_errors_stays_without_its_longest_quote():
    short = pydantic_core.PydanticCustomError("x", "no")
    lines = [
        {"type": short, "loc": (name,), "input": text}
        for name, text in (("a", ""), ("b", ""), ("c", "PRIVATE" * 99))
    ]
    error = pydantic.ValidationError.from_exception_data("Form", lines)

    detail = problem(422, str(error)).detail

    assert 3 == detail.count("[type=x")
    assert "PRIVATE" not in detail
