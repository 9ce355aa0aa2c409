"""A full budget for unsent replies holds calls back, and fails none whose client reads."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import msgspec
import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from liferaft.rpc.transport import unsent
from liferaft.rpc.transport.unsent import CHECK_INTERVAL, STALL_CHECKS, UnsentBudget
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import encode
from tests.rpc.lines import SECURITY, TIMEOUT, USER, ConcurrentTally, Peer, Tally, until

LARGE = 16_000_000
"""More than the buffers of a connection take, and than the budget of these tests."""
STALL = STALL_CHECKS * CHECK_INTERVAL


# The budget alone, in virtual time.


class Outlet:
    def __init__(self, budget, unsent_bytes):
        self.unsent_bytes = unsent_bytes
        self.progress = 0
        self.is_closed = False
        budget.note(self)

    def end_over_budget(self):
        self.is_closed = True
        self.unsent_bytes = 0


@pytest.mark.looptime(noop_cycles=0)
async def test_only_a_connection_that_reads_nothing_is_closed():
    budget = UnsentBudget(100)
    slow, stalled = Outlet(budget, 200), Outlet(budget, 10)

    for _ in range(4):
        assert not stalled.is_closed
        await asyncio.sleep(0.3 * STALL)
        slow.progress += 1

    assert (False, True) == (slow.is_closed, stalled.is_closed)


@pytest.mark.looptime(noop_cycles=0)
async def test_a_connection_may_read_nothing_while_the_budget_has_room():
    budget = UnsentBudget(100)
    stalled = Outlet(budget, 90)
    for _ in range(3):
        quick = Outlet(budget, 90)
        await asyncio.sleep(0.6 * STALL)
        quick.unsent_bytes = 0
        await asyncio.sleep(STALL)

    assert not stalled.is_closed


@pytest.mark.looptime(noop_cycles=0)
async def test_replies_that_were_read_long_ago_do_not_fill_the_budget():
    budget = UnsentBudget(100)
    Outlet(budget, 90).unsent_bytes = 0
    Outlet(budget, 90)

    assert not budget.is_full


@pytest.mark.looptime(noop_cycles=0)
async def test_a_reply_counts_before_it_reaches_its_connection():
    budget = UnsentBudget(100)
    budget.expect(60)
    assert not budget.is_full
    budget.expect(60)
    assert budget.is_full

    await budget.wait()
    budget.expect(60)
    assert not budget.is_full


# Served objects.


@pytest.fixture
def small_budget(monkeypatch):
    fixed = property(lambda _: LARGE // 2, lambda *_: None)
    monkeypatch.setattr(UnsentBudget, "bytes_max", fixed, raising=False)
    monkeypatch.setattr(unsent, "STALL_CHECKS", 10**9)


def fill(scene, peer):
    """Leave a reply unread, and return the budget that it fills."""
    budget = scene.on_loop(lambda: next(iter(scene.server.connections.open)).transport.budget)
    peer.begin(1, "zeros", LARGE)
    scene.until(lambda: budget._outlets.total_bytes > budget.bytes_max)
    return budget


def wait_until_held_back(scene):
    workers = scene.server.objects.dispatchers["Tally"].workers
    scene.until(lambda: any(each.is_held_back for each in workers.jobs))
    budget = workers.jobs[0].budget
    checks = budget._full_checks
    scene.until(lambda: budget._full_checks > checks + 2)


WAYS_TO_RUN = pytest.mark.parametrize(
    ("tally", "method", "threads"),
    [
        (Tally, "add", None),
        (Tally, "add", 0),
        (Tally, "add_async", None),
        (ConcurrentTally, "add", None),
        (ConcurrentTally, "add", 0),
        (ConcurrentTally, "add_async", None),
    ],
)


@WAYS_TO_RUN
@pytest.mark.parametrize("is_on_lines", [False, True], ids=["main", "lines"])
@pytest.mark.usefixtures("small_budget")
def test_a_call_waits_until_a_reply_was_read(scene, tally, method, threads, is_on_lines):
    scene.serve(tally(), threads=threads)
    reader, caller = scene.main(), scene.main()
    if is_on_lines:
        reader, caller = scene.line(reader), scene.line(caller)
    fill(scene, reader)

    caller.begin(1, method, 5)
    wait_until_held_back(scene)
    assert [] == scene.tally.numbers

    assert LARGE == len(reader.result())
    assert 1 == caller.result()


@WAYS_TO_RUN
@pytest.mark.parametrize("cause", ["DeadlineExceeded", "PermissionDenied"])
@pytest.mark.usefixtures("small_budget")
def test_a_call_that_ends_while_it_waits_never_runs(scene, tally, method, threads, cause):
    scene.serve(tally(), threads=threads)
    reader, caller = scene.main(), scene.main()
    fill(scene, reader)
    caller.begin(1, method, 5)
    wait_until_held_back(scene)

    dispatcher = scene.server.objects.dispatchers["Tally"]
    if cause == "DeadlineExceeded":
        caller.send(wire.Cancel(1))
    else:
        dispatcher.workers.jobs[0].request.protocol.may_still_call = lambda _: False
        scene.on_loop(dispatcher.drop_calls_without_access)

    assert cause == caller.result()
    assert [] == scene.tally.numbers


@SECURITY
@pytest.mark.parametrize("is_on_line", [False, True], ids=["main", "line"])
@pytest.mark.usefixtures("small_budget")
def test_a_client_that_reads_nothing_does_not_hold_calls_back_for_ever(scene, is_on_line):
    scene.serve()
    reader, caller = scene.main(), scene.main()
    fill(scene, reader := scene.line(reader) if is_on_line else reader)
    scene.patch.setattr(unsent, "STALL_CHECKS", 2)

    assert 1 == caller.call(1, "add", 5)
    assert "closed" == reader.result()


@pytest.mark.parametrize("is_on_line", [False, True], ids=["main", "line"])
@pytest.mark.usefixtures("small_budget")
def test_reading_counts_as_progress(scene, is_on_line):
    scene.serve()
    reader = scene.main()
    budget = fill(scene, reader := scene.line(reader) if is_on_line else reader)
    (outlet,) = budget._outlets.holders
    before = scene.on_loop(lambda: outlet.progress)

    reader.socket.setblocking(True)
    reader.socket.recv(LARGE // 2, socket.MSG_WAITALL)

    assert before < scene.on_loop(lambda: outlet.progress)


@pytest.mark.usefixtures("small_budget")
def test_a_thread_begins_no_further_call_before_the_loop_has_seen_its_reply(scene):
    scene.serve(tally := Tally())
    reader, other = scene.main(), scene.main()
    other.begin(1, "hold", 1)
    assert tally.begun.acquire(timeout=TIMEOUT)
    reader.begin(1, "zeros", LARGE)
    reader.ping()
    other.begin(2, "add", 2)
    other.ping()
    waiting = scene.server.objects.dispatchers["Tally"].workers.jobs[-1]

    def block_the_loop():
        tally.gate.set()
        until(lambda: waiting.is_held_back or 2 in tally.numbers)

    scene.on_loop(block_the_loop)

    assert [1] == tally.numbers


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
    with liferaft.serve(Files(), "127.0.0.1:0") as server, ExitStack() as stack:
        stubs = [
            stack.enter_context(liferaft.connect(Files, server.address, timeout=60))
            for _ in range(10)
        ]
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


def ask(address, stack, size, version=0):
    peer = Peer(address, liferaft.uuid4().bytes, USER, None)
    stack.callback(peer.socket.close)
    peer.send(wire.Bind("Archive", {}, is_resumed=False))
    assert isinstance(peer.receive(), wire.Bound)
    assert isinstance(peer.receive(), wire.Members)
    peer.send(wire.Call(1, 0, "Archive", "read", None, msgspec.Raw(encode([size, version]))))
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
        assert 1 == archive.change()
        assert bytes(1000) == archive.read(1000)
        status = liferaft.status(node.address)
        assert ("healthy", []) == (status.health, list(status.problems))
        late.ping()  # No reply comes before the answer to this ping.
        woken.ping()

        for each in readers:
            each.socket.close()
        assert LARGE == len(archive.read(LARGE))
