"""Slots, leases, time limits and the end of a worker."""

import asyncio
import gc
import logging
from contextlib import suppress
from typing import Any
from unittest import mock

import pytest

import liferaft
from liferaft import acall, asend
from liferaft.actors.store import ActorStore
from liferaft.actors.threads import Threads
from liferaft.actors.worker.runner import WorkerSetup
from liferaft.actors.worker.turn import RunningTurn
from liferaft.testing import SimulatedCluster
from tests.actors.harness import Probe, do, effects, notes, probes, scripted, simulated


@simulated
async def test_a_call_does_not_wait_for_the_slow_one_behind_it(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    await asyncio.gather(acall(probes["a"].note, "quick"), asend(probes["a"].slow, "slow", 30))

    assert ["quick", "slow"] == effects


@pytest.mark.parametrize("direct_max", [0, 1], ids=["in the log", "direct"])
def test_a_query_does_not_wait_for_a_command(
    direct_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("liferaft.actors.client.session.DIRECT_MAX", direct_max)

    @simulated
    async def run(cluster: SimulatedCluster) -> None:
        cluster.worker([Probe], concurrency=1)
        await asend(probes["a"].slow, "uncommitted", 30)
        await asyncio.sleep(1)

        assert (["uncommitted"], []) == (effects, await notes())

    run()


@simulated
async def test_a_chain_of_queries_needs_no_free_slot(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe], concurrency=1)
    back = scripted(lambda _: probes["a"].read())

    assert "[]" == await acall(probes["a"].peek, scripted(lambda _: probes["b"].peek(back)))


@simulated
async def test_a_command_that_waits_for_another_actor_frees_its_slot(
    cluster: SimulatedCluster,
) -> None:
    cluster.worker([Probe], concurrency=1)
    seen, _ = await asyncio.gather(do(lambda _: probes["b"].read(1)), acall(probes["b"].note, "x"))

    assert "['x']" == seen


@simulated
async def test_an_outage_repeats_no_method(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    await asend(probes["a"].slow, "once", 3)
    await asyncio.sleep(1)
    cluster.kill("n1")
    await asyncio.sleep(60)
    await cluster.restart("n1")

    assert ["once"] == await notes("a", 1) == effects


@simulated
async def test_a_stopped_worker_finishes_and_commits(cluster: SimulatedCluster) -> None:
    await asend(probes["a"].slow, "long", 8)
    await asend(probes["a"].note, "next")
    worker = cluster.worker([Probe])
    await asyncio.sleep(1)
    worker.stop()
    await asyncio.sleep(8)

    assert (False, ["long"]) == (worker.is_running, effects)
    assert [] == (await probes.astatus()).workers
    cluster.worker([Probe])
    assert ["long", "next"] == await notes("a", 2) == effects


@simulated
async def test_a_worker_that_is_stopped_in_an_outage_waits_for_its_commit(
    cluster: SimulatedCluster,
) -> None:
    worker = cluster.worker([Probe])
    await asend(probes["a"].slow, "once", 2)
    await asyncio.sleep(1)
    cluster.kill("n1")
    worker.stop()
    await asyncio.sleep(20)
    await cluster.restart("n1")
    cluster.worker([Probe])

    assert ["once"] == await notes("a", 1) == effects


@simulated
async def test_the_last_worker_runs_the_query_of_its_last_method(cluster: SimulatedCluster) -> None:
    worker = cluster.worker([Probe])

    async def stop_and_read(_: Probe) -> None:
        worker.stop()
        await asyncio.sleep(1)
        await notes("b")

    await probes["a"].ado(scripted(stop_and_read))


@simulated
async def test_a_paused_worker_commits_nothing_and_returns(cluster: SimulatedCluster) -> None:
    paused = cluster.worker([Probe])
    await asend(probes["a"].slow, "twice", 2)
    await asyncio.sleep(1)
    paused.pause()
    other = cluster.worker([Probe])
    await notes("a", 1)
    other.stop()
    paused.resume()

    assert ["twice", "later"] == await acall(probes["a"].note, "later")
    assert ["twice", "twice", "later"] == effects


@simulated
async def test_a_method_that_returns_at_its_time_limit_is_undone(cluster: SimulatedCluster) -> None:
    async def return_when_cancelled(probe: Probe) -> None:
        with suppress(asyncio.CancelledError):
            await probe.slow("half", 100)

    cluster.worker([Probe], time_limit=1)
    with pytest.raises(liferaft.RemoteError, match=r"Probe\['a'\].ado has reached its time limit"):
        await probes["a"].ado(scripted(return_when_cancelled))

    assert ["next"] == await acall(probes["a"].note, "next")


@simulated
async def test_a_stuck_thread_ends_its_worker(cluster: SimulatedCluster) -> None:
    worker = cluster.worker([Probe], time_limit=1)
    with pytest.raises(liferaft.RemoteError, match="time limit"):
        await do(lambda _: next(liferaft.watch(probes["b"].read, 1)))

    assert not worker.is_running


@simulated
async def test_deleting_an_actor_ends_its_endless_method(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    await asend(probes["a"].slow, "endless", 1e6)
    await asyncio.sleep(1)

    assert await probes.adelete("a")
    assert ["new"] == await acall(probes["a"].note, "new")


@simulated
async def test_large_states_are_committed_in_several_calls(cluster: SimulatedCluster) -> None:
    store, sizes = cluster.replica("n1"), []
    commit = ActorStore.commit

    def measured(_: object, *arguments: Any) -> object:
        sizes.append(sum(len(each.state) for each in arguments[2]))
        return commit(store, *arguments)

    cluster.worker([Probe])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ActorStore, "commit", measured)
        await asyncio.gather(*(do(lambda p: p.notes.append("x" * 10**6), key) for key in "abcde"))

    assert 10**6 < max(sizes) < 4 * 10**6


@simulated
async def test_the_time_limit_counts_for_each_method(cluster: SimulatedCluster) -> None:
    for text in "abc":
        await asend(probes["a"].slow, text, 0.8)
    cluster.worker([Probe], time_limit=1)

    assert ["a", "b", "c"] == await notes("a", 3) == effects


@pytest.mark.slow
@simulated
async def test_a_worker_without_its_lease_begins_no_further_mail(cluster: SimulatedCluster) -> None:
    await asend(probes["a"].slow, "slow", 9)
    await asend(probes["a"].note, "next")
    worker = cluster.worker([Probe])
    await asyncio.sleep(1)
    worker.pause()
    await asyncio.sleep(6)
    worker.resume()
    await asyncio.sleep(20)

    assert ["slow", "slow", "next"] == effects


@simulated
async def test_a_repetition_waits_for_the_old_thread_of_its_worker(
    cluster: SimulatedCluster,
) -> None:
    def wait_for_gate(probe: Probe) -> None:
        probe.note("begin")
        next(liferaft.watch(probes["gate"].read, 1))
        probe.note("end")

    worker = cluster.worker([Probe])
    await asend(probes["a"].do, scripted(wait_for_gate))
    await asyncio.sleep(1)
    worker.pause()
    await asyncio.sleep(6)
    worker.resume()
    await asyncio.sleep(2)
    await acall(probes["gate"].note, "open")
    await notes("a", 2)

    assert ["begin", "open", "end", "begin", "end"] == effects


class Hanging:
    @liferaft.query
    async def wait(self) -> None:
        await asyncio.Event().wait()


@simulated
async def test_a_query_whose_caller_has_left_is_cancelled(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe, Hanging], concurrency=1)
    with pytest.raises(liferaft.DeadlineExceeded), liferaft.deadline(1):
        await liferaft.Actors(Hanging)["a"].wait()

    assert [] == await notes()
    assert [] == (await liferaft.Actors(Hanging).astatus()).running


@simulated
async def test_the_query_of_a_cancelled_watch_is_cancelled(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe, Hanging], concurrency=1)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(anext(liferaft.watch(liferaft.Actors(Hanging)["a"].wait)), 1)

    assert [] == await notes()


