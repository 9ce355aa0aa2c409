"""`Gateway`: local and remote objects over HTTP and JSON, and error responses."""

import asyncio
import contextlib
import dataclasses
import datetime as dt
import json
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Annotated, Any, Protocol

import httpx
import hypothesis
import msgspec
import pytest
from fastapi import FastAPI
from openapi_spec_validator import validate
from starlette.applications import Starlette
from starlette.routing import Mount

import liferaft
from liferaft.errors import ConfigurationError, InterfaceError, Overloaded, TlsFailed
from liferaft.http.gateway import Gateway
from liferaft.http.problems import STUB_STATUSES, problem_of
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from tests.rpc.modules import module_of
from tests.rpc.schema.test_compatibility import with_type
from tests.rpc.schema.test_plain_classes import PUMP
from tools.memory_network import MemoryNetwork


@dataclasses.dataclass
class Item:
    id: int
    text: str
    priority: int = 1
    due: dt.date | None = None


class NoItem(Exception):
    id: int


class Todo(Protocol):
    """A list of things to do."""

    def add(self, text: Annotated[str, msgspec.Meta(min_length=1)], *, priority: int = 1) -> Item:
        """Add an item.

        It goes last.
        """

    async def items(self) -> list[Item]: ...
    @liferaft.raises(NoItem)
    def get(self, id: int) -> Item: ...  # noqa: A002
    def due(self, on: dt.date, tags: dict[str, list[int]] | None = None) -> list[Item]: ...
    def count(self, to: int) -> Iterator[int]: ...
    async def acount(self, to: int) -> AsyncIterator[int]: ...
    def total(self, numbers: Iterator[int]) -> int: ...


class TodoList:
    def __init__(self) -> None:
        self._items: list[Item] = []

    def add(self, text: str, *, priority: int = 1) -> Item:
        self._items.append(Item(len(self._items) + 1, text, priority))
        return self._items[-1]

    async def items(self) -> list[Item]:
        return self._items

    def get(self, id: int) -> Item:  # noqa: A002
        for item in self._items:
            if item.id == id:
                return item
        error = NoItem(f"no item {id}")
        error.id = id
        raise error

    def due(self, on: dt.date, tags: dict[str, list[int]] | None = None) -> list[Item]:
        return [item for item in self._items if item.due == on]

    def count(self, to: int) -> Iterator[int]:
        yield from range(min(to, 1000))

    async def acount(self, to: int) -> AsyncIterator[int]:
        async def give() -> AsyncIterator[int]:
            for number in range(min(to, 1000)):
                yield number

        return give()

    def total(self, numbers: Iterator[int]) -> int:
        return sum(numbers)


class Trouble(Protocol):
    async def fail(self) -> None: ...
    async def hang(self) -> None: ...
    def busy(self) -> None: ...
    def time_left(self) -> bool: ...
    def forever(self) -> AsyncIterator[int]: ...


class TroubleObject:
    def __init__(self) -> None:
        self.cancelled = asyncio.Event()
        self.begun = asyncio.Event()

    async def fail(self) -> None:
        raise ValueError("a secret")

    async def hang(self) -> None:
        self.begun.set()
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            self.cancelled.set()

    def busy(self) -> None:
        raise Overloaded("not now", 2.5)

    def time_left(self) -> bool:
        return liferaft.cancelled()

    async def forever(self) -> AsyncIterator[int]:
        number = 0
        try:
            while True:
                yield (number := number + 1)
                await asyncio.sleep(0)
        finally:
            self.cancelled.set()


@pytest.fixture
def gateway() -> Iterator[Gateway]:
    app = Gateway(title="Things", body_bytes_max=10_000)
    app.host(TodoList(), Todo, name="todo")
    yield app
    app.close()


@contextlib.asynccontextmanager
async def client_of(app: Any, base: str = "") -> AsyncIterator[httpx.AsyncClient]:
    transport = httpx.ASGITransport(app=app)
    async with httpx.AsyncClient(transport=transport, base_url=f"http://localhost{base}") as client:
        yield client


async def test_arguments_and_results_are_json(gateway: Gateway) -> None:
    async with client_of(gateway) as client:
        added = await client.post("/todo/add", json={"text": "milk", "priority": 2})
        again = await client.post("/todo/add", json={"text": "bread"})
        items = await client.post("/todo/items")

    milk = {"id": 1, "text": "milk", "priority": 2, "due": None}
    assert (200, milk) == (added.status_code, added.json())
    assert 1 == again.json()["priority"]
    assert [milk, again.json()] == items.json()


