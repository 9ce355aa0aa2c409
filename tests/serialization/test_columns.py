"""A long list has the same bytes, values and errors as its items one by one.

The reference is the same code without columns, in which each model also makes its round trip.
"""

import dataclasses
import datetime as dt
import enum
import re
from contextlib import ExitStack, contextmanager
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Annotated, Any, Literal
from unittest import mock
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from msgspec.msgpack import Ext

import liferaft
from liferaft.rpc.wire.codec import ResultCodec
from liferaft.serialization import values
from liferaft.serialization.admission.costs import admit_on_node
from liferaft.serialization.context import Source
from liferaft.serialization.converters import collections, untyped
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.values import ValueCodec

COUNT = 20
NAIVE = dt.datetime(2030, 7, 1, 9)  # noqa: DTZ001 - as SQL's TIMESTAMP
UTC = NAIVE.replace(tzinfo=dt.UTC)
TIMES = [NAIVE, UTC, UTC.replace(fold=1), NAIVE.replace(tzinfo=ZoneInfo("Europe/Berlin"))]
ODD_TIME = NAIVE.replace(tzinfo=dt.timezone(dt.timedelta(seconds=1)))


class Key(enum.StrEnum):
    A = "a"


class Part(pydantic.BaseModel):
    size: int = pydantic.Field(ge=0)
    note: str | None = None


CELLS = [
    [0, 1, True],
    [0.5, float("nan"), -0.0],
    ["", "text", None],
    [Decimal("1.50"), Decimal("NaN")],
    [Decimal(1), None],
    [NAIVE],
    [UTC],
    [*TIMES, None],
    [NAIVE.date(), None],
    [NAIVE.date(), NAIVE, 1],
    [dt.time(9), dt.time(2, fold=1), UTC.timetz()],
    [dt.timedelta(-1, 2, 3)],
    [UUID(int=7)],
    [bytearray(b"a"), b"b"],
    [Path("a"), 2j],
    [["a"], [], {"b": [1]}],
    [(1,), [NAIVE], {1}],
]
BAD_CELLS = [object(), 2**64, "\ud800", ODD_TIME, Key.A, [object()]]

FIELDS = [
    # The annotation, a default, valid values, and values that pydantic would refuse or convert.
    (int, 0, [0, 7], [True, "1", None, 2**64]),
    (float, 0, [0.5, 0.0], [1, True, float("nan")]),
    (str, "", ["a", "b"], [" a ", "long text", Key.A]),
    (list[str], [], [[], ["a"]], [[" a "], ("a",), [1]]),
    (int, None, [1], [None]),
    (str | None, None, [None, "a"], [" a "]),
    (int | str, 1, [1, "1"], [True]),
    (pydantic.PositiveInt, 1, [1, 2], [0]),
    (list[pydantic.PositiveInt], [], [[1]], [[0]]),
    (Annotated[str, pydantic.StringConstraints(to_lower=True)], "", ["a"], ["A"]),
    (Annotated[str, pydantic.AfterValidator(str.strip)], "", ["a"], [" a "]),
    (Decimal, Decimal(0), [Decimal("0.0"), Decimal(1)], [Decimal("1e999"), Decimal("NaN")]),
    (dt.datetime, UTC, TIMES, [ODD_TIME]),
    (Literal["a", "b"], "a", ["a", "b"], ["c"]),
    (Key, Key.A, [Key.A], ["a"]),
    (set[float], set(), [{0.5}], [{float("nan")}]),
    (Part, Part(size=0), [Part(size=1), Part(size=0, note="a")], [Part.model_construct(size=-1)]),
    (Part | None, None, [None, Part(size=1)], [Part.model_construct(size=-1)]),
    (list[Part], [], [[], [Part(size=1)] * COUNT], [[Part.model_construct(size=-1)]]),
    (dict[str, Part], {}, [{"a": Part(size=1)}], [{"a": Part.model_construct(size=-1)}]),
    (tuple[int, Part], None, [(1, Part(size=1))], [(1, Part.model_construct(size=-1))]),
]
CONFIGS = [
    *[{}] * 4,
    {"str_strip_whitespace": True},
    {"str_max_length": 4},
    {"strict": True},
    {"allow_inf_nan": False},
    {"extra": "forbid"},
    {"extra": "allow"},
    {"alias_generator": str.upper},
    {"validate_default": True},
    {"revalidate_instances": "always"},
]
DAMAGES = [
    lambda model: vars(model).update(other=1),
    lambda model: vars(model).pop("b"),
    lambda model: object.__setattr__(model, "__pydantic_extra__", {"other": 1}),
    lambda model: object.__setattr__(model, "__pydantic_private__", {"_other": 1}),
    lambda model: model.model_fields_set.discard("b"),
]


