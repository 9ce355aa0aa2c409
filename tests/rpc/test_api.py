"""The public functions over TCP: threads, released resources and invalid data."""

import asyncio
import dataclasses
import gc
import logging
import socket
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Protocol, TypeVar

import pytest
import uvloop

import liferaft
from liferaft.errors import ConfigurationError, InterfaceError, InvalidArgument, StubClosed
from liferaft.rpc.wire.frames import Hello
from tests.rpc.objects import Counter, CounterObject, Item, NotFound

ResultT = TypeVar("ResultT")


@liferaft.raises(NotFound)
class Todo(Protocol):
    def add(self, text: str, priority: int = 1) -> Item: ...
    def items(self) -> list[Item]: ...
    def find(self, key: str) -> Item: ...
    def wait(self) -> bool: ...
    @liferaft.oneway
    def open_gate(self) -> None: ...
    @liferaft.oneway
    def note(self, text: str) -> None: ...
    def note_count(self) -> int: ...


class TodoList:
    def __init__(self) -> None:
        self._items: list[Item] = []
        self._lock = threading.Lock()
        self.gate = threading.Event()
        self._notes: list[str] = []

    def add(self, text: str, priority: int = 1) -> Item:
        with self._lock:
            item = Item(len(self._items) + 1, text * priority)
            self._items.append(item)
            return item

    def items(self) -> list[Item]:
        return self._items

    def find(self, key: str) -> Item:
        raise NotFound(key)

    def wait(self) -> bool:
        return self.gate.wait(30)

    def open_gate(self) -> None:
        self.gate.set()

    def note(self, text: str) -> None:
        self._notes.append(text)

    def note_count(self) -> int:
        return len(self._notes)


def run(scene: Coroutine[Any, Any, ResultT]) -> ResultT:
    """Run a coroutine on an event loop that pytest-asyncio does not know, and close the loop."""
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        return runner.run(scene)


def _descriptor_count() -> int:
    return len(list(Path("/dev/fd").iterdir()))


@pytest.fixture
async def loop_of_pytest() -> None:
    """Make pytest-asyncio open its event loop before descriptors are counted."""


@pytest.fixture
def no_resources_left(loop_of_pytest: None) -> Iterator[None]:
    """Check that no thread and no file descriptor of the test remains."""
    uvloop.new_event_loop().close()  # the first loop opens a pipe that libuv never closes

    gc.collect()
    threads, fds = threading.enumerate(), _descriptor_count()
    yield
    gc.collect()
    assert threads == threading.enumerate()
    assert fds >= _descriptor_count()


pytestmark = pytest.mark.usefixtures("no_resources_left")


def test_a_stub_calls_the_served_object() -> None:
    with (
        liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server,
        liferaft.connect(Todo, server.address) as todo,  # type: ignore[attr-defined] # stubs are context managers
    ):
        first = todo.add("milk")
        second = todo.add(priority=2, text="eggs")

        assert [Item(1, "milk"), Item(2, "eggseggs")] == [first, second] == todo.items()
        assert 3 == server.calls_served


def test_an_exception_declared_for_the_interface_keeps_its_class() -> None:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server:
        todo = liferaft.connect(Todo, server.address)
        with pytest.raises(NotFound, match="no milk"):
            todo.find("milk")
        liferaft.close(todo)


def test_a_one_way_call_is_sent_before_the_next_call_of_the_thread() -> None:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server:
        todo = liferaft.connect(Todo, server.address)
        counts = []
        todo.items()
        for _ in range(100):
            todo.note("milk")
            counts.append(todo.note_count())
        liferaft.close(todo)

    assert list(range(1, 101)) == counts


def test_a_one_way_call_that_cannot_be_sent_raises() -> None:
    limits = liferaft.Limits(frame_bytes_max=4096)
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0", limits=limits) as server:
        todo = liferaft.connect(Todo, server.address)
        with pytest.raises(InvalidArgument, match="4096 are allowed"):
            todo.note("milk" * 1024)
        liferaft.close(todo)
        with pytest.raises(StubClosed, match=r"Todo\.note: the stub is closed"):
            todo.note("milk")


def test_a_slow_blocking_method_does_not_delay_others() -> None:
    @liferaft.concurrent
    class ConcurrentList(TodoList):
        pass

    with liferaft.serve(ConcurrentList(), Todo, "127.0.0.1:0", threads=2) as server:
        todo = liferaft.connect(Todo, server.address)
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(todo.wait)
            todo.add("milk")
            was_waiting = not waiting.done()
            todo.open_gate()

            assert (True, True) == (was_waiting, waiting.result(30))
        liferaft.close(todo)


def test_threads_can_share_a_stub() -> None:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server:
        todo = liferaft.connect(Todo, server.address)
        with ThreadPoolExecutor(8) as pool:
            ids = list(pool.map(lambda n: todo.add(str(n)).id, range(200)))
        liferaft.close(todo)

    assert list(range(1, 201)) == sorted(ids)


