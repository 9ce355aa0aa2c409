"""The declared limits of stored records. A value breaks one exactly if no method can return it."""

import datetime as dt
from collections import Counter, deque
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, NotRequired

import msgspec
import pytest
from annotated_types import Ge, MaxLen
from pydantic import (
    AfterValidator,
    AwareDatetime,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    FiniteFloat,
    PlainValidator,
    PositiveInt,
    RootModel,
    SecretStr,
    conint,
    constr,
    create_model,
    field_validator,
)
from typing_extensions import TypedDict

from liferaft.serialization.errors import Mismatch
from liferaft.serialization.stored.limits import LimitNode, limit_graph, narrowed_limit
from liferaft.serialization.stored.rules import ACTOR
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.values import ValueCodec
from tests.support.pydantic_versions import NEEDS_PYDANTIC_2_14


class Stock(BaseModel):
    count: int = Field(ge=0)


class Tree(BaseModel):
    children: list["Tree"] = []
    size: PositiveInt = 1


class Coded(TypedDict):
    code: NotRequired[Annotated[str, Field(pattern="^a")]]


class Pair(NamedTuple):
    left: PositiveInt


@dataclass
class Line:
    count: PositiveInt
    code: Annotated[str, Field(pattern="^a")] = "not checked outside of a model"


NEW_YEAR = dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
DAY = dt.timedelta(days=1)
EMPTY = Stock(count=0)
OVERSOLD = Stock.model_construct(count=-4)


def broken(hint, value):
    check = StateCodec(hint, ACTOR).check_limits
    try:
        if check:
            check(value)
    except Mismatch as error:
        return f"{error.path}: {error.reason}"
    return None


def limited(hint, **limits):
    return Annotated[hint, Field(**limits)]


@pytest.mark.parametrize(
    ("hint", "good", "bad", "text"),
    [
        (limited(int, ge=0), 0, -1, ": -1 breaks the limit ge=0"),
        (conint(gt=0, lt=5), 4, 5, ": 5 breaks the limit lt=5"),
        (limited(int | None, ge=0), None, -1, ": -1 breaks the limit ge=0"),
        (limited(int | float, ge=0) | None, 1, -0.5, ": -0.5 breaks the limit ge=0"),
        (limited(float, le=1) | str, "x", 2, ": 2 breaks the limit le=1"),
        (limited(int, multiple_of=5), 10, 11, ": 11 breaks the limit multiple_of=5"),
        (FiniteFloat, 1.0, float("inf"), ": inf breaks the limit allow_inf_nan=False"),
        pytest.param(
            limited(Decimal, ge=0.1),
            Decimal("0.1"),
            Decimal(0),
            ": 0 breaks the limit ge=0.1",
            marks=NEEDS_PYDANTIC_2_14,
        ),
        (limited(Decimal, decimal_places=1), Decimal("1.50"), Decimal("1.55"), "decimal_places=1"),
        (limited(dt.timedelta, le=DAY), DAY, 2 * DAY, "le=1 day, 0:00:00"),
        (limited(AwareDatetime, ge=NEW_YEAR), NEW_YEAR, NEW_YEAR - DAY, "00:00:00+00:00"),
        (constr(max_length=2), "ab", "abc", ": a length of 3 breaks the limit max_length=2"),
        (constr(pattern=r"^\p{L}$"), "é", "é\n", r": the text breaks the limit pattern=^\p{L}$"),
        (limited(SecretStr, min_length=2), SecretStr("ab"), SecretStr("a"), "min_length=2"),
        (limited(list[int], min_length=1), [1], [], "min_length=1"),
        (limited(deque[int], max_length=1), deque([1]), deque([1, 2]), "max_length=1"),
        (deque[PositiveInt] | None, deque([1]), deque([1, 0]), "[1]: 0 breaks the limit gt=0"),
        (Counter[constr(max_length=1)], Counter("a"), Counter(["ab"]), "max_length=1"),
        (dict[PositiveInt, str], {1: ""}, {0: ""}, ".keys(): 0 breaks the limit gt=0"),
        (tuple[int, PositiveInt], (0, 1), (1, 0), "[1]: 0 breaks the limit gt=0"),
        (list[PositiveInt] | list[str], ["a"], [0], "[0]: 0 breaks the limit gt=0"),
        (PositiveInt | Literal["all"], "all", 0, ": 0 breaks the limit gt=0"),
        (dict[str, list[Stock]], {"a": [EMPTY]}, {"a": [OVERSOLD]}, "['a'][0].count: -4 breaks"),
        (Coded, {}, {"code": "b"}, ".code: the text breaks the limit pattern=^a"),
        (Pair, Pair(1), Pair(0), ".left: 0 breaks the limit gt=0"),
        (Line, Line(1), Line(0), ".count: 0 breaks the limit gt=0"),
        (Annotated[int, Ge(0), AfterValidator(int)], 0, -1, ": -1 breaks the limit ge=0"),
    ],
)
def test_a_field_breaks_a_limit_if_the_model_cannot_be_returned(hint, good, bad, text):
    model = create_model("Model", value=(hint, ...))
    valid = model.model_construct(value=good)
    invalid = model.model_construct(value=bad)

    assert broken(model, valid) is None
    assert broken(model, invalid).startswith(".value")
    assert text in broken(model, invalid)
    ValueCodec(model).pack(valid)
    with pytest.raises(Mismatch):
        ValueCodec(model).pack(invalid)


