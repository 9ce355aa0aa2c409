"""A quick call gets its answer with the reply to its `submit`, and delays no other request."""

import asyncio
import random
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pytest
from msgspec.structs import replace

import liferaft
from liferaft import acall, asend
from liferaft.actors.client.session import MailSession, session_for
from liferaft.actors.held_submits import ANSWER_BYTES_MAX, HOLD_SECONDS, HeldSubmits
from liferaft.actors.mail import MailRequest, Response, Result
from liferaft.actors.store import ActorStore
from liferaft.client.client import default_clients
from liferaft.rpc.runtime.typed_calls import call_as_poll
from liferaft.rpc.server.access import TokenEntry, token_digest
from liferaft.rpc.wire.codec import encode
from liferaft.testing import SimulatedCluster
from liferaft.testing.sim.client import hosts_of
from liferaft.testing.sim.environment.network import Conditions
from liferaft.testing.sim.settings import Settings
from tests.actors.harness import Probe, do, effects, probes, simulated

SOON = HOLD_SECONDS / 4
"""Time for a few commits."""


class Tally:
    def __init__(self) -> None:
        self.value = 0

    async def add(self, seconds: float) -> int:
        await asyncio.sleep(seconds)
        self.value += 1
        return self.value

    def fail(self) -> None:
        raise KeyError("card")


@contextmanager
def counted_polls() -> Iterator[list[object]]:
    """Collect the polls of `answers` that reach a node."""
    polls: list[object] = []
    note_call = HeldSubmits.note_call

    def counted(holder: HeldSubmits, request: Any) -> None:
        if request.call.method == "answers":
            polls.append(request)
        note_call(holder, request)

    with mock.patch.object(HeldSubmits, "note_call", counted):
        yield polls


def holder_of(cluster: SimulatedCluster, node_id: str = "n1") -> Any:
    return cluster.world.nodes[node_id].machine.objects["ActorStore"].leader_part.holder


def held_request(cluster: SimulatedCluster, node_id: str = "n1") -> Any:
    holder = holder_of(cluster, node_id)
    (session,) = holder._held
    return holder._marked[session].request


def own_session() -> MailSession:
    return session_for(default_clients[-1])


async def start(cluster: SimulatedCluster, **options: Any) -> None:
    cluster.worker([Probe], **options)
    await asyncio.sleep(1)
    await acall(probes["first"].note, "first")
    await asyncio.sleep(1)
    effects.clear()


async def start_held_call(cluster: SimulatedCluster, seconds: float = 1) -> asyncio.Task[None]:
    await start(cluster)
    call = asyncio.create_task(probes["a"].slow("slow", seconds))
    await asyncio.sleep(SOON)
    assert held_request(cluster)
    return call


async def seconds_of(cluster: SimulatedCluster, work: Awaitable[object]) -> float:
    began = cluster.now
    await work
    return cluster.now - began


class Caller:
    """A client of the store that the test plays by hand. Without a worker, its calls wait."""

    def __init__(self, store: Any, client_id: int) -> None:
        self.store = store
        self.id = client_id

    @classmethod
    async def of(cls, cluster: SimulatedCluster) -> "Caller":
        store = cluster.stub(ActorStore)
        return cls(store, await acall(store.add_client))

    def submit(self, batch: int = 1, received: int = 0, arguments: bytes = b"") -> asyncio.Task:
        call = MailRequest(batch, "call", "Probe/a", "note", arguments, 10)
        values = self.id, batch, received, [call]
        return asyncio.ensure_future(call_as_poll(self.store.submit, values, 10, is_brief=True))


# The usual cases.


@pytest.mark.slow
@simulated
async def test_quick_calls_need_no_poll(cluster: SimulatedCluster) -> None:
    await start(cluster)

    with counted_polls() as polls:
        counts = [len(await acall(probes["a"].note, "x")) for _ in range(5)]

    assert [1, 2, 3, 4, 5] == counts
    assert [] == polls


@pytest.mark.slow
@simulated
async def test_the_answer_is_sent_at_once_and_confirmed_later(cluster: SimulatedCluster) -> None:
    await start(cluster)

    for _ in range(3):
        assert await seconds_of(cluster, acall(probes["a"].note, "x")) < SOON

    (client,) = cluster.replica("n1")._clients.by_id.values()
    assert 1 == len(client.unread)


