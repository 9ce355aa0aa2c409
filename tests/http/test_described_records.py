"""Records in a client that has only their description, as `liferaft http` and the dashboard do."""

import contextlib
import math
from collections.abc import Iterator
from dataclasses import dataclass, make_dataclass
from pathlib import PurePosixPath
from typing import Any, Generic, Self, TypedDict, TypeVar
from uuid import UUID, uuid4

import httpx
import msgspec
import pydantic
import pytest
from openapi_spec_validator import validate

import liferaft
from liferaft.http import Gateway
from liferaft.http.dashboard.history import History
from liferaft.http.dashboard.objects import Objects
from liferaft.recipes.helpers.values import Values
from liferaft.recipes.job_json import JSON_MARK
from liferaft.rpc.schema.description import Description
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.testing import SimulatedCluster
from tests.actors.harness import simulated
from tests.support.json_codec import json_codec


class Address(pydantic.BaseModel):
    city: str = "Rome"
    street: str | None = None


@dataclass
class Visit:
    address: Address
    days: int = 1


class Change(pydantic.BaseModel):
    name: str | None = None
    email: str | None = None
    tags: list[str] = []
    address: Address | None = None
    visits: list[Visit] = []


class Users:
    def update(self, change: Change) -> str:
        return change.model_dump_json(exclude_unset=True)


class NewerUsers:
    def update(self, change: Change, reason: str = "") -> str:
        return change.model_dump_json(exclude_unset=True)


CHANGES: list[dict[str, Any]] = [
    {},
    {"name": "Anna"},
    {"email": None, "tags": []},
    {"address": {"street": "Via Appia"}},
    {"visits": [{"address": {"city": "Rome"}, "days": 1}]},
]


async def post(app: Any, path: str, body: object) -> Any:
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
        response = await client.post(f"http://localhost/{path}", json=body)
    assert 200 == response.status_code, response.text
    return response.json()


async def as_updated(app: Any, path: str) -> list[Any]:
    """Send each of the changes, and return the fields that the method sees as set."""
    texts = [await post(app, path, {"change": each}) for each in CHANGES]
    return list(map(msgspec.json.decode, texts))


@contextlib.contextmanager
def gateway_for(cls: type, *, is_described: bool = True, served: Any = None) -> Iterator[Gateway]:
    """Host a stub for `cls` or for its description. The server may run another version."""
    served = served or cls
    name = cls.__name__
    with liferaft.serve(cls(), cls, "127.0.0.1:0") as first:
        described = liferaft.interface_class(liferaft.describe(first.address, name=name))
    interface: Any = described if is_described else cls
    with (
        liferaft.serve(served(), served, "127.0.0.1:0", name=name) as server,
        liferaft.connect(interface, server.address, name=name) as stub,
        contextlib.closing(Gateway()) as gateway,
    ):
        gateway.host(stub, interface)
        yield gateway


with_class_or_description = pytest.mark.parametrize("is_described", [False, True])


@with_class_or_description
@pytest.mark.parametrize("served", [Users, NewerUsers])
async def test_a_served_object_sees_only_the_fields_of_the_request_as_set(
    is_described: bool, served: type
) -> None:
    with gateway_for(Users, is_described=is_described, served=served) as gateway:
        assert CHANGES == await as_updated(gateway, "Users/update")


@simulated
async def test_an_actor_sees_only_the_fields_of_the_request_as_set(
    cluster: SimulatedCluster,
) -> None:
    async with liferaft.Worker([Users], cluster=cluster.client()):
        await liferaft.acall(liferaft.Actors(Users)["ann"].update, Change())
        gateway = Gateway()
        gateway.host_actors(await liferaft.Actors.anamed("Users"))

        assert CHANGES == await as_updated(gateway, "Users/ann/update")


def test_a_replicated_object_sees_only_the_fields_that_the_dashboard_got_as_set() -> None:
    async def through_the_dashboard() -> list[Any]:
        objects = Objects(cluster.client(), History(), shows_data=True)
        async with objects.gateway_for("Users") as gateway:
            updated = await as_updated(gateway, "Users/update")
        await objects.close()
        return updated

    with SimulatedCluster(Users) as cluster:
        assert CHANGES == cluster.run(through_the_dashboard())


