"""Classes whose instances msgspec alone would change, or could not send."""

import dataclasses
import datetime as dt
import enum
import pathlib
import uuid
from typing import Any

import attrs
import pydantic

import liferaft


@dataclasses.dataclass
class Shape:
    sides: int


@dataclasses.dataclass
class Circle(Shape):
    radius: float


class Level(enum.IntEnum):
    LOW = 1


@attrs.define
class Account:
    owner: str
    _balance: int = 0


class Order(pydantic.BaseModel):
    item: str
    count: int = pydantic.Field(default=1, ge=0)


class RushOrder(Order):
    hours: int = 1


class Customer(pydantic.BaseModel, extra="allow"):
    name: str = pydantic.Field(alias="fullName")
    password: pydantic.SecretStr
    site: pydantic.HttpUrl | None = None
    folder: pathlib.Path = pathlib.Path("home")
    hidden: bytes = pydantic.Field(default=b"", exclude=True)
    key: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    orders: list[Order | RushOrder] = []
    tags: set[str] = set()
    since: pydantic.AwareDatetime | None = None
    settings: pydantic.JsonValue = None
    referrer: "Customer | None" = None


def customer() -> Customer:
    fields: dict[str, Any] = {
        "fullName": "Ada",
        "password": "secret",
        "site": "https://example.org/",
        "hidden": b"\xff",
        "key": uuid.UUID(int=1),
        "orders": [Order(item="tea"), RushOrder(item="ice")],
        "tags": {"new"},
        "since": dt.datetime(2026, 1, 2, tzinfo=dt.UTC),
        "settings": {"sizes": [1, None, {"a": 2.5}]},
        "undeclared": (1, 2),
    }
    return Customer(**fields, referrer=Customer(**fields))


class Money:
    """Its annotated method would make it a reference if it had no codec."""

    def __init__(self, cents: int) -> None:
        self.cents = cents

    def __repr__(self) -> str:
        return f"Money({self.cents})"

    def to_cents(self) -> int:
        return self.cents


liferaft.codec(Money, Money.to_cents, Money)
