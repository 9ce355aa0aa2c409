"""An optional field of a type that cannot be sent refuses only the values that use it."""

import enum
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, make_dataclass
from typing import Annotated, Any, NamedTuple, NotRequired, TypedDict
from unittest import mock

import attrs
import msgspec
import pydantic
import pytest

import liferaft
from liferaft.replicated.versions.fingerprint import class_fingerprint
from liferaft.rpc.schema import interface
from liferaft.serialization import compiler
from liferaft.serialization.compiler import Compiler
from liferaft.serialization.errors import Mismatch, UnsupportedType
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.records.classes import layout_of
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.rules import ACTOR
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.types.custom import CODECS, CustomCodec
from liferaft.serialization.values import ValueCodec
from liferaft.testing import ManualClock
from tests.http.test_described_records import gateway_for, post, with_class_or_description
from tests.support.json_codec import json_codec


class Client:
    pass


NOT_GIVEN = Client()


@dataclass
class Data:
    text: str
    client: Client | None = None


class Model(pydantic.BaseModel, arbitrary_types_allowed=True):
    text: str
    client: Client | None = None


class Struct(msgspec.Struct):
    text: str
    client: Client | None = None


@attrs.define
class Attrs:
    text: str
    client: Client | None = None


class Keys(TypedDict):
    text: str
    client: NotRequired[Client]


class Row(NamedTuple):
    text: str
    client: Client | None = None


@dataclass
class Options:
    timeout: float | Client | None = NOT_GIVEN
    key: Callable[[str], int] = len
    clients: list[Client] = field(default_factory=list)
    names: Iterable[str] = ()


RECORDS = [Data, Model, Struct, Attrs, Keys, Row]


def copies_of(value: Any, cls: Any) -> list[Any]:
    call, json, state = ValueCodec(cls), json_codec(cls), StateCodec(cls, ACTOR)
    return [
        call.decode(encode(call.pack(value))),
        json.decode(json.encode(value)),
        state.decode(state.encode(value, "value", EncodingCheck())),
    ]


@pytest.mark.parametrize("cls", RECORDS)
def test_a_record_that_does_not_use_the_field_is_sent_and_stored(cls: Any) -> None:
    assert [cls(text="tea")] * 3 == copies_of(cls(text="tea"), cls)


@pytest.mark.parametrize("cls", RECORDS)
def test_the_refusal_of_a_value_names_the_field_and_a_way_out(cls: Any) -> None:
    with pytest.raises(Mismatch, match=rf"{cls.__name__}\.client: the type Client.*liferaft.codec"):
        ValueCodec(cls).pack(cls(text="tea", client=Client()))


@pytest.mark.parametrize("value", [Options(), Options(timeout=None), Options(timeout=0.5)])
def test_a_default_stays_behind_and_the_other_members_of_a_union_travel(value: Options) -> None:
    assert [value] * 3 == copies_of(value, Options)


@pytest.mark.parametrize(
    "given", [{"timeout": Client()}, {"key": id}, {"key": None}, {"clients": [NOT_GIVEN]}]
)
def test_another_value_than_the_default_is_refused(given: dict[str, Any]) -> None:
    with pytest.raises(Mismatch, match=rf"Options\.{min(given)}"):
        ValueCodec(Options).pack(Options(**given))


def test_a_peer_cannot_put_none_into_a_field_that_does_not_allow_it() -> None:
    with pytest.raises(Mismatch, match=r"Options\.key"):
        ValueCodec(Options).decode(encode({"key": None}))


@pytest.mark.parametrize("default", [field(), field(default_factory=threading.Event)])
def test_a_field_that_each_value_uses_still_refuses_its_class(default: Any) -> None:
    with pytest.raises(UnsupportedType, match=r"Busy\.done"):
        ValueCodec(make_dataclass("Busy", [("done", threading.Event, default)]))


class Ratio(enum.Enum):
    HALF = 0.5


@dataclass
class OnlyForTypeCheckers:
    table: "DataFrame"  # type: ignore[name-defined] # noqa: F821


@pytest.mark.parametrize("hint", [Ratio, OnlyForTypeCheckers, pydantic.BaseModel, Client])
def test_the_field_may_have_any_class_without_an_encoding(hint: Any) -> None:
    cls = make_dataclass("Holder", [("value", hint | list[int] | list[str] | None)])

    assert [cls(["a"])] * 2 == [
        json_codec(cls).decode(json_codec(cls).encode(cls(["a"]))),
        ValueCodec(cls).decode(encode(ValueCodec(cls).pack(cls(["a"])))),
    ]
    with pytest.raises(Mismatch, match=r"Holder\.value"):
        ValueCodec(cls).pack(cls(Client()))


def test_a_constraint_that_cannot_be_checked_is_still_refused_at_once() -> None:
    hint = Annotated[int | None, msgspec.Meta(ge=0)]

    with pytest.raises(UnsupportedType, match="cannot be checked"):
        ValueCodec(make_dataclass("Holder", [("value", hint, field(default=None))]))


@with_class_or_description
async def test_such_records_pass_through_the_gateway(is_described: bool) -> None:
    class Desk:
        def use(self, model: Model, options: Options) -> Data:
            return Data(f"{model.text} {options == Options()}")

    with gateway_for(Desk, is_described=is_described) as gateway:
        assert gateway.openapi()
        result = await post(gateway, "Desk/use", {"model": {"text": "tea"}, "options": {}})

    assert {"text": "tea True", "client": None} == result


@dataclass
class Session:
    user: "User"
    client: Client


@dataclass
class User:
    session: Session | None = None


def test_a_failed_compilation_leaves_no_record_that_refers_to_the_refused_one() -> None:
    shared = Compiler(Mode.CALL)

    with pytest.raises(UnsupportedType) as first:
        shared.compile(Session)
    assert Session not in shared.records
    with pytest.raises(Mismatch, match=r"User\.session: Session\.client"):
        shared.compile(User).pack(User(Session(User(), Client())))
    with pytest.raises(UnsupportedType) as again:
        shared.compile(Session)
    assert str(first.value) == str(again.value)


def test_a_refused_record_is_compiled_once(monkeypatch: pytest.MonkeyPatch) -> None:
    cls: Any = Data
    for level in range(4):
        fields: Any = [("left", cls | None), ("right", cls | None), ("client", Client)]
        cls = make_dataclass(f"Level{level}", fields)
    read = mock.Mock(wraps=layout_of)
    monkeypatch.setattr(compiler, "layout_of", read)

    with pytest.raises(UnsupportedType):
        Compiler(Mode.CALL).compile(cls)

    assert 5 == len([each for each in read.call_args_list if each.args[0] is not Client])


class Inbox:
    last: Model | None = None

    def put(self, data: Data) -> None:
        self.last = Model(text=data.text)


class Archive:
    last: Data | None = None

    def put(self, data: Data) -> None:
        self.last = data


def test_a_node_without_a_codec_has_other_code_than_one_with_it() -> None:
    without_codec = class_fingerprint(Inbox)
    with mock.patch.dict(CODECS, {Client: CustomCodec(Client, str, lambda _: Client())}):
        interface._reflect.cache_clear()
        with_codec = class_fingerprint(Inbox)
    interface._reflect.cache_clear()

    assert without_codec != with_codec


def test_a_replicated_state_has_such_a_field_only_inside_a_model() -> None:
    ManualClock(Inbox())

    with pytest.raises(liferaft.ConfigurationError, match=r"Data\.client.*liferaft\.codec"):
        ManualClock(Archive())
