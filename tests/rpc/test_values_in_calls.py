"""Values in results, streams, callbacks, descriptions, HTTP requests and replicated objects."""

import dataclasses
import datetime as dt
from collections.abc import AsyncIterator, Awaitable, Callable
from http import HTTPStatus
from typing import Any, Literal
from zoneinfo import ZoneInfo

import attrs
import httpx
import msgspec
import openapi_spec_validator
import pydantic
import pytest

import liferaft
from liferaft.http.gateway import Gateway
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire.codec import decode_failure, decode_frame
from liferaft.rpc.wire.frames import Call, Failure, Reply
from tests.rpc.values import Account, Customer, Money, Order, RushOrder, customer
from tests.support.json_codec import json_codec
from tools.memory_network import MemoryNetwork

TEA, RUSH, PRICE = Order(item="tea"), RushOrder(item="ice"), Money(3)


class Shop:
    async def total(self, order: Order = TEA, price: Money = PRICE) -> Money:
        return Money(order.count * price.cents)

    async def echo(self, value: Customer | Account | Order) -> Customer | Account | Order:
        return value

    async def wrong(self) -> list[Order]:
        return [RUSH]

    async def too_large(self) -> int:
        return 1 << 64

    async def repeat(self, orders: AsyncIterator[Order]) -> AsyncIterator[Order]:
        async for order in orders:
            yield order
        yield RUSH

    async def ask(self, callbacks: tuple[Callable[[Order], Awaitable[Order]], ...]) -> Order:
        assert isinstance(callbacks, tuple)
        return await callbacks[0](TEA)

    @liferaft.oneway
    async def announce(self, order: Order, is_new: Literal[True] = True) -> None: ...


@pytest.fixture
async def network() -> AsyncIterator[MemoryNetwork]:
    network = MemoryNetwork()
    async with await liferaft.aserve(Shop(), Shop, "memory:shop", network=network):
        yield network


@pytest.fixture
async def shop(network: MemoryNetwork) -> AsyncIterator[Shop]:
    stub = await liferaft.aconnect(Shop, "memory:shop", network=network)
    yield stub
    await liferaft.aclose(stub)


async def stream_of(order: Order) -> AsyncIterator[Order]:
    yield order


async def test_arguments_defaults_and_results_are_converted(shop: Shop) -> None:
    assert 3 == (await shop.total()).cents
    assert customer() == await shop.echo(customer())


async def test_a_subclass_is_refused_in_each_kind_of_call(shop: Shop) -> None:
    with pytest.raises(liferaft.InvalidArgument, match=r"total\(order\).*RushOrder"):
        await shop.total(RUSH)
    with pytest.raises(liferaft.InvalidArgument, match=r"announce\(order\).*RushOrder"):
        await shop.announce(RUSH)
    with pytest.raises(liferaft.InvalidArgument, match=r"repeat\(orders\).*RushOrder"):
        await anext(shop.repeat(stream_of(RUSH)))


async def test_a_wrong_result_is_an_error_of_the_executed_method(shop: Shop) -> None:
    with pytest.raises(liferaft.RemoteError, match=r"Shop.wrong was executed.*got `RushOrder`"):
        await shop.wrong()
    with pytest.raises(liferaft.RemoteError, match=r"Shop.too_large was executed"):
        await shop.too_large()


async def test_a_stream_ends_at_its_first_wrong_item(shop: Shop) -> None:
    items = shop.repeat(stream_of(TEA))

    assert TEA == await anext(items)
    with pytest.raises(liferaft.RemoteError, match=r"Shop.repeat was executed.*got `RushOrder`"):
        await anext(items)


async def test_callbacks_follow_the_same_rules(shop: Shop) -> None:
    async def same(order: Order) -> Order:
        return order

    async def rush(order: Order) -> Order:
        return RUSH

    assert TEA == await shop.ask((same,))
    with pytest.raises(liferaft.RemoteError, match=r"was executed.*got `RushOrder`"):
        await shop.ask((rush,))


async def test_a_client_without_the_classes_uses_the_description(network: MemoryNetwork) -> None:
    description = await liferaft.adescribe("memory:shop", network=network)
    cls = liferaft.interface_class(description)
    stub: Any = await liferaft.aconnect(cls, "memory:shop", network=network)
    hint = Interface.of(cls).methods["total"].parameters.sent["order"].annotation

    assert (3, 5) == (await stub.total(), await stub.total(hint(item="tea"), 5))
    assert "Order" == hint.__name__
    assert issubclass(hint, msgspec.Struct)
    await liferaft.aclose(stub)


