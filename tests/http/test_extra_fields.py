"""The extra fields of a pydantic model stand beside the others in the gateway's JSON."""

from typing import Any

import httpx
import pydantic
import pytest

from liferaft.recipes.helpers.values import Values
from liferaft.recipes.job_json import JSON_MARK
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.modes import Mode
from tests.http.test_described_records import gateway_for, post, with_class_or_description
from tests.support.json_codec import json_codec


class Event(pydantic.BaseModel, extra="allow"):
    number: int
    causes: list["Event | str"] = []


class Letter(pydantic.BaseModel, extra="allow"):
    sender: str = pydantic.Field("", alias="from")
    token: str = pydantic.Field("", exclude=True)
    weight: float = 0


class Hooks:
    def echo(self, event: Event) -> Event:
        return event

    def extras(self, event: Event) -> Any:
        return event.model_extra


@with_class_or_description
async def test_requests_and_responses_have_them_at_each_level(is_described: bool) -> None:
    cause = {"number": 2, "causes": [], "sizes": [1, {"a": None}]}
    event = {"number": 1, "causes": [cause, "rain"], "color": "red"}

    with gateway_for(Hooks, is_described=is_described) as gateway:
        assert event == await post(gateway, "Hooks/echo", {"event": event})
        assert {"color": "red"} == await post(gateway, "Hooks/extras", {"event": event})


@with_class_or_description
def test_openapi_allows_additional_properties(is_described: bool) -> None:
    with gateway_for(Hooks, is_described=is_described) as gateway:
        schema = gateway.openapi()["components"]["schemas"]["Event"]

    assert ["number", "causes"] == list(schema["properties"])
    assert schema["additionalProperties"] is True


async def test_a_refusal_lists_only_the_invalid_fields() -> None:
    body = {"event": {"number": "one", "color": "red", "causes": [{}]}}

    with gateway_for(Hooks) as gateway:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(gateway)) as client:
            response = await client.post("http://localhost/Hooks/echo", json=body)

    places = [each["loc"] for each in response.json()["errors"]]
    assert [["event", "number"], ["event", "causes", 0, "number"]] == places


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{"number": 1, "causes": [5]}', r"got `int` - at `\$\.causes\[0\]`"),
        ('{"number": 1, "causes": [{}]}', r"required field `number` - at `\$\.causes\[0\]`"),
    ],
)
def test_an_error_has_the_whole_path(text: str, message: str) -> None:
    with pytest.raises(Mismatch, match=message):
        json_codec(Event).decode(text)


def test_an_alias_does_not_become_an_extra_field() -> None:
    with pytest.raises(Mismatch, match="name `sender`, got its alias"):
        json_codec(Letter).decode('{"from": "Ann"}')


def test_an_extra_field_does_not_stand_in_for_a_declared_one() -> None:
    letter = Letter.model_validate({"from": "Ann", "sender": "Eve", "token": "secret"})

    assert b'{"sender":"Ann","weight":0}' == json_codec(Letter, mode=Mode.RESPONSE).encode(letter)


def test_the_key_of_the_former_gateway_is_refused() -> None:
    with pytest.raises(Mismatch, match="extra fields beside the others"):
        json_codec(Letter).decode('{"model_extra": {"color": "red"}}')


def test_a_stored_job_keeps_its_form() -> None:
    job = Values[Event](Event).decode(JSON_MARK + b'{"number": 1, "model_extra": {"a": 2}}', 1)

    assert {"a": 2} == job.model_extra
