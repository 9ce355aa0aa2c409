"""The blocking helpers, with threads, interrupts and forks, on a real node."""

import asyncio
import decimal
import signal
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

import liferaft
from liferaft import RECIPES
from liferaft.recipes import (
    AsyncCron,
    AsyncJobs,
    AsyncRateLimit,
    AsyncSession,
    Counters,
    Cron,
    Firing,
    Grant,
    Jobs,
    LockLost,
    NotGranted,
    Session,
    Store,
    Task,
)
from liferaft.rpc.runtime.bridge import BackgroundLoop
from tests.support.running import output_of, running
from tests.support.signals import INTERRUPTS, Timeout, interrupt, interrupted_by, interrupting_after

pytestmark = [pytest.mark.slow, pytest.mark.processes]

DEADLINE = 60


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with liferaft.Node(RECIPES, data=":memory:") as node:
        yield node.address


@pytest.mark.sample
def test_threads_exclude_each_other_and_may_reenter(address: str) -> None:
    inside: list[int] = []

    def work(_: int) -> int:
        with session.lock("threads", reentrant=True) as grant:
            inside.append(grant.token)
            with session.lock("threads", reentrant=True):
                counters.add("threads")
            assert [grant.token] == inside
            return inside.pop()

    with Session(address) as session, Counters(address) as counters, ThreadPoolExecutor(8) as pool:
        assert 40 == len(set(pool.map(work, range(40)))) == counters.get("threads")


@pytest.mark.parametrize("error", [OSError(), TimeoutError(), KeyboardInterrupt(), SystemExit(3)])
def test_an_exception_leaves_the_block_unchanged_and_releases_the_lock(
    address: str, error: BaseException
) -> None:
    with Session(address) as session:
        with pytest.raises(type(error)) as raised, session.lock("errors"):
            raise error

        assert error is raised.value
        with session.lock("errors", timeout=DEADLINE), pytest.raises(NotGranted):
            session.lock("errors", timeout=0).__enter__()


def test_handlers_on_several_threads_use_the_decimal_context_of_work(address: str) -> None:
    precisions: list[int] = []

    def handle(_: Task[int]) -> None:
        precisions.append(decimal.getcontext().prec)
        jobs.stop()

    with Jobs("decimal", int, cluster=address) as jobs, decimal.localcontext(prec=5):
        jobs.put(1)
        jobs.work(handle, concurrency=4)

    assert [5] == precisions


def test_a_blocking_leader_gets_a_flag_and_keeps_the_lock_until_it_returns(address: str) -> None:
    def lead(grant: Grant) -> str:
        assert threading.current_thread() is threading.main_thread()
        tokens.append(grant.token)
        if len(tokens) == 1:
            pool.submit(session.force_release, "leader")
            assert grant.wait_lost(DEADLINE)
            assert session.is_held("leader", grant.token)
            grant.check()
        return "second term"

    tokens: list[int] = []
    with Session(address, ttl=8) as session, ThreadPoolExecutor(1) as pool:
        assert "second term" == session.lead("leader", lead)


def test_a_block_whose_lock_was_lost_raises_at_its_end(address: str) -> None:
    def hold() -> None:
        with session.lock("lost") as grant:
            session.close()
            assert grant.wait_lost(DEADLINE)

    with Session(address) as session, pytest.raises((LockLost, liferaft.StubClosed)):
        hold()


def test_a_signal_handler_can_stop_a_worker_after_its_job(address: str) -> None:
    with Jobs("signal", cluster=address) as jobs:
        jobs.put("first")
        jobs.put("second")
        previous = signal.signal(signal.SIGUSR1, lambda *_: jobs.stop())
        try:
            jobs.work(lambda _: signal.raise_signal(signal.SIGUSR1))
        finally:
            signal.signal(signal.SIGUSR1, previous)

        assert ['"second"'] == [job.body for job in jobs.jobs()]


def test_a_job_of_an_async_handler_is_not_completed_without_its_work(address: str) -> None:
    async def handle(_: Task) -> None: ...

    def stop_and_handle(task: Task) -> object:
        jobs.stop()
        return handle(task)

    with Jobs("async", cluster=address) as jobs:
        jobs.put("job", attempts=1)
        with pytest.raises(liferaft.UsageError, match="use AsyncJobs"):
            jobs.work(handle)
        jobs.work(stop_and_handle)

        assert 1 == jobs.counts().dead


