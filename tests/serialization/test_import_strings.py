"""pydantic's `ImportString` imports no name that came from the network, except in a replay."""

import json
import subprocess
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

import httpx
import msgspec
import pydantic
import pytest
from msgspec.msgpack import Ext
from typing_extensions import TypedDict

import liferaft
from liferaft.http import Gateway
from liferaft.recipes.helpers.values import Values
from liferaft.recipes.job_json import JSON_MARK
from liferaft.replicated.hosted_object import ReplicatedObject
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.timers import Timers
from liferaft.rpc.wire.codec import ArgumentsCodec
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.types.custom import CODECS, CustomCodec
from liferaft.serialization.values import ValueCodec
from liferaft.testing import LocalActors, SimulatedCluster
from tests.replicated.commands import ALICE, Log, result_of

MODULE = "a_plugin_of_this_test"
NAME = f"{MODULE}.make"


@pytest.fixture(autouse=True)
def plugin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / f"{MODULE}.py").write_text("def make(): ...")
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop(MODULE, None)


Bare: TypeAlias = pydantic.ImportString  # type: ignore[type-arg] # it has another schema


class Plugin(pydantic.BaseModel):
    factory: Bare | None = None


class Typed(pydantic.BaseModel):
    factory: pydantic.ImportString[Any]


class Keys(TypedDict):
    factory: pydantic.ImportString[Any]


@dataclass
class Part:
    factory: Bare


class Nested(pydantic.BaseModel):
    keys: list[Keys] = []
    part: Part | None = None
    either: Plugin | dict[str, str] | None = None


class Extras(pydantic.BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, Bare]


class Lazy(pydantic.BaseModel):
    factories: Iterable[Bare]


class LazyExtras(pydantic.BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, Iterable[Bare]]


class Plugins:
    def __init__(self) -> None:
        self.plugins: list[Plugin] = []

    def add(self, plugin: Plugin) -> Plugin:
        self.plugins.append(plugin)
        return plugin


CARRIERS = [
    (Plugin, {"factory": NAME}),
    (Typed, {"factory": NAME}),
    (Nested, {"keys": [{"factory": NAME}]}),
    (Nested, {"part": {"factory": NAME}}),
    (Nested, {"either": {"type": "dict", "value": {"factory": NAME}}}),
    (Extras, {"model_extra": {"factory": NAME}}),
    (Lazy, {"factories": [NAME]}),
]


@pytest.mark.parametrize(
    ("cls", "fields"), [*CARRIERS, (LazyExtras, {"model_extra": {"a": [NAME]}})]
)
def test_a_new_call_is_refused(cls: Any, fields: object) -> None:
    codec = ArgumentsCodec("add", ["plugin"], [cls])

    with pytest.raises(liferaft.InvalidArgument, match="`ImportString` would run code"):
        codec.admit(encode([fields]))
    assert codec.needs_admission
    assert MODULE not in sys.modules


@pytest.mark.parametrize(("cls", "fields"), CARRIERS)
@pytest.mark.parametrize("mode", [Mode.CALL, Mode.STORED_CALL])
def test_a_result_or_a_mail_imports_nothing(cls: Any, fields: object, mode: Mode) -> None:
    with pytest.raises(Mismatch, match="import it when this program starts"):
        ValueCodec(cls, mode=mode).decode(encode(fields))
    assert MODULE not in sys.modules


@pytest.mark.parametrize("encoded", [encode, lambda job: JSON_MARK + json.dumps(job).encode()])
def test_a_stored_job_opens_once_the_worker_has_imported_the_name(encoded: Any) -> None:
    values: Values = Values(Plugin)
    data = encoded({"factory": NAME})

    with pytest.raises(liferaft.BadInput, match="import it when this program starts"):
        values.decode(data, 1)
    assert __import__(MODULE).make is values.decode(data, 1).factory


def test_a_server_refuses_even_a_name_that_it_has_imported() -> None:
    interface: Any = Plugins
    with (
        liferaft.serve(Plugins(), Plugins, "127.0.0.1:0") as server,
        liferaft.connect(interface, server.address) as stub,
    ):
        assert Plugin() == stub.add(Plugin())
        with pytest.raises(liferaft.InvalidArgument, match="`ImportString` would run code"):
            stub.add(Plugin(factory="json.dumps"))


@pytest.mark.slow
def test_the_sender_of_a_mail_or_a_job_is_refused() -> None:
    plugin = Plugin(factory="json.dumps")

    with pytest.raises(liferaft.BadInput, match="`ImportString` would run code"):
        Values[Plugin](Plugin).encode(plugin)
    with LocalActors(Plugins), pytest.raises(liferaft.InvalidArgument, match="would run code"):
        liferaft.Actors(Plugins)["one"].add(plugin)


def test_a_leader_refuses_a_new_command() -> None:
    async def add(cluster: SimulatedCluster) -> None:
        stub: Any = cluster.stub(Plugins)
        with pytest.raises(liferaft.InvalidArgument, match="`ImportString` would run code"):
            await stub.add(Plugin(factory="json.dumps"))

    with SimulatedCluster(Plugins, size=1) as cluster:
        cluster.run(add(cluster))


