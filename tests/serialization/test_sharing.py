"""The methods of an interface and the attributes of a state share the work for each record."""

import sys
import threading
import types
from collections import Counter
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from typing import Any, Generic, TypeVar

import msgspec
import pydantic
import pytest

import liferaft
from liferaft.actors.classes import ActorClass
from liferaft.errors import InterfaceError, InvalidArgument
from liferaft.http import Gateway
from liferaft.rpc.schema import compatibility
from liferaft.rpc.schema.catalog import Catalog
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.serialization.compiler import Compiler
from liferaft.serialization.context import sharing_records
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.messagepack import encode
from liferaft.serialization.records import hooks
from liferaft.serialization.values import ValueCodec
from liferaft.testing import ManualClock

DATACLASS = "@dataclass\nclass R{}:\n    def __post_init__(self): pass\n"
MODEL = "class R{}(pydantic.BaseModel):\n"


@pytest.fixture
def ring(monkeypatch):
    """Return a function that makes a module, whose records each name the next one."""

    def make(count, head=DATACLASS, *, uses=None, last=""):
        numbers = range(count if uses is None else uses)
        text = "from dataclasses import dataclass\nimport liferaft, pydantic\n"
        for n in range(count):
            text += f"{head.format(n)}    next: 'R{(n + 1) % count} | None' = None\n"
        text += f"{last}\nclass Missing(Exception):\n    row: R0\n"
        text += "@liferaft.raises(Missing)\nclass Shop:\n"
        text += "".join(f"    rows{n}: list[R{n}]\n" for n in numbers)
        text += "    def __init__(self):\n"
        text += "".join(f"        self.rows{n} = []\n" for n in numbers)
        text += "".join(f"    def put{n}(self, row: R{n}) -> R{n}: return row\n" for n in numbers)
        module = types.ModuleType(f"ring{len(sys.modules)}")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(text, vars(module))  # noqa: S102 - the test's own text
        return module

    return make


@pytest.fixture
def compiled(monkeypatch):
    """Count the converters that are made for each record."""
    counts = Counter()
    original = RecordConverter.__init__

    def counting(self, hint, *arguments):
        counts[hint] += 1
        original(self, hint, *arguments)

    monkeypatch.setattr(RecordConverter, "__init__", counting)
    return counts


def document_of(shop):
    gateway = Gateway()
    gateway.host(shop(), shop)
    return gateway.openapi()


@pytest.mark.parametrize(
    "prepare",
    [
        Interface.of,
        lambda shop: liferaft.interface_class(describe("", Interface.of(shop))),
        lambda shop: ManualClock(shop()),
        lambda shop: ActorClass(shop()),
        document_of,
    ],
    ids=["served", "described", "replicated", "actor", "gateway"],
)
def test_more_methods_and_attributes_compile_no_record_again(ring, compiled, prepare):
    few, many = ring(5, uses=1), ring(5)

    prepare(few.Shop)
    prepare(many.Shop)

    assert 0 < compiled[many.R0] == compiled[few.R0]


def test_the_classes_under_any_share_their_records(ring, compiled):
    module = ring(5)
    codec = ValueCodec(Any, [module.R0, module.R1])

    codec.pack([module.R0(), module.R1()])

    assert 1 == compiled[module.R3]


def test_a_replicated_class_reads_the_schema_of_each_linked_model_for_itself(ring, monkeypatch):
    seen = Counter()
    original = hooks._model_hooks
    monkeypatch.setattr(
        hooks, "_model_hooks", lambda model: seen.update([model]) or original(model)
    )
    few, many = ring(2, MODEL), ring(6, MODEL)

    ManualClock(few.Shop())
    ManualClock(many.Shop())

    assert 0 < seen[many.R0] == seen[few.R0]


def test_a_client_of_another_version_prepares_only_the_methods_that_it_calls(ring, monkeypatch):
    client = Interface.of(ring(4).Shop)
    server = Interface.of(ring(4, last="    color: str = ''").Shop)
    made = []
    monkeypatch.setattr(compatibility, "Adapter", lambda name, *_: made.append(name))

    adapters = compatibility.Adapters(client, compatibility.encoded_description(server))
    adapters.calls.get(client.methods["put2"].key)
    adapters.calls.get(client.methods["put2"].key)

    assert ["Shop.put2"] == made


@pytest.mark.slow
def test_a_chain_of_records_may_be_longer_than_a_recursion_could_follow(ring):
    old = ring(300, uses=1)
    new = ring(300, uses=1, last="    color: str = ''")
    ManualClock(new.Shop())
    ActorClass(new.Shop())

    with liferaft.serve(new.Shop(), "127.0.0.1:0") as server:
        described = liferaft.interface_class(describe("", Interface.of(new.Shop)))
        with liferaft.connect(old.Shop, server.address, timeout=60) as shop:
            result = shop.put0(old.R0(old.R1()))

    assert old.R0(old.R1()) == result
    assert Interface.of(new.Shop).signatures == Interface.of(described).signatures