def test_closing_ends_a_call_of_another_thread(address: str) -> None:
    has_fired = threading.Event()

    def fire(_: Firing) -> None:
        has_fired.set()

    with ThreadPoolExecutor(1) as pool:
        with Cron("each second", "* * * * * *", cluster=address) as cron:
            running_cron = pool.submit(cron.run, fire)
            assert has_fired.wait(DEADLINE)

        assert isinstance(running_cron.exception(DEADLINE), liferaft.StubClosed)


def test_closing_during_a_block_is_not_reported_as_a_loss(address: str) -> None:
    session = Session(address, ttl=1)

    with pytest.raises(liferaft.StubClosed), session.lock("closed in its block"):
        session.close()


def test_iterators_end_and_a_missing_cluster_gets_advice(address: str) -> None:
    with Store(address) as store:
        store.put("a", "1")
        assert [("a", "1")] == list(store.items("a"))
        assert "1" == next(store.watch("a")).value
    absent = liferaft.Client("unix:/nothing", timeout=0.1)
    with Store(absent) as store, pytest.raises(liferaft.Unreachable, match="liferaft up"):
        store.get("a")


def test_threads_share_a_stored_lock_and_close_releases_an_acquired_one(address: str) -> None:
    def work(number: int) -> int:
        if number % 2:
            with lock as grant:
                return grant.token
        assert lock.acquire()
        token = lock.grant.token
        lock.release()
        return token

    with Session(address) as session, ThreadPoolExecutor(4) as pool:
        lock = session.lock("stored")
        assert 12 == len(set(pool.map(work, range(12))))
        assert pool.submit(lock.acquire).result()
        assert not lock.acquire(blocking=False)
        lock.release()
        assert lock.acquire(timeout=-1)

    with pytest.raises(LockLost):
        lock.release()
    with Session(address) as session:
        assert [] == session.members("stored")


def test_global_async_helpers_work_in_each_asyncio_run(address: str) -> None:
    session, limit = AsyncSession(address), AsyncRateLimit("runs", 100, cluster=address)
    jobs, cron = AsyncJobs("runs", cluster=address), AsyncCron("runs", "@yearly", cluster=address)
    lock = session.lock("runs")

    async def use(_: object = None) -> None:
        async with lock:
            await limit.acquire()

    async def main(*, closes: bool) -> None:
        await asyncio.gather(use(), use())
        assert await session.lock("left by a run").acquire(blocking=False)
        await jobs.put("job")
        await jobs.work(lambda _: jobs.stop())
        assert 0 == (await jobs.counts()).ready
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(cron.run(use), 0.05)
        with pytest.raises(liferaft.UsageError, match="one for each loop"):
            await asyncio.to_thread(asyncio.run, session.members("runs"))
        for helper in (session, limit, jobs, cron) if closes else ():
            await helper.close()

    for closes in (False, True, True):
        asyncio.run(main(closes=closes))


def test_closing_in_a_later_asyncio_run_releases_the_locks_of_the_earlier_one(address: str) -> None:
    session = AsyncSession(address, ttl=600)
    assert asyncio.run(session.lock("earlier").acquire())
    asyncio.run(session.close())

    with Session(address) as other:
        assert [] == other.members("earlier")


FORKED_LOCKS = """
import asyncio, os, sys, liferaft
from liferaft.recipes import AsyncSession, Session
session, other = Session(sys.argv[1]), AsyncSession(sys.argv[1])
lock, async_lock = session.lock("forked"), other.lock("forked async")
loop = asyncio.new_event_loop()
assert lock.acquire() and loop.run_until_complete(async_lock.acquire())
if not os.fork():
    for release in (lock.release, lambda: asyncio.run(async_lock.release())):
        try:
            release()
        except liferaft.UsageError:
            print("refused", end=" ")
    print(lock.is_acquired, lock.acquire(False), asyncio.run(async_lock.acquire(False)), end=" ")
    session.close()
    asyncio.run(other.close())
    sys.exit()
os.wait()
print(len(session.members("forked") + session.members("forked async")))
lock.release()
loop.run_until_complete(async_lock.release())
"""


def test_a_stored_lock_holds_nothing_in_a_forked_process(address: str) -> None:
    with running(sys.executable, "-W", "ignore", "-c", FORKED_LOCKS, address) as process:
        assert "refused refused False False False 2\n" == output_of(process).readline()
        assert 0 == process.wait(DEADLINE)


