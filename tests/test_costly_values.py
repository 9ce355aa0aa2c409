"""Each path on which a new value arrives refuses a costly one. Stored data stays readable."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pydantic
import pytest
from msgspec.msgpack import Ext

import liferaft
from liferaft.actors import classes
from liferaft.actors.arguments import decode_arguments, encode_arguments
from liferaft.actors.mail import MailRequest
from liferaft.actors.store import ActorStore
from liferaft.errors import BadInput, InvalidArgument, ProtocolError
from liferaft.http.gateway import Gateway
from liferaft.recipes.helpers.values import Values
from liferaft.recipes.job_json import JSON_MARK
from liferaft.recipes.queue import JobQueue
from liferaft.replicated.hosted_object import ReplicatedObject
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.rpc.wire.codec import ArgumentsCodec, decode_frame, encode
from liferaft.rpc.wire.frames import CHUNK_ITEMS_MAX, Chunk
from liferaft.testing import ManualClock, SimulatedCluster
from tests.replicated.commands import ALICE, Log, result_of

NESTED = Counter({"a": Counter(a=1)})
EMPTY = [{}] * 290_000
HUGE = Decimal("1e999999999999")
COUNTS = "Expected numbers as the counts"
costly = pytest.mark.parametrize(
    ("value", "reason"),
    [(NESTED, COUNTS), pytest.param(EMPTY, "empty dicts and records", marks=pytest.mark.slow)],
    ids=["counters", "empty"],
)


def forged(value: object) -> bytes:
    """Return the data of a job as a client without the limits makes it."""
    return bytes(ArgumentsCodec("put", ["value"], [Any]).encode((value,)))[1:]


class Tool:
    def note(self, data: Any) -> None: ...

    def tally(self, counts: Counter) -> None: ...

    def pay(self, amount: Decimal) -> Decimal:
        return amount

    def upload(self, items: Iterator[Any]) -> int:
        return len(list(items))

    @liferaft.oneway
    def tell(self, data: Any) -> None: ...

    @liferaft.oneway
    def tell_rows(self, rows: list[dict[str, int]]) -> None: ...

    def upload_counts(self, items: Iterator[Counter]) -> None: ...

    def call_back(self, function: Callable[[Any], None], is_empty: bool) -> str:
        try:
            function(EMPTY if is_empty else NESTED)
        except InvalidArgument as error:
            return str(error)
        return "accepted"

    def result(self, is_empty: bool) -> Any:
        return EMPTY if is_empty else NESTED


@pytest.fixture
def tool():
    with (
        liferaft.serve(Tool(), "127.0.0.1:0") as server,
        liferaft.connect(Tool, server.address) as stub,
    ):
        yield stub


@costly
def test_a_served_object_refuses_it_on_each_path(tool, value, reason):
    with pytest.raises(InvalidArgument, match=f"{reason}.*Nothing was executed"):
        tool.note(value)
    with pytest.raises(InvalidArgument, match=f"{reason}.*Nothing was executed"):
        tool.tell(value)
    with pytest.raises(InvalidArgument, match=reason):
        tool.upload(iter([1, value]))
    assert reason in tool.call_back(lambda _: None, value is EMPTY)
    assert tool.result(value is EMPTY) == value


@pytest.mark.slow
def test_a_one_way_call_without_any_has_the_limits_on_items(tool):
    with pytest.raises(InvalidArgument, match="empty dicts"):
        tool.tell_rows(EMPTY)


def test_a_line_refuses_it_too(tool):
    for _ in range(50):
        tool.note(1)
        with pytest.raises(InvalidArgument, match=COUNTS):
            tool.note(NESTED)


def test_a_served_object_takes_any_decimal(tool):
    assert tool.pay(HUGE) == HUGE


def test_a_chunk_has_a_limited_number_of_items():
    items = msgspec.Raw(encode([0] * (CHUNK_ITEMS_MAX + 1)))

    with pytest.raises(ProtocolError, match="length"):
        decode_frame(encode(Chunk(1, 1, 0, items, is_last=False)))


@pytest.mark.parametrize(
    ("path", "body", "reason"),
    [
        ("tally", b'{"counts": {"a": [1]}}', COUNTS),
        ("note", b'{"data": [' + b"{}," * 500_000 + b"{}]}", "empty dicts"),
        ("upload", b"{}\n" * 500_000, "empty dicts"),
        ("upload_counts", b'{"a": [1]}\n', COUNTS),
    ],
    ids=["counts", "empty", "lines", "counts in lines"],
)
def test_the_gateway_refuses_it(path, body, reason):
    async def post():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(gateway)) as client:
            headers = {
                "content-type": "application/x-ndjson" if "upload" in path else "application/json"
            }
            return await client.post(f"http://localhost/Tool/{path}", content=body, headers=headers)

    gateway = Gateway(body_bytes_max=2**21)
    gateway.host(Tool(), Tool)
    try:
        response = asyncio.run(post())
    finally:
        gateway.close()

    assert response.status_code == 422
    assert reason in response.text


@dataclass
class Payment:
    amount: Decimal


class Book:
    def __init__(self) -> None:
        self.count: int = 0

    def pay(self, amount: Decimal) -> None:
        self.count += 1

    def pay_all(self, payments: list[Payment | int]) -> None:
        self.count += 1

    def rate(self, rates: dict[Decimal, str]) -> None:
        self.count += 1

    def note(self, data: Any) -> None:
        self.count += 1

    def tally(self, counts: Counter) -> None:
        self.count += 1

    def fill(self, rows: list[dict[str, int]]) -> None:
        self.count += 1

    @liferaft.query
    def covers(self, amount: Decimal, data: Any = None) -> int:
        return self.count


@pytest.mark.slow
def test_a_node_refuses_it_before_the_log():
    calls = [
        ("pay", HUGE),
        ("pay", Decimal("0e-999999999999")),
        ("pay", Decimal("9" * 5000)),
        ("pay_all", [1, Payment(HUGE)]),
        ("rate", {HUGE: "a"}),
        ("note", {"a": [HUGE]}),
        ("note", Payment(HUGE)),
        ("note", NESTED),
        ("tally", Counter({"a": "text"})),
        ("fill", EMPTY),
        ("covers", HUGE),
        ("covers", Decimal(1), NESTED),
    ]
    with SimulatedCluster(Book, size=1) as cluster:
        stub = cluster.stub(Book)
        for method, *arguments in calls:
            with pytest.raises(InvalidArgument, match="Nothing was executed"):
                cluster.run(getattr(stub, method)(*arguments))
        cluster.run(stub.pay(Decimal("1e300")))
        cluster.run(stub.pay(Decimal("0E-4052")))
        cluster.run(stub.rate({Decimal(1): "1e999999"}))

        assert cluster.replica("n1").count == 3


@dataclass
class Order:
    total: Decimal
    note: str
    expected: tuple[float, float] | None
    placed_at: float = field(default_factory=liferaft.monotonic)
    placed_wall: float = field(default_factory=liferaft.now)

    def __post_init__(self) -> None:
        if self.expected and abs(self.expected[0] - self.placed_at) > 0.5:
            raise ValueError("another log time")
        if self.expected and abs(self.expected[1] - self.placed_wall) > 0.5:
            raise ValueError("another wall time")


class Orders:
    def add(self, order: Order) -> tuple[float, float]:
        return order.placed_at, order.placed_wall


@pytest.mark.parametrize("note", ["tea", "see commit 3e451ab"])
def test_the_check_gives_a_hook_the_clocks_of_a_command_whatever_its_text(note):
    fields = {"total": Decimal, "note": str, "expected": tuple[float, float] | None}
    older = make_dataclass("Order", fields.items())

    class OlderOrders:
        def add(self, order: older) -> tuple[float, float]: ...

    with SimulatedCluster(Orders, size=1) as cluster:
        stub = cluster.stub(OlderOrders)
        log_time, wall = cluster.run(stub.add(older(Decimal(1), note, None)))
        cluster.sleep(3)

        assert cluster.run(stub.add(older(Decimal(1), note, (log_time + 3, wall + 3))))


def test_the_check_gives_a_hook_the_times_of_the_manual_clock():
    seen = []

    @dataclass
    class Stamp:
        total: Decimal

        def __post_init__(self) -> None:
            seen.append((liferaft.monotonic(), liferaft.now()))

    class Stamps:
        def add(self, stamp: Stamp) -> None: ...

    clock = ManualClock(Stamps(), start_wall=1000)
    clock.advance(5)
    clock.stub.add(Stamp(Decimal(1)))

    assert (5, 1005) in seen


class Prices(pydantic.BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, Decimal]


class Price(pydantic.BaseModel):
    amount: Decimal


class Offer(pydantic.BaseModel):
    price: Price | dict[str, str] = pydantic.Field(union_mode="left_to_right")


@dataclass
class Receipt:
    amount: Decimal
    path: str

    def __post_init__(self) -> None:
        if not self.path:
            raise MemoryError
        Path(self.path).write_text("paid")


class Shop:
    def list_prices(self, prices: Prices) -> None: ...

    def offer(self, offer: Offer) -> None: ...

    def file(self, receipt: Receipt) -> None: ...


def check_command(method, argument):
    data = msgspec.Raw(encode([argument]))
    ReplicatedObject("Shop", Shop()).check_new_command(method, data, (0, 0.0))


@pytest.mark.parametrize(
    ("method", "model_with"),
    [
        ("list_prices", lambda text: {"model_extra": {"tea": text}}),
        ("offer", lambda text: {"price": {"type": "dict", "value": {"amount": text}}}),
    ],
)
def test_a_node_limits_a_decimal_that_pydantic_builds(method, model_with):
    check_command(method, model_with("1e300"))

    with pytest.raises(InvalidArgument, match=r"exponent.*Nothing was executed"):
        check_command(method, model_with("1e999999"))


def test_a_hook_does_no_io_while_the_leader_checks_a_command(tmp_path):
    with pytest.raises(InvalidArgument, match="was not executed"):
        check_command("file", {"amount": "1e300", "path": str(tmp_path / "receipt")})

    assert not (tmp_path / "receipt").exists()


def test_a_command_that_the_leader_lacks_the_memory_to_check_is_refused():
    with pytest.raises(InvalidArgument, match="was not executed: MemoryError"):
        check_command("file", {"amount": "1e300", "path": ""})


def test_the_manual_clock_refuses_a_command_too():
    with pytest.raises(InvalidArgument, match="exponent"):
        ManualClock(Book()).stub.pay(HUGE)


@pytest.mark.parametrize(
    ("method", "argument"),
    [
        ("pay", str(HUGE)),
        ("note", [Ext(2, b"Decimal"), str(HUGE)]),
        ("note", msgspec.Raw(forged(NESTED))),
        ("fill", EMPTY),
    ],
    ids=["annotated", "any", "counters", "empty"],
)
def test_a_logged_command_is_replayed(method, argument):
    book, log = Book(), Log()
    machine = ReplicatedMachine({"Book": book})
    machine.apply(log.opening(ALICE))

    assert result_of(machine.apply(log.call(ALICE, 1, method, argument))) is None
    assert book.count == 1


def test_a_new_leader_does_not_refuse_a_command_that_an_older_release_has_logged(monkeypatch):
    async def pay_during_a_failover():
        old = await cluster.wait_leader()
        await stub.pay(Decimal(1))
        others = [each for each in cluster.nodes if each != old]
        with monkeypatch.context() as patch:
            patch.setattr(ReplicatedObject, "check_new_command", lambda *_: None)
            cluster.cut(*((each, old) for each in others))
            paying = asyncio.ensure_future(stub.pay(HUGE))
            await asyncio.sleep(0.05)
        cluster.crash(old)
        cluster.heal()
        await paying
        return await stub.covers(Decimal(1))

    with SimulatedCluster(Book) as cluster:
        stub = cluster.stub(Book)

        assert cluster.run(pay_during_a_failover) == 2


@pytest.mark.slow
@costly
def test_the_leader_refuses_a_forged_mail(value, reason):
    async def send():
        client_id = await store.add_client()
        message = MailRequest(1, "message", "Book/a", "note", forged(value))
        query = MailRequest(2, "query", "Book/a", "note", forged(value), 5.0)
        with pytest.raises(InvalidArgument, match=reason):
            await store.submit(client_id, 1, 0, [message])
        with pytest.raises(InvalidArgument, match=reason):
            await liferaft.acall(store.peek, query)

    with SimulatedCluster(ActorStore, size=1, checks_class=False) as cluster:
        store = cluster.stub(ActorStore)
        cluster.run(send)


@pytest.mark.slow
def test_the_leader_refuses_a_forged_job():
    with SimulatedCluster(JobQueue, size=1, checks_class=False) as cluster:
        queue = cluster.stub(JobQueue)
        cluster.run(queue.put("q", forged(Counter("ab"))))
        cluster.run(queue.put("q", forged(forged(NESTED))))  # Its value is `bytes`.
        # As MessagePack, this JSON would be the start of a huge array.
        cluster.run(queue.put("q", JSON_MARK + msgspec.json.encode("\u0750" * 127_500)))

        with pytest.raises(InvalidArgument, match=COUNTS):
            cluster.run(queue.put("q", forged(NESTED)))


@costly
def test_only_a_new_mail_is_refused(value, reason, monkeypatch):
    method = classes.interface_of(Book).methods["note"]
    with pytest.raises(InvalidArgument, match=reason):
        encode_arguments(method, (value,))

    monkeypatch.setattr(ArgumentsCodec, "check_before_sending", lambda *_, **__: None)
    stored = encode_arguments(method, (value,), is_timer=True)  # as 0.2.0 has stored any mail

    assert decode_arguments(method, stored, "message") == (value,)


def test_only_the_sender_of_a_job_refuses_it():
    with pytest.raises(BadInput, match=COUNTS):
        Values(Any).encode(NESTED)

    assert Values(Any).decode(forged(NESTED), 1) == NESTED