@pytest.mark.slow
@simulated
async def test_a_slow_call_is_answered_by_a_poll(cluster: SimulatedCluster) -> None:
    call = await start_held_call(cluster, seconds=2 * HOLD_SECONDS)

    with counted_polls() as polls:
        assert await seconds_of(cluster, call) < 2 * HOLD_SECONDS

    assert 1 == len(polls)


@pytest.mark.slow
@simulated
async def test_a_large_answer_is_left_to_a_poll(cluster: SimulatedCluster) -> None:
    await start(cluster)
    text = "x" * ANSWER_BYTES_MAX

    with counted_polls() as polls:
        assert text == await do(lambda _: text)

    assert 1 == len(polls)


@pytest.mark.slow
@simulated
async def test_a_leader_that_holds_nothing_still_answers(cluster: SimulatedCluster) -> None:
    """The releases 0.1.0 and 0.2.0 ignore the mark."""
    await start(cluster)

    with mock.patch.object(HeldSubmits, "hold", return_value=False):
        assert ["x"] == await acall(probes["a"].note, "x")


@simulated
async def test_a_submit_with_other_metadata_is_not_held(cluster: SimulatedCluster) -> None:
    """A client of 0.1.0 or 0.2.0 would not count the answers in its reply."""
    caller = await Caller.of(cluster)

    with mock.patch("liferaft.rpc.runtime.typed_calls.POLL_KEY", "traceparent"):
        submit = caller.submit()

    assert await seconds_of(cluster, submit) < SOON


# Other requests of the session.


@pytest.mark.slow
@simulated
async def test_a_second_call_does_not_wait_for_the_hold(cluster: SimulatedCluster) -> None:
    slow = await start_held_call(cluster)

    assert await seconds_of(cluster, acall(probes["b"].note, "quick")) < SOON
    await slow


@pytest.mark.slow
@simulated
async def test_a_message_does_not_wait_for_the_hold(cluster: SimulatedCluster) -> None:
    slow = await start_held_call(cluster)

    assert await seconds_of(cluster, asend(probes["b"].note, "message")) < SOON
    await slow


@simulated
async def test_a_poll_before_the_commit_prevents_the_hold(cluster: SimulatedCluster) -> None:
    caller = await Caller.of(cluster)
    submit = caller.submit()
    poll = asyncio.ensure_future(call_as_poll(caller.store.answers, (caller.id, 0), 10))

    assert await seconds_of(cluster, submit) < SOON
    poll.cancel()


@pytest.mark.slow
@simulated
async def test_a_session_that_still_polls_asks_for_no_hold(cluster: SimulatedCluster) -> None:
    """It could not send a further poll to end the hold."""
    await start(cluster)
    await asend(probes["b"].note, "leaves a poll behind")
    slow = asyncio.create_task(probes["a"].slow("slow", 1))
    await asyncio.sleep(SOON)

    assert await seconds_of(cluster, acall(probes["b"].note, "quick")) < SOON
    await slow


@pytest.mark.slow
@simulated
async def test_the_reply_to_a_message_is_not_held(cluster: SimulatedCluster) -> None:
    await start(cluster)

    assert await seconds_of(cluster, asend(probes["a"].note, "message")) < SOON


@pytest.mark.slow
@simulated
async def test_a_cancelled_call_is_withdrawn_during_its_hold(cluster: SimulatedCluster) -> None:
    await start(cluster)
    other = liferaft.Actors(Probe, cluster=cluster.client())
    await asend(other["a"].slow, "ahead", 3 * SOON)
    call = asyncio.create_task(acall(probes["a"].note, "cancelled"))
    await asyncio.sleep(SOON)
    assert held_request(cluster)

    call.cancel()
    await asyncio.sleep(1)

    assert ["ahead"] == effects


@pytest.mark.slow
@simulated
async def test_a_call_with_a_short_deadline_asks_for_no_hold(cluster: SimulatedCluster) -> None:
    """Its withdrawal would take one more round trip, for which the margin has no time."""
    await start(cluster)
    with liferaft.deadline(0.5):
        call = asyncio.create_task(probes["a"].slow("slow", 2 * SOON))
    await asyncio.sleep(SOON)

    assert {} == holder_of(cluster)._held
    await call


