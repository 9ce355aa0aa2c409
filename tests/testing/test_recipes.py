"""The fixture `local_actors`, with the global helpers that an application has."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

import pytest

import liferaft
from liferaft.recipes import (
    AsyncCounters,
    AsyncJobs,
    AsyncSession,
    AsyncStore,
    Counters,
    Cron,
    Firing,
    Jobs,
    LockLost,
    NotGranted,
    RateLimit,
    Session,
    Store,
    Task,
)
from liferaft.recipes.counter import Counter
from liferaft.rpc.runtime import bridge
from liferaft.testing import (
    LocalActors,
    LocalActorsFactory,
    SimulatedClusterFactory,
)
from tests.support.configured import configured_cluster

HOUR = 3600
DAY = 24 * HOUR

async_store = AsyncStore()


class Order:
    def ship(self) -> None:
        with Jobs("mails") as mails:
            mails.put(liferaft.key(), delay=HOUR)

    def confirm(self) -> None:
        with Jobs("mails") as mails, ThreadPoolExecutor() as pool:
            mails.put("ann")
            pool.submit(mails.put, "bob").result()

    async def note(self) -> None:
        await async_store.put("note", liferaft.key())


orders = liferaft.Actors(Order)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["", liferaft.Client(timeout=1)], ids=["none", "client"])
def test_each_test_begins_with_empty_recipes(cluster: str | liferaft.Client) -> None:
    counters, session = Counters(cluster), Session(cluster)
    limit = RateLimit("api", 1, per=HOUR, cluster=cluster)
    with counters, session, limit:
        for _ in range(2):
            with LocalActors(Order):
                liferaft.Actors(Order, cluster=cluster)["a"].ship()
                assert 1 == counters.add("visits")
                assert session.lock("report").acquire(timeout=0)
                assert [True, False] == [limit.allow(), limit.allow()]


@pytest.mark.slow
@pytest.mark.processes
def test_a_connected_helper_leaves_its_cluster_for_the_test(tmp_path: Path) -> None:
    with (
        configured_cluster(liferaft.RECIPES, tmp_path) as cluster,
        Store() as store,
        Store(cluster.address) as named,
        Session() as session,
    ):
        store.put("key", "real")
        with Session(cluster.address) as other, other.lock("real") as grant:
            with LocalActors():
                assert store.get("key") is None
                store.put("key", "local")
                assert "real" == named.get("key")
                assert session.lock("local").acquire()  # Both sessions have the same id.

            assert "real" == store.get("key")
            with session.lock("local", timeout=0):
                assert session.is_held("real", grant.token)


@pytest.mark.parametrize(
    "connect",
    [
        lambda: liferaft.connect(Counter),
        lambda: liferaft.connect(Counter, "name:counter"),
        lambda: asyncio.run(liferaft.aconnect(Counter)),
        lambda: liferaft.serve(Order(), "127.0.0.1:0", register="orders"),
        lambda: liferaft.Client().connect(Counter),
        lambda: liferaft.Admin().members(),
    ],
)
def test_other_ways_to_the_configured_cluster_are_refused(connect: Callable[[], object]) -> None:
    with LocalActors(), pytest.raises(liferaft.UsageError, match="must not reach"):
        connect()


def test_a_test_that_has_not_called_the_fixture_reaches_no_cluster(
    local_actors: LocalActorsFactory,
) -> None:
    with Store() as store:
        with pytest.raises(liferaft.UsageError, match="has no other one yet"):
            store.put("key", "value")
        with pytest.raises(liferaft.UsageError, match="has no other one yet"):
            orders["a"].ship()
        local_actors()
        assert store.get("key") is None


@pytest.mark.slow
def test_a_simulation_with_a_worker_takes_async_helpers_and_refuses_blocking_ones(
    simulated_cluster: SimulatedClusterFactory,
) -> None:
    cluster = simulated_cluster(liferaft.RECIPES, size=1)
    cluster.worker([Order])

    assert 1 == cluster.run(AsyncCounters().add("visits"))
    with pytest.raises(liferaft.UsageError, match="Use AsyncCounters"):
        Counters().add("visits")


def test_one_clock_runs_messages_delays_and_leases(local_actors: LocalActorsFactory) -> None:
    world = local_actors(Order, start_wall=0)
    with Jobs("mails") as mails, Store() as store:
        world.work(mails, lambda task: store.put(task.value, str(world.now), ttl=60))
        liferaft.send(orders["a"].ship)

        world.advance(HOUR + 59)
        assert "3600.0" == store.get("a")
        world.advance(1)
        assert store.get("a") is None


def test_a_job_runs_after_exactly_its_delay() -> None:
    done: list[Task] = []
    with LocalActors() as world, Jobs("mails") as mails:
        world.work(mails, done.append)
        world.advance(0.2)
        mails.put("ann", delay=0.1)  # As floats, 0.2 + 0.1 is more than 0.3.
        world.advance(0.1)

        assert 1 == len(done)


def test_work_runs_the_ready_jobs_on_the_thread_of_the_test() -> None:
    threads = []
    with LocalActors() as world, Jobs("mails") as mails:
        mails.put("ann")
        world.work(mails, lambda _: threads.append(threading.current_thread()))

        assert [threading.current_thread()] == threads


def test_a_blocking_put_runs_its_job_on_any_thread() -> None:
    done: list[Task] = []
    with LocalActors() as world, Jobs("mails") as mails, ThreadPoolExecutor() as pool:
        world.work(mails, done.append)
        mails.put("ann")
        assert 1 == len(done)
        pool.submit(mails.put, "bob").result()
        assert 2 == len(done)


def test_the_jobs_of_an_actor_run_neither_at_a_delayed_put_nor_at_the_end() -> None:
    done: list[Task] = []
    with Jobs("mails") as mails, LocalActors(Order) as world:
        world.work(mails, done.append)
        orders["a"].confirm()
        mails.put("eve", delay=1)

    assert [] == done


def test_a_put_in_a_handler_only_adds_the_job() -> None:
    def report(_: Firing) -> None:
        mails.put("job")
        done.append("report")

    done: list[str] = []
    with LocalActors() as world, Jobs("mails") as mails, Jobs("other") as other:
        world.work(mails, lambda task: done.append(task.value))
        world.work(Cron("report", "0 3 * * *"), report)
        world.advance(DAY)
        other.put("ann")
        with other.take():
            mails.put("late")

        assert ["report", "job"] == done


async def test_a_put_on_an_event_loop_only_adds_the_job() -> None:
    with LocalActors() as world, Jobs("mails") as mails:
        world.work(mails, fail)
        mails.put("ann")

        assert 1 == mails.counts().ready


def fail(_: object) -> None:
    raise OSError("down")


def test_a_failed_job_fails_the_test() -> None:
    with LocalActors() as world, Jobs("mails") as mails:
        mails.put("ann")
        with pytest.raises(AssertionError, match=r"(?s)^a job of 'mails': OSError: down.*in fail"):
            world.work(mails, fail)


def test_the_end_reports_a_job_that_has_failed_in_put() -> None:
    def sign_up() -> None:
        with LocalActors() as world, Jobs("mails") as mails:
            world.work(mails, fail)
            added.extend([mails.put("ann"), mails.put("bob")])

    added: list[object] = []
    with pytest.raises(AssertionError, match="OSError: down"):
        sign_up()
    assert 2 == len(added)


def test_a_failed_test_shows_the_job_that_has_failed_in_put() -> None:
    def sign_up() -> None:
        with LocalActors() as world, Jobs("mails") as mails:
            world.work(mails, fail)
            mails.put("ann")
            raise LookupError("no mail")

    with pytest.raises(LookupError, match="OSError: down"):
        sign_up()


def test_a_later_call_of_work_lets_a_job_take_the_lock_of_its_producer() -> None:
    def handle(task: Task) -> None:
        with session.lock("order"):
            done.append(task.value)

    done: list[str] = []
    with LocalActors() as world, Jobs("mails") as mails, Session() as session:
        with session.lock("order"):
            mails.put("ann")
        world.work(mails, handle)

    assert ["ann"] == done


async def test_actors_and_helpers_warn_of_a_blocked_loop(caplog: pytest.LogCaptureFixture) -> None:
    with LocalActors(Order), Jobs("mails") as mails:
        for call in (orders["a"].ship, mails.counts):
            bridge._has_warned.clear()
            caplog.clear()
            call()
            assert "stops the running event loop" in caplog.text


def test_an_allowed_failure_of_a_job_ends_as_a_dead_letter() -> None:
    with LocalActors(allow_failures=True) as world, Jobs("mails") as mails:
        world.work(mails, fail)
        mails.put("ann", attempts=3)
        world.advance(DAY)

        assert 3 == len(world.failures)
        assert 1 == mails.counts().dead


def test_a_job_that_puts_itself_is_an_error() -> None:
    with LocalActors() as world, Jobs("mails") as mails:
        world.work(mails, lambda task: mails.put(task.value))
        mails.put("ann", delay=1)
        with pytest.raises(AssertionError, match="the last was a job of 'mails'"):
            world.advance(1, mails_max=5)


def test_work_refuses_a_real_cluster_and_a_function_that_nothing_awaits() -> None:
    with LocalActors() as world:
        with pytest.raises(liferaft.UsageError, match="real cluster"):
            world.work(Jobs("mails", cluster="127.0.0.1:1"), fail)
        with pytest.raises(liferaft.UsageError, match="use AsyncJobs"):
            world.work(Jobs("mails"), asyncio.sleep)  # type: ignore[arg-type] # the mistake


def test_a_schedule_runs_at_each_of_its_times() -> None:
    times: list[datetime] = []
    cron = Cron("report", "0 3 * * *")
    with LocalActors(start_wall=0) as world:
        world.work(cron, lambda firing: times.append(firing.time))
        world.advance(2 * DAY)

    assert [3 * HOUR, DAY + 3 * HOUR] == [each.timestamp() for each in times]


def test_the_worker_of_a_schedule_follows_the_clock() -> None:
    def note(firing: Firing) -> None:
        times.append(firing.time.timestamp())
        cron.stop()

    times: list[float] = []
    cron = Cron("report", "0 3 * * *", missed="all")
    with LocalActors(start_wall=0) as world, cron, ThreadPoolExecutor() as pool:
        running = pool.submit(cron.run, note)
        while not running.done():
            world.advance(HOUR)

    assert 3 * HOUR == times[0] % DAY


def test_a_holder_keeps_its_grants_while_the_clock_jumps() -> None:
    with LocalActors() as world, Session() as session, Store() as store, Jobs("mails") as mails:
        mails.put("ann")
        with session.lock("report") as grant, store.lease() as lease, mails.take():
            store.put("alive", "yes", lease=lease)
            world.advance(30 * DAY)

            assert session.is_held("report", grant.token)
            assert "yes" == store.get("alive")
            assert 1 == mails.counts().running


def test_a_held_lock_is_refused_without_a_wait() -> None:
    with LocalActors(), Session() as session, session.lock("report"):
        assert not session.lock("report").acquire(blocking=False)


def test_timeouts_pass_although_the_clock_stands_still() -> None:
    with LocalActors(), Jobs("mails") as mails, Store() as store:
        with pytest.raises(NotGranted), mails.take(timeout=0.01):
            pass
        with pytest.raises(liferaft.DeadlineExceeded), liferaft.deadline(0.01):
            next(store.watch("nothing"))


def test_a_wait_for_a_permit_moves_the_clock() -> None:
    with LocalActors(start_wall=0) as world, RateLimit("api", 1, per=HOUR) as limit:
        with Jobs("mails") as mails:
            world.work(mails, lambda _: limit.acquire())
            mails.put("ann")
            mails.put("bob")
            world.advance(0)

        assert HOUR <= world.now < 2 * HOUR


def test_a_wait_for_a_permit_ends_at_its_timeout_on_the_clock() -> None:
    with LocalActors(start_wall=0) as world, RateLimit("api", 1, per=DAY) as limit:
        limit.acquire()
        with pytest.raises(NotGranted):
            limit.acquire(timeout=HOUR)

        assert HOUR == world.now


async def test_a_test_and_its_actors_share_an_async_helper() -> None:
    for key in "ab":
        with LocalActors(Order):
            assert await async_store.get("note") is None
            await orders[key].note()
            assert key == await async_store.get("note")


async def test_an_async_handler_runs_on_the_loop_of_the_test() -> None:
    async def handle(task: Task[str]) -> None:
        loops.append(asyncio.get_running_loop())

    loops: list[asyncio.AbstractEventLoop] = []
    with LocalActors() as world:
        mails = AsyncJobs("mails", str)
        await mails.put("ann")
        world.work(mails, handle)
        with pytest.raises(liferaft.UsageError, match="aadvance"):
            world.advance(0)
        await world.aadvance(0)

    assert [asyncio.get_running_loop()] == loops


async def test_a_watch_waits_for_the_next_change() -> None:
    with LocalActors():
        async with AsyncSession() as session:
            members = session.watch("web")
            assert [] == await anext(members)
            change = asyncio.ensure_future(anext(members))
            await session.register("web", "host")

            assert ["host"] == [each.value for each in await change]


async def test_a_call_that_waits_ends_with_its_test() -> None:
    with LocalActors():
        members = AsyncSession().watch("web")
        await anext(members)
        change = asyncio.ensure_future(anext(members))

    with pytest.raises(liferaft.StubClosed, match="has ended"):
        await change


async def test_a_worker_and_a_leader_do_not_continue_in_the_configured_cluster() -> None:
    async def hang(_: object) -> None:
        await all_run.wait()
        await asyncio.Event().wait()

    all_run = asyncio.Barrier(3)
    with LocalActors():
        mails = AsyncJobs("mails")
        await mails.put("ann")
        working = asyncio.create_task(mails.work(hang))
        leading = asyncio.create_task(AsyncSession().lead("web", hang))
        await all_run.wait()

    with pytest.raises(liferaft.UsageError, match="still works for local_actors"):
        await working
    with pytest.raises(LockLost):
        await leading
