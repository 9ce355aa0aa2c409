"""Each public duration accepts a `timedelta`, and a command does so from `EVERYDAY_LEVEL` on."""

import asyncio
import contextvars
import inspect
from contextlib import AsyncExitStack, suppress
from datetime import timedelta
from random import Random
from types import SimpleNamespace

import pytest

import liferaft
import liferaft.http
import liferaft.interceptors
import liferaft.recipes
import liferaft.testing
from liferaft import acall
from liferaft.errors import InvariantViolated
from liferaft.interceptors import retry
from liferaft.levels import EVERYDAY_LEVEL
from liferaft.node.local_cluster import LocalCluster, free_addresses
from liferaft.recipes import (
    AsyncCron,
    AsyncJobs,
    AsyncRateLimit,
    AsyncSession,
    AsyncStore,
    NotGranted,
    Session,
    Store,
)
from liferaft.recipes.counter import Counter
from liferaft.recipes.helpers.grant import VALID_PART
from liferaft.testing import LocalActors, ManualClock, SimulatedCluster

SEVEN = timedelta(seconds=7)
BRIEF = timedelta(milliseconds=20)


class Alarm:
    def __init__(self) -> None:
        self._has_rung = False

    def set(self, delay: timedelta) -> None:
        liferaft.after(delay, self._ring)

    def _ring(self) -> None:
        self._has_rung = True

    @liferaft.query
    def has_rung(self) -> bool:
        return self._has_rung


class Sleeper:
    async def sleep(self) -> None:
        await asyncio.sleep(100)


async def forever(_):
    await asyncio.Event().wait()


async def until(condition):
    while not await condition():  # noqa: ASYNC110 - virtual time
        await asyncio.sleep(0.1)


async def absent(store):
    return await store.get("k") is None


async def enter(block):
    async with block:
        pass


async def first_run_ends(work):
    """Run a worker, and return the seconds for which its first handler runs."""
    clock = asyncio.get_running_loop().time
    ended = asyncio.get_running_loop().create_future()

    async def handler(_):
        began = clock()
        try:
            await forever(None)
        finally:
            ended.done() or ended.set_result(clock() - began)

    worker = asyncio.ensure_future(work(handler))
    try:
        return await ended
    finally:
        worker.cancel()
        await asyncio.wait([worker])


async def put_ttl(w):
    await w.store.put("k", "v", ttl=SEVEN)
    await until(lambda: absent(w.store))


async def create_lease(w):
    await w.store.put("k", "v", lease=await w.store.create_lease(SEVEN))
    await until(lambda: absent(w.store))


async def lease(w):
    async with w.store.lease(SEVEN) as grant:
        return (await w.cluster.stub(liferaft.recipes.KeyValue).lease(grant.token)).ttl


async def session_ttl(w):
    async with AsyncSession(w.client, ttl=SEVEN) as session, session.lock("a") as grant:
        return grant.seconds_left / VALID_PART


async def delay(w):
    await w.jobs.put(1, delay=SEVEN)
    await enter(w.jobs.take())


async def backoff(w):
    return (await w.jobs.job(await w.jobs.put(1, backoff=SEVEN))).backoff


async def visibility(w):
    await w.jobs.put(1)
    async with AsyncJobs("q", cluster=w.client, visibility=SEVEN) as jobs, jobs.take() as task:
        return task.seconds_left / VALID_PART


async def work(w):
    await w.jobs.put(1)
    return await first_run_ends(lambda handler: w.jobs.work(handler, time_limit=SEVEN))


async def cron(w):
    async with AsyncCron("c", "* * * * * *", cluster=w.client) as schedule:
        return await first_run_ends(lambda handler: schedule.run(handler, time_limit=SEVEN))


async def per(w):
    async with AsyncRateLimit("r", 1, per=SEVEN, cluster=w.client) as limit:
        await limit.acquire()
        await limit.acquire()


async def permit(w):
    async with AsyncRateLimit("r", 1, per=100, cluster=w.client) as limit:
        await limit.acquire()
        await limit.acquire(timeout=SEVEN)


async def timer(w):
    alarm = w.cluster.stub(Alarm)
    await alarm.set(SEVEN)
    await until(alarm.has_rung)