def test_a_signature_takes_linked_records_from_an_earlier_one_without_a_walk(ring, monkeypatch):
    shop = ring(6).Shop
    walked = Counter()
    original = Catalog.note_name
    monkeypatch.setattr(
        Catalog, "note_name", lambda *given: walked.update([given[1]]) or original(*given)
    )

    signatures = Interface.of(shop).signatures

    assert walked["R1"] < 6
    assert 1 == len({each.partition(" where ")[2] for each in signatures.values()})


def test_classes_of_one_name_are_numbered_anew_in_each_signature():
    number = make_dataclass("Item", [("value", int)])
    text = make_dataclass("Item", [("value", str)])
    box = make_dataclass("Box", [("item", text)])

    class Shop:
        def both(self, first: number, second: box) -> None: ...
        def one(self, box: box) -> None: ...
        def again(self, first: number, second: box) -> None: ...

    signatures = Interface.of(Shop).signatures

    assert signatures["both"].endswith(
        "where Box = {item: Item~2}, Item = {value: int}, Item~2 = {value: str}"
    )
    assert signatures["again"] == signatures["both"].replace("both", "again")
    assert signatures["one"].endswith("where Box = {item: Item}, Item = {value: str}")


@dataclass
class Price:
    amount: Decimal


class Offer(pydantic.BaseModel):
    count: int


def test_a_model_limits_the_decimals_of_its_own_call_only():
    class Shop:
        def with_model(self, price: Price, offer: Offer) -> None: ...
        def alone(self, price: Price) -> None: ...

    methods = Interface.of(Shop).methods
    price = {"amount": "1e9999"}

    with pytest.raises(InvalidArgument, match="exponent"):
        methods["with_model"].arguments.decode(encode([price, {"count": 1}]))
    assert (Price(Decimal("1e9999")),) == methods["alone"].arguments.decode(encode([price]))


class Socket:
    pass


@dataclass
class Parent:
    children: "list[Child]"
    socket: Socket


@dataclass
class Child:
    parent: Parent
    price: Price


def test_a_refused_record_refuses_each_record_that_needs_it_and_no_other():
    with sharing_records():
        with pytest.raises(UnsupportedType, match=r"^Parent\.socket: "):
            ValueCodec(Parent)
        with pytest.raises(UnsupportedType, match=r"^Child\.parent: Parent\.socket: "):
            ValueCodec(Child)
        with pytest.raises(UnsupportedType, match=r"^Parent\.socket: "):
            ValueCodec(Parent)
        assert Price(Decimal(1)) == ValueCodec(Price).decode(encode({"amount": "1"}))


def test_each_line_of_an_error_names_the_refused_field():
    class Family:
        def exchange(self, parent: Parent) -> Child: ...

    with pytest.raises(InterfaceError) as raised:
        Interface.of(Family)

    assert 2 == str(raised.value).count("Parent.socket")


def test_a_compilation_continues_after_ctrl_c(ring, monkeypatch):
    module = ring(3)
    with sharing_records():
        with monkeypatch.context() as patch:
            patch.setattr(Compiler, "_compile_field", _interrupt)
            with pytest.raises(KeyboardInterrupt):
                ValueCodec(module.R0)
        codec = ValueCodec(module.R0)

    with pytest.raises(msgspec.ValidationError):
        codec.decode(encode({"next": {"next": 5}}))
    assert module.R0(module.R1()) == codec.decode(encode(codec.pack(module.R0(module.R1()))))


def _interrupt(*_):
    raise KeyboardInterrupt


@pytest.mark.slow
def test_a_thread_waits_for_the_records_that_another_one_is_compiling(ring, monkeypatch):
    module = ring(3)
    codec = ValueCodec(Any, [module.R0, module.R1])
    original = RecordConverter.set_children
    others = []

    def set_children(self, *arguments):
        if not others:
            others.append(threading.Thread(target=codec.pack, args=[module.R1()]))
            others[0].start()
            others[0].join(0.1)
            others.append(others[0].is_alive())
        original(self, *arguments)

    monkeypatch.setattr(RecordConverter, "set_children", set_children)
    codec.pack(module.R0())
    others[0].join()

    assert others[1]


T = TypeVar("T")


@dataclass
class Nest(Generic[T]):
    lists: "list[Nest[list[T]]]"
    sets: "list[Nest[frozenset[T]]]"


@pytest.mark.slow
def test_a_generic_record_that_grows_without_an_end_is_refused():
    with pytest.raises(UnsupportedType, match="grow without an end"):
        ValueCodec(Nest[int])
