"""The records of other libraries: an `InitVar`, and the ways around a class that is refused."""

import enum
import functools
from collections import defaultdict
from collections.abc import Callable
from dataclasses import InitVar, dataclass, make_dataclass
from typing import Any

import pydantic
import pytest
from typing_extensions import TypedDict

from liferaft.errors import ConfigurationError
from liferaft.serialization.errors import Mismatch, UnsupportedType
from liferaft.serialization.messagepack import encode
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.rules import REPLICATED
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.types.custom import CODECS, CustomCodec
from liferaft.serialization.values import ValueCodec
from liferaft.testing.simulated import SimulatedCluster
from tests.support.json_codec import json_codec


@dataclass
class Table:
    text: str
    title: InitVar[str | None] = None
    width: InitVar = 4

    def __post_init__(self, title, width):
        self.text = (title or self.text).ljust(width)


class Level(enum.Enum):
    LOW = 0.5


class Unfinished(pydantic.BaseModel):
    part: "Unknown"  # noqa: F821


class Caching(pydantic.BaseModel):
    @functools.cached_property
    def size(self):
        return 0


class ToolCall(TypedDict):
    arguments: dict[str, Any]


class Tool(TypedDict):
    run: Callable[[], None]


def record(hint, **members):
    return make_dataclass("Foreign", [("field", hint)], namespace=members)


def host(hint):
    class Holder:
        liferaft_version = 1
        items: list[hint]

        def __init__(self) -> None:
            self.items = []

        def clear(self) -> None:
            self.items.clear()

    with SimulatedCluster(Holder, size=1):
        pass


@pytest.mark.parametrize("table", [Table("a"), Table("a", title="b"), Table("a", width=8)])
def test_a_record_with_an_init_var_arrives_equal(table):
    codec, json = ValueCodec(Table), json_codec(Table)

    assert table == codec.decode(encode(codec.pack(table)))
    assert table == json.decode(json.encode(table))


def test_a_record_that_the_default_would_change_is_refused():
    with pytest.raises(Mismatch, match=r"would change.*\.text"):
        ValueCodec(Table).pack(Table("a", width=2))


def test_a_stored_record_keeps_its_fields_despite_the_default():
    codec = StateCodec(Table, REPLICATED)

    assert "a " == codec.decode(codec.encode(Table("a", width=2), "table", EncodingCheck())).text


@pytest.mark.parametrize(
    ("use", "cls"),
    [
        *((ValueCodec, record(each)) for each in (InitVar[int], object, range, "Unknown")),
        (ValueCodec, Unfinished),
        (ValueCodec, Level),
        *((host, record(each)) for each in (Any, Callable[[], None], defaultdict[str, int])),
        (host, record(int, registry={})),
        (host, Caching),
    ],
)
def test_the_codec_that_an_error_advises_works(monkeypatch, use, cls):
    with pytest.raises(
        (UnsupportedType, ConfigurationError), match=r"register (it|the class) with liferaft\.codec"
    ) as raised:
        use(cls)
    monkeypatch.setitem(CODECS, cls, CustomCodec(cls, str, cls))

    assert cls.__name__ in str(raised.value)
    use(cls | None)  # The codec of the first annotation may be in a cache.


def test_a_typed_dict_in_a_call_is_replaced_by_a_dict():
    with pytest.raises(UnsupportedType, match=r"cannot change Tool, use `dict\[str, Any\]`"):
        ValueCodec(Tool)


def test_a_typed_dict_in_a_state_is_replaced_by_a_model():
    with pytest.raises(ConfigurationError, match=r"ToolCall, use `pydantic.RootModel\[Any\]`"):
        host(ToolCall)
    value = pydantic.RootModel[Any]({"arguments": {"a": [1]}})
    codec = StateCodec(type(value), REPLICATED)

    assert value == codec.decode(codec.encode(value, "call", EncodingCheck()))