async def actor_timer(w):
    w.cluster.worker([Alarm])
    alarm = liferaft.Actors(Alarm, cluster=w.client)["a"]
    await acall(alarm.set, SEVEN)
    await until(lambda: acall(alarm.has_rung))


async def worker(w):
    w.cluster.worker([Sleeper], time_limit=SEVEN)
    with liferaft.deadline(60), suppress(liferaft.RemoteError, liferaft.OutcomeUnknown):
        await liferaft.Actors(Sleeper, cluster=w.client)["a"].sleep()


async def deadline(_):
    with liferaft.deadline(SEVEN):
        return liferaft.time_left()


async def retries(_):
    async def refuse(_):
        raise liferaft.NoLeader

    longest = Random()
    longest.random = lambda: 1.0
    interceptor = retry(2, backoff=2 * SEVEN, backoff_max=SEVEN, random=longest)
    await interceptor(SimpleNamespace(is_idempotent=True, has_streams=False), refuse)


def while_down(use):
    async def run(w):
        w.cluster.kill(*w.cluster.nodes)
        await use(w)

    return run


async def lagging(w):
    w.cluster._lagging = lambda: ["n1"]
    with suppress(InvariantViolated):
        await w.cluster.wait_equal(SEVEN)


# Each use takes 7 virtual seconds, or returns the seconds that it has observed. Another session
# holds the lock "held" and the semaphore "full".
USES = {
    "after": timer,
    "after in an actor": actor_timer,
    "deadline": deadline,
    "retry": retries,
    "Worker": worker,
    "Session": session_ttl,
    "lock": lambda w: enter(w.session.lock("held", timeout=SEVEN)),
    "acquire": lambda w: w.session.lock("held").acquire(timeout=SEVEN),
    "read_lock": lambda w: enter(w.session.read_lock("held", timeout=SEVEN)),
    "write_lock": lambda w: enter(w.session.write_lock("held", timeout=SEVEN)),
    "semaphore": lambda w: enter(w.session.semaphore("full", 1, timeout=SEVEN)),
    "lead": lambda w: w.session.lead("held", forever, timeout=SEVEN),
    "register": while_down(lambda w: w.session.register("a", timeout=SEVEN)),
    "barrier": lambda w: w.session.barrier("b", 2, timeout=SEVEN),
    "double_barrier": lambda w: enter(w.session.double_barrier("b", 2, timeout=SEVEN)),
    "Store.put": put_ttl,
    "create_lease": create_lease,
    "lease": lease,
    "Jobs": visibility,
    "delay": delay,
    "backoff": backoff,
    "take": lambda w: enter(w.jobs.take(timeout=SEVEN)),
    "work": work,
    "Cron.run": cron,
    "RateLimit": per,
    "RateLimit.acquire": permit,
    "stub": while_down(lambda w: w.cluster.stub(Alarm, timeout=SEVEN).has_rung()),
    "client": while_down(lambda w: AsyncStore(w.cluster.client(timeout=SEVEN)).get("k")),
    "wait_leader": while_down(lambda w: w.cluster.wait_leader(SEVEN)),
    "wait_equal": lagging,
}


def simulate(use):
    async def main():
        await cluster.wait_leader()
        client = cluster.client()
        async with AsyncExitStack() as stack:
            hold = stack.enter_async_context
            other = await hold(AsyncSession(client))
            await other.lock("held").acquire()
            await other.semaphore("full", 1).acquire()
            world = SimpleNamespace(
                cluster=cluster,
                client=client,
                session=await hold(AsyncSession(client)),
                store=await hold(AsyncStore(client)),
                jobs=await hold(AsyncJobs("q", cluster=client)),
            )
            began, observed = cluster.now, None
            with suppress(NotGranted, liferaft.Unreachable, liferaft.NoLeader):
                observed = await use(world)
            return observed if isinstance(observed, float) else cluster.now - began

    with SimulatedCluster({"Alarm": Alarm, **liferaft.RECIPES}, size=1) as cluster:
        return cluster.run(main)


@pytest.mark.slow
@pytest.mark.parametrize("name", USES)
def test_a_timedelta_means_its_seconds(name):
    assert pytest.approx(7.2, abs=0.8) == simulate(USES[name])


