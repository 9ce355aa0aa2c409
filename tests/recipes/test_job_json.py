"""`json_text`: a job from Python as the commands and the dashboard show it."""

import math
from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from msgspec.msgpack import Ext

from liferaft.recipes.helpers.values import Values
from liferaft.recipes.job_json import JSON_MARK, json_text


@dataclass(frozen=True)
class Seat:
    row: int


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (Seat, Seat(1), '{"row":1}'),
        (Any, {"a": (date(2030, 1, 2), {b"x"})}, '{"a":["2030-01-02",["eA=="]]}'),
        (Any, {1: 0, None: 0, (1, "a"): 0}, r'{"1":0,"null":0,"[1,\"a\"]":0}'),
        (Any, [math.nan, -math.inf], '["nan","-inf"]'),
        (Any, datetime(2030, 1, 2, tzinfo=UTC), '"2030-01-02T00:00:00Z"'),
        (Any, datetime(2030, 1, 2, tzinfo=ZoneInfo("Asia/Tokyo")), '"2030-01-02T00:00:00+09:00"'),
        (Ext, Ext(9, b"x"), '"eA=="'),
        (Any, {1: 0, "1": 0}, '{"msgpack":"ggEAoTEA"}'),
        (dict[Seat, int], {Seat(1): 0}, '{"msgpack":"gYGjcm93AQA="}'),
    ],
)
def test_a_value_is_shown_as_json_without_its_type(kind: object, value: object, text: str) -> None:
    assert text == json_text(Values[Any](kind).encode(value))


@pytest.mark.parametrize("data", [b"", b"\x92", JSON_MARK + b"\xff", b"\x91" * 100_000], ids=len)
def test_invalid_data_is_shown_in_base64(data: bytes) -> None:
    assert json_text(data).startswith('{"msgpack":"')