@pytest.mark.slow
@pytest.mark.parametrize("is_remote", [False, True])
async def test_a_class_without_annotations_is_hosted(gateway: Gateway, is_remote: bool) -> None:
    cls, network = module_of(PUMP).Pump, MemoryNetwork()
    arguments = {"first": 1, "valves": [4, 5], "options": {"rate": 6}}
    async with (
        await liferaft.aserve(cls(), "memory:a", network=network),
        await liferaft.aconnect(cls, "memory:a", network=network) as stub,
        client_of(gateway) as client,
    ):
        gateway.host(stub if is_remote else cls(), cls)
        primed = await client.post("/Pump/prime", json={"seconds": 2})
        configured = await client.post("/Pump/configure", json=arguments)
        state = await client.post("/Pump/state")
        readings = await client.post("/Pump/readings")
        poked = await client.post("/Pump/poke")
        checksum = await client.post("/Pump/checksum")

    assert [True, [2], True] == primed.json()
    assert [1, 2, [4, 5], 0, {"rate": 6}] == configured.json()
    assert {"mode": 2} == state.json()
    assert "1.5\n[2,3]\n" == readings.text
    assert poked.json() is None
    assert 404 == checksum.status_code
    assert "because it is a static method" in checksum.json()["detail"]
    validate(gateway.openapi())


@pytest.mark.parametrize("body", ["return self", "yield self"])
async def test_a_result_that_a_server_would_refuse_is_not_sent(gateway: Gateway, body: str) -> None:
    cls = module_of(f"@dataclass\nclass Model:\n _key: str\n def fit(self): {body}").Model
    gateway.host(cls("a secret"), cls)

    async with client_of(gateway) as client:
        answer = await client.post("/Model/fit")

    assert 500 == answer.status_code
    assert "a secret" not in answer.text


async def test_streams_are_lines_of_json(gateway: Gateway) -> None:
    async with client_of(gateway) as client:
        counted = await client.post("/todo/count", json={"to": 4})
        awaited = await client.post("/todo/acount", json={"to": 3})
        none = await client.post("/todo/count", json={"to": 0})
        lines = {"content-type": "application/x-ndjson"}
        total = await client.post("/todo/total", content=b"1\n2\n\n3\n", headers=lines)

    assert "application/x-ndjson" == counted.headers["content-type"]
    assert ["0\n1\n2\n3\n", "0\n1\n2\n", ""] == [counted.text, awaited.text, none.text]
    assert 6 == total.json()


@pytest.mark.parametrize(
    ("method", "path", "how", "status", "detail"),
    [
        ("POST", "/todo/nothing", {}, 404, "no method has the path /todo/nothing"),
        ("GET", "/todo/add", {}, 405, "use POST"),
        ("POST", "/openapi.json", {}, 405, "use GET"),
        ("POST", "/todo/add", {"json": {"text": 3}}, 422, "Expected `str`, got `int`"),
        ("POST", "/todo/add", {"json": {"text": ""}}, 422, "length >= 1 - at `$.text`"),
        ("POST", "/todo/add", {"json": {}}, 422, "Field required - at `$.text`"),
        ("POST", "/todo/add", {"json": {"text": "x", "y": 1}}, 422, "Unknown field - at `$.y`"),
        ("POST", "/todo/add", {"json": [1]}, 422, "Expected `object`, got `array`"),
        ("POST", "/todo/due", {"json": {"on": "soon"}}, 422, "Invalid RFC3339"),
        ("POST", "/todo/add", {"content": b"{", "headers": {"content-type": "application/json"}},
         422, "the body is not JSON"),
        ("POST", "/todo/add", {"content": b"{}", "headers": {"content-type": "text/plain"}},
         415, "use the content type application/json"),
        ("POST", "/todo/total", {"json": 3}, 415, "use the content type application/x-ndjson"),
        ("POST", "/todo/total", {"content": b"x\n",
         "headers": {"content-type": "application/x-ndjson"}}, 422, "total(numbers)"),
        ("POST", "/todo/add", {"json": {"text": "x" * 10_000}}, 413, "10000 bytes"),
        ("POST", "/todo/items", {"headers": {"liferaft-timeout": "soon"}}, 400, "must be a number"),
        ("POST", "/todo/items", {"headers": {"liferaft-timeout": "0"}}, 400, "must be a number"),
        ("POST", "/todo/items", {"headers": {"liferaft-timeout": "nan"}}, 400, "must be a number"),
    ],
)  # fmt: skip
async def test_an_invalid_request_gets_an_error_response_with_the_reason(
    method: str, path: str, how: dict[str, Any], status: int, detail: str, gateway: Gateway
) -> None:
    async with client_of(gateway) as client:
        answer = await client.request(method, path, **how)

    assert status == answer.status_code == answer.json()["status"]
    assert "application/problem+json" == answer.headers["content-type"]
    assert detail in answer.json()["detail"]


