"""An actor stores ordinary state, and can always read it again."""

import datetime as dt
import threading
from collections import OrderedDict
from decimal import Decimal
from typing import Any, cast

import pydantic
import pytest

import liferaft
from liferaft.actors.arguments import encode_arguments
from liferaft.actors.classes import ActorClass

PAST = dt.datetime(2020, 1, 2, tzinfo=dt.UTC)


class Offer(pydantic.BaseModel, extra="allow"):
    ends: pydantic.FutureDatetime = pydantic.Field(alias="endsAt")
    day: pydantic.FutureDate | None = None


class Chat:
    def __init__(self) -> None:
        self.messages: list[dict[str, Any]] = []
        self.created: dt.datetime = dt.datetime.now().astimezone()
        self.offer: Offer | None = None

    def make(self, offer: Offer) -> None:
        self.offer = offer


def reloaded(**attributes: object) -> Any:
    code = ActorClass(Chat())
    loaded = code.load(Chat(), None)
    vars(loaded.instance).update(attributes)
    return code.load(Chat(), code.dump(loaded)[0]).instance


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("messages", [{"role": "tool", "calls": [{"id": 1, "cost": 1.0, "at": (PAST, None)}]}]),
        ("created", PAST.astimezone(dt.timezone(dt.timedelta(hours=1), "CET"))),
        ("offer", Offer.model_validate_json('{"endsAt": "2999-01-02T03:04:05Z", "cls": 1}')),
        ("offer", Offer.model_validate_json('{"endsAt": "2999-01-02T03:04:05+02:00"}')),
        ("offer", Offer.model_construct(endsAt=PAST, day=PAST.date())),
    ],
)
def test_ordinary_state_is_read_again_without_validators(name: str, value: object) -> None:
    assert value == getattr(reloaded(**{name: value}), name)


class LaterOffer(Offer):
    price: Decimal = pydantic.Field(cast("Decimal", "1.5"), validate_default=True)


class LaterChat(Chat):
    offer: LaterOffer | None


def test_a_new_field_of_a_model_never_gets_a_value_of_another_type() -> None:
    def later(**extra: Any) -> Any:
        old = ActorClass(Chat())
        loaded = old.load(Chat(), None)
        loaded.instance.offer = Offer.model_construct(endsAt=PAST, **extra)
        return ActorClass(LaterChat()).load(LaterChat(), old.dump(loaded)[0]).instance.offer

    assert Decimal("1.5") == later().price
    with pytest.raises(liferaft.InvalidState, match="stored as an extra"):
        later(price="free")


def test_arguments_are_still_validated() -> None:
    method = ActorClass(Chat()).method("make", "call")

    with pytest.raises(liferaft.InvalidArgument, match="future"):
        encode_arguments(method, (Offer.model_construct(endsAt=PAST),))


@pytest.mark.parametrize(
    "attributes",
    [
        {"offer": Offer.model_construct(**dict[str, Any](endsAt="soon"))},
        {"offer": Offer.model_construct(**dict[str, Any]())},
        {"messages": [{"lock": threading.Lock()}]},
        {"messages": [{"huge": 2**70}]},
        {"messages": [OrderedDict[str, int]()]},
        {"messages": [{"same": 1}] * 2},
    ],
)
def test_an_invalid_state_is_refused_without_a_word_about_snapshots(
    attributes: dict[str, object],
) -> None:
    with pytest.raises(liferaft.InvalidState, match=r"Chat\.") as raised:
        reloaded(**attributes)

    assert "snapshot" not in str(raised.value)
