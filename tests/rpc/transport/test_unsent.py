"""A full budget for unsent replies stops the calls with large replies, and fails none that ran."""

import asyncio
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import msgspec
import pytest

import liferaft
from liferaft.interceptors import retry
from liferaft.node.local_cluster import free_addresses
from liferaft.rpc.server.directory import DIRECTORY_OBJECT
from liferaft.rpc.transport import unsent
from liferaft.rpc.transport.unsent import (
    CHECK_INTERVAL,
    LARGE_REPLY_BYTES,
    STALL_CHECKS,
    UnsentBudget,
)
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import encode
from tests.rpc.lines import SECURITY, USER, ConcurrentTally, Peer, Tally, until

LARGE = 16_000_000
"""More than the buffers of a connection take, and than the budget of these tests."""
STALL = STALL_CHECKS * CHECK_INTERVAL

IN_VIRTUAL_TIME = pytest.mark.looptime(noop_cycles=0)
ON_LINES = pytest.mark.parametrize("is_on_line", [False, True], ids=["main", "line"])


# The budget alone.


class Outlet:
    def __init__(self, budget, unsent_bytes):
        self.unsent_bytes = unsent_bytes
        self.is_closed = False
        budget.note(self)

    def end_over_budget(self):
        self.is_closed = True
        self.unsent_bytes = 0


@IN_VIRTUAL_TIME
async def test_connections_that_read_nothing_are_closed_until_there_is_room(caplog):
    budget = UnsentBudget(100)
    slow, stalled, spared = Outlet(budget, 50), Outlet(budget, 60), Outlet(budget, 10)

    for _ in range(4):
        assert not stalled.is_closed
        await asyncio.sleep(0.3 * STALL)
        slow.unsent_bytes -= 1

    assert [False, True, False] == [each.is_closed for each in (slow, stalled, spared)]
    assert not budget.is_full
    assert 1 == len(caplog.records)


@IN_VIRTUAL_TIME
async def test_a_later_reply_of_the_same_size_is_not_taken_for_a_stall():
    budget = UnsentBudget(100)
    outlet = Outlet(budget, 0)
    for size_bytes in 200, 0, 200:
        outlet.unsent_bytes = size_bytes
        budget.note(outlet)
        await asyncio.sleep(0.6 * STALL)

    assert not outlet.is_closed


@IN_VIRTUAL_TIME
async def test_replies_that_were_read_long_ago_do_not_fill_the_budget():
    budget = UnsentBudget(100)
    Outlet(budget, 90).unsent_bytes = 0
    Outlet(budget, 90)

    assert not budget.is_full


@IN_VIRTUAL_TIME
async def test_a_reply_counts_once_and_before_it_reaches_its_connection():
    budget = UnsentBudget(100)
    Outlet(budget, 60)
    budget.expect(60)
    assert not budget.is_full
    budget.expect(60)
    assert budget.is_full

    await asyncio.sleep(2 * CHECK_INTERVAL)
    budget.expect(60)
    assert not budget.is_full


# Served objects.