def test_other_records_have_limits_too():
    struct = msgspec.defstruct("Tags", [("tags", Annotated[list[str], MaxLen(1)])])

    assert broken(list[Line], [Line(1), Line(0)]) == "[1].count: 0 breaks the limit gt=0"
    assert broken(struct, struct(["a", "b"])).endswith("max_length=1")
    assert broken(RootModel[PositiveInt], RootModel[PositiveInt].model_construct(0))


def test_a_record_may_contain_itself():
    tree = Tree(children=[Tree(children=[Tree()])])
    tree.children[0].children[0].size = 0

    assert broken(Tree, tree) == ".children[0].children[0].size: 0 breaks the limit gt=0"


def test_the_configuration_of_a_model_has_limits():
    class Note(BaseModel):
        model_config = ConfigDict(str_max_length=2)
        lines: list[str]

    assert broken(Note, Note.model_construct(lines=["abc"])).endswith("max_length=2")


@pytest.mark.parametrize("hint", [int, list[PositiveInt], Coded, create_model("M", a=(int, 0))])
def test_a_type_without_limits_in_its_records_has_no_check(hint):
    assert StateCodec(hint, ACTOR).check_limits is None


def test_a_default_may_break_its_limit_until_it_is_set():
    model = create_model("Model", value=(int, Field(-1, ge=0)))

    assert broken(model, model()) is None
    assert broken(model, model.model_construct(value=-1))


def test_no_validator_runs():
    class Guarded(Stock):
        @field_validator("count")
        @classmethod
        def refuse(cls, _value):
            raise SystemExit

    assert broken(Guarded, Guarded.model_construct(count=1)) is None
    assert broken(Guarded, Guarded.model_construct(count=-1))


@pytest.mark.parametrize(
    "validators", [[PlainValidator(int)], [BeforeValidator(abs), AfterValidator(lambda n: -n)]]
)
def test_a_limit_that_sees_another_value_is_not_checked(validators):
    model = create_model("Model", value=(Annotated[int, Ge(0), *validators], ...))
    value = model(value=-1)

    ValueCodec(model).pack(value)
    assert broken(model, value) is None


def graph(hint):
    data = msgspec.msgpack.encode(limit_graph(StateCodec(hint, ACTOR).converter))
    return msgspec.msgpack.decode(data, type=list[LimitNode])


@pytest.mark.parametrize(
    ("old", "new", "limit"),
    [
        (int, limited(int, ge=0), "ge=0"),
        (limited(int, ge=0), int, None),
        (limited(int, ge=0), limited(int, gt=0), "gt=0"),
        (limited(int, gt=0), limited(int, ge=0), None),
        (limited(int, ge=0), limited(float | None, ge=-1), None),
        (limited(int | None, ge=0), limited(int | None, ge=0), None),
        (PositiveInt | str, PositiveInt | str, None),
        (PositiveInt, PositiveInt | constr(max_length=3), None),
        (constr(max_length=5), constr(max_length=4), "max_length=4"),
        (constr(max_length=5), constr(max_length=6), None),
        (constr(pattern="a"), constr(pattern="b"), "pattern=b"),
        (limited(int, multiple_of=4), limited(int, multiple_of=2), None),
        (limited(int, multiple_of=2), limited(int, multiple_of=4), "multiple_of=4"),
        (Tree, Tree, None),
        (PositiveInt | conint(lt=0), PositiveInt | conint(lt=0), None),
        (PositiveInt | conint(lt=0), PositiveInt | conint(lt=-1), "lt=-1"),
    ],
)
def test_a_narrower_limit_is_found_in_a_renamed_record(old, new, limit):
    before = graph(list[create_model("Old", value=(old, ...))])
    after = graph(list[create_model("New", value=(new, ...), added=(PositiveInt, 1))])

    assert narrowed_limit(before, after) == (limit and ("[].value", limit))


def test_a_limit_of_msgspec_can_become_narrower():
    old = make_dataclass("Line", [("count", int)])
    new = make_dataclass("Line", [("count", Annotated[int, msgspec.Meta(ge=0)])])

    assert narrowed_limit(graph(old), graph(new)) == (".count", "ge=0")