@contextmanager
def one_by_one():
    def decline(*_arguments):
        return None

    with ExitStack() as stack:
        for module in (collections, untyped, values):
            stack.enter_context(mock.patch.object(module, "attempt", decline))
        yield


def picture(value):
    """Return all that a program can see of a value."""
    if isinstance(value, pydantic.BaseModel):
        parts = vars(value), sorted(value.model_fields_set), value.model_extra
        return type(value), picture(parts)
    if type(value) in (list, tuple, dict):
        return type(value), list(map(picture, value.items() if type(value) is dict else value))
    return repr(value)


def outcome(function, value):
    try:
        return picture(function(value))
    except (ValueError, TypeError, OverflowError) as error:
        return type(error), re.sub("0x[0-9a-f]+", "", str(error))


def check_same(function, value):
    with one_by_one():
        expected = outcome(function, value)
    assert expected == outcome(function, value)


def check_codec(codec, value, chance):
    check_same(lambda each: encode(codec.pack(each)), value)
    try:
        data = encode(codec.converter.pack(value))  # A peer need not check what it sends.
    except (ValueError, OverflowError):
        return
    check_same(codec.decode, data)
    for _ in range(3):
        place = chance.randrange(len(data))
        new = chance.choice([b"\xc0", b"\xc3", b"\xff", b"\x90", b"\xa1a", b"9"])
        check_same(codec.decode, data[:place] + new + data[place + 1 :])


def random_rows(chance):
    pools = chance.choices(CELLS, k=chance.randint(1, 3))
    cells = [[chance.choice(pool) for pool in pools] for _ in range(COUNT)]
    if chance.random() < 0.2:
        for _ in range(2):
            chance.choice(cells)[chance.randrange(len(pools))] = chance.choice(BAD_CELLS)
    if chance.random() < 0.5:
        hint = chance.choice([Any, list, list[tuple]])
        rows = list(map(tuple, cells))
        odd = [(), (*rows[0], 1), cells[0]]
    else:
        hint = chance.choice([Any, list, list[dict], list[dict[str, Any]]])
        rows = [dict(zip("abc", each, strict=False)) for each in cells]
        odd = [dict(reversed(rows[0].items())), dict(zip([Key.A, *"bc"], cells[0], strict=False))]
    if chance.random() < 0.3:
        rows[chance.randrange(COUNT)] = chance.choice(odd)
    return hint, rows


@pytest.mark.parametrize("seed", range(4))
def test_long_lists_of_rows_equal_their_rows_one_by_one(seed):
    chance = Random(seed)
    for _ in range(50):
        hint, rows = random_rows(chance)
        mode = chance.choice([Mode.CALL, Mode.STORED_CALL, Mode.STATE])

        check_codec(ValueCodec(hint, mode=mode), rows, chance)


@pytest.mark.parametrize("seed", range(4))
def test_a_table_has_the_values_of_its_rows(seed):
    chance = Random(seed)
    count = 0
    for _ in range(60):
        hint, rows = random_rows(chance)
        codec = ResultCodec("method", hint)
        if table := codec.tables.pack(rows):
            count += 1
            with one_by_one():
                expected = codec.decode(encode(codec.pack(rows)))
            assert picture(expected) == picture(
                codec.decode(encode(table), read_table=codec.tables.read)
            )
    assert count > 10


def check_models(field, config, chance):
    """Check a valid list, and one with each kind of invalid model."""
    hint, default, valid, invalid = field
    other, other_default, other_valid, _ = chance.choice(FIELDS)
    fields = {"a": (hint, chance.choice([..., default])), "b": (other, other_default)}
    cls = pydantic.create_model("Model", __config__=config, **fields)
    mode = chance.choice([Mode.CALL, Mode.CALL, Mode.STORED_CALL, Mode.STATE])
    codec = ValueCodec(list[cls], mode=mode)

    def make(value):
        given = {"b": chance.choice(other_valid)} if chance.random() < 0.7 else {}
        return cls.model_construct(a=value, **given)

    models = [make(chance.choice(valid)) for _ in range(COUNT)]
    check_codec(codec, models, chance)
    damaged = make(valid[0])
    chance.choice(DAMAGES)(damaged)
    for model in (*map(make, invalid), damaged):
        check_same(lambda each: encode(codec.pack(each)), [model])
        check_codec(codec, [*models, model], chance)


@pytest.mark.parametrize("seed", range(len(FIELDS)))
def test_long_lists_of_models_equal_their_models_one_by_one(seed):
    chance = Random(seed)
    for config in ({}, chance.choice(CONFIGS)):
        check_models(FIELDS[seed], config, chance)


@pytest.mark.parametrize("config", CONFIGS[4:], ids=str)
def test_the_configuration_of_a_model_applies_to_long_lists(config):
    chance = Random(0)
    for field in FIELDS[:4]:
        check_models(field, config, chance)