@pytest.mark.slow
@simulated
async def test_a_worker_keeps_no_turn_that_has_ended(cluster: SimulatedCluster) -> None:
    worker = cluster.worker([Probe, Hanging])
    hanging = liferaft.Actors(Hanging)["kept?"]
    await notes("kept?")
    with pytest.raises(liferaft.DeadlineExceeded), liferaft.deadline(1):
        await hanging.wait()
    with liferaft.deadline(15):
        lost = asyncio.ensure_future(hanging.wait())
    await asyncio.sleep(2)
    worker.pause()
    await asyncio.sleep(6)
    worker.resume()
    with pytest.raises(liferaft.DeadlineExceeded):
        await lost
    await asyncio.sleep(20)
    await notes("other")
    # pytest keeps the records of the log, whose tracebacks refer to the turns.
    for handler in logging.getLogger().handlers:
        getattr(handler, "records", []).clear()
    gc.collect()

    turns = [each.actor for each in gc.get_objects() if type(each) is RunningTurn]
    assert [] == [actor for actor in turns if actor.endswith("/kept?")]


def wait_and_look(probe: Probe) -> None:
    probe.note("begin")
    next(liferaft.watch(probes["gate"].read, 1))
    effects.append(f"cancelled: {liferaft.cancelled()}")