class Edit(pydantic.BaseModel):
    title: str | None = None
    slug: str | None = None
    summary: str | None = None
    words: list[str] = pydantic.Field(default_factory=list)

    @pydantic.model_validator(mode="after")
    def _derive(self) -> Self:
        if self.title is not None:
            self.slug = self.title.lower()
            self.summary = None
            self.words = self.title.split()
        return self


class Pages:
    def edit(self, edit: Edit) -> dict[str, Any]:
        return edit.model_dump(exclude_unset=True)


@with_class_or_description
async def test_a_field_that_a_validator_derives_counts_as_set(is_described: bool) -> None:
    derived = {"title": "Tea", "slug": "tea", "summary": None, "words": ["Tea"]}

    with gateway_for(Pages, is_described=is_described) as gateway:
        assert derived == await post(gateway, "Pages/edit", {"edit": {"title": "Tea"}})
        assert {} == await post(gateway, "Pages/edit", {"edit": {}})


class Stamped(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4)
    tags: list[str] = pydantic.Field(default_factory=list)


STAMPED = Stamped()


class Forms:
    def stamp(self, item: Stamped = STAMPED) -> dict[str, Any]:
        return item.model_dump(mode="json", exclude_unset=True)

    def update(self, change: Change = Change(address=Address(city="Rome"))) -> str:  # noqa: B008
        return change.model_dump_json(exclude_unset=True)


async def test_a_model_as_a_default_keeps_the_fields_that_are_set() -> None:
    with gateway_for(Forms) as gateway:
        assert '{"address":{"city":"Rome"}}' == await post(gateway, "Forms/update", {})
        # The server could not repeat the result of this factory.
        assert {"id": str(STAMPED.id)} == await post(gateway, "Forms/stamp", {})


def trips_with(currency: str) -> type:
    """Return a class whose model has this default, as if it came from a setting."""
    trip: Any = pydantic.create_model("Trip", currency=(str, currency))

    class Trips:
        def add(self, item: trip) -> tuple[str, list[str]]:
            return item.currency, sorted(item.model_fields_set)

    return Trips


async def test_a_field_that_is_not_set_has_the_default_of_the_description() -> None:
    """Otherwise a replay of the log with other settings would change an acknowledged write."""
    with gateway_for(trips_with("USD"), served=trips_with("GBP")) as gateway:
        assert ["USD", []] == await post(gateway, "Trips/add", {"item": {}})


def test_the_arguments_of_a_copy_are_encoded_like_those_of_its_model() -> None:
    described = liferaft.interface_class(describe("Users", Interface.of(Users)))
    own, copied = (Interface.of(each).methods["update"].arguments for each in (Users, described))
    change = json_codec(copied.hint).decode('[{"name": "Anna", "address": {}}]')

    encoded = own.encode((Change(name="Anna", address=Address()),))

    assert encoded == copied.encode(change)
    assert "Rome" == copied.decode(encoded)[0].address.city


def test_the_description_of_a_copy_says_that_it_is_a_model() -> None:
    described = liferaft.interface_class(describe("Users", Interface.of(Users)))

    change: Any = describe("Users", Interface.of(described)).classes["Change"]

    assert change.is_model is True


@pytest.mark.parametrize(("key", "name"), [("Visit\n", "Visit"), ("Visit", "Visit[\x1b]")])
def test_a_class_name_with_a_control_character_is_refused(key: str, name: str) -> None:
    description = describe("Users", Interface.of(Users))
    description.classes[key] = msgspec.structs.replace(description.classes["Visit"], name=name)

    with pytest.raises(liferaft.ProtocolError, match="a printable name is required"):
        liferaft.interface_class(description)


@pytest.mark.parametrize("change", CHANGES, ids=str)
def test_a_job_in_json_has_only_its_own_fields_set(change: dict[str, Any]) -> None:
    job = Values[Change](Change).decode(JSON_MARK + msgspec.json.encode(change), 1)

    assert change == job.model_dump(exclude_unset=True)