def test_a_closed_stub_raises_and_can_be_closed_again() -> None:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server:
        todo = liferaft.connect(Todo, server.address)
        liferaft.close(todo)
        liferaft.close(todo)
        with pytest.raises(liferaft.StubClosed):
            todo.items()


@pytest.mark.slow
def test_connecting_without_a_server_raises_and_leaves_no_resources() -> None:
    with pytest.raises(liferaft.Unreachable, match=r"127\.0\.0\.1:1"):
        liferaft.connect(Todo, "127.0.0.1:1", timeout=0.2)


def test_serving_on_a_port_in_use_raises_and_leaves_no_resources() -> None:
    with (
        liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server,
        pytest.raises(liferaft.AddressError, match="in use"),
    ):
        liferaft.serve(TodoList(), Todo, server.address)


@pytest.mark.slow
def test_a_deadline_limits_a_blocking_call() -> None:
    object_ = TodoList()
    with liferaft.serve(object_, Todo, "127.0.0.1:0") as server:
        todo = liferaft.connect(Todo, server.address)
        with liferaft.deadline(0.1), pytest.raises(liferaft.DeadlineExceeded):
            todo.wait()
        object_.gate.set()
        liferaft.close(todo)


def test_the_repr_and_the_methods_of_a_stub() -> None:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server:
        todo = liferaft.connect(Todo, server.address)
        shown = repr(todo)
        methods = [name for name in dir(type(todo)) if not name.startswith("_")]
        liferaft.close(todo)

    assert f"<Todo stub at {server_address(shown)}>" == shown
    assert ["add", "find", "items", "note", "note_count", "open_gate", "wait"] == methods


def server_address(shown: str) -> str:
    return shown.split(" at ")[1][:-1]


def test_a_stub_is_an_instance_of_its_interface() -> None:
    class PlainTodo:
        def items(self) -> list[Item]:
            raise NotImplementedError

    class TodoObject(PlainTodo):
        def items(self) -> list[Item]:
            return []

    with liferaft.serve(TodoObject(), PlainTodo, "127.0.0.1:0") as server:
        todo = liferaft.connect(PlainTodo, server.address)
        is_instance = isinstance(todo, PlainTodo)
        items = todo.items()
        liferaft.close(todo)

    assert (True, []) == (is_instance, items)


def test_a_stopped_server_can_be_started_again() -> None:
    server = liferaft.serve(TodoList(), Todo, "127.0.0.1:0")
    server.stop()
    was_running = server.is_running
    with server:
        todo = liferaft.connect(Todo, server.address)
        item = todo.add("milk")
        liferaft.close(todo)

    assert (False, Item(1, "milk")) == (was_running, item)


def test_async_methods_are_served_on_the_running_loop() -> None:
    async def scene() -> None:
        async with await liferaft.aserve(CounterObject(), Counter, "127.0.0.1:0") as server:
            counter = await liferaft.aconnect(Counter, server.address)
            threads = [thread.name for thread in threading.enumerate()]
            values = await asyncio.gather(*[counter.increment() for _ in range(50)])
            await liferaft.aclose(counter)

        assert list(range(1, 51)) == values
        assert "liferaft-loop" not in threads

    run(scene())


class Outer(Protocol):
    def ask(self) -> int: ...


def test_a_blocking_call_on_the_event_loop_thread_raises_instead_of_deadlocking() -> None:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server:
        todo = liferaft.connect(Todo, server.address)

        class OuterObject:
            def ask(self) -> int:
                try:
                    return len(todo.items())
                except ConfigurationError:
                    return -1

        with liferaft.serve(OuterObject(), Outer, "127.0.0.1:0", threads=0) as outer_server:
            outer = liferaft.connect(Outer, outer_server.address)
            answer = outer.ask()
            liferaft.close(outer)
        liferaft.close(todo)

    assert -1 == answer


def _bytes_of_hello() -> bytes:
    import msgspec

    payload = msgspec.msgpack.encode(Hello("liferaft", 1, b"s" * 16))
    return len(payload).to_bytes(4, "big") + payload