async def test_a_declared_exception_is_returned_with_its_name_and_fields(gateway: Gateway) -> None:
    async with client_of(gateway) as client:
        answer = await client.post("/todo/get", json={"id": 7})

    body = answer.json()
    assert (409, "NoItem", {"id": 7}, "no item 7") == (
        answer.status_code,
        body["exception"],
        body["fields"],
        body["detail"],
    )


@pytest.mark.slow
async def test_the_text_of_other_exceptions_is_not_returned(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = Gateway()
    app.host(TroubleObject(), Trouble)
    async with client_of(app) as client:
        failed = await client.post("/Trouble/fail")
        busy = await client.post("/Trouble/busy")
        late = await client.post("/Trouble/hang", headers={"liferaft-timeout": "0.05"})
    app.close()

    assert (500, {"title", "status"}) == (failed.status_code, set(failed.json()))
    assert "a secret" not in failed.text
    assert "a secret" in caplog.text
    assert (503, "3") == (busy.status_code, busy.headers["retry-after"])
    assert 504 == late.status_code


async def test_a_problem_with_its_own_title_has_a_type(gateway: Gateway) -> None:
    async with client_of(gateway) as client:
        declared = await client.post("/todo/get", json={"id": 7})
        invalid = await client.post("/todo/get")
        missing = await client.post("/todo/nothing")

    assert "urn:liferaft:problem:409" == declared.json()["type"]
    assert "urn:liferaft:problem:422" == invalid.json()["type"]
    assert "type" not in missing.json()


async def test_the_body_of_a_failed_stream_ends_with_invalid_json(gateway: Gateway) -> None:
    """This client, like some proxies, does not report that the response was broken off."""

    class Export:
        def rows(self) -> Iterator[int]:
            yield 1
            raise OSError("a secret")

    gateway.host(Export(), Export)
    transport = httpx.ASGITransport(gateway, raise_app_exceptions=False)
    async with httpx.AsyncClient(transport=transport) as client:
        answer = await client.post("http://localhost/Export/rows")

    first, last, rest = answer.text.split("\n")
    assert ("1", "") == (first, rest)
    assert "a secret" not in last
    with pytest.raises(json.JSONDecodeError):
        json.loads(last)


async def test_a_call_is_cancelled_if_the_client_disconnects() -> None:
    trouble = TroubleObject()
    app = Gateway()
    app.host(trouble, Trouble)
    scope = {"type": "http", "method": "POST", "path": "/Trouble/hang", "headers": []}
    left = asyncio.Event()
    bodies = iter([{"type": "http.request", "body": b""}])

    async def receive() -> dict[str, Any]:
        for message in bodies:
            return message
        await left.wait()
        return {"type": "http.disconnect"}

    async def send(message: Any) -> None:
        raise AssertionError(message)

    request = asyncio.ensure_future(app(scope, receive, send))
    await trouble.begun.wait()
    left.set()
    await request
    assert trouble.cancelled.is_set()
    app.close()


async def test_a_stream_is_closed_if_the_client_disconnects() -> None:
    trouble = TroubleObject()
    app = Gateway()
    app.host(trouble, Trouble)
    scope = {"type": "http", "method": "POST", "path": "/Trouble/forever", "headers": []}
    left = asyncio.Event()
    bodies = iter([{"type": "http.request", "body": b""}])
    lines: list[bytes] = []

    async def receive() -> dict[str, Any]:
        for message in bodies:
            return message
        await left.wait()
        return {"type": "http.disconnect"}

    async def send(message: Any) -> None:
        if message["type"] == "http.response.body":
            lines.append(message["body"])
            if len(lines) == 10:
                left.set()

    await app(scope, receive, send)
    assert b"1\n" == lines[0]
    assert trouble.cancelled.is_set()
    app.close()


@pytest.mark.slow
@pytest.mark.parametrize("outer", [Starlette(routes=[]), FastAPI()])
async def test_a_gateway_can_be_mounted_in_starlette_and_fastapi(
    outer: Any, gateway: Gateway
) -> None:
    outer.router.routes.append(Mount("/api/things", app=gateway))
    async with client_of(outer, "/api/things") as client:
        added = await client.post("/todo/add", json={"text": "milk"})
        document = (await client.get("/openapi.json")).json()

    assert "milk" == added.json()["text"]
    assert [{"url": "/api/things"}] == document["servers"]
    validate(document)


async def test_a_gateway_follows_a_changed_interface_and_drops_no_field() -> None:
    old, new = (
        with_type(f"@dataclass\nclass Item:\n a: int\n {more}") for more in ("", "b: int = 7")
    )
    new.answer, network, app = new.Item(1, 2), MemoryNetwork(), Gateway()
    async with (
        await liferaft.aserve(new.Shop(), "memory:shop", network=network),
        client_of(app) as client,
    ):
        stub = await liferaft.aconnect(old.Shop, "memory:shop", network=network)
        app.host(stub, old.Shop)
        accepted = await client.post("/Shop/put", json={"item": {"a": 1}})
        refused = await client.post("/Shop/put", json={"item": {"a": 1, "b": 2}})
        result = await client.post("/Shop/get")
        await liferaft.aclose(stub)
    app.close()

    assert (True, 422, {"a": 1}) == (accepted.is_success, refused.status_code, result.json())
    assert "Unknown field - at `$.item.b`" in refused.text
    assert [new.Item(1, 7)] == new.seen


@pytest.mark.slow
def test_objects_may_have_different_classes_of_the_same_name() -> None:
    def make(field: str) -> Any:
        class Owner:
            def get(self) -> Any: ...

        Owner.get.__annotations__["return"] = dataclasses.make_dataclass("Quota", [(field, int)])
        return Owner()

    with contextlib.closing(Gateway()) as gateway:
        for name, field in {"a": "size", "b": "size", "c": "count"}.items():
            gateway.host(owner := make(field), type(owner), name=name)
        document = gateway.openapi()

    validate(document)
    schemas = document["components"]["schemas"]
    assert [["size"], ["count"]] == [schemas[each]["required"] for each in ("Quota", "c.Quota")]


@pytest.mark.slow
def test_the_openapi_document_describes_the_interface(gateway: Gateway) -> None:
    document = gateway.openapi()

    validate(document)
    assert "3.1.0" == document["openapi"]
    add = document["paths"]["/todo/add"]["post"]
    assert ("todo.add", "Add an item.", "It goes last.") == (
        add["operationId"],
        add["summary"],
        add["description"],
    )
    schemas = document["components"]["schemas"]
    assert ["text"] == schemas["todo.add"]["required"]
    assert {"type": "string", "format": "date"} == schemas["todo.due"]["properties"]["on"]
    assert "Item" in schemas


@pytest.mark.slow
def test_responses_agree_with_the_openapi_document(gateway: Gateway) -> None:
    import schemathesis  # `make test` does not install it

    document = gateway.openapi()
    del document["paths"]["/todo/total"]  # schemathesis does not generate lines of JSON
    for path in document["paths"].values():
        # The schema allows a timeout of a millisecond, with which calls rightly fail.
        path["post"]["parameters"] = []
    schema = schemathesis.openapi.from_dict(document)
    schema.app = gateway
    operations = [result.ok() for result in schema.get_all_operations()]  # type: ignore[union-attr]
    assert len(document["paths"]) == len(operations)
    for operation in operations:
        settings = hypothesis.settings(
            max_examples=30,
            deadline=None,
            derandomize=True,
            database=None,
            suppress_health_check=list(hypothesis.HealthCheck),
        )
        settings(hypothesis.given(operation.as_strategy())(_answered_as_described))()


def _answered_as_described(case: Any) -> None:
    case.call_and_validate()


@pytest.mark.slow
async def test_a_remote_object_is_called_over_a_leaky_socket() -> None:
    inner = MemoryNetwork()
    leak = Leak(loss=0.1, duplicate=0.1, delay_max=0.005)
    network = LeakyNetwork(inner, seed=3, outgoing=leak, incoming=leak)

    class Things(Protocol):
        async def items(self) -> list[Item]: ...
        async def add(self, text: str) -> Item: ...
        def count(self, to: int) -> AsyncIterator[int]: ...

    async with await liferaft.aserve(TodoList(), Things, "memory:todo", network=inner):
        stub = await liferaft.aconnect(Things, "memory:todo", network=network)
        app = Gateway()
        app.host(stub, Things, name="todo")
        async with client_of(app) as client:
            for number in range(1, 11):
                answer = await client.post("/todo/add", json={"text": f"{number}"})
                assert number == answer.json()["id"]
            assert 10 == len((await client.post("/todo/items")).json())
            assert "0\n1\n2\n" == (await client.post("/todo/count", json={"to": 3})).text
        app.close()
        await liferaft.aclose(stub)


@pytest.mark.parametrize(("is_busy", "status"), [(False, 403), (True, 500)])
async def test_only_permission_denied_keeps_its_status_if_a_remote_method_raises_it(
    gateway: Gateway, is_busy: bool, status: int
) -> None:
    class Door:
        async def open(self) -> None:
            raise Overloaded("not now") if is_busy else liferaft.PermissionDenied("not you")

    network = MemoryNetwork()
    interface: Any = Door
    async with (
        await liferaft.aserve(Door(), "memory:door", network=network),
        await liferaft.aconnect(interface, "memory:door", network=network) as stub,
        client_of(gateway) as client,
    ):
        gateway.host(stub, Door)

        assert status == (await client.post("/Door/open")).status_code


@pytest.mark.looptime
async def test_a_stopped_server_causes_status_503() -> None:
    class Items(Protocol):
        async def items(self) -> list[Item]: ...

    network = MemoryNetwork()
    host = await liferaft.aserve(TodoList(), Items, "memory:todo", network=network)
    stub = await liferaft.aconnect(Items, "memory:todo", network=network)
    app = Gateway(timeout=0.2)
    app.host(stub, Items, name="todo")
    await host.astop()
    async with client_of(app) as client:
        answer = await client.post("/todo/items")
    assert 503 == answer.status_code
    assert "1" == answer.headers["Retry-After"]
    app.close()
    await liferaft.aclose(stub)


async def test_the_lifespan_ends_the_threads(gateway: Gateway) -> None:
    messages = iter([{"type": "lifespan.startup"}, {"type": "lifespan.shutdown"}])
    sent: list[str] = []

    async def receive() -> dict[str, str]:
        return next(messages)

    async def send(message: Any) -> None:
        sent.append(message["type"])

    async with client_of(gateway) as client:
        await client.post("/todo/add", json={"text": "milk"})
    assert any(thread.name.startswith("liferaft-http") for thread in threading.enumerate())
    await gateway({"type": "lifespan"}, receive, send)

    assert ["lifespan.startup.complete", "lifespan.shutdown.complete"] == sent
    assert not any(thread.name.startswith("liferaft-http") for thread in threading.enumerate())


def test_unsuitable_objects_and_names_are_refused(gateway: Gateway) -> None:
    class Callback(Protocol):
        def call_me(self, todo: Todo) -> None: ...

    class CallbackObject:
        def call_me(self, todo: Todo) -> None: ...

    with pytest.raises(InterfaceError, match="Callback has no method"):
        gateway.host(CallbackObject(), Callback)
    with pytest.raises(ConfigurationError, match="already has an object"):
        gateway.host(TodoList(), Todo, name="todo")
    with pytest.raises(ConfigurationError, match="has a brace"):
        gateway.host(TodoList(), Todo, name="{a:b}")
    with pytest.raises(InterfaceError, match="is missing"):
        gateway.host(object(), Todo, name="other")


@pytest.mark.parametrize("error", [liferaft.Unreachable, TlsFailed])
async def test_a_local_method_that_reaches_no_server_is_not_to_be_repeated(error) -> None:
    class Shop:
        async def order(self) -> None:
            raise error("the warehouse is down")

    app = Gateway()
    app.host(Shop(), Shop)
    async with client_of(app) as client:
        answer = await client.post("/Shop/order")
    app.close()

    assert 502 == answer.status_code
    assert "Retry-After" not in answer.headers


def test_a_failed_handshake_of_a_stub_is_not_to_be_repeated() -> None:
    method = Interface.of(Todo).methods["get"]

    assert 502 == problem_of(TlsFailed("an expired certificate"), method, STUB_STATUSES).status
