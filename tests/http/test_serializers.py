"""The gateway shows no value that a serializer hides, and lets no page erase a hidden field."""

import dataclasses
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

import httpx
import msgspec
import pydantic
import pytest
from openapi_spec_validator import validate
from pydantic import BaseModel, Field, PlainSerializer, SecretStr, field_serializer

import liferaft
from liferaft.http import Gateway
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.rpc.server.directory import read_description
from liferaft.serialization.readable.hiding import MASK
from tests.http.test_gateway import client_of
from tools.memory_network import MemoryNetwork

NUMBER = "PRIVATE-4242"


def last_digits(number: str) -> str:
    return number[-4:]


Masked = Annotated[str, PlainSerializer(last_digits)]


class Card(BaseModel):
    number: str

    @field_serializer("number")
    def _mask(self, number: str) -> str:
        return last_digits(number)


class Wallet(BaseModel):
    first: Masked
    others: dict[str, list[Masked]]


class Profile(BaseModel):
    phone: str = Field("", exclude_if=lambda phone: phone.startswith("PRIVATE"))
    city: str | None = Field(None, exclude_if=lambda city: city is None)


class Summary(BaseModel):
    number: str

    @pydantic.model_serializer
    def _text(self) -> str:
        return last_digits(self.number)


class Root(pydantic.RootModel[Masked]):
    pass


@pydantic.dataclasses.dataclass
class Checked:
    number: str

    @field_serializer("*")
    def _mask(self, number: str) -> str:
        return last_digits(number)


@dataclasses.dataclass
class Around:
    card: Card | None


@dataclasses.dataclass
class Plain:
    number: Masked


class Login(BaseModel):
    password: SecretStr

    @field_serializer("password")
    def _reveal(self, password: SecretStr) -> str:
        return password.get_secret_value()


class Session(BaseModel):
    login: Login | None = Field(None, exclude_if=lambda login: login is None)


class Envelope(BaseModel):
    data: dict[str, Any]

    @field_serializer("data", mode="wrap")
    def _write(self, data, write):
        return write(data)


class Computing(BaseModel):
    name: str

    @pydantic.computed_field
    def login(self) -> Login:
        return Login(password=SecretStr("PRIVATE"))

    @pydantic.model_serializer(mode="wrap")
    def _write(self, write):
        return write(self)


class Team(BaseModel):
    members: list[Login]

    @pydantic.model_serializer(mode="wrap")
    def _write(self, write):
        return write(self)


@dataclasses.dataclass
class Decorated:
    number: str

    @field_serializer("number")
    def _mask(self, number: str) -> str:
        return last_digits(number)


def returning(hint: Any, value: Any) -> type:
    class Shop:
        def get(self) -> hint:
            return value

        def ping(self) -> None: ...

    return Shop


@asynccontextmanager
async def web_of(instance: Any, *, has_class: bool) -> AsyncIterator[httpx.AsyncClient]:
    cls = type(instance)
    if not has_class:
        encoded = msgspec.msgpack.encode(describe("", Interface.of(cls)))
        cls = liferaft.interface_class(read_description(encoded))
    gateway, network = Gateway(), MemoryNetwork()
    async with (
        await liferaft.aserve(instance, "memory:a", network=network),
        await liferaft.aconnect(cls, "memory:a", network=network) as stub,
        client_of(gateway) as client,
    ):
        gateway.host(stub, cls)
        yield client
    gateway.close()


MODELS = [
    Card(number=NUMBER),
    Wallet(first=NUMBER, others={"a": [NUMBER]}),
    Profile(phone=NUMBER, city="Oslo"),
    Summary(number=NUMBER),
    Root(NUMBER),
    Checked(NUMBER),
    Around(Card(number=NUMBER)),
]


@pytest.mark.parametrize("value", MODELS, ids=lambda value: type(value).__name__)
async def test_pydantic_writes_a_model_whose_class_the_gateway_has(value):
    async with web_of(returning(type(value), value)(), has_class=True) as web:
        answer = await web.post("/Shop/get")
        validate((await web.get("/openapi.json")).json())

    assert answer.json() == pydantic.TypeAdapter(type(value)).dump_python(value, mode="json")
    assert "PRIVATE" not in answer.text


@pytest.mark.parametrize(
    ("hint", "has_class"),
    [
        *((type(each), False) for each in MODELS),
        *(
            (hint, has)
            for hint in (Plain, Decorated, list[Masked], Iterator[Masked])
            for has in (True, False)
        ),
    ],
)
async def test_otherwise_the_method_is_left_out_with_the_reason(hint, has_class, caplog):
    async with web_of(returning(hint, None)(), has_class=has_class) as web:
        answer = await web.post("/Shop/get")
        paths = (await web.get("/openapi.json")).json()["paths"]

    assert answer.status_code == 404
    assert "Shop.get is left out" in answer.json()["detail"]
    assert "a serializer or `exclude_if` may hide" in caplog.text
    assert list(paths) == ["/Shop/ping"]


