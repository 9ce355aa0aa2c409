"""Models in the styles of applications: with SQLModel, and with references to later classes.

The corpus in tests/serialization has recorded them. So add classes, but do not change these.
"""

import datetime as dt
from decimal import Decimal
from typing import Any
from uuid import UUID

import pydantic
from sqlmodel import Field, Relationship, SQLModel


class PlayerBase(SQLModel):
    name: str = Field(min_length=1, max_length=40, index=True)
    rating: int | None = Field(default=None, ge=0)


class PlayerChange(SQLModel):
    name: str | None = None
    rating: int | None = None


class PlayerPublic(PlayerBase):
    id: UUID
    joined: dt.date
    fee: Decimal = Decimal(0)


class Team(SQLModel):
    captain: PlayerPublic | None = None
    players: list[PlayerPublic] = Field(default_factory=list)


class PlayerRow(PlayerBase, table=True):
    id: UUID = Field(primary_key=True)
    items: list["ItemRow"] = Relationship()


class ItemRow(SQLModel, table=True):
    name: str = Field(primary_key=True)
    player_id: UUID = Field(foreign_key="playerrow.id")

    @pydantic.model_validator(mode="before")
    @classmethod
    def _strip(cls, fields: dict[str, Any]) -> dict[str, Any]:
        return {**fields, "name": fields["name"].strip()}


class AliasedPlayer(SQLModel):
    model_config = {"alias_generator": str.upper}

    name: str


class MenuBase(pydantic.BaseModel):
    dishes: list["Dish"] = []


class Menu(MenuBase):
    title: str


class Dish(pydantic.BaseModel):
    name: str
    side: "Side | None" = None


class Side(pydantic.BaseModel):
    name: str
    instead: "Side | None" = None
