"""A full budget for unsent replies holds back the calls with large replies, and fails none."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import msgspec
import pytest

import liferaft
from liferaft.node.local_cluster import free_addresses
from liferaft.rpc.server.directory import DIRECTORY_OBJECT
from liferaft.rpc.transport.unsent import (
    CHECK_INTERVAL,
    LARGE_REPLY_BYTES,
    STUCK_CHECKS,
    UnsentBudget,
)
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import encode
from tests.rpc.lines import SECURITY, TIMEOUT, USER, ConcurrentTally, Peer, Tally, until

LARGE = 16_000_000
"""More than the buffers of a connection take, and than the budget of these tests."""
DISPATCHER = "liferaft.rpc.runtime.object_dispatcher"


# The budget alone, in virtual time.


class Outlet:
    def __init__(self, budget, unsent_bytes):
        self.unsent_bytes = unsent_bytes
        budget.note(self)


@pytest.mark.looptime(noop_cycles=0)
async def test_a_budget_that_stays_full_is_logged_once_until_it_has_room(caplog):
    budget = UnsentBudget(100)
    slow = Outlet(budget, 200)
    await asyncio.sleep(3 * STUCK_CHECKS * CHECK_INTERVAL)
    assert 1 == len(caplog.records)

    slow.unsent_bytes = 90
    await asyncio.sleep(2 * CHECK_INTERVAL)
    assert (False, 0) == (budget.is_full, budget.full_checks)


@pytest.mark.looptime(noop_cycles=0)
async def test_replies_that_were_read_long_ago_do_not_fill_the_budget():
    budget = UnsentBudget(100)
    Outlet(budget, 90).unsent_bytes = 0
    Outlet(budget, 90)

    assert not budget.is_full


@pytest.mark.looptime(noop_cycles=0)
async def test_a_reply_counts_before_it_reaches_its_connection():
    budget = UnsentBudget(100)
    budget.expect("read", 60)
    assert not budget.is_full
    budget.expect("read", 60)
    assert budget.is_full

    await asyncio.sleep(2 * CHECK_INTERVAL)
    budget.expect("read", 60)
    assert not budget.is_full


# Served objects.


@pytest.fixture
def small_budget(monkeypatch):
    fixed = property(lambda _: LARGE // 2, lambda *_: None)
    monkeypatch.setattr(UnsentBudget, "bytes_max", fixed, raising=False)
    monkeypatch.setattr(f"{DISPATCHER}.STUCK_CHECKS", 10**9)


def fill(scene, peer):
    """Leave a reply unread, and return the budget. Treat each `add` like a large method."""
    budget = scene.on_loop(lambda: next(iter(scene.server.connections.open)).transport.budget)
    budget.large_methods.update(("add", "add_async", "add_as_stream", "add_with"))
    peer.begin(1, "zeros", LARGE)
    scene.until(lambda: budget._outlets.total_bytes > budget.bytes_max)
    return budget


def wait_until_held_back(scene):
    workers = scene.server.objects.dispatchers["Tally"].workers
    scene.until(lambda: any(each.must_wait() for each in workers.jobs))
    budget = workers.jobs[-1].budget
    checks = budget.full_checks
    scene.until(lambda: budget.full_checks > checks + 2)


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


@pytest.mark.usefixtures("small_budget")
def test_a_concurrent_stream_that_waits_is_dropped_with_its_access(scene):
    scene.serve(ConcurrentTally())
    reader, caller = scene.main(), scene.main()
    fill(scene, reader)
    caller.begin(1, "add_as_stream", 5)
    wait_until_held_back(scene)

    dispatcher = scene.server.objects.dispatchers["Tally"]
    dispatcher.workers.jobs[0].request.protocol.may_still_call = lambda _: False
    scene.on_loop(dispatcher.drop_calls_without_access)

    assert "PermissionDenied" == caller.result()


@pytest.mark.parametrize("threads", [None, 0])
@pytest.mark.usefixtures("small_budget")
def test_a_call_that_has_begun_does_not_count_as_waiting(scene, threads):
    scene.serve(tally := Tally(), threads=threads)
    caller = scene.main()
    workers = scene.server.objects.dispatchers["Tally"].workers
    tally.action = lambda: int(workers.jobs[0].budget is None)

    assert 1 == caller.call(1, "act")


@WAYS_TO_RUN
@pytest.mark.parametrize("is_on_line", [False, True], ids=["main", "line"])
@pytest.mark.usefixtures("small_budget")
def test_a_stuck_budget_refuses_a_call_before_it_runs(scene, tally, method, threads, is_on_line):
    scene.serve(tally(), threads=threads)
    reader, caller = scene.main(), scene.main()
    caller = scene.line(caller) if is_on_line else caller
    fill(scene, reader)
    scene.patch.setattr(f"{DISPATCHER}.STUCK_CHECKS", 2)

    assert "Overloaded" == caller.call(1, method, 5)
    assert LARGE == len(reader.result())
    assert 1 == caller.call(2, method, 6)


@SECURITY
@pytest.mark.parametrize("is_on_line", [False, True], ids=["main", "line"])
@pytest.mark.usefixtures("small_budget")
def test_a_slow_reader_delays_no_method_with_small_replies(scene, is_on_line):
    scene.serve()
    reader, caller = scene.main(), scene.main()
    budget = fill(scene, reader := scene.line(reader) if is_on_line else reader)

    assert 0 == caller.call(1, "swap", 5)
    assert budget.is_full
    assert LARGE == len(reader.result())


@pytest.mark.usefixtures("small_budget")
def test_small_replies_wait_if_their_own_client_does_not_read(scene):
    scene.serve(tally := Tally())
    reader = scene.main()
    reader.begin(1, "hold", 1)
    reader.begin(2, "zeros", LARGE)
    reader.begin(3, "hold", 2)
    reader.begin(4, "add", 3)
    reader.ping()
    (served,) = scene.server.connections.open
    tally.numbers = Pausing(scene, served)
    tally.gate.set()

    wait_until_held_back(scene)
    assert 3 not in tally.numbers


class Pausing(list):
    """Lets a call continue when the server has noticed that its client does not read."""

    def __init__(self, scene, served):
        self._wait = lambda: scene.until(lambda: served.is_paused)

    def append(self, number):
        if number == 2:
            self._wait()
        super().append(number)


@pytest.mark.usefixtures("small_budget")
def test_a_full_budget_gets_no_copy_of_a_stored_reply(scene):
    scene.serve()
    reader, caller = scene.main(), scene.main()
    caller.call(1, "zeros", 2 * LARGE_REPLY_BYTES)
    fill(scene, reader)

    caller.begin(1, "zeros", 0)
    caller.ping()
    assert [{}] == [each._protocol.in_flight for each in scene.server.connections.open][1:]
    reader.result()
    scene.until(lambda: not next(iter(scene.server.connections.open)).transport.budget.is_full)
    assert 2 * LARGE_REPLY_BYTES == len(caller.call(1, "zeros", 0))


@pytest.mark.usefixtures("small_budget")
def test_a_line_that_has_ended_leaves_the_budget(scene):
    scene.serve()
    budget = fill(scene, scene.line(scene.main()))

    assert {} == scene.on_loop(
        lambda: scene.server.lines.close() or dict(budget._outlets.held_bytes)
    )


@pytest.mark.usefixtures("small_budget")
def test_a_thread_begins_no_further_call_before_the_loop_has_seen_its_reply(scene):
    scene.serve(tally := Tally())
    reader, other = scene.main(), scene.main()
    other.begin(1, "hold", 1)
    assert tally.begun.acquire(timeout=TIMEOUT)
    reader.begin(1, "zeros", LARGE)
    reader.ping()
    other.begin(2, "zeros", 1)
    other.ping()
    waiting = scene.server.objects.dispatchers["Tally"].workers.jobs[-1]

    def block_the_loop():
        tally.gate.set()
        until(lambda: waiting.must_wait() or waiting.is_started)
        return waiting.is_started

    assert not scene.on_loop(block_the_loop)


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


@pytest.mark.usefixtures("small_budget")
def test_the_objects_of_liferaft_itself_have_no_budget(scene):
    scene.serve()
    peer = scene.peer()
    peer.send(wire.Bind(DIRECTORY_OBJECT, {}, is_resumed=False))
    assert isinstance(peer.receive(), wire.Bound)

    assert [None] == [each._protocol.budget for each in scene.server.connections.open]
