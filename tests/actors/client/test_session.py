"""Deadlines, outages and watches of a client."""

import asyncio
from collections import Counter
from unittest import mock

import pytest

import liferaft
from liferaft import acall, asend
from liferaft.actors.store import ActorStore
from liferaft.rpc.protocol.core import RpcProtocol
from liferaft.rpc.wire.codec import decode_frame
from liferaft.testing import SimulatedCluster
from liferaft.testing.sim.settings import Settings
from tests.actors.harness import Probe, effects, notes, probes, scripted, simulated


@pytest.mark.slow
@simulated
async def test_a_call_without_a_worker_fails_and_never_runs(cluster: SimulatedCluster) -> None:
    await asend(probes["a"].note, "message")
    with pytest.raises(liferaft.NotStarted, match="Nothing was executed: no worker runs Probe"):
        await acall(probes["a"].note, "call")
    cluster.worker([Probe])

    assert ["message", "later"] == await acall(probes["a"].note, "later")


@pytest.mark.slow
@simulated
async def test_at_the_deadline_only_a_begun_call_continues(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    with liferaft.deadline(2):
        calls = probes["a"].slow("begun", 4), acall(probes["a"].note, "behind")
        errors = await asyncio.gather(*calls, return_exceptions=True)

    assert [liferaft.CommandTimedOut, liferaft.NotStarted] == list(map(type, errors))
    assert ["begun", "later"] == await acall(probes["a"].note, "later")


@simulated
async def test_the_call_of_a_paused_client_is_dropped_late(cluster: SimulatedCluster) -> None:
    client = cluster.client(timeout=2)
    stub = liferaft.Actors(Probe, cluster=client)["a"]
    call = asyncio.create_task(acall(stub.note, "late"), context=client.machine.context)
    await asyncio.sleep(1)
    cluster.loop.pause(client.machine)
    await asyncio.sleep(2)
    cluster.worker([Probe])
    await asyncio.sleep(1)
    cluster.loop.resume(client.machine)
    await asyncio.gather(call, return_exceptions=True)

    assert [] == effects


@pytest.mark.slow
@simulated
async def test_calls_that_failed_in_an_outage_do_not_run_after_it(
    cluster: SimulatedCluster,
) -> None:
    cluster.worker([Probe])
    await notes()
    cluster.kill("n1")
    await asyncio.sleep(6)  # An idle client notices that at its next ping.
    for _ in range(2):
        with pytest.raises(liferaft.Unreachable, match="Nothing was executed"):
            await acall(probes["a"].note, "call")
        with pytest.raises(liferaft.Unreachable, match="Nothing was executed"):
            await asend(probes["a"].note, "message")
    await cluster.restart("n1")

    assert ["later"] == await acall(probes["a"].note, "later")


@pytest.mark.slow
@simulated
async def test_a_client_that_lost_its_lease_repeats_no_command(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    client = cluster.client(timeout=100)
    stub = liferaft.Actors(Probe, cluster=client)["a"]
    call = asyncio.create_task(stub.slow("once", 40), context=client.machine.context)
    query = asyncio.create_task(acall(stub.read, 1), context=client.machine.context)
    await asyncio.sleep(1)
    cluster.loop.pause(client.machine)
    await asyncio.sleep(35)
    cluster.loop.resume(client.machine)

    with pytest.raises(liferaft.OutcomeUnknown, match="lease"):
        await call
    assert ["once"] == await query == effects


@simulated
async def test_a_busy_session_logs_no_renewals(cluster: SimulatedCluster) -> None:
    for _ in range(5):
        await asend(probes["a"].note, "x")
        await asyncio.sleep(4)

    (client,) = cluster.replica("n1")._clients.by_id.values()
    assert 5 == client.batch


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "frames"), [(0.1, 2), (0.9, 3), (3, 5)])
def test_the_frames_of_a_call_grow_slowly_with_its_duration(seconds: float, frames: int) -> None:
    async def count(cluster: SimulatedCluster) -> int:
        cluster.worker([Probe])
        stub = liferaft.Actors(Probe, cluster=cluster.client())["a"]
        sent = Counter[RpcProtocol]()
        submitted: set[RpcProtocol] = set()
        receive = RpcProtocol.receive

        def counted(protocol: RpcProtocol, received: list[bytes], now: float) -> None:
            sent[protocol] += len(received)
            if any(getattr(decode_frame(each), "method", "") == "submit" for each in received):
                submitted.add(protocol)
            receive(protocol, received, now)

        await stub.slow("first", 0)
        with mock.patch.object(RpcProtocol, "receive", counted):
            await stub.slow("counted", seconds)
        (of_client,) = submitted
        return sent[of_client]

    with SimulatedCluster(ActorStore, settings=Settings(), checks_class=False) as cluster:
        cluster.run(cluster.wait_leader)
        assert frames == cluster.run(count(cluster))


