"""NaN and the infinities are strings in JSON that the gateway writes."""

from dataclasses import dataclass
from math import inf, nan
from typing import Any

import msgspec
import numpy as np
import pytest

from liferaft.serialization.modes import Mode, UnknownFields
from tests.support.json_codec import json_codec


@dataclass
class Reading:
    value: float
    unit: str


def response(hint, value):
    return json_codec(hint, mode=Mode.RESPONSE).encode(value)


def request(hint, data):
    return json_codec(hint, unknown=UnknownFields.REFUSE).decode(data)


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


def test_a_request_cannot_have_such_a_number():
    with pytest.raises(msgspec.ValidationError):
        request(float, b'"nan"')