Mail = TypedDict("Mail", {"from": str, "reply-to": str, "field_0": str})
Parcel = TypedDict("Parcel", {"from": PurePosixPath, "reply-to": str, "field_0": str})


class Office:
    def mail(self, item: Mail) -> Mail:
        return item

    def parcel(self, item: Parcel) -> Parcel:
        return item


@pytest.mark.slow
@with_class_or_description
@pytest.mark.parametrize("method", ["mail", "parcel"])
async def test_the_key_of_a_typed_dict_need_not_be_an_identifier(
    is_described: bool, method: str
) -> None:
    item = {"from": "ann", "reply-to": "bob", "field_0": "cy"}

    with gateway_for(Office, is_described=is_described) as gateway:
        assert item == await post(gateway, f"Office/{method}", {"item": item})
        validate(gateway.openapi())


def with_forged_mail(field: dict[str, str], **changes: Any) -> Description:
    """Return the description of `Office`, with changes to `Mail` and to its only field."""
    description = describe("Office", Interface.of(Office))
    mail: Any = description.classes["Mail"]
    fields = [msgspec.structs.replace(mail.fields[0], **{"name": "sender"} | field)]
    description.classes["Mail"] = msgspec.structs.replace(mail, fields=fields, **changes)
    return description


@pytest.mark.parametrize(
    ("field", "changes"),
    [
        ({"name": "\x9b2J"}, {}),
        ({"encode_name": "\x9b2J"}, {"kind": "struct"}),
        ({}, {"kind": "struct", "tag": "mail", "tag_field": "\x9b2J"}),
    ],
    ids=["key", "encoded name", "tag field"],
)
def test_a_key_with_a_control_character_is_refused(
    field: dict[str, str], changes: dict[str, str]
) -> None:
    with pytest.raises(liferaft.ProtocolError, match="a printable name is required"):
        liferaft.interface_class(with_forged_mail(field, **changes))


def test_a_typed_dict_that_poses_as_a_model_needs_identifiers() -> None:
    with pytest.raises(liferaft.ProtocolError, match="an identifier is required"):
        liferaft.interface_class(with_forged_mail({"name": "__init__"}, is_model=True))


ItemT = TypeVar("ItemT")


class Page(pydantic.BaseModel, Generic[ItemT]):
    items: list[ItemT]


OfUser: Any = pydantic.create_model("Summary", __module__="users", name=str)
OfOrder: Any = pydantic.create_model("Summary", __module__="orders", cents=int)
OfOldOrder: Any = pydantic.create_model("Summary", __module__="orders", price=int)
OfStock: Any = make_dataclass("Summary", [("count", int)])


class Shop:
    def compare(self, users: Page[OfUser], orders: Page[OfOrder], old: OfOldOrder) -> OfStock:
        return OfStock(1)


@pytest.mark.slow
@with_class_or_description
def test_the_openapi_document_has_each_class_of_one_name(is_described: bool) -> None:
    with gateway_for(Shop, is_described=is_described) as gateway:
        document = gateway.openapi()

    validate(document)
    required = [each.get("required") for each in document["components"]["schemas"].values()]
    assert [1, 1, 1, 1] == [required.count([each]) for each in ("name", "cents", "price", "count")]
    assert 2 == required.count(["items"])


def test_the_openapi_document_tells_classes_of_one_name_apart_by_their_modules() -> None:
    with gateway_for(Shop, is_described=False) as gateway:
        schemas = gateway.openapi()["components"]["schemas"]

    assert ["name"] == schemas["users.Summary"]["required"]


@dataclass
class Bounds:
    least: float = 0.5
    most: float = math.inf
    both: tuple[float, float] = (0.0, math.nan)
    unit: str | None = None


class Scale:
    def most(self, bounds: Bounds) -> str:
        return str(bounds.most)


async def test_openapi_shows_no_default_that_a_request_cannot_have():
    with gateway_for(Scale, is_described=False) as gateway:
        fields = gateway.openapi()["components"]["schemas"]["Bounds"]["properties"]
        assert "inf" == await post(gateway, "Scale/most", {"bounds": {}})

    defaults = {name: each["default"] for name, each in fields.items() if "default" in each}
    assert {"least": 0.5, "unit": None} == defaults
