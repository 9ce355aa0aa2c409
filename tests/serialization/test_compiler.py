"""An annotation means the same in each position, whatever the compiler has seen before."""

import enum
from dataclasses import dataclass, make_dataclass
from pathlib import Path
from typing import Any, Generic, TypeVar

import msgspec
import pydantic
import pytest
import typing_extensions

import liferaft
from liferaft.serialization.compiler import Compiler
from liferaft.serialization.errors import Mismatch, UnsupportedType
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.values import PublicTypes, ValueCodec
from tests.support.json_codec import json_codec

in_both_orders = pytest.mark.parametrize("step", [1, -1], ids=["as_written", "reversed"])


class Size(enum.Enum):
    SMALL = "s"


@dataclass
class Item:
    count: pydantic.PositiveInt


class Order(pydantic.BaseModel):
    items: list[Item] = []


@dataclass
class Shirt:
    size: Size


class Shelf(pydantic.BaseModel, use_enum_values=True):
    shirt: Shirt


def row(*hints: Any) -> Any:
    return tuple.__class_getitem__(hints)


def test_a_limit_holds_whichever_parameter_comes_first() -> None:
    class Shop:
        def item_first(self, item: Item, order: Order) -> None: ...
        def order_first(self, order: Order, item: Item) -> None: ...

    with liferaft.serve(Shop(), "127.0.0.1:0") as server:
        shop = liferaft.connect(Shop, server.address)
        try:
            for method in (shop.item_first, shop.order_first):
                with pytest.raises(liferaft.InvalidArgument, match=">= 1"):
                    method(item=Item(-5), order=Order())
        finally:
            liferaft.close(shop)


@in_both_orders
@pytest.mark.parametrize("data", [[{}, {"count": -5}], [{"items": [{"count": -5}]}, {"count": 1}]])
def test_the_receiver_checks_the_limit_of_a_record_inside_and_outside_of_a_model(
    step: int, data: list[Any]
) -> None:
    hint = row(*(Order, Item)[::step])

    with pytest.raises(msgspec.ValidationError, match=">= 1"):
        ValueCodec(hint).decode(encode(data[::step]))
    with pytest.raises(msgspec.ValidationError, match=">= 1"):
        json_codec(hint).decode(msgspec.json.encode(data[::step]))


def test_a_model_checks_its_own_limits_after_its_validators() -> None:
    class Rating(pydantic.BaseModel):
        stars: list[pydantic.PositiveInt]

        @pydantic.field_validator("stars", mode="before")
        @classmethod
        def without_signs(cls, stars: list[int]) -> list[int]:
            return [abs(each) for each in stars]

    assert [5] == json_codec(Rating).decode('{"stars": [-5]}').stars


def test_a_limit_holds_in_a_typed_dict_that_a_dataclass_hides_from_its_model() -> None:
    class Line(typing_extensions.TypedDict):
        count: pydantic.PositiveInt

    basket = make_dataclass("Basket", [("line", Line)])
    codec = json_codec(pydantic.create_model("Sale", basket=(basket, ...)))

    with pytest.raises(msgspec.ValidationError, match=">= 1"):
        codec.decode('{"basket": {"line": {"count": -5}}}')


@in_both_orders
def test_two_models_may_differ_in_whether_they_hold_the_values_of_enums(step: int) -> None:
    plain = pydantic.create_model("Plain", shirt=(Shirt, ...))
    codec = ValueCodec(row(*(Shelf, plain)[::step]), mode=Mode.STATE)
    value = tuple(cls.model_validate({"shirt": {"size": "s"}}) for cls in (Shelf, plain)[::step])

    assert value == codec.decode(encode(codec.pack(value)))


@in_both_orders
def test_only_a_record_in_a_model_holds_the_values_of_enums(step: int) -> None:
    codec = ValueCodec(row(*(Shelf, Shirt)[::step]), mode=Mode.STATE)
    shelf = Shelf.model_validate({"shirt": {"size": "s"}})

    loaded_shelf, shirt = codec.decode(encode(codec.pack((shelf, Shirt(Size.SMALL))[::step])))[
        ::step
    ]

    assert "s" == loaded_shelf.shirt.size
    assert Size.SMALL is shirt.size
    with pytest.raises(ValueError, match="Expected `Size`, got `str`"):
        codec.pack((shelf, shelf.shirt)[::step])


@in_both_orders
def test_a_type_that_needs_a_model_is_refused_outside_of_it(step: int) -> None:
    link = make_dataclass("Link", [("url", pydantic.HttpUrl)])
    page = pydantic.create_model("Page", link=(link, ...))

    with pytest.raises(UnsupportedType, match=r"Link\.url"):
        ValueCodec(row(*(page, link)[::step]))


@in_both_orders
def test_a_tagged_member_keeps_its_limit_beside_a_model_with_the_same_union(step: int) -> None:
    union = list[pydantic.PositiveInt] | Path
    model = pydantic.create_model("Model", counts=(union | None, None))
    data = [{}, {"type": "list", "value": [-5]}]

    with pytest.raises(msgspec.ValidationError, match=">= 1"):
        ValueCodec(row(*(model, union)[::step])).decode(encode(data[::step]))


@in_both_orders
def test_a_tagged_record_arrives_as_its_class_inside_and_outside_of_a_model(step: int) -> None:
    model = pydantic.create_model("Model", thing=(Item | Shirt, ...))
    codec = ValueCodec(row(*(model, Item | Shirt)[::step]))
    value = (model(thing=Item(1)), Item(2))[::step]

    assert value == codec.decode(encode(codec.pack(value)))


@in_both_orders
def test_a_schema_defines_each_class_once(step: int) -> None:
    public = PublicTypes()
    hints = [public.of(each) for each in (Order, Shelf, Item | Shirt, list[Item | Shirt])[::step]]

    _, classes = msgspec.json.schema_components(hints)

    assert {"Order", "Shelf", "Item", "Shirt", "Size", "Tagged_Item", "Tagged_Shirt"} == {*classes}
    assert {"type": "integer", "exclusiveMinimum": 0} == classes["Item"]["properties"]["count"]


ItemT = TypeVar("ItemT")


class Page(pydantic.BaseModel, Generic[ItemT]):
    items: list[ItemT]


def test_a_generic_model_without_its_type_arguments_is_refused_with_their_spelling() -> None:
    with pytest.raises(Mismatch, match=r"type arguments, as in `Page\[int\]\(\.\.\.\)`"):
        ValueCodec(Page[int]).pack(Page(items=[1]))


def test_the_plain_compiler_makes_no_response_because_it_would_show_secrets():
    with pytest.raises(AssertionError, match="secrets"):
        Compiler(Mode.RESPONSE)
