"""What a command commits, what a failure undoes, and timers."""

import asyncio
import gc
import threading
import weakref
from functools import partial
from typing import Any
from unittest import mock

import pytest

import liferaft
from liferaft import LimitReached, acall, asend
from liferaft.actors.status import ActorCode
from liferaft.actors.store import ActorStore
from liferaft.actors.worker import turn
from liferaft.testing import SimulatedCluster
from tests.actors.harness import Declined, Probe, do, effects, notes, probes, scripted, simulated


def send_often(count: int, method: Any, argument: object) -> None:
    for _ in range(count):
        liferaft.send(method, argument)


def change_everything(probe: Probe) -> None:
    probe.note("changed")
    liferaft.after(0, probe._ring)
    liferaft.send(probes["b"].note, "sent")


@simulated
async def test_an_exception_undoes_only_its_own_command(cluster: SimulatedCluster) -> None:
    def fail(probe: Probe) -> None:
        change_everything(probe)
        raise KeyError("boom")

    cluster.worker([Probe])
    calls = acall(probes["a"].note, "before"), do(fail), acall(probes["a"].note, "after")
    _, error, last = await asyncio.gather(*calls, return_exceptions=True)
    await asyncio.sleep(1)

    assert isinstance(error, liferaft.RemoteError)
    assert "KeyError" == error.remote_type
    assert isinstance(error, KeyError)
    assert ["before", "after"] == last == await notes()
    assert [] == await notes("b")


def decline(probe: Probe) -> None:
    change_everything(probe)
    raise Declined("no")