@pytest.mark.slow
@simulated
async def test_answers_that_come_twice_are_counted_once(cluster: SimulatedCluster) -> None:
    await start(cluster)
    session = own_session()
    assert 1 == session._received

    session._take_answers(0, [Response(1, Result(b""))])

    assert ["x"] == await acall(probes["a"].note, "x")
    assert 2 == session._received


# Refusals and errors.


@pytest.mark.slow
@simulated
async def test_a_refusal_is_not_held_and_not_counted(cluster: SimulatedCluster) -> None:
    await start(cluster)
    store = cluster.stub(ActorStore)
    await acall(store.set_quota, 1)
    began = cluster.now

    with pytest.raises(liferaft.QuotaExceeded):
        await acall(probes["a"].note, "refused")

    assert cluster.now - began < SOON
    await acall(store.set_quota, 10**6)
    assert ["x"] == await acall(probes["a"].note, "x")


@simulated
async def test_an_error_of_the_store_is_left_to_a_poll(cluster: SimulatedCluster) -> None:
    caller = await Caller.of(cluster)
    submit = caller.submit()
    await asyncio.sleep(SOON)

    await acall(cluster.stub(ActorStore).delete, "Probe/a")

    assert await seconds_of(cluster, submit) < SOON
    assert [] == submit.result()
    (answer,) = await acall(caller.store.answers, caller.id, 0)
    assert "deleted" == answer.answer.kind


@simulated
async def test_the_end_of_the_lease_ends_the_hold(cluster: SimulatedCluster) -> None:
    caller = await Caller.of(cluster)
    submit = caller.submit()
    await asyncio.sleep(SOON)

    await acall(cluster.stub(ActorStore).remove_client, caller.id)

    assert await seconds_of(cluster, submit) < SOON
    assert [] == submit.result()


@pytest.mark.slow
@simulated
async def test_a_repeated_batch_gets_no_answer_twice(cluster: SimulatedCluster) -> None:
    await start(cluster)
    caller = await Caller.of(cluster)
    assert 1 == len(await caller.submit())

    assert [] == await caller.submit(received=1)


@simulated
async def test_arguments_by_name_are_not_held(cluster: SimulatedCluster) -> None:
    caller = await Caller.of(cluster)
    submit = caller.submit()
    await asyncio.sleep(SOON)
    request = held_request(cluster)
    named = {"client_id": caller.id, "batch": 2, "received": 0, "requests": []}
    call = replace(request.call, number=1000, arguments=msgspec.Raw(encode(named)))

    request.protocol.receive([encode(call)], cluster.now)
    await asyncio.sleep(SOON)

    assert 2 == cluster.replica("n1")._clients.by_id[caller.id].batch
    assert {} == request.protocol.in_flight
    await submit


@simulated
async def test_only_the_marked_submit_is_held(cluster: SimulatedCluster) -> None:
    caller = await Caller.of(cluster)
    earlier, later = caller.submit(1), caller.submit(2)

    assert await seconds_of(cluster, earlier) < SOON
    assert [] == await later


@pytest.mark.slow
@pytest.mark.parametrize(("role", "is_shown"), [("admin", True), ("client", False)])
def test_a_held_reply_has_a_traceback_only_for_an_admin(role, is_shown, tmp_path: Path) -> None:
    roles = {"n1": ("peer",), "worker": ("worker",), "caller": (role,)}
    entries = [TokenEntry(name, each, token_digest(name * 20)) for name, each in roles.items()]
    (tmp_path / "tokens").write_bytes(msgspec.json.encode(entries))
    (tmp_path / "own").write_text("n1" * 20)
    files = {"tokens": str(tmp_path / "tokens"), "token": str(tmp_path / "own")}
    cluster = SimulatedCluster(ActorStore, size=1, settings=Settings(), checks_class=False)
    config_of = cluster.world._config_of
    cluster.world._config_of = lambda node_id: replace(config_of(node_id), **files)

    async def fail() -> str:
        cluster.world.client_token = "worker" * 20
        cluster.worker([Tally])
        await asyncio.sleep(2)
        cluster.world.client_token = "caller" * 20
        with pytest.raises(KeyError) as raised:
            await acall(liferaft.Actors(Tally)["a"].fail)
        return raised.value.remote_traceback

    with cluster, counted_polls() as polls:
        assert is_shown == ("KeyError" in cluster.run(fail))

    assert [] == polls