@pytest.mark.slow
async def test_the_http_gateway_converts_and_validates_json() -> None:
    gateway = Gateway()
    gateway.host(Shop(), Shop)
    transport = httpx.ASGITransport(gateway)
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost/Shop") as client:
        total = await client.post("total", json={"order": {"item": "tea", "count": 2}, "price": 4})
        echo = await client.post("echo", json={"value": {"type": "Order", "value": {"item": "a"}}})
        invalid = await client.post("total", json={"order": {"item": "tea", "count": -1}})
        wrong = await client.post("wrong")
    gateway.close()

    assert (8, {"item": "a", "count": 1}) == (total.json(), echo.json()["value"])
    assert (422, 500) == (invalid.status_code, wrong.status_code)
    assert ["item", "count"] == [*gateway.openapi()["components"]["schemas"]["Order"]["properties"]]
    openapi_spec_validator.validate(gateway.openapi())


@attrs.define(slots=False)
class Login:
    name: str

    def __attrs_post_init__(self) -> None:
        self.token = f"token of {self.name}"


class LockedError(Exception):
    login: Login
    status: int
    days: int


class Logins:
    def typed(self) -> Login:
        return Login("ann")

    def untyped(self) -> Any:
        return Login("ann")

    @liferaft.raises(LockedError)
    def locked(self) -> None:
        error = LockedError()
        error.login = Login("ann")
        error.status = HTTPStatus.LOCKED
        raise error


async def test_the_http_gateway_sends_only_the_fields_of_a_record() -> None:
    gateway = Gateway()
    gateway.host(Logins(), Logins)
    transport = httpx.ASGITransport(app=gateway)
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        typed = await client.post("/Logins/typed", json={})
        untyped = await client.post("/Logins/untyped", json={})
        locked = await client.post("/Logins/locked", json={})
    gateway.close()

    assert {"name": "ann"} == typed.json()
    assert {"name": "ann"} == untyped.json()
    assert {
        "login": {"name": "ann"},
        "status": 423,
        "days": None,
    } == locked.json()["fields"]


def test_json_takes_a_record_with_the_name_of_a_standard_type() -> None:
    record = dataclasses.make_dataclass("Path", [("steps", int)])

    assert b'{"steps":2}' == json_codec(Any).encode(record(2))


def test_the_base_class_of_all_models_is_refused() -> None:
    class Store:
        def put(self, model: pydantic.BaseModel) -> None: ...

    with pytest.raises(liferaft.InterfaceError, match=r"Store.put\(model\): .*name the model"):
        Interface.of(Store)


Row = tuple[Customer, Money, Account, int, float, dt.datetime]


class Ledger:
    liferaft_ignores_set_order = True

    def __init__(self) -> None:
        self.rows: list[Row] = []

    def add(self, row: Row) -> None:
        self.rows.append(row)

    def wrong(self) -> Order:
        return RUSH

    @liferaft.raises(LookupError)
    def fail(self) -> None:
        try:
            int("x")
        except ValueError as error:
            raise LookupError("missing") from error


def execute(machine: ReplicatedMachine, method: str, *arguments: object) -> Any:
    ledger = machine.objects["ledger"]
    encoded = ledger.interface.methods[method].arguments.encode(arguments)
    return decode_frame(joined(ledger.execute(Call(1, 1, "ledger", method, None, encoded))))


@pytest.mark.slow
def test_each_value_that_a_command_receives_can_be_restored_from_a_snapshot() -> None:
    original, restored = Ledger(), Ledger()
    first, second = ReplicatedMachine({"ledger": original}), ReplicatedMachine({"ledger": restored})
    moment = dt.datetime(2026, 1, 2, tzinfo=ZoneInfo("Europe/Rome"))
    reply = execute(first, "add", (customer(), PRICE, Account("Ada", 5), True, 1.5, moment))
    second.prepare(first.snapshot()).install()

    assert Reply(1, msgspec.Raw(b"\xc0")) == reply
    assert repr(original.rows) == repr(restored.rows)
    assert list(first.digest_pieces()) == list(second.digest_pieces())
    restored.rows[0][2]._balance += 1
    assert first.digest() != second.digest()


def test_the_stored_reply_of_a_command_has_the_cause_but_no_traceback() -> None:
    failure: Failure = execute(ReplicatedMachine({"ledger": Ledger()}), "fail")
    error = decode_failure(failure, Interface.of(Ledger).methods["fail"].declared)

    assert isinstance(error.__cause__, ValueError)
    assert b".py" not in msgspec.msgpack.encode(failure)


def test_the_wrong_result_of_a_command_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    failure: Failure = execute(ReplicatedMachine({"ledger": Ledger()}), "wrong")

    assert "Ledger.wrong was executed" in failure.message
    assert "got `RushOrder`" in caplog.text
