"""NaN and the infinities are strings in JSON, and a response is accepted as a request."""

from dataclasses import dataclass
from decimal import Decimal
from math import inf, nan
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
import numpy as np
import pydantic
import pytest

from liferaft.serialization.modes import Mode, UnknownFields
from liferaft.serialization.values import JsonCodec


@dataclass
class Reading:
    value: float
    unit: str


class Range(pydantic.BaseModel):
    low: float | None
    high: float


class Open(pydantic.BaseModel, extra="allow"):
    value: float


class Point(NamedTuple):
    name: str
    x: float


class Row(msgspec.Struct, array_like=True, tag=True):
    name: str
    x: float


def response(hint, value):
    return JsonCodec(hint, mode=Mode.RESPONSE).encode(value)


def request(hint, data):
    return JsonCodec(hint, unknown=UnknownFields.REFUSE).decode(data)


@pytest.mark.parametrize(
    ("hint", "value", "text"),
    [
        (list[float | None], [None, nan, inf, -inf, 1.5], b'[null,"nan","inf","-inf",1.5]'),
        (list[float | None], [None, 1.5], b"[null,1.5]"),
        (Any, {"a": (nan, 2**70)}, b'{"a":["nan",1180591620717411303424]}'),
        (Any, np.array([nan, 1], "f4"), b'["nan",1.0]'),
        (Any, np.float64(inf), b'"inf"'),
        (Any, Reading(nan, "m"), b'{"value":"nan","unit":"m"}'),
    ],
)
def test_a_number_that_is_not_finite_is_a_string(hint, value, text):
    assert text == response(hint, value)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (float, nan),
        (dict[int, list[float | None]], {1: [None, -inf, 0.1, -0.0, 1e300]}),
        (Reading, Reading(nan, "nan")),
        (Range, Range(low=None, high=inf)),
        (tuple[float, Open], (nan, Open(value=inf, other=0.5))),
        (list[Reading | Range], [Reading(inf, "inf"), Range(low=-inf, high=inf)]),
        (Point, Point("inf", inf)),
        (Row, Row("inf", inf)),
        (tuple[float, Decimal | int, Any], (nan, Decimal(5), ["nan", 0.5])),
        (tuple[float, float | str, float | Literal["inf"]], (nan, "inf", "inf")),
        (Annotated[float, msgspec.Meta(ge=0)], inf),
    ],
)
def test_a_response_is_accepted_as_a_request(hint, value):
    assert repr(value) == repr(request(hint, response(hint, value)))


def test_a_decimal_beside_a_word_keeps_its_digits():
    assert "1.10" == str(request(tuple[float, Decimal], b'["nan",1.10]')[1])


@pytest.mark.parametrize(
    ("hint", "text"),
    [
        (list[float], b'["nan","1.5"]'),
        (list[float], b'["nan",1e999]'),
        (tuple[float, int], b'["nan","nan"]'),
        (Annotated[float, msgspec.Meta(ge=0)], b'"nan"'),
    ],
)
def test_a_word_loosens_no_other_check(hint, text):
    with pytest.raises(msgspec.ValidationError):
        request(hint, text)