FORKING = """
import os, sys
from liferaft.recipes import Session, NotGranted
session = Session(sys.argv[1])
with session.lock("fork"):
    if not os.fork():
        try:
            session.lock("fork", timeout=0).__enter__()
        except NotGranted:
            print("the child does not hold it", flush=True)
        os._exit(0)
    os.wait()
    print("waiting", flush=True)
    session.barrier("never", 2)
"""


def test_a_fork_has_its_own_session_and_ctrl_c_releases_all_claims(address: str) -> None:
    with running(sys.executable, "-W", "ignore", "-c", FORKING, address) as process:
        lines = [output_of(process).readline() for _ in range(2)]
        with Session(address) as session:
            next(name for name in iter(session.claims, None) if len(name) == 2)
            process.send_signal(signal.SIGINT)

            assert ["the child does not hold it\n", "waiting\n"] == lines
            assert -signal.SIGINT == process.wait(DEADLINE)
            assert [] == session.members("fork")


@pytest.mark.parametrize("function", ["BackgroundLoop.run", "_Call.requests"])
def test_an_interrupt_before_the_block_releases_the_lock(address: str, function: str) -> None:
    with Session(address) as session:
        lock = session.lock(function, timeout=DEADLINE)
        with interrupted_by(Timeout), interrupting_after(function), lock:
            assert not lock.is_acquired, "the block has begun"

        assert lock.acquire()


def test_an_interrupted_acquire_gives_back_its_grant(address: str) -> None:
    with Session(address) as session:
        lock = session.lock("interrupted", timeout=DEADLINE)
        with interrupted_by(Timeout), interrupting_after("BackgroundLoop.run"):
            lock.acquire()

        assert lock.acquire()


@INTERRUPTS
def test_an_interrupt_in_a_handler_ends_the_work(address: str, kind: type[BaseException]) -> None:
    with Jobs(kind.__name__, cluster=address) as jobs:
        jobs.put("job")
        with interrupted_by(kind):
            jobs.work(lambda _: interrupt())


class Interrupting:
    async def compute(self) -> None:
        interrupt()


def test_an_interrupt_in_an_actor_ends_its_worker(address: str) -> None:
    liferaft.send(liferaft.Actors(Interrupting, cluster=address)["a"].compute)
    with interrupted_by(Timeout):
        liferaft.Worker([Interrupting], cluster=address).run()


@pytest.fixture
def switches(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Gets an element whenever a blocking helper passes work to its event loop."""
    found: list[object] = []
    run = BackgroundLoop.run
    monkeypatch.setattr(BackgroundLoop, "run", lambda *given: found.append(1) or run(*given))
    return found


def test_listings_and_watches_switch_threads_once_for_a_page(
    address: str, switches: list[object]
) -> None:
    keys = [b"page/%02d" % number for number in range(30)]
    with Store(address) as store, Jobs("pages", cluster=address) as jobs:
        first = min(store.put(key, "") for key in keys)
        ids = [jobs.put(number, attempts=1) for number in range(30)]
        for _ in range(10):
            with pytest.raises(ZeroDivisionError), jobs.take():
                _ = 1 / 0
        switches.clear()

        assert keys == [key for key, _ in store.items(b"page/")]
        assert keys == [each.key for each in islice(store.watch(b"page/"), 30)]
        assert keys == [each.key for each in islice(store.watch(b"page/", revision=first), 30)]
        assert ids[:10] == [job.id for job in jobs.dead_letters()]
        assert ids[10:] == [job.id for job in jobs.jobs()]
        assert 8 == len(switches)


def test_an_iterator_drops_the_rest_of_its_page_when_the_helper_is_closed(address: str) -> None:
    with Store(address) as store:
        store.put("closed/1", "")
        store.put("closed/2", "")
        items = store.items("closed/")
        next(items)

    with pytest.raises(liferaft.StubClosed):
        next(items)
    with pytest.raises(liferaft.UsageError, match="items may be missing"):
        next(items)


def test_a_value_that_is_not_text_raises_after_the_earlier_items_of_its_page(address: str) -> None:
    with Store(address) as store:
        store.put("text/1", "a")
        store.put("text/2", b"\xff")
        items = store.items("text/")

        assert ("text/1", "a") == next(items)
        with pytest.raises(liferaft.BadInput, match="not UTF-8"):
            next(items)


def test_a_watch_does_not_end_in_silence_after_a_deadline(address: str) -> None:
    with Store(address) as store:
        changes = store.watch("quiet/")
        with pytest.raises(liferaft.LiferaftError), liferaft.deadline(0):
            next(changes)

        with pytest.raises(liferaft.UsageError, match="Start a new watch"):
            next(changes)