async def test_the_gateway_refuses_a_name() -> None:
    gateway = Gateway()
    gateway.host(Plugins(), Plugins)
    body = {"plugin": {"factory": "json.dumps"}}

    async with httpx.AsyncClient(transport=httpx.ASGITransport(gateway)) as client:
        response = await client.post("http://localhost/Plugins/add", json=body)
    gateway.close()

    assert 422 == response.status_code
    assert "`ImportString` would run code" in response.text


def test_a_replay_and_a_snapshot_still_import() -> None:
    first, second, log = Plugins(), Plugins(), Log()
    machine, restored = ReplicatedMachine({"Book": first}), ReplicatedMachine({"Book": second})
    machine.apply(log.opening(ALICE))

    result = result_of(machine.apply(log.call(ALICE, 1, "add", {"factory": NAME})))
    parts = list(machine.snapshot([]))
    del sys.modules[MODULE]
    restored.prepare(parts).install()

    assert {"factory": NAME} == result
    assert sys.modules[MODULE].make is second.plugins[0].factory


def test_a_pending_timer_still_imports() -> None:
    timers = Timers({"Book": Plugins()})
    call = ("Book", "add", encode({"plugin": {"factory": NAME}}))

    assert 1 == len(timers.restored([(0, call, ())], {}).pending)


def test_the_program_itself_still_imports() -> None:
    ValueCodec(Plugin)

    assert Plugin(factory=NAME).factory is sys.modules[MODULE].make


class Box:
    def __init__(self, plugin: Plugin) -> None:
        self.plugin = plugin

    def content(self) -> Plugin:
        return self.plugin


class Notes:
    def note(self, data: Any) -> None: ...


@pytest.mark.slow
def test_a_codec_under_any_does_not_hide_a_name(monkeypatch: pytest.MonkeyPatch) -> None:
    node = ReplicatedObject("Notes", Notes())
    monkeypatch.setitem(CODECS, Box, CustomCodec(Box, Box.content, Box))
    data = msgspec.Raw(encode([[Ext(2, b"Box"), {"factory": NAME}]]))

    with pytest.raises(liferaft.InvalidArgument, match="would run code"):
        node.check_new_command("note", data, (0, 0.0))
    with LocalActors(Notes), pytest.raises(liferaft.InvalidArgument, match="would run code"):
        liferaft.Actors(Notes)["one"].note(Box(Plugin(factory="json.dumps")))


@dataclass
class Holder:
    plugin: Plugin


class Both(Notes):
    def hold(self, holder: Holder) -> None: ...


def test_a_node_takes_no_record_of_another_method_under_any() -> None:
    """Otherwise the leader would have to check such records, as it checks codecs."""
    data = msgspec.Raw(encode([[Ext(2, b"Holder"), {"plugin": {"factory": NAME}}]]))

    with pytest.raises(liferaft.InvalidArgument, match="does not know the type"):
        ReplicatedObject("Both", Both()).interface.methods["note"].arguments.decode(data)


OWN_NAME = f"{__name__}.OWN_NAME"


class Text(pydantic.BaseModel):
    """Unlike the other models, it has no `Any`."""

    text: pydantic.ImportString[str]


class Listener:
    @liferaft.oneway
    def tell(self, text: Text) -> None: ...


def test_the_sender_of_a_one_way_call_is_refused() -> None:
    interface: Any = Listener
    with (
        liferaft.serve(Listener(), Listener, "127.0.0.1:0") as server,
        liferaft.connect(interface, server.address) as stub,
        pytest.raises(liferaft.InvalidArgument, match="would run code"),
    ):
        stub.tell(Text(text=OWN_NAME))


def test_a_sender_does_not_decode_the_values_of_other_codecs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Sealed:
        pass

    def seal(_: Sealed) -> str:
        return "sealed"

    def unseal(_: str) -> Sealed:
        raise PermissionError("only the receiver has the key")

    for cls in list(CODECS):
        monkeypatch.delitem(CODECS, cls)
    monkeypatch.setitem(CODECS, Sealed, CustomCodec(Sealed, seal, unseal))
    codec = ArgumentsCodec("note", ["data"], [Any])

    codec.check_before_sending(codec.encode((Sealed(),)))


WITHOUT_A_PRIVATE_NAME = """
import sys, pydantic
from pydantic._internal import _validators
from liferaft.serialization.messagepack import encode
from liferaft.serialization.values import ValueCodec

class Count(pydantic.BaseModel):
    number: int

delattr(_validators, sys.argv[1])
codec = ValueCodec(Count)
assert Count(number=1) == codec.decode(encode({"number": 1}))
"""


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("name", ["import_string", "_import_string_logic"])
def test_other_models_need_no_private_name_of_pydantic(name: str) -> None:
    subprocess.run([sys.executable, "-c", WITHOUT_A_PRIVATE_NAME, name], check=True)
