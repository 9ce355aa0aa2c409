"""Records of other authors come back equal from each way to run a class, or are on a list."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, NamedTuple
from uuid import UUID

import attrs
import httpx
import msgspec
import pydantic
import pytest
import sqlmodel
from sqlalchemy.orm import registry

import liferaft
from liferaft.http import Gateway
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.values import ValueCodec
from liferaft.testing import LocalActors
from tests.real_models.instances import chosen_classes, instances_of
from tests.replicated.commands import ALICE, Log, result_of
from tests.support.json_codec import json_codec

CLASSES = chosen_classes()
OWN_MODELS = [name for name in CLASSES if name.startswith("own_models.")]


def desk_for(cls: Any) -> Any:
    """Return a class that stores records, and can run in each of the ways."""

    class Desk:
        items: list[cls]

        def __init__(self) -> None:
            self.items = []

        def add(self, item: cls) -> None:
            self.items.append(item)

        @liferaft.raises(KeyError)
        def spoil(self) -> None:
            self.items.clear()
            raise KeyError("an actor must now load its state")

        @liferaft.query
        def every(self) -> list[cls]:
            return self.items

    return Desk


def exactly(value: Any, *, with_set_fields: bool = True) -> Any:
    """Return all that a program can see in a value. `==` ignores types and the set fields."""

    def of(part: Any) -> Any:
        inner = part
        if isinstance(part, pydantic.BaseModel):
            inner = {name: of(getattr(part, name)) for name in type(part).model_fields}
            inner["(extra)"] = of(part.model_extra)
            inner["(set)"] = with_set_fields and part.model_fields_set
        elif attrs.has(type(part)):
            inner = {each.name: of(getattr(part, each.name)) for each in attrs.fields(type(part))}
        elif isinstance(part, dict):
            inner = [(of(key), of(each)) for key, each in part.items()]
        elif isinstance(part, list | tuple):
            inner = list(map(of, part))
        return type(part), inner

    return of(value)


def served(cls: Any, values: list[Any]) -> None:
    desk = desk_for(cls)
    with (
        liferaft.serve(desk(), desk, "127.0.0.1:0") as server,
        liferaft.connect(desk, server.address) as stub,
    ):
        for each in values:
            stub.add(each)

        assert exactly(values) == exactly(stub.every())


def replicated(cls: Any, values: list[Any]) -> None:
    desk, log = desk_for(cls), Log()
    first, second = desk(), desk()
    machine, restored = ReplicatedMachine({"Book": first}), ReplicatedMachine({"Book": second})
    pack = machine.objects["Book"].interface.methods["add"].arguments.encode
    machine.apply(log.opening(ALICE))
    for number, each in enumerate(values, 1):
        (argument,) = msgspec.msgpack.decode(pack((each,)), type=tuple[msgspec.Raw])
        result_of(machine.apply(log.call(ALICE, number, "add", argument)))

    invalid: list[Any] = []
    restored.prepare(list(machine.snapshot(invalid))).install()

    assert [] == invalid
    assert exactly(values) == exactly(second.items)
    assert machine.digest() == restored.digest()


def actor(cls: Any, values: list[Any]) -> None:
    desk = desk_for(cls)
    with LocalActors(desk):
        stub = liferaft.Actors(desk)["one"]
        for each in values:
            stub.add(each)
        with pytest.raises(KeyError):
            stub.spoil()

        assert exactly(values) == exactly(stub.every())


def gateway(cls: Any, values: list[Any]) -> None:
    """Post each value to a gateway that has only the description, without its unset fields.

    The gateway gets the class of geojson's models, because it must run their serializers.
    """
    desk = desk_for(cls)
    instance = desk()
    with liferaft.serve(instance, desk, "127.0.0.1:0") as server:
        described: Any = liferaft.interface_class(liferaft.describe(server.address, name="Desk"))
        decode = json_codec(list[cls]).decode
        if hasattr(cls, "__geo_interface__"):
            described, decode = desk, pydantic.TypeAdapter(list[cls]).validate_json
        with (
            liferaft.connect(described, server.address) as stub,
            contextlib.closing(Gateway()) as app,
        ):
            app.host(stub, described)
            assert app.openapi()
            for each in values:
                post(app, "add", {"item": set_fields_of(each, cls)})
            result = decode(post(app, "every", {}))

    # JSON does not say which fields are set, so all fields of the nested models are.
    sent = exactly(values, with_set_fields=False)
    assert sent == exactly(instance.items, with_set_fields=False)
    assert sent == exactly(result, with_set_fields=False)
    if isinstance(values[0], pydantic.BaseModel):
        set_fields = [each.model_fields_set for each in instance.items]
        assert [each.model_fields_set for each in values] == set_fields


def set_fields_of(value: Any, cls: Any) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.json.decode(json_codec(cls).encode(value))
    if not isinstance(value, pydantic.BaseModel):
        return fields
    unset = type(value).model_fields.keys() - value.model_fields_set
    return {name: each for name, each in fields.items() if name not in unset}


def post(app: Gateway, method: str, body: object) -> bytes:
    async def request() -> httpx.Response:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
            return await client.post(f"http://localhost/Desk/{method}", json=body)

    response = asyncio.run(request())
    if response.status_code == 422:
        raise liferaft.InvalidArgument(response.text)
    assert 200 == response.status_code, response.text
    return response.content


WAYS: dict[str, Callable[[Any, list[Any]], None]] = {
    each.__name__: each for each in (served, replicated, actor, gateway)
}


class Refusal(NamedTuple):
    reason: str
    message: str
    ways: tuple[str, ...]
    classes: tuple[str, ...]


REFUSALS = (
    Refusal(
        "A replicated state can have `Any` only inside a pydantic model.",
        r"\w+\.\w+: a missing type or Any",
        ("replicated",),
        (
            "lsprotocol.CallHierarchyIncomingCall",
            "lsprotocol.CodeLensResolveResponse",
            "lsprotocol.CodeLensResponse",
            "lsprotocol.DidChangeConfigurationParams",
            "lsprotocol.InitializeParams",
            "lsprotocol.InlayHintResolveResponse",
            "lsprotocol.TelemetryEventNotification",
            "lsprotocol.TypeHierarchySubtypesRequest",
        ),
    ),
    Refusal(
        "The values use an optional field of the plain class `LSPObject`, which needs a codec.",
        r"Notebook\w+\.metadata: (the type|liferaft does not know) LSPObject",
        tuple(WAYS),
        ("lsprotocol.NotebookDocument", "lsprotocol.NotebookDocumentCellChangeStructure"),
    ),
    Refusal(
        "SQLModel has its own `__init__`, which accepts only the aliases.",
        "Field required",
        tuple(WAYS),
        ("own_models.AliasedPlayer",),
    ),
    Refusal(
        "A row of a table can be sent, but not stored.",
        "Row is a table of SQLModel",
        ("replicated", "actor"),
        ("own_models.ItemRow", "own_models.PlayerRow"),
    ),
)


def check(name: str, way: str) -> None:
    cls = CLASSES[name]
    values = instances_of(cls)
    refusal = next((each for each in REFUSALS if name in each.classes and way in each.ways), None)

    if refusal is None:
        WAYS[way](cls, values)
    else:
        # For the gateway, `set_fields_of` already finds a value that JSON cannot hold.
        with pytest.raises((liferaft.LiferaftError, Mismatch), match=refusal.message):
            WAYS[way](cls, values)


@pytest.mark.parametrize("name", sorted(CLASSES.keys() - OWN_MODELS))
@pytest.mark.parametrize("way", WAYS)
def test_the_records_of_a_package_come_back_equal(name: str, way: str) -> None:
    check(name, way)


@pytest.mark.parametrize("name", OWN_MODELS)
@pytest.mark.parametrize("way", WAYS)
def test_the_models_of_an_application_come_back_equal(name: str, way: str) -> None:
    check(name, way)


@pytest.mark.parametrize("name", ["own_models.PlayerPublic", "own_models.PlayerRow"])
def test_the_receiver_checks_the_constraints_of_an_sqlmodel(name: str) -> None:
    fields = {"name": "Ann", "rating": -1, "id": UUID(int=1), "joined": "2027-01-01"}

    with pytest.raises(ValueError, match="greater than or equal to 0"):
        ValueCodec(CLASSES[name]).decode(msgspec.msgpack.encode(fields))


@pytest.mark.parametrize("is_table", [False, True])
def test_an_optional_field_with_an_alias_is_refused_unless_its_name_is_accepted(
    is_table: bool,
) -> None:
    def member_with(**config: Any) -> Any:
        class Member(sqlmodel.SQLModel, table=is_table, registry=registry()):
            model_config = config  # type: ignore[assignment] # differs between the calls

            id: int = sqlmodel.Field(default=1, primary_key=True)
            first_name: str | None = sqlmodel.Field(default=None, alias="firstName")

        return json_codec(Member)

    assert member_with().decode("{}").first_name is None
    with pytest.raises(ValueError, match="would lose its field first_name"):
        member_with().decode('{"first_name": "Anna"}')
    assert "Anna" == member_with(populate_by_name=True).decode('{"first_name": "Anna"}').first_name


def test_at_least_100_classes_work_in_all_ways() -> None:
    refused = {name for each in REFUSALS for name in each.classes}

    assert refused <= CLASSES.keys()
    assert len(CLASSES.keys() - refused) >= 100