@pytest.mark.parametrize("damage", DAMAGES[2:4])
def test_the_sender_refuses_a_plain_model_that_would_lose_something(damage):
    cls = pydantic.create_model("Model", a=int, b=(int, 0))
    models = [cls(a=1, b=1) for _ in range(COUNT)]
    damage(models[-1])

    with pytest.raises(Mismatch, match="would change"):
        ValueCodec(list[cls]).pack(models)


def test_plain_models_are_neither_copied_nor_converted_one_by_one():
    codec = ValueCodec(list[Part])
    parts = [Part(size=1), Part(size=2, note="a")] * COUNT

    with (
        mock.patch.object(values, "check_round_trip", side_effect=AssertionError),
        mock.patch.object(RecordConverter, "pack", side_effect=AssertionError),
        mock.patch.object(RecordConverter, "unpack", side_effect=AssertionError),
    ):
        assert parts == codec.decode(encode(codec.pack(parts)))


@pytest.mark.parametrize("row", [(1, Decimal(1), NAIVE, None), {"id": 1, "day": NAIVE.date()}])
def test_rows_are_not_converted_one_by_one(row):
    codec = ValueCodec(Any)

    with (
        mock.patch.object(untyped, "convert_items", side_effect=AssertionError),
        mock.patch.object(untyped, "convert_dict", side_effect=AssertionError),
    ):
        assert [row] * COUNT == codec.decode(encode(codec.pack([row] * COUNT)))


def recording_classes(calls):
    """Return functions that make a value whose user code adds a number to `calls`."""

    def note(number):
        calls.append(number)
        return number

    class Validated(pydantic.BaseModel):
        number: Annotated[int, pydantic.AfterValidator(note)]

    class Hooked(pydantic.BaseModel):
        number: int

        def model_post_init(self, _context):
            note(self.number)

    @dataclasses.dataclass
    class Checked:
        number: int

        def __post_init__(self):
            note(self.number)

    @dataclasses.dataclass
    class Coded:
        number: int

    liferaft.codec(Coded, lambda each: note(each.number), lambda number: Coded(note(number)))
    return Validated, Hooked, Checked, Coded


@pytest.mark.parametrize("kind", range(4), ids=["validator", "model hook", "hook", "codec"])
@pytest.mark.parametrize("is_typed", [True, False])
def test_user_code_runs_once_and_in_order_also_before_an_error(kind, is_typed):
    calls = []
    with mock.patch.dict(untyped.CODECS):
        cls = recording_classes(calls)[kind]
        pair = pydantic.create_model("Pair", __config__={}, a=cls, b=cls, day=dt.date)
        make = pair.model_construct if is_typed else dict
        day = NAIVE.date()
        rows = [make(a=cls(number=n), b=cls(number=n + 1), day=day) for n in range(0, 40, 2)]
        codec = ResultCodec("method", list[pair] if is_typed else Any, [cls])
        calls.clear()
        assert is_typed or codec.tables.pack(rows) is None
        data = encode(codec.pack(rows))
        # The sender of a model with a codec also decodes it.
        assert list(range(40)) * (2 if is_typed and cls in untyped.CODECS else 1) == calls

        calls.clear()
        with pytest.raises(ValueError, match="date"):
            codec.decode(b"x".join(data.rsplit(b"7", 1)))
        assert calls in (list(range(40)), [])  # msgspec refuses a typed date before any hook.


def test_the_default_factory_of_a_missing_field_runs_once_for_each_model():
    calls = []
    factory = pydantic.Field(default_factory=lambda: calls.append(1) or 0)
    cls = pydantic.create_model("Model", a=pydantic.PositiveInt, b=(int, factory))

    with pytest.raises(Mismatch, match="greater than 0"):
        ValueCodec(list[cls]).decode(encode([{"a": 1}] * COUNT + [{"a": 0, "b": 0}]))

    assert COUNT == len(calls)


def test_stored_models_get_the_default_of_a_new_field():
    parts = ValueCodec(list[Part], mode=Mode.STATE).decode(encode([{"size": 1}] * COUNT))

    assert [Part(size=1)] * COUNT == parts


def test_the_sender_refuses_a_field_that_the_configuration_would_change():
    cls = pydantic.create_model("Model", __config__={"str_strip_whitespace": True}, name=str)
    model = cls(name="a")
    model.name = " a "

    with pytest.raises(Mismatch, match="would change"):
        ValueCodec(cls).pack(model)


def test_rows_in_the_key_of_a_dict_keep_their_form():
    value = {((1, Decimal(1)),) * COUNT: 1}

    check_codec(ValueCodec(dict[tuple, int]), value, Random(0))


def test_the_sender_refuses_a_huge_decimal_in_the_key_of_a_field():
    cls = pydantic.create_model("Model", counts=dict[Decimal, int])

    with pytest.raises(Mismatch, match="exponent"):
        ValueCodec(cls).pack(cls(counts={Decimal("1e999"): 1}))