# Faults and limits.


@pytest.mark.slow
@simulated
async def test_a_resent_submit_ends_its_hold_and_runs_once(cluster: SimulatedCluster) -> None:
    call = await start_held_call(cluster)
    request = held_request(cluster)

    request.protocol.receive([request.frame], cluster.now)

    assert request.is_answered
    await call
    assert ["slow"] == effects


@pytest.mark.slow
@simulated
async def test_a_closed_connection_loses_no_answer(cluster: SimulatedCluster) -> None:
    call = await start_held_call(cluster, seconds=2 * SOON)
    request = held_request(cluster)

    for host in hosts_of(default_clients[-1]):
        cluster.world.network.reset_connections(host)
    await call

    assert not request.is_connected
    assert ["slow"] == effects


@simulated
async def test_each_hold_ends_in_time_and_leaves_nothing(cluster: SimulatedCluster) -> None:
    first, second = await Caller.of(cluster), await Caller.of(cluster)
    earlier = first.submit()
    await asyncio.sleep(2 * SOON)
    later = second.submit()

    assert await seconds_of(cluster, earlier) < 3 * SOON
    assert SOON < await seconds_of(cluster, later) < 3 * SOON
    assert {} == holder_of(cluster)._marked
    assert {} == holder_of(cluster)._held


@simulated
async def test_a_large_submit_is_not_kept(cluster: SimulatedCluster) -> None:
    caller = await Caller.of(cluster)

    assert await seconds_of(cluster, caller.submit(arguments=bytes(64 * 1024))) < 2 * SOON


@pytest.mark.slow
@simulated
async def test_a_node_that_serves_no_queries_sends_no_answer(cluster: SimulatedCluster) -> None:
    await start(cluster)
    caller = await Caller.of(cluster)

    with mock.patch.object(type(holder_of(cluster)._host), "is_serving", False):
        assert [] == await caller.submit()


@pytest.mark.slow
def test_a_leader_that_steps_down_ends_its_holds() -> None:
    async def run() -> None:
        leader = await cluster.wait_leader()
        caller = await Caller.of(cluster)
        submit = caller.submit()
        await asyncio.sleep(SOON)
        request = held_request(cluster, leader)

        await cluster.world.nodes[leader].driver.transfer(None)

        assert request.is_answered
        assert [] == await submit

    with SimulatedCluster(ActorStore, settings=Settings(), checks_class=False) as cluster:
        cluster.run(run)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["crash", "kill", "restart"])
def test_a_held_call_runs_once_if_its_leader_ends(fault: str) -> None:
    async def run() -> None:
        cluster.worker([Tally])
        tally = liferaft.Actors(Tally)["a"]
        assert 1 == await tally.add(0)
        await asyncio.sleep(1)
        leader = await cluster.wait_leader()
        call = asyncio.create_task(tally.add(2 * SOON))
        await asyncio.sleep(SOON)
        assert held_request(cluster, leader)

        if ending := getattr(cluster, fault)(leader):
            await ending

        assert 2 == await call
        assert 3 == await tally.add(0)

    with SimulatedCluster(ActorStore, settings=Settings(), checks_class=False) as cluster:
        cluster.run(run)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_each_answer_arrives_once_despite_losses_and_an_election(seed: int) -> None:
    draw = random.Random(seed)

    async def call(tally: Tally) -> list[int]:
        results = []
        for _ in range(15):
            await asyncio.sleep(draw.choice([0, 0.01, 0.2]))
            results.append(await tally.add(draw.choice([0, 0, 0.02, HOLD_SECONDS])))
        return results

    async def run() -> None:
        cluster.worker([Tally])
        await asyncio.sleep(2)
        cluster.world.network.conditions = Conditions(loss=0.03, duplicate=0.05, reorder=0.1)
        clients = [liferaft.Actors(Tally, cluster=cluster.client(timeout=60)) for _ in range(2)]
        calls = asyncio.gather(*(call(each["a"]) for each in [clients[0], *clients]))
        await asyncio.sleep(draw.uniform(0.2, 1))
        cluster.crash(await cluster.wait_leader())

        assert list(range(1, 46)) == sorted(each for results in await calls for each in results)

    with SimulatedCluster(
        ActorStore, seed=seed, settings=Settings(), checks_class=False
    ) as cluster:
        cluster.run(run)
