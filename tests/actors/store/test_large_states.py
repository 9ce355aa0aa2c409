"""States on disk: their quota, and turns whose state is cold or missing."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

import pytest

import liferaft
from liferaft import InvalidState, LimitReached, NotYet, acall, asend
from liferaft.actors.client.session import POLL_SECONDS
from liferaft.actors.mail import Failed, NoState, StoreRoom
from liferaft.actors.store import ActorStore, overview, placement, usage
from liferaft.actors.worker.headroom import Headroom
from liferaft.replicated.blob import LOADED, Blob, BlobMissing
from liferaft.storage.blobs.values import id_of
from liferaft.testing import SimulatedCluster
from tests.actors.harness import Probe, do, effects, notes, probes, scripted, simulated
from tests.actors.store_bench import Bench, Hand, kinds, mail, report, timer
from tools.sim.checks.actors import check_store

LARGE = "x" * 10_000


@contextmanager
def reads_raising(error: type[Exception]) -> Iterator[mock.Mock]:
    def fail(_: Blob, **_options: bool) -> bytes:
        liferaft.depends_on(LOADED)
        raise error

    load = mock.Mock(side_effect=fail)
    with (
        mock.patch.object(placement, "load_blob", load),
        mock.patch.object(overview, "load_blob", load),
    ):
        yield load


@pytest.fixture
def _with_blobs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage, "store_blob", lambda data: Blob(id_of(data)))


def used(bench: Bench) -> tuple[int, int]:
    check_store("n1", bench.instance)
    return bench.store.quota().used_bytes, bench.store.disk_quota().used_bytes


def test_a_state_above_one_kib_counts_for_the_disk_also_without_a_node(bench: Bench) -> None:
    worker = Hand(bench)
    for size_bytes, expected in [(1025, (463, 1025)), (1024, (1287, 0)), (9000, (463, 9000))]:
        worker.run(state=bytes(size_bytes))
        assert expected == used(bench)
    worker.run(state=None, effects=timer(5))
    assert 9000 == used(bench)[1]

    bench.store.delete("A/a")
    assert (0, 0) == used(bench)


@simulated
async def test_a_full_disk_quota_fails_only_the_commands_that_add_to_it(
    cluster: SimulatedCluster,
) -> None:
    store = cluster.stub(ActorStore)
    await acall(store.set_disk_quota, 55_000)
    await asyncio.gather(*(asend(probes[str(key)].note, LARGE) for key in range(12)))
    cluster.worker([Probe])
    await asyncio.sleep(2)
    first, second, *others = await acall(store.keys, "Probe")
    assert 3 == len(others)

    await acall(store.set_disk_quota, 0)
    with pytest.raises(LimitReached, match="the disk quota of ActorStore is full"):
        await acall(probes[first].note, "more")
    assert [LARGE] == await notes(first)
    await do(lambda probe: probe.notes.append("small"), "new")
    await do(lambda probe: probe.notes.append(probe.notes.pop()[:5000]), first)
    await do(lambda _: liferaft.delete_actor(), second)
    assert 35 == (await acall(store.disk_quota)).used_bytes // 1000


@mock.patch.object(usage, "EXCESS_BYTES_MIN", 0)
@simulated
async def test_a_large_state_needs_no_space_in_memory(cluster: SimulatedCluster) -> None:
    await acall(cluster.stub(ActorStore).set_quota, 3000)
    cluster.worker([Probe])
    for _ in range(2):
        await do(lambda probe: probe.notes.append(LARGE))

    state = await probes.astate("a")
    assert state is not None
    assert {"notes": [LARGE, LARGE]} == state.attributes


@pytest.mark.usefixtures("_with_blobs")
def test_two_mib_of_cold_states_are_read_at_once_and_delay_no_warm_turn(bench: Bench) -> None:
    worker = Hand(bench)
    for key in "abcdef":
        worker.run(key, state=bytes(2**19))
    bench.submit(*map(mail, "abcdefg"))

    with reads_raising(NotYet) as load:
        assert ["A/g"] == [each.actor for each in worker.turns() if each.mails]
    assert [True] * 4 + [False] * 2 == [each.kwargs["may_read"] for each in load.call_args_list]


@pytest.mark.usefixtures("_with_blobs")
def test_a_void_turn_needs_no_state(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(state=bytes(2000))
    bench.submit(query := mail(kind="query", time_left=60))
    bench.withdraw(query)

    with reads_raising(NotYet):
        assert [None] == [each.state for each in worker.turns()]


@pytest.mark.slow
@simulated
async def test_a_cold_state_delays_no_other_turn_and_each_turn_runs_once(
    cluster: SimulatedCluster,
) -> None:
    cluster.worker([Probe])
    await do(lambda probe: probe.notes.append(LARGE))
    with reads_raising(NotYet):
        await asend(probes["a"].slow, "cold", 1)
        await asend(probes["b"].slow, "warm", 200)
        await asyncio.sleep(1)
        assert ["warm"] == effects
    await asyncio.sleep(POLL_SECONDS + 3)

    assert ["warm", "cold"] == effects
    assert [LARGE, "cold"] == await notes()


@simulated
async def test_a_missing_state_fails_only_its_actor_until_it_is_back(
    cluster: SimulatedCluster,
) -> None:
    cluster.worker([Probe])
    await do(lambda probe: probe.notes.append(LARGE))
    await do(lambda probe: liferaft.after(1, probe._ring))
    with reads_raising(BlobMissing):
        await asend(probes["a"].note, "message")
        for use in (
            lambda: acall(probes["a"].note, "call"),
            notes,
            lambda: anext(aiter(liferaft.watch(probes["a"].read))),
            lambda: probes.astate("a"),
        ):
            with pytest.raises(InvalidState, match=r"Probe\['a'\].* missing on each node"):
                await use()
        await acall(probes["b"].note, "other")
        await asyncio.sleep(2)
        assert ["other"] == effects

    assert {LARGE, "message", "ring"} == set(await notes(least=3))


@mock.patch("liferaft.actors.store.failed.ATTEMPTS_MAX", 2)
@simulated
async def test_an_actor_without_its_state_has_dead_letters_and_can_be_deleted(
    cluster: SimulatedCluster,
) -> None:
    store = cluster.stub(ActorStore)
    cluster.worker([Probe])
    await acall(probes["a"].note, LARGE)
    with reads_raising(BlobMissing):
        await asend(probes["a"].do, scripted(lambda _: liferaft.delete_actor()))
        await asyncio.sleep(3)
        (letter,) = await acall(store.dead_letters, "Probe")
        assert "missing on each node" in letter.mail.error

        assert 1 == (await probes.adelete("a")).actors
        assert ["new"] == await acall(probes["a"].note, "new")


@pytest.mark.parametrize(("outcome", "count"), [(NoState, 1), (Failed, 0)])
def test_a_missing_state_does_not_count_against_the_worker(
    bench: Bench, outcome: type, count: int
) -> None:
    worker = Hand(bench)
    bench.submit(*map(mail, "abc"))
    worker.commit(*(report(each, outcome) for each in worker.turns()))
    Hand(bench)
    bench.submit(*map(mail, "de"))

    assert count == len(worker.turns())


def test_a_call_may_have_run_before_its_state_was_lost(bench: Bench) -> None:
    worker = Hand(bench)
    bench.submit(mail())
    worker.die()
    worker = Hand(bench)
    worker.commit(report(worker.turn(), NoState))

    assert ["unknown"] == kinds(bench.answers())


def test_freed_bytes_give_no_headroom_before_their_commit() -> None:
    headroom = Headroom()
    headroom.free = StoreRoom(100, 0, 0)

    assert [None, "disk"] == [headroom.claim("a", 1, -50), headroom.claim("b", 0, 1)]