@simulated
async def test_a_stopped_worker_waits_for_a_blocking_method(cluster: SimulatedCluster) -> None:
    worker = cluster.worker([Probe])
    await asend(probes["a"].do, scripted(wait_and_look))
    await asyncio.sleep(1)
    worker.stop()
    await asyncio.sleep(8)
    assert worker.is_running
    cluster.worker([Probe])
    await acall(probes["gate"].note, "open")

    assert ["begin"] == await notes("a", 1)
    assert ["begin", "open", "cancelled: False"] == effects
    await asyncio.sleep(1)
    assert not worker.is_running


@pytest.mark.slow
@simulated
async def test_a_second_cancellation_interrupts_a_blocking_method(
    cluster: SimulatedCluster,
) -> None:
    def look_until_cancelled(_probe: Probe) -> None:
        while not liferaft.cancelled():
            with suppress(liferaft.LiferaftError), liferaft.deadline(0.1):
                probes["gate"].read(1)
        effects.append("cancelled")

    worker = cluster.worker([Probe])
    await asend(probes["a"].do, scripted(look_until_cancelled))
    await asyncio.sleep(1)
    worker._task.cancel()
    await asyncio.sleep(3)
    assert [] == effects
    worker._task.cancel()
    await asyncio.sleep(0.9)

    assert ["cancelled"] == effects


@simulated
async def test_deleting_an_actor_interrupts_its_blocking_method(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    await asend(probes["a"].do, scripted(wait_and_look))
    await asyncio.sleep(1)
    await probes.adelete("a")
    await asyncio.sleep(2)
    await acall(probes["gate"].note, "open")

    assert ["new"] == await acall(probes["a"].note, "new")
    assert ["begin", "open", "cancelled: True", "new"] == effects


@simulated
async def test_a_turn_alternates_between_threads_and_the_loop(cluster: SimulatedCluster) -> None:
    await asend(probes["a"].note, "a")
    await asend(probes["a"].slow, "b", 0)
    await asend(probes["a"].note, "c")
    cluster.worker([Probe])

    assert ["a", "b", "c"] == await notes("a", 3)


@simulated
async def test_each_waiting_call_is_dropped_at_its_own_deadline(cluster: SimulatedCluster) -> None:
    async def call_within(key: str, seconds: float) -> None:
        with pytest.raises(liferaft.NotStarted), liferaft.deadline(seconds):
            await acall(probes[key].note, "late")

    for key in "abc":
        await asend(probes[key].slow, key, 30)
    calls = asyncio.gather(call_within("a", 6), call_within("b", 3), call_within("c", 9))
    await asyncio.sleep(0.5)
    cluster.worker([Probe])
    await calls

    assert ["a", "b", "c"] == effects


@pytest.mark.slow
def test_a_worker_that_cannot_start_a_thread_ends_with_that_error() -> None:
    @simulated
    async def run(cluster: SimulatedCluster) -> None:
        worker = cluster.worker([Probe])
        (threads,) = (c for c in Threads.__subclasses__() if c.__name__ == "SimulatedThreads")
        with mock.patch.object(threads, "start", side_effect=RuntimeError("no new thread")):
            await asend(probes["a"].note, "never")
            await asyncio.sleep(60)

        assert not worker.is_running

    with pytest.raises(Exception, match="no new thread"):
        run()


@simulated
async def test_a_worker_whose_loop_hangs_gives_its_turns_to_another(
    cluster: SimulatedCluster,
) -> None:
    with mock.patch("liferaft.actors.worker.worker.WorkerSetup", wraps=WorkerSetup) as setup:
        cluster.worker([Probe])
        await notes()
    inbox = setup.call_args.kwargs["application"]
    with mock.patch.object(inbox, "flush"):  # The application's loop runs nothing.
        await asend(probes["a"].slow, "moved", 0)
        other = cluster.worker([Probe])

        assert ["moved"] == await notes("a", 1)
        assert [0, 64] == [each.slots for each in (await probes.astatus()).workers]
        other.stop()
    inbox.flush()
    await asyncio.sleep(1)
    await probes["a"].slow("back", 0)
    assert ["moved", "back"] == effects