@simulated
async def test_a_declared_exception_undoes_a_call(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    calls = acall(probes["a"].note, "before"), do(decline), acall(probes["a"].note, "after")
    _, error, _ = await asyncio.gather(*calls, return_exceptions=True)
    await asyncio.sleep(3)

    assert isinstance(error, Declined)
    assert ["before", "after"] == await notes()
    assert [] == await notes("b")
    assert 0 == (await probes.astatus()).classes[0].failures


@simulated
async def test_another_failure_after_a_declared_one_is_repeated(cluster: SimulatedCluster) -> None:
    def fail_once(probe: Probe) -> None:
        assert liferaft.attempt() > 1
        probe.note("repeated")

    for script in (decline, fail_once):
        await asend(probes["a"].do, scripted(script))
    cluster.worker([Probe])

    assert ["repeated"] == await notes("a", 1)


@simulated
async def test_a_declared_exception_makes_a_dead_letter_at_once(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    await asend(probes["a"].do, scripted(decline))
    await do(lambda probe: liferaft.after(0, probe.do, scripted(decline)))
    await asyncio.sleep(3)

    message, timer = [each async for each in probes.adead_letters()]
    assert "Declined" in message.traceback
    assert "Declined" in timer.traceback
    assert [] == await notes()
    assert [] == await notes("b")
    assert 2 == (await probes.astatus()).classes[0].failures


@simulated
async def test_no_exception_of_a_method_ends_its_worker(cluster: SimulatedCluster) -> None:
    worker = cluster.worker([Probe])
    for error in (SystemExit, asyncio.CancelledError, StopIteration, GeneratorExit):

        def fail(_: Probe, error: type[BaseException] = error) -> None:
            raise error

        for method in (probes["a"].do, probes["a"].ado):
            with pytest.raises(liferaft.RemoteError, match=error.__name__):
                await acall(method, scripted(fail))

    assert worker.is_running


@simulated
async def test_a_stop_iteration_arrives_as_a_plain_remote_error(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    with pytest.raises(liferaft.RemoteError) as raised:
        await do(lambda _: next(iter(())))

    assert liferaft.RemoteError is raised.type


@simulated
async def test_a_query_stores_nothing(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    await acall(probes["a"].peek, scripted(lambda probe: probe.notes))
    with pytest.raises(liferaft.UsageError, match="has changed notes"):
        await acall(probes["a"].peek, scripted(lambda probe: probe.note("mistake")))
    with pytest.raises(liferaft.RemoteError, match=r"after\(\) in a query"):
        await acall(probes["a"].peek, scripted(change_everything))

    assert await probes.astate("a") is None


@simulated
async def test_timers_and_mail_run_in_the_order_of_their_times(cluster: SimulatedCluster) -> None:
    await asend(probes["a"].do, scripted(lambda probe: liferaft.after(1, probe._ring)))
    await asend(probes["a"].slow, "slow", 2)
    await asend(probes["a"].note, "early")
    cluster.worker([Probe])
    await asyncio.sleep(1.7)
    await asend(probes["a"].note, "late")

    assert ["slow", "early", "ring", "late"] == await notes("a", 4)


@simulated
async def test_a_timer_that_is_cancelled_while_due_does_not_run(cluster: SimulatedCluster) -> None:
    async def cancel_late(probe: Probe) -> None:
        await asyncio.sleep(2)
        assert liferaft.cancel_timer(probe._ring, "ring")
        assert not liferaft.cancel_timer(probe._ring, "ring")

    cluster.worker([Probe])
    await do(lambda probe: liferaft.after(1, probe._ring))
    await probes["a"].ado(scripted(cancel_late))
    await asyncio.sleep(2)

    assert [] == effects


@simulated
async def test_setting_a_timer_again_moves_it(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    await do(lambda probe: list(map(partial(liferaft.after, 1, probe._ring), "xxy")))
    await do(lambda probe: liferaft.after(2, probe._ring, "x"))
    await asyncio.sleep(3)

    assert ["y", "x"] == await notes()


@simulated
async def test_each_attempt_has_the_same_call_id(cluster: SimulatedCluster) -> None:
    def fail_once(probe: Probe) -> None:
        probe.note(f"{liferaft.key()} {liferaft.call_id()}")
        assert len(effects) > 2

    cluster.worker([Probe])
    number = scripted(fail_once)
    await do(lambda _: send_often(2, probes["b"].do, number))
    await notes("b", 2)

    assert [2, 2] == [effects.count(each) for each in set(effects)]
    assert effects[0].startswith("b ")


@simulated
async def test_a_command_beyond_a_limit_changes_nothing(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    half, other = "x" * 600_000, probes["b"].note
    commands: dict[str, Any] = {
        "bytes of the state": lambda probe: probe.notes.append(2 * half),
        "bytes of the reply": lambda _: 2 * half,
        "bytes of the messages": lambda _: send_often(2, other, half),
        "messages and new timers": lambda _: send_often(501, other, ""),
    }
    for limit, command in commands.items():
        with pytest.raises(LimitReached, match=f"{limit}.*has run, but the actor is unchanged"):
            await do(command)

    assert [None, None] == [await probes.astate(key) for key in "ab"]


@simulated
async def test_an_attribute_that_cannot_be_stored_is_named(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    with pytest.raises(liferaft.InvalidState, match=r"Probe.lock.*global variable.*unchanged"):
        await do(lambda probe: setattr(probe, "lock", threading.Lock()))
    with pytest.raises(liferaft.InvalidState, match=r"Probe.notes"):
        await do(lambda probe: probe.notes.append(1))


@simulated
async def test_a_global_variable_is_advised_only_for_an_object_that_cannot_be_state(
    cluster: SimulatedCluster,
) -> None:
    async def is_advised(name: str, value: object) -> bool:
        with pytest.raises(liferaft.InvalidState, match=f"Probe.{name}") as raised:
            await do(lambda probe: setattr(probe, name, value))
        return "global variable" in str(raised.value)

    cluster.worker([Probe])
    for name in "notes", "new":
        assert not await is_advised(name, ("a",))
        assert not await is_advised(name, 2**70)
        assert not await is_advised(name, [ActorCode(1, "")])
        assert await is_advised(name, [threading.Lock()])

    assert ["works"] == await acall(probes["a"].note, "works")


@simulated
async def test_an_actor_deletes_itself_with_its_timers(cluster: SimulatedCluster) -> None:
    def leave(probe: Probe) -> None:
        change_everything(probe)
        liferaft.delete_actor()

    cluster.worker([Probe])
    await do(lambda probe: liferaft.after(1, probe._ring, "old"))
    calls = do(leave), acall(probes["a"].note, "behind")
    _, behind = await asyncio.gather(*calls, return_exceptions=True)
    await asyncio.sleep(2)

    assert ["behind"] == behind
    assert ["behind", "changed", "sent"] == sorted(effects)


@simulated
async def test_an_actor_cannot_call_a_command(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    with pytest.raises(liferaft.RemoteError, match=r"UsageError.*liferaft.send"):
        await do(lambda _: probes["b"].note("nested"))

    assert [] == effects


@simulated
async def test_an_actor_has_no_monotonic_clock(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    with pytest.raises(liferaft.RemoteError, match=r"UsageError.*liferaft.after"):
        await do(lambda _: liferaft.monotonic())
    with pytest.raises(liferaft.RemoteError, match=r"UsageError.*liferaft.call_id"):
        await do(lambda _: liferaft.generation())


@simulated
async def test_a_task_that_outlives_its_method_cannot_send(cluster: SimulatedCluster) -> None:
    tasks = []

    async def start(_: Probe) -> None:
        tasks.append(asyncio.create_task(asend(probes["b"].note, "late")))

    cluster.worker([Probe])
    await probes["a"].ado(scripted(start))

    with pytest.raises(liferaft.UsageError, match="after its method had ended"):
        await tasks[0]


@simulated
async def test_a_flood_of_messages_ends_beyond_the_quota(cluster: SimulatedCluster) -> None:
    def flood(probe: Probe) -> None:
        liferaft.send(liferaft.Actors(Probe, name="NoWorker")["a"].note, "x" * 10_000)
        liferaft.after(0.1, probe.do, 0)

    store = cluster.stub(ActorStore)
    await acall(store.set_quota, 50_000)
    cluster.worker([Probe])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("liferaft.actors.store.usage.EXCESS_BYTES_MIN", 50_000)
        await do(flood)
        await asyncio.sleep(5)

    assert 85_000 < (await acall(store.quota)).used_bytes < 101_000


@pytest.mark.slow
@mock.patch.object(ActorStore, "INLINE_BYTES_MAX", 2**20)
@simulated
async def test_states_do_not_grow_beyond_the_excess_but_can_shrink(
    cluster: SimulatedCluster,
) -> None:
    grow = scripted(lambda probe: probe.notes.append("x" * 10_000))
    store = cluster.stub(ActorStore)
    await acall(store.set_quota, 50_000)
    await asyncio.gather(*(asend(probes[str(key)].do, grow) for key in range(30)))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("liferaft.actors.store.usage.EXCESS_BYTES_MIN", 50_000)
        cluster.worker([Probe])
        await asyncio.sleep(2)
        assert 85_000 < (await acall(store.quota)).used_bytes < 105_000

        await acall(store.set_quota, 10**6)
        await do(lambda probe: probe.notes.append("x" * 10_000))
        await do(lambda probe: liferaft.after(2, probe.do, scripted(lambda p: p.notes.clear())))
        await acall(store.set_quota, 0)
        await asyncio.sleep(3)

        assert [] == await notes()


@simulated
async def test_a_backlog_does_not_keep_its_slot(cluster: SimulatedCluster) -> None:
    await asyncio.gather(*(asend(probes["busy"].slow, "backlog", 0.3) for _ in range(20)))
    cluster.worker([Probe], concurrency=1)
    await asyncio.sleep(0.5)
    await acall(probes["a"].note, "call")

    assert effects.index("call") < 5


@simulated
async def test_a_cancelled_call_that_waits_in_a_turn_never_begins(
    cluster: SimulatedCluster,
) -> None:
    await asend(probes["a"].slow, "slow", 0.6)
    call = asyncio.ensure_future(acall(probes["a"].note, "cancelled"))
    await asyncio.sleep(0.2)
    cluster.worker([Probe])
    await asyncio.sleep(0.3)
    call.cancel()
    await asyncio.sleep(2)

    assert ["slow"] == effects


@simulated
async def test_a_method_can_give_up_after_some_attempts(cluster: SimulatedCluster) -> None:
    def charge(probe: Probe) -> None:
        probe.note(f"attempt {liferaft.attempt()}")
        if liferaft.attempt() < 3:
            raise OSError("down")

    cluster.worker([Probe])
    await asend(probes["a"].do, scripted(charge))

    assert ["attempt 3"] == await notes("a", 1)
    assert ["attempt 1", "attempt 2", "attempt 3"] == effects


@simulated
async def test_a_client_confirms_large_replies_before_it_reaches_its_limit(
    cluster: SimulatedCluster,
) -> None:
    large = scripted(lambda _: "x" * 10_000)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("liferaft.actors.client.session.BATCH_BYTES_MAX", 10_000)
        patch.setattr("liferaft.actors.store.clients.UNREAD_BYTES_MAX", 30_000)
        cluster.worker([Probe])
        calls: list[Any] = []
        for _ in range(8):
            calls += [probes["a"].slow("pause", 0.2), acall(probes["a"].do, large)]

        assert 8 == (await asyncio.gather(*calls)).count("x" * 10_000)


class Unprintable(Exception):
    def __getattr__(self, name: str) -> None:
        raise KeyError(name)  # as an exception does that forwards its attributes to a dict


@simulated
async def test_an_attempt_is_reported_although_its_error_cannot_be_formatted_or_logged(
    cluster: SimulatedCluster,
) -> None:
    def fail(_: Probe) -> None:
        raise Unprintable

    cluster.worker([Probe])
    with pytest.raises(liferaft.RemoteError, match="Unprintable"):
        await do(fail)
    with (
        mock.patch.object(turn.log, "handle", side_effect=OSError("the log is full")),
        pytest.raises(ZeroDivisionError),
    ):
        await do(lambda _: 1 / 0)

    assert ["next"] == await acall(probes["a"].note, "next")


@simulated
async def test_a_failed_attempt_frees_its_frames_without_the_garbage_collector(
    cluster: SimulatedCluster,
) -> None:
    def download() -> None:
        large = Probe()
        weakref.finalize(large, effects.append, "freed")
        error = OSError("down")  # It refers to this frame, and this frame to it.
        raise error

    def fail(_: Probe) -> None:
        try:
            download()
        except OSError as error:
            raise ValueError from error

    cluster.worker([Probe])
    gc.disable()
    try:
        with mock.patch.object(turn.log, "disabled", True), pytest.raises(liferaft.RemoteError):
            await do(fail)
        assert ["freed"] == effects
    finally:
        gc.enable()