@pytest.mark.slow
def test_an_empty_timedelta_makes_one_attempt():
    """It is not equal to 0, with which the helpers compare a timeout."""

    async def stay(barrier):
        async with barrier:
            await forever(None)

    async def use(w):
        zero = timedelta(0)
        assert not await w.session.lock("held").acquire(timeout=zero)
        assert not await w.session.lock("held", timeout=zero).acquire()
        with pytest.raises(NotGranted):
            await w.session.lead("held", forever, timeout=zero)
        staying = asyncio.ensure_future(stay(w.session.double_barrier("b", 2)))
        await asyncio.sleep(0.3)
        await asyncio.wait_for(enter(w.session.double_barrier("b", 2, timeout=zero)), 5)
        staying.cancel()
        await asyncio.wait([staying])

    assert simulate(use) < 2


@pytest.mark.slow
def test_a_negative_timedelta_does_not_mean_that_a_lock_waits_for_ever():
    with LocalActors(), Session() as session, pytest.raises(liferaft.BadInput, match="is -1"):
        session.lock("a").acquire(timeout=timedelta(seconds=-1))


@pytest.mark.slow
def test_the_blocking_helpers_and_the_clock_of_local_actors():
    with LocalActors() as world, Store() as store, Session(ttl=SEVEN) as session:
        store.put("k", "v", ttl=SEVEN)
        world.advance(SEVEN - BRIEF)
        assert "v" == store.get("k")
        asyncio.run(world.aadvance(BRIEF))
        assert store.get("k") is None
        with session.lock("a", timeout=SEVEN) as grant:
            assert not grant.wait_lost(BRIEF)


@pytest.mark.slow
def test_the_clock_of_the_simulator():
    with SimulatedCluster(Counter, size=1) as cluster:
        began = cluster.now
        cluster.sleep(SEVEN)
        assert pytest.approx(7) == cluster.now - began


def test_settings():
    node = liferaft.Node(Counter, data=":memory:", compare_interval=SEVEN)

    assert 7.0 == node._settings.compare_interval
    assert 7.0 == liferaft.Client("127.0.0.1:1", timeout=SEVEN).timeout
    assert 7.0 == liferaft.http.Gateway(timeout=SEVEN)._timeout
    assert 7.0 == liferaft.SystemNetwork(frame_timeout=SEVEN)._frame_timeout


def test_a_setting_that_is_no_time_refuses_a_timedelta():
    with pytest.raises(liferaft.ConfigurationError, match="keep_entries"):
        liferaft.Node(Counter, data=":memory:", keep_entries=SEVEN)


@pytest.mark.parametrize(
    "connect",
    [
        lambda at: liferaft.connect(Counter, at, timeout=BRIEF),
        lambda at: asyncio.run(liferaft.aconnect(Counter, at, timeout=BRIEF)),
        lambda at: liferaft.describe(at, timeout=BRIEF),
        lambda at: liferaft.CallerStubCreator(Counter, timeout=BRIEF).connect(at),
    ],
)
def test_the_timeout_of_connecting(connect):
    with pytest.raises(liferaft.Unreachable, match=r"waited 0\.02 s"):
        connect(free_addresses(1)[0])


@pytest.mark.slow
async def test_the_times_of_a_server_and_of_its_network():
    network = liferaft.LeakyNetwork(
        liferaft.SystemNetwork(), seed=1, outgoing=liferaft.Leak(delay_min=BRIEF, delay_max=0.03)
    )
    server = await liferaft.aserve(
        Sleeper(),
        "127.0.0.1:0",
        limits=liferaft.Limits(handshake_timeout=SEVEN, silence_max=SEVEN),
        memory=liferaft.MemoryLimits(session_idle_max=SEVEN),
    )
    clock = asyncio.get_running_loop().time
    began = clock()
    async with liferaft.aconnect(Sleeper, server.address, network=network):
        assert clock() - began >= 0.02
        server._server._sweep()
        await server.astop(drain=BRIEF)