@pytest.mark.slow
@simulated
async def test_a_client_renews_at_once_after_a_long_pause(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    client = cluster.client(timeout=100)
    stub = liferaft.Actors(Probe, cluster=client)["a"]

    async def call_twice() -> None:
        await stub.slow("first", 2)
        await stub.slow("second", 33)

    calls = asyncio.create_task(call_twice(), context=client.machine.context)
    await asyncio.sleep(3)
    cluster.loop.pause(client.machine)
    await asyncio.sleep(26)
    cluster.loop.resume(client.machine)
    await calls

    assert ["first", "second"] == effects


@simulated
async def test_equal_watches_share_their_evaluation(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    watches = [liferaft.watch(probes["a"].read) for _ in range(50)]
    await asyncio.gather(*map(anext, watches))
    changes = asyncio.gather(*map(anext, watches))
    await asyncio.sleep(1)
    await acall(probes["a"].note, "x")

    assert [["x"]] * 50 == await changes
    assert 3 == (await probes.astatus()).classes[0].completed


@simulated
async def test_a_query_does_not_join_one_that_has_read_already(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    number = scripted(lambda probe: (probe.notes, probes["gate"].read(1))[0])
    early = asyncio.create_task(acall(probes["a"].peek, number))
    await asyncio.sleep(1)
    await acall(probes["a"].note, "x")
    late = asyncio.create_task(acall(probes["a"].peek, number))
    await acall(probes["gate"].note, "open")

    assert ("[]", "['x']") == (await early, await late)


@pytest.mark.slow
@simulated
async def test_a_watch_continues_through_an_outage_and_a_deletion(
    cluster: SimulatedCluster,
) -> None:
    cluster.worker([Probe])
    await acall(probes["a"].note, "x")
    watch = liferaft.watch(probes["a"].read)
    assert ["x"] == await anext(watch)
    with pytest.raises(liferaft.DeadlineExceeded), liferaft.deadline(1):
        await anext(watch)
    change = asyncio.ensure_future(anext(watch))
    cluster.kill("n1")
    await asyncio.sleep(70)
    await cluster.restart("n1")
    await probes.adelete("a")

    assert [] == await change


@pytest.mark.slow
@simulated
async def test_messages_of_one_sender_keep_their_order(cluster: SimulatedCluster) -> None:
    cluster.worker([Probe])
    texts = list(map(str, range(300)))
    await asyncio.gather(*(asend(probes["a"].note, each) for each in texts))

    assert texts == await notes("a", 300)


@simulated
async def test_an_idle_session_closes_its_connection(cluster: SimulatedCluster) -> None:
    client = cluster.client()
    stub = liferaft.Actors(Probe, cluster=client)["a"]
    assert await liferaft.asend_once("event", stub.note, "x")
    await asyncio.sleep(30)

    assert {} == client.connections
    assert not await liferaft.asend_once("event", stub.note, "x")


@simulated
async def test_the_first_call_after_a_restore_raises(cluster: SimulatedCluster) -> None:
    async def replaced(*_: object) -> None:
        raise liferaft.ClusterReplaced("restored")

    cluster.worker([Probe])
    await notes()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("liferaft.actors.client.session.MailSession._send", replaced)
        await asyncio.sleep(6)  # The session renews its lease.

    with pytest.raises(liferaft.ClusterReplaced):
        await acall(probes["a"].note, "first")
    assert ["second"] == await acall(probes["a"].note, "second")