@pytest.fixture
def small_budget(monkeypatch):
    fixed = property(lambda _: LARGE // 2, lambda *_: None)
    monkeypatch.setattr(UnsentBudget, "bytes_max", fixed, raising=False)
    monkeypatch.setattr(unsent, "STALL_CHECKS", 10**9)


def budget_of(scene):
    return scene.on_loop(lambda: next(iter(scene.server.connections.open)).transport.budget)


def dispatcher_of(scene):
    return scene.server.objects.dispatchers["Tally"]


def connect(scene, is_on_line=False):
    return scene.line(scene.main()) if is_on_line else scene.main()


def fill(scene, is_on_line=False):
    """Return a client whose unread reply fills the budget."""
    reader = connect(scene, is_on_line)
    budget = budget_of(scene)
    reader.begin(1, "zeros", LARGE)
    scene.until(lambda: budget._outlets.total_bytes > budget.bytes_max)
    return reader


def empty(scene, reader):
    assert LARGE == len(reader.result())
    budget = budget_of(scene)
    scene.until(lambda: not budget.is_full)


@pytest.mark.parametrize("tally", [Tally, ConcurrentTally])
@pytest.mark.parametrize(("method", "threads"), [("add", None), ("add", 0), ("add_async", None)])
@ON_LINES
@pytest.mark.usefixtures("small_budget")
def test_a_full_budget_refuses_a_call_before_it_runs(
    scene, tally, method, threads, is_on_line, caplog
):
    scene.serve(tally(), threads=threads)
    dispatcher_of(scene).large_methods.add(method)
    caller = connect(scene, is_on_line)
    reader = fill(scene, is_on_line)

    assert "Overloaded" == caller.call(1, method, 5)
    empty(scene, reader)
    assert 1 == caller.call(2, method, 6)
    assert [] == caplog.records


@SECURITY
@ON_LINES
@pytest.mark.usefixtures("small_budget")
def test_a_slow_reader_stops_only_the_method_with_large_replies(scene, is_on_line):
    scene.serve()
    caller = connect(scene)
    reader = fill(scene, is_on_line)

    assert "Overloaded" == caller.call(1, "zeros", LARGE)
    assert 1 == caller.call(2, "add", 5)
    empty(scene, reader)


class Sums:
    def __init__(self, scene):
        self.scene = scene

    def zeros(self, count: int) -> int:
        return count

    def total(self, numbers: Iterator[int]) -> int:
        return sum(numbers)

    def later(self) -> int:
        budget_of(self.scene).is_full = True
        return asyncio.sleep(0, 7)


@pytest.fixture
def sums(scene, small_budget):
    scene.serve()
    scene.callee.host(Sums(scene), name="Sums")
    scene.server.objects.dispatchers["Sums"].large_methods.update(["total", "later"])
    with liferaft.connect(Sums, scene.callee.address, name="Sums", token=USER) as stub:
        yield stub


def test_a_method_of_another_object_may_have_the_same_name(scene, sums):
    fill(scene)

    assert 5 == sums.zeros(5)


def test_a_call_with_an_upload_is_not_refused(scene, sums):
    fill(scene)

    assert 6 == sums.total(iter([1, 2, 3]))


def test_a_method_that_has_returned_an_awaitable_is_not_refused(sums):
    assert 7 == sums.later()


@pytest.mark.usefixtures("small_budget")
def test_small_replies_stop_if_their_own_client_does_not_read(scene):
    scene.serve(tally := Tally())
    reader = connect(scene)
    (served,) = scene.server.connections.open
    reader.call(1, "add", 1)
    reader.begin(2, "hold", 2)
    reader.begin(3, "zeros", LARGE)
    reader.begin(4, "add", 3)
    reader.ping()
    jobs = dispatcher_of(scene).workers.jobs
    check_room = type(jobs[-1]).check_room

    def check_when_paused(job):
        if job is jobs[-1]:
            scene.until(lambda: served.is_paused)
        check_room(job)

    scene.patch.setattr(type(jobs[-1]), "check_room", check_when_paused)
    tally.gate.set()
    scene.until(lambda: not dispatcher_of(scene).workers.jobs)

    assert [1, 2] == tally.numbers


@pytest.mark.parametrize(("size", "is_paused"), [(2 * LARGE_REPLY_BYTES, False), (1, True)])
@pytest.mark.usefixtures("small_budget")
def test_a_full_budget_gets_no_copy_of_a_stored_reply(scene, size, is_paused):
    scene.serve()
    caller = connect(scene)
    (served,) = scene.server.connections.open
    caller.call(1, "zeros", size)
    reader = fill(scene)
    scene.on_loop(served.sending_paused if is_paused else int)

    caller.begin(1, "zeros", 0)
    caller.ping()
    assert {} == served._protocol.in_flight
    empty(scene, reader)
    assert size == len(caller.call(1, "zeros", 0))


@ON_LINES
@pytest.mark.usefixtures("small_budget")
def test_a_client_that_reads_nothing_does_not_keep_the_budget_full(scene, is_on_line):
    scene.serve()
    connect(scene)
    reader = fill(scene, is_on_line)
    budget = budget_of(scene)
    scene.patch.setattr(unsent, "STALL_CHECKS", 2)
    scene.until(lambda: not budget.is_full)

    assert "closed" == reader.result()


@ON_LINES
@pytest.mark.usefixtures("small_budget")
def test_a_reply_shrinks_while_it_is_read(scene, is_on_line):
    scene.serve()
    reader = fill(scene, is_on_line)
    (outlet,) = budget_of(scene)._outlets.held_bytes

    left_bytes = LARGE // 4
    while left_bytes:
        left_bytes -= len(reader.socket.recv(left_bytes))

    scene.until(lambda: outlet.unsent_bytes < 0.8 * LARGE)
    assert scene.on_loop(lambda: outlet.unsent_bytes)


@pytest.mark.usefixtures("small_budget")
def test_a_line_that_has_ended_leaves_the_budget(scene):
    scene.serve()
    fill(scene, is_on_line=True)
    held_bytes = budget_of(scene)._outlets.held_bytes

    assert {} == scene.on_loop(lambda: scene.server.lines.close() or dict(held_bytes))


@pytest.mark.usefixtures("small_budget")
def test_a_thread_refuses_a_call_before_the_loop_has_seen_the_previous_reply(scene):
    scene.serve(tally := Tally())
    reader, other = connect(scene), connect(scene)
    other.begin(1, "hold", 1)
    other.ping()
    reader.begin(1, "zeros", LARGE)
    reader.ping()
    other.begin(2, "zeros", 1)
    other.ping()
    last = dispatcher_of(scene).workers.jobs[-1]

    scene.on_loop(lambda: tally.gate.set() or until(last.handle.done))

    assert [1, "Overloaded"] == [other.result(), other.result()]


@pytest.mark.usefixtures("small_budget")
def test_the_objects_of_liferaft_itself_have_no_budget(scene):
    scene.serve()
    peer = scene.peer()
    peer.send(wire.Bind(DIRECTORY_OBJECT, {}, is_resumed=False))
    assert isinstance(peer.receive(), wire.Bound)

    assert [None] == [each._protocol.budget for each in scene.server.connections.open]


FILE = bytes(LARGE)


class Files:
    def read(self) -> bytes:
        return FILE

    async def read_async(self) -> bytes:
        return FILE


@pytest.mark.slow
@pytest.mark.parametrize("method", ["read", "read_async"])
@pytest.mark.usefixtures("small_budget")
def test_many_clients_fetch_large_replies_at_once(method):
    """Together, these replies exceed the ceiling."""
    options = {"timeout": 60, "interceptors": [retry(attempts=1000)]}
    with liferaft.serve(Files(), "127.0.0.1:0") as server, ExitStack() as stack:
        stubs = [liferaft.connect(Files, server.address, **options) for _ in range(10)]
        for stub in stubs:
            stack.enter_context(stub)
        with ThreadPoolExecutor(len(stubs)) as threads:
            sizes = list(threads.map(lambda stub: len(getattr(stub, method)()), stubs))

    assert [LARGE] * len(stubs) == sizes


# A node, with the real budget.


class Archive:
    def __init__(self) -> None:
        self.version = 0

    def change(self) -> int:
        self.version += 1
        return self.version

    @liferaft.query
    def read(self, size: int, version: int = 0) -> bytes:
        if self.version < version:
            raise liferaft.NotYet
        return bytes(size)


def read_call(size, version=0):
    return wire.Call(1, 0, "Archive", "read", None, msgspec.Raw(encode([size, version])))


def ask(address, stack, size, version=0):
    peer = Peer(address, liferaft.uuid4().bytes, USER, None)
    stack.callback(peer.socket.close)
    peer.send(wire.Bind("Archive", {}, is_resumed=False))
    assert isinstance(peer.receive(), wire.Bound)
    assert isinstance(peer.receive(), wire.Members)
    peer.send(read_call(size, version))
    return peer


@pytest.mark.slow
@pytest.mark.processes
def test_a_node_holds_back_only_the_large_replies_of_queries(tmp_path):
    peers = {"n1": free_addresses(1)[0]}
    classes = {"Archive": Archive, **liferaft.RECIPES}
    with liferaft.Node(classes, id="n1", peers=peers, data=tmp_path) as node, ExitStack() as stack:
        archive = node.stub(Archive)
        woken = ask(node.address, stack, LARGE, version=1)
        assert isinstance(woken.receive(), wire.Working)
        readers = [ask(node.address, stack, 60_000_000) for _ in range(5)]
        for each in readers:
            assert each.socket.recv(1, socket.MSG_PEEK)

        late = ask(node.address, stack, LARGE)
        line = Peer(node.address, late.session, USER, None)
        stack.callback(line.socket.close)
        assert line.attach("Archive", has_thread=False)
        line.send(read_call(LARGE))
        assert 1 == archive.change()
        assert bytes(1000) == archive.read(1000)
        status = liferaft.status(node.address)
        assert ("healthy", []) == (status.health, list(status.problems))
        late.ping()  # No reply comes before the answer to this ping.
        woken.ping()
        line.ping()

        for each in readers:
            each.socket.close()
        assert LARGE == len(archive.read(LARGE))