def test_the_sender_refuses_a_model_whose_own_new_fails_for_the_receiver():
    class Made(pydantic.BaseModel):
        number: int

        def __new__(cls, *, number):  # pydantic passes no arguments when it validates a dict.
            return super().__new__(cls)

    with pytest.raises(Mismatch, match="number"):
        ValueCodec(Made).pack(Made(number=1))


class Tree(pydantic.BaseModel):
    branches: list["Tree"] = []


class InvalidDefault(pydantic.BaseModel):
    size: pydantic.PositiveInt = 0


@pytest.mark.parametrize(
    ("hint", "value", "mode"),
    [
        (InvalidDefault, InvalidDefault(), Mode.CALL),
        (Part | int, Part(size=1), Mode.CALL),
        (Tree, Tree(), Mode.CALL),
        (Part, Part.model_construct(size=-1), Mode.STATE),
    ],
    ids=["invalid default", "tagged union", "cycle", "state"],
)
def test_no_time_is_spent_on_a_check_that_cannot_replace_the_round_trip(hint, value, mode):
    codec = ValueCodec(hint, mode=mode)

    with mock.patch.object(values, "are_restored", side_effect=AssertionError):
        assert value == codec.decode(encode(codec.pack(value)))


def test_the_field_of_a_model_may_have_any_name():
    cls = pydantic.create_model("Model", **{"unit-price": (int, 0), "class": (int, 0)})
    models = [cls(**{"unit-price": 1, "class": 2})] * COUNT
    codec = ValueCodec(list[cls])

    assert models == codec.decode(encode(codec.pack(models)))


def test_the_codec_of_a_standard_type_runs_once_and_in_order_also_before_an_error():
    calls = []
    rows = [(UUID(int=number), UUID(int=number + 1)) for number in range(0, 40, 2)]

    def to_text(value):
        calls.append(value.int)
        if value.int == 40:
            raise ValueError("too large")
        return str(value.int)

    def from_text(text):
        calls.append(int(text))
        return UUID(int=int(text))

    with mock.patch.dict(untyped.CODECS):
        liferaft.codec(UUID, to_text, from_text)
        codec = ValueCodec(Any)
        data = encode(codec.pack(rows))
        assert list(range(40)) == calls

        calls.clear()
        with pytest.raises(ValueError, match="too large"):
            codec.pack([*rows, (UUID(int=40), UUID(int=41))])
        assert list(range(41)) == calls

        calls.clear()
        with pytest.raises(ValueError, match="xx"):
            codec.decode(data.replace(b"39", b"xx"))
        assert list(range(39)) == calls


@pytest.mark.parametrize("name", [b"Decimal", b"UUID", b"date", b"datetime", b"timedelta"])
def test_a_column_of_named_values_that_are_no_text_equals_its_cells(name):
    for cell in (1, 0.5, None, b"a" * 16, UTC, [], {"a": 1}, [Ext(2, name), "1"]):
        check_same(ValueCodec(Any).decode, encode([{"a": [Ext(2, name), cell]}] * COUNT))


class Price(pydantic.BaseModel):
    amount: Decimal


IN_ORDER = pydantic.Field(union_mode="left_to_right")


@pytest.mark.parametrize(
    ("hint", "make"),
    [
        (Decimal, Decimal),
        (Annotated[Decimal | str, IN_ORDER], str),
        (Annotated[Price | dict[str, str], IN_ORDER], lambda text: {"amount": text}),
    ],
    ids=["field", "text in a union", "dict in a union"],
)
def test_a_node_refuses_a_huge_decimal_in_a_long_list_of_models(hint, make):
    cls = pydantic.create_model("Model", price=hint)
    codec = ValueCodec(list[cls])

    def admit(text):
        models = [cls.model_construct(price=make(text))] * COUNT
        return admit_on_node(codec.decode, encode(codec.converter.pack(models)))

    assert COUNT == len(admit("1e9"))
    with pytest.raises(Mismatch, match="exponent"):
        admit("1e999999")


def test_a_long_list_of_models_imports_no_name():
    cls = pydantic.create_model("Model", name=pydantic.ImportString[str])

    with pytest.raises(Mismatch, match="would run code"):
        ValueCodec(list[cls]).decode(encode([{"name": "os.sep"}] * COUNT), Source.NEW)


def test_the_sender_refuses_an_attribute_that_counts_for_equality_but_is_no_field():
    class Compared(pydantic.BaseModel):
        number: int
        __hash__ = None

        def __eq__(self, other):
            return vars(self) == vars(other)

    model = Compared(number=1)
    vars(model)["other"] = 1

    with pytest.raises(Mismatch, match="would change"):
        ValueCodec(Compared).pack(model)
