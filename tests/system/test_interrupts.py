"""The exception of a signal handler reaches the caller. That of a method ends only its call."""

import asyncio
import signal
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

import liferaft
from liferaft.http.gateway import Gateway
from liferaft.node.embedded.classes import ClassSource, load_class
from liferaft.node.loader import find_named
from liferaft.replicated.hosted_object import ReplicatedObject
from liferaft.rpc.context.replica import running
from liferaft.rpc.runtime.interception import Invocation, Proceed
from liferaft.system import interrupts
from liferaft.testing.clock import ManualClock
from liferaft.testing.sim.environment.loop import run_simulated
from liferaft.testing.simulated import SimulatedCluster
from tests.support.signals import INTERRUPTS, Timeout, interrupt, interrupted_by, interrupting_after


@pytest.fixture(autouse=True)
def _long_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a busy machine from looking like a callback that never returns."""
    monkeypatch.setattr(interrupts, "DELAY_MAX", 600)


def interrupt_client() -> None:
    if threading.current_thread() is threading.main_thread():
        interrupt()


@dataclass
class Row:
    number: int

    def __post_init__(self) -> None:
        interrupt_client()


class Refused(Exception):
    row: Row

    def __init__(self, row: Row) -> None:
        self.row = row


class Table:
    def first(self) -> Row:
        return Row(1)

    @liferaft.raises(Refused)
    def refuse(self) -> None:
        raise Refused(Row(1))

    def numbers(self) -> Iterator[int]:
        yield from (1, 2, 3)

    async def compute(self) -> None:
        interrupt()

    async def compute_rows(self) -> AsyncIterator[int]:
        yield 1
        interrupt()

    async def give_up(self) -> None:
        raise KeyboardInterrupt

    async def leave(self) -> None:
        sys.exit()

    def ping(self) -> int:
        return 1


@pytest.fixture
def table() -> Iterator[Any]:
    with liferaft.serve(Table(), "127.0.0.1:0") as server:
        stub: Any = liferaft.connect(Table, server.address)
        with stub:
            yield stub


async def passing(invocation: Invocation, proceed: Proceed) -> Any:
    return await proceed(invocation)


async def call_on_this_loop(method: str) -> None:
    async with await liferaft.aserve(Table(), "127.0.0.1:0", interceptors=[passing]) as server:
        stub: Any = await liferaft.aconnect(Table, server.address)
        async with stub:
            await getattr(stub, method)()


def test_a_handler_that_deletes_its_arguments_is_recognized() -> None:
    def handle(number: int, frame: object) -> None:
        del number, frame
        sys.exit()

    previous = signal.signal(signal.SIGUSR1, handle)
    try:
        with pytest.raises(SystemExit) as raised:
            interrupt()
        assert signal.SIGUSR1 == interrupts.signal_of(raised.value)
    finally:
        signal.signal(signal.SIGUSR1, previous)


@INTERRUPTS
@pytest.mark.parametrize("method", ["first", "refuse"])
def test_an_interrupt_while_decoding_reaches_the_caller(
    table: Any, method: str, kind: type[BaseException]
) -> None:
    with interrupted_by(kind):
        getattr(table, method)()

    assert 1 == table.ping()


def test_an_interrupted_stream_keeps_the_items_that_have_arrived(table: Any) -> None:
    numbers = table.numbers()
    with interrupted_by(Timeout), interrupting_after("LoopRunner.run"):
        next(numbers)

    assert [1, 2, 3] == list(numbers)


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit])
def test_an_interrupt_in_a_served_method_ends_the_loop(kind: type[BaseException]) -> None:
    with interrupted_by(kind), asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(call_on_this_loop("compute"))


async def test_a_method_that_exits_on_the_main_thread_ends_only_its_call() -> None:
    with pytest.raises(liferaft.RemoteError, match="SystemExit"):
        await call_on_this_loop("leave")


def test_a_keyboard_interrupt_of_a_method_on_the_main_thread_is_ctrl_c() -> None:
    runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
    with pytest.raises(KeyboardInterrupt), runner:
        runner.run(call_on_this_loop("give_up"))


@pytest.mark.parametrize("method", ["compute", "compute_rows"])
def test_an_interrupt_in_a_method_of_the_gateway_ends_the_loop(method: str) -> None:
    async def post(gateway: Gateway) -> None:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(gateway)) as client:
            await client.post(f"http://localhost/Table/{method}", json={})

    with closing(Gateway()) as gateway:
        gateway.host(Table(), Table)
        runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        with interrupted_by(SystemExit), runner:
            runner.run(post(gateway))


def test_an_interrupt_is_no_error_of_the_module_that_is_imported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "slow_to_import.py"
    file.write_text("from tests.support.signals import interrupt\ninterrupt()\n")
    monkeypatch.syspath_prepend(tmp_path)

    with interrupted_by(SystemExit):
        find_named("slow_to_import:Cart")
    with interrupted_by(SystemExit):
        load_class(ClassSource("slow_to_import", "Cart", str(file)))


pending: list[None] = []
"""The first replica that finds an item here is interrupted."""


class Counter:
    def __init__(self) -> None:
        self.count: int = 0

    def add(self, is_endless: bool = False) -> int:
        if pending:
            pending.clear()
            interrupt()
        while is_endless:
            interrupt()
        self.count += 1
        return self.count


def test_an_interrupt_in_a_manual_clock_leaves_no_command_running() -> None:
    clock = ManualClock(Counter())
    pending.append(None)
    with interrupted_by(Timeout):
        clock.stub.add()

    assert running.context is None


def test_an_interrupt_is_no_failure_of_a_replicated_object() -> None:
    class Measured(Counter):
        def liferaft_metrics(self) -> list[Any]:
            interrupt()
            return []

    with interrupted_by(Timeout):
        ReplicatedObject("Measured", Measured()).gauges()


@INTERRUPTS
def test_a_simulated_cluster_continues_after_an_interrupt(kind: type[BaseException]) -> None:
    with SimulatedCluster(Counter) as cluster:
        counter: Any = cluster.stub(Counter)
        pending.append(None)
        with interrupted_by(kind):
            cluster.run(counter.add)
        cluster.loop.call_later(0.1, interrupt)
        with interrupted_by(kind):
            cluster.sleep(1e9)

        assert 2 == cluster.run(counter.add)
        cluster.run(cluster.wait_equal)


@INTERRUPTS
def test_a_second_signal_ends_an_endless_command_without_a_violation(
    kind: type[BaseException],
) -> None:
    with SimulatedCluster(Counter) as cluster:
        counter: Any = cluster.stub(Counter)
        pending.append(None)
        with interrupted_by(kind):
            cluster.run(counter.add(True))

        cluster.check()
        with pytest.raises(liferaft.UsageError, match="start a new one"):
            cluster.sleep(1)


def test_an_interrupt_ends_a_simulation_whose_cleanup_would_wait() -> None:
    async def main() -> None:
        asyncio.get_running_loop().call_soon(interrupt)
        try:
            await asyncio.sleep(1)
        finally:
            await asyncio.Event().wait()

    with interrupted_by(Timeout):
        run_simulated(main)


def test_one_signal_ends_a_callback_that_never_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        interrupt()
        threading.Event().wait()

    monkeypatch.setattr(interrupts, "DELAY_MAX", 0.05)
    with interrupted_by(Timeout):
        run_simulated(main)
