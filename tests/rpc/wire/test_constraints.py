"""A constraint is checked at both ends, or refused with the interface."""

import dataclasses
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, TypedDict, TypeVar

import annotated_types
import msgspec
import pydantic
import pytest

from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.converters import UnsupportedType
from liferaft.rpc.wire.values import JsonCodec, ValueCodec

ItemT = TypeVar("ItemT")


@dataclasses.dataclass
class Order:
    count: pydantic.PositiveInt


class Page(TypedDict, Generic[ItemT]):
    item: ItemT


class NumberPage(Page[int]):
    title: str


class Model(pydantic.BaseModel):
    count: int


@pytest.mark.parametrize(
    ("hint", "accepted", "refused"),
    [
        (pydantic.PositiveInt, 1, 0),
        (pydantic.PositiveInt | None, None, 0),
        (Annotated[int | None, pydantic.Field(ge=0)], None, -1),
        (Annotated[float, annotated_types.Interval(ge=0, le=1)], 0.5, 1.5),
        (Annotated[str, pydantic.Field(max_length=2, pattern="^a")], "ab", "ba"),
        (Annotated[list[int], annotated_types.MinLen(1)], [1], []),
        (list[Order], [Order(1)], [Order(0)]),
        (NumberPage, {"item": 1, "title": "a"}, {"item": "one", "title": "a"}),
    ],
)
def test_both_ends_and_the_gateway_check_a_value(hint: Any, accepted: Any, refused: Any) -> None:
    codec = ValueCodec(hint)

    assert accepted == codec.decode(encode(codec.pack(accepted)))
    with pytest.raises(ValueError, match="Expected"):
        codec.pack(refused)
    with pytest.raises(msgspec.ValidationError, match="Expected"):
        codec.decode(encode(refused))
    with pytest.raises(msgspec.ValidationError, match="Expected"):
        JsonCodec(hint).decode(msgspec.json.encode(refused))


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Annotated[Decimal, pydantic.Field(gt=0)], Decimal(1)),
        (Annotated[tuple[int, int], annotated_types.MinLen(1)], (1, 2)),
        (Annotated[int | None, msgspec.Meta(description="a count")], None),
    ],
)
def test_other_metadata_is_allowed(hint: Any, value: Any) -> None:
    codec = ValueCodec(hint)

    assert value == codec.decode(encode(codec.pack(value)))


@pytest.mark.parametrize("hint", [int | None, Any, Literal[1], tuple[int, int], Model])
def test_a_constraint_that_would_be_ignored_is_refused(hint: Any) -> None:
    # Next to a model, msgspec never sees the annotation itself.
    constrained: Any = Annotated[hint, msgspec.Meta(ge=0)]
    with pytest.raises(UnsupportedType, match="cannot be checked"):
        ValueCodec(tuple[Model, constrained])