@pytest.mark.parametrize(
    "hostile",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\xff\xff\xff\xff",
        b"\x00\x00\x00\x00",
        b"\x00\x00\x00\x03\xc1\xc1\xc1",
        b"\x00\x00\x20\x00" + b"\x91" * 0x2000,
        _bytes_of_hello() + b"\x00\x00\x00\x02\x91\x02",
        _bytes_of_hello() + b"\x00\x00\x00\x02\x91\x0e",
    ],
    ids=["http", "huge", "empty", "garbage", "deep", "torn welcome", "a host's frame"],
)
def test_invalid_data_closes_only_its_own_connection(
    hostile: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server:
        todo = liferaft.connect(Todo, server.address)
        name, port = server.address.split(":")
        with caplog.at_level(logging.WARNING), socket.create_connection((name, int(port))) as raw:
            raw.settimeout(10)
            raw.sendall(hostile)
            while raw.recv(1000):
                pass
            raw.close()
        item = todo.add("milk")
        liferaft.close(todo)

    assert 1 == item.id
    assert caplog.records
    assert all(record.getMessage().isprintable() for record in caplog.records)


def test_an_incomplete_frame_does_not_prevent_the_server_from_stopping() -> None:
    with liferaft.serve(TodoList(), Todo, "127.0.0.1:0") as server:
        name, port = server.address.split(":")
        with socket.create_connection((name, int(port))) as raw:
            raw.sendall(b"\x00\x00\x01\x00half")
            todo = liferaft.connect(Todo, server.address)
            item = todo.add("milk")
            liferaft.close(todo)
            server.stop()

    assert 1 == item.id


async def test_a_class_in_place_of_an_instance_is_refused_with_advice() -> None:
    advice = r"as in serve\(TodoList\(\), address\)"

    with pytest.raises(InterfaceError, match=advice):
        liferaft.serve(TodoList, "127.0.0.1:0")
    with pytest.raises(InterfaceError, match=advice):
        await liferaft.aserve(TodoList, "127.0.0.1:0")


def test_a_value_of_a_class_that_was_defined_again_is_refused_with_the_reason() -> None:
    def define() -> Any:
        return dataclasses.make_dataclass("Config", [("size", int)])

    class Trainer:
        def train(self, config: Any) -> None: ...

    Trainer.train.__annotations__["config"] = define()
    with liferaft.serve(Trainer(), "127.0.0.1:0") as server:
        stub = liferaft.connect(Trainer, server.address)
        with pytest.raises(liferaft.InvalidArgument, match="a different class of the same name"):
            stub.train(define()(size=1))
        liferaft.close(stub)


@dataclasses.dataclass
class Folder:
    parent: "Folder | None"


def test_a_cycle_in_a_stream_is_refused_with_its_reason() -> None:
    class Disk:
        def walk(self) -> Iterator[Folder]:
            root = Folder(None)
            root.parent = root
            yield root

    with liferaft.serve(Disk(), "127.0.0.1:0") as server:
        disk = liferaft.connect(Disk, server.address)
        with pytest.raises(liferaft.RemoteError, match="invalid item: the value contains itself"):
            list(disk.walk())
        liferaft.close(disk)


def test_a_class_whose_name_begins_with_an_underscore_needs_another_name() -> None:
    class _Mailbox:
        def count(self) -> int:
            return 3

    with pytest.raises(ConfigurationError, match="'_Mailbox' begins with _"):
        liferaft.serve(_Mailbox(), "127.0.0.1:0").stop()
    with liferaft.serve(_Mailbox(), "127.0.0.1:0", name="Mailbox") as server:
        mailbox = liferaft.connect(_Mailbox, server.address)
        assert 3 == mailbox.count()
        liferaft.close(mailbox)


PAIR: Any = ("127.0.0.1", 7400)
ANY_HOST: Any = ("", 7400)
SECRET: Any = "s" * 32
TRUE: Any = True
FOREIGN_SPELLINGS: list[tuple[Callable[[], object], str]] = [
    (lambda: liferaft.serve(TodoList(), PAIR), 'write "127.0.0.1:7400"'),
    (lambda: liferaft.serve(TodoList(), Todo, PAIR), 'write "127.0.0.1:7400"'),
    (lambda: liferaft.serve(TodoList(), PAIR[1]), 'write "host:port"'),
    (lambda: liferaft.serve(TodoList(), ANY_HOST), 'write "host:port"'),
    (lambda: liferaft.connect(Todo, PAIR), 'write "127.0.0.1:7400"'),
    (lambda: liferaft.describe(PAIR), 'write "127.0.0.1:7400"'),
    (lambda: liferaft.CallerStubCreator(Todo).connect(PAIR), 'write "127.0.0.1:7400"'),
    (lambda: liferaft.serve(TodoList(), "127.0.0.1:0", tokens=SECRET), "tokens=liferaft.Tokens("),
    (lambda: liferaft.serve(TodoList(), "127.0.0.1:0", tls=TRUE), "tls=liferaft.Tls(certificate"),
    (lambda: liferaft.connect(Todo, "127.0.0.1:7400", tls=TRUE), "tls=liferaft.Tls()"),
]


@pytest.mark.parametrize(("call", "advice"), FOREIGN_SPELLINGS)
def test_an_option_in_the_form_of_another_library_is_refused_with_its_spelling(
    call: Callable[[], object], advice: str
) -> None:
    with pytest.raises(ConfigurationError) as refused:
        call()

    assert advice in str(refused.value)
    assert SECRET not in str(refused.value)
