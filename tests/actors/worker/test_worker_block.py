"""The beginning and the end of `with Worker(...)` and `async with Worker(...)`."""

import asyncio
import signal
import threading
from contextlib import ExitStack

import pytest

import liferaft
from liferaft.actors.worker import worker as worker_module
from liferaft.actors.worker.exchange import Exchange
from liferaft.system.signals import signal_main_thread
from liferaft.testing import LocalActors, SimulatedCluster
from tests.actors.harness import Probe, notes, simulated
from tests.rpc.test_forking import in_a_forked_child


class Renamed:
    liferaft_name = "Probe"

    def __init__(self) -> None:
        self.texts: list[str] = []

    def note(self, text: str) -> list[str]:
        return [*self.texts, text]


@simulated
async def test_an_async_block_raises_a_refusal_before_it_begins(cluster: SimulatedCluster) -> None:
    async with liferaft.Worker([Probe]):
        await liferaft.acall(liferaft.Actors(Probe)["a"].note, "stored")
    began = cluster.now

    with pytest.raises(liferaft.ConfigurationError, match="may store `notes`"):
        await liferaft.Worker([Renamed], cluster=cluster.client()).__aenter__()
    assert cluster.now - began < 1


@simulated
async def test_a_block_begins_once_the_worker_is_accepted(cluster: SimulatedCluster) -> None:
    began = cluster.now

    async with liferaft.Worker([Probe]):
        assert cluster.now - began < 1


@simulated
async def test_a_block_begins_after_three_seconds_in_an_outage(cluster: SimulatedCluster) -> None:
    cluster.kill(*cluster.nodes)
    began = cluster.now

    async with liferaft.Worker([Probe]):
        assert cluster.now - began == pytest.approx(3, abs=0.1)
        await cluster.restart(cluster.nodes[0])
        assert [] == await notes()


@simulated
async def test_a_cancellation_during_the_wait_stops_the_worker(cluster: SimulatedCluster) -> None:
    cluster.kill(*cluster.nodes)

    with pytest.raises(TimeoutError):
        await asyncio.wait_for(liferaft.Worker([Probe]).__aenter__(), 1)

    await cluster.restart(cluster.nodes[0])
    with pytest.raises(liferaft.NotStarted):
        await notes()


@pytest.mark.slow
def test_a_blocking_block_raises_a_refusal_before_it_begins(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(worker_module, "REGISTRATION_WAIT", 60)
    with LocalActors():
        with liferaft.Worker([Probe]):
            liferaft.Actors(Probe)["a"].note("stored")

        with pytest.raises(liferaft.ConfigurationError, match="may store `notes`"):
            liferaft.Worker([Renamed]).__enter__()


def test_a_blocking_block_begins_without_an_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_module, "REGISTRATION_WAIT", 0.01)
    monkeypatch.setattr(Exchange, "run", lambda _: asyncio.Event().wait())

    with LocalActors(), liferaft.Worker([Probe]):
        assert not liferaft.Actors(Probe).status().workers


def test_ctrl_c_during_the_wait_stops_the_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    has_stopped = threading.Event()

    async def interrupt_instead_of_registering(_: Exchange) -> None:
        signal_main_thread(signal.SIGINT)
        try:
            await asyncio.Event().wait()
        finally:
            has_stopped.set()

    monkeypatch.setattr(worker_module, "REGISTRATION_WAIT", 30)
    monkeypatch.setattr(Exchange, "run", interrupt_instead_of_registering)
    with LocalActors():
        with pytest.raises(KeyboardInterrupt):
            liferaft.Worker([Probe]).__enter__()

        assert has_stopped.is_set()


def test_a_second_block_of_a_running_worker_does_not_stop_it() -> None:
    worker = liferaft.Worker([Probe])

    with LocalActors(), worker:
        with pytest.raises(liferaft.UsageError, match="running already"):
            worker.__enter__()

        assert ["a"] == liferaft.Actors(Probe)["a"].note("a")


@pytest.mark.processes
def test_a_forked_child_leaves_the_block_without_waiting_for_the_worker() -> None:
    def leave() -> str:
        signal.alarm(30)
        block.close()
        return "left"

    with LocalActors(), ExitStack() as block:
        block.enter_context(liferaft.Worker([Probe]))

        assert "left" == in_a_forked_child(leave)


@pytest.mark.processes
async def test_a_forked_child_leaves_an_async_block_without_waiting() -> None:
    def leave() -> str:
        asyncio.run(worker.__aexit__())
        return "left"

    worker = liferaft.Worker([Probe])
    with LocalActors():
        async with worker:
            assert "left" == in_a_forked_child(leave)