@pytest.mark.slow
@pytest.mark.processes
async def test_the_times_of_real_nodes():
    leak = liferaft.Leak(delay_max=BRIEF)
    objects = ["Counter=liferaft.recipes.counter:Counter"]
    async with LocalCluster(1, objects=objects, leak=leak) as cluster:
        await cluster.wait_leader(10 * SEVEN)
        await cluster.set_leak("n1", leak)
        async with liferaft.AsyncMonitor(cluster.address) as monitor:
            assert "n1" == (await monitor.status(SEVEN)).leader
        await cluster.stop(SEVEN)
    async with liferaft.Node(Counter, data=":memory:") as node:
        await node.await_leader(10 * SEVEN)
        assert 1 == await (await node.astub(Counter, timeout=SEVEN)).add("a")


def test_each_public_duration_is_annotated_for_a_timedelta():
    durations = {"seconds", "timeout", "ttl", "time_limit", "visibility", "delay", "backoff", "per"}
    modules = (liferaft, liferaft.recipes, liferaft.testing, liferaft.interceptors, liferaft.http)
    named = [getattr(module, name) for module in modules for name in module.__all__]
    members = [each for cls in named if inspect.isclass(cls) for each in vars(cls).values()]

    only_numbers = {
        function.__qualname__
        for function in filter(inspect.isfunction, named + members)
        for name, annotation in function.__annotations__.items()
        if name in durations and "timedelta" not in str(annotation)
        if function.__name__ == "__init__" or not function.__name__.startswith("_")
    }

    # The annotations of a replicated method decide how the log is decoded.
    assert {"KeyValue.grant", "KeyValue.put"} == only_numbers


# Inside a replicated class.


def clock_at(level, instance):
    clock = ManualClock(instance)
    clock._commands.rules = level
    return clock


def test_a_command_sets_a_timer_from_the_level_on():
    clock = clock_at(EVERYDAY_LEVEL, Alarm())
    clock.stub.set(SEVEN)

    clock.advance(SEVEN - BRIEF)
    assert not clock.stub.has_rung()
    clock.advance(BRIEF)
    assert clock.stub.has_rung()


NO_NUMBER = "is datetime.timedelta(seconds=7): give a number of seconds, or math.inf for no limit"
NO_SECONDS = "is datetime.timedelta(seconds=7): give a number of seconds. Nothing was changed"

# What a command can call, and what release 0.2.0 raised.
IN_COMMAND = {
    "after": (
        lambda self: self.set(SEVEN),
        liferaft.InvalidArgument(
            "the delay of a timer must be a number of seconds from 0 to 10,000,000,000, not a"
            " timedelta. No timer was changed, but the earlier changes of this command remain"
        ),
    ),
    "deadline": (
        lambda _: liferaft.deadline(SEVEN).__enter__(),
        liferaft.ConfigurationError(f"the deadline {NO_NUMBER}"),
    ),
    "retry": (lambda _: retry(backoff=SEVEN), liferaft.ConfigurationError(f"backoff {NO_NUMBER}")),
    "Limits": (
        lambda _: liferaft.Limits(silence_max=SEVEN),
        liferaft.ConfigurationError(f"silence_max {NO_NUMBER}"),
    ),
    "Leak": (
        lambda _: liferaft.Leak(delay_max=SEVEN),
        liferaft.ConfigurationError("delay_max is 0:00:07: it must be a number of at least 0"),
    ),
    "Worker": (
        lambda _: liferaft.Worker([Sleeper], time_limit=SEVEN),
        liferaft.BadInput(f"time_limit {NO_SECONDS}"),
    ),
    "AsyncJobs": (
        lambda _: AsyncJobs("q", visibility=SEVEN),
        liferaft.BadInput(f"visibility {NO_SECONDS}"),
    ),
}


class Caller(Alarm):
    def use(self, name: str) -> None:
        IN_COMMAND[name][0](self)


@pytest.mark.parametrize("name", IN_COMMAND)
def test_below_the_level_a_command_raises_what_it_raised_before(name):
    expected = IN_COMMAND[name][1]

    with pytest.raises(type(expected)) as raised:
        clock_at(EVERYDAY_LEVEL - 1, Caller()).stub.use(name)

    assert str(expected) == str(raised.value)


@pytest.mark.parametrize("name", ["deadline", "retry", "Limits", "Leak"])
def test_from_the_level_on_a_command_passes_a_timedelta(name):
    contextvars.copy_context().run(clock_at(EVERYDAY_LEVEL, Caller()).stub.use, name)