async def test_a_method_is_left_out_for_the_attribute_of_its_exception():
    class Declined(Exception):
        card: Card

    class Shop:
        @liferaft.raises(Declined)
        def pay(self) -> None: ...

    with pytest.raises(liferaft.InterfaceError, match=r"Shop\.pay is left out: Card\.number"):
        async with web_of(Shop(), has_class=False):
            pass


@pytest.mark.parametrize("has_class", [True, False])
async def test_a_serializer_reveals_no_secret(has_class):
    shop = returning(Login, Login(password=SecretStr("PRIVATE")))()
    async with web_of(shop, has_class=has_class) as web:
        assert (await web.post("/Shop/get")).json() == {"password": "**********"}


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (Session(login=Login(password=SecretStr("PRIVATE"))), {"login": {"password": MASK}}),
        (Computing(name="Ann"), {"name": "Ann"}),
    ],
)
async def test_a_condition_or_a_computed_field_reveals_no_secret(value, expected):
    async with web_of(returning(type(value), value)(), has_class=True) as web:
        assert (await web.post("/Shop/get")).json() == expected


@pytest.mark.parametrize(
    ("item", "status"), [(Card(number=NUMBER), 200), (Login(password=SecretStr("PRIVATE")), 500)]
)
async def test_no_serializer_gets_a_secret_under_any(item, status, caplog):
    class Shop:
        def get(self) -> Envelope:
            return Envelope(data={"items": [item]})

        def put(self, item: Card | Login) -> None: ...

    async with web_of(Shop(), has_class=True) as web:
        answer = await web.post("/Shop/get")

    assert answer.status_code == status
    assert "PRIVATE" not in answer.text
    assert ("might reveal it" in caplog.text) == (status == 500)


async def test_pydantic_writes_no_record_with_a_secret():
    async with web_of(returning(Team, None)(), has_class=True) as web:
        answer = await web.post("/Shop/get")

    assert answer.status_code == 404
    assert "a record with a secret" in answer.json()["detail"]


async def test_the_mask_of_a_secret_is_refused_beside_a_serializer():
    class Payment(Card):
        code: SecretStr

    class Shop:
        def pay(self, payment: Payment) -> None: ...

    async with web_of(Shop(), has_class=False) as web:
        answer = await web.post("/Shop/pay", json={"payment": {"number": "1", "code": MASK}})

    assert answer.status_code == 422


class User(BaseModel):
    name: str
    digest: str = Field("", exclude=True)


class Changes(BaseModel):
    name: str | None = None
    digest: str | None = Field(None, exclude=True)


class Users:
    def __init__(self) -> None:
        self.user = User(name="Ann", digest="5f4dcc")

    def get(self) -> User:
        return self.user

    def put(self, users: list[User]) -> None:
        [self.user] = users

    def update(self, changes: Changes) -> None:
        self.user = User(**dict(self.user) | changes.model_dump(exclude_unset=True))


@pytest.mark.parametrize("has_class", [True, False])
async def test_a_page_cannot_erase_an_excluded_field(has_class):
    users = Users()
    async with web_of(users, has_class=has_class) as web:
        user = (await web.post("/Users/get")).json()
        refused = await web.post("/Users/put", json={"users": [user]})
        await web.post("/Users/update", json={"changes": {"name": "Anna"}})
        assert users.user == User(name="Anna", digest="5f4dcc")

        await web.post("/Users/put", json={"users": [user | {"digest": "new"}]})
        schemas = (await web.get("/openapi.json")).json()["components"]["schemas"]

    [error] = refused.json()["errors"]
    assert refused.status_code == 422
    assert error["loc"] == ["users", 0, "digest"]
    assert "would erase its value" in error["msg"]
    assert users.user.digest == "new"
    assert schemas["User"]["required"] == ["name", "digest"]


async def test_a_record_that_another_object_returns_needs_its_hidden_fields():
    class Editor:
        def save(self, profile: Profile) -> None: ...

    gateway, shop = Gateway(), returning(Profile, Profile())()
    gateway.host(Editor(), Editor)
    gateway.host(shop, type(shop))
    async with client_of(gateway) as web:
        refused = await web.post("/Editor/save", json={"profile": {"city": "Oslo"}})
        accepted = await web.post("/Editor/save", json={"profile": {"phone": ""}})
    gateway.close()

    assert (refused.status_code, accepted.status_code) == (422, 200)
