"""`AsyncLock` in virtual time."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import liferaft
from liferaft.recipes import AsyncSession, LockLost, Session
from liferaft.testing import LocalActors
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import simulated

coordination = simulated("Coordination")


@pytest.mark.slow
@coordination
async def test_tasks_share_a_stored_semaphore_and_each_keeps_its_grant(
    cluster: SimulatedCluster,
) -> None:
    async def work(seconds: int) -> None:
        async with semaphore as grant:
            await asyncio.sleep(seconds)
            assert grant is semaphore.grant
        assert await semaphore.acquire()
        grant = semaphore.grant
        await asyncio.sleep(seconds)
        assert not grant.is_lost
        await semaphore.release()
        assert grant.is_lost

    async with AsyncSession(cluster.client()) as session:
        semaphore = session.semaphore("a", 2)
        await asyncio.gather(*map(work, (5, 1, 2)))

        assert ([], False) == (await session.claims(), semaphore.is_acquired)


@pytest.mark.slow
@coordination
async def test_acquire_returns_whether_the_lock_came_in_time(cluster: SimulatedCluster) -> None:
    async with AsyncSession(cluster.client()) as session:
        lock, began = session.lock("a", timeout=7), cluster.now
        assert await asyncio.create_task(lock.acquire())
        assert not await lock.acquire(blocking=False)
        assert not await lock.acquire(timeout=2)
        assert not await lock.acquire()
        assert 9 == round(cluster.now - began)
        await lock.release()

        assert [] == await session.claims()


@coordination
async def test_a_reentrant_lock_counts_blocks_and_calls(cluster: SimulatedCluster) -> None:
    async with AsyncSession(cluster.client()) as session:
        lock = session.lock("a", reentrant=True)
        async with lock as grant:
            assert await asyncio.create_task(lock.acquire(blocking=False))
        assert not grant.is_lost
        await lock.release()

        assert [] == await session.claims()


@pytest.mark.slow
@coordination
async def test_release_reports_a_missing_or_lost_grant(cluster: SimulatedCluster) -> None:
    async with AsyncSession(cluster.client()) as session:
        lock = session.lock("a")
        async with lock:
            with pytest.raises(liferaft.UsageError, match="nothing was released"):
                await lock.release()
        with pytest.raises(liferaft.UsageError, match="no grant"):
            _ = lock.grant
        await lock.acquire()
        await session.force_release("a")
        assert not lock.is_acquired
        with pytest.raises(LockLost):
            await lock.release()

        assert await lock.acquire(blocking=False)


@pytest.mark.slow
@coordination
async def test_a_task_that_has_lost_a_shared_lock_never_gets_the_grant_of_the_next(
    cluster: SimulatedCluster,
) -> None:
    async def follow() -> None:
        assert await asyncio.create_task(lock.acquire())
        assert not lock.grant.is_lost

    async def look() -> None:
        with pytest.raises(liferaft.UsageError, match="several grants"):
            _ = lock.grant

    async with AsyncSession(cluster.client()) as session:
        lock = session.lock("a")
        assert await asyncio.create_task(lock.acquire())
        await session.force_release("a")
        await asyncio.create_task(follow())
        await asyncio.create_task(look())

        assert lock.grant.is_lost
        with pytest.raises(LockLost):
            await asyncio.create_task(lock.release())
        assert not lock.grant.is_lost


@coordination
async def test_a_lock_is_acquired_only_in_the_task_that_holds_it(cluster: SimulatedCluster) -> None:
    async def ask() -> bool:
        return lock.is_acquired

    async with AsyncSession(cluster.client()) as session:
        lock = session.lock("a")
        assert await asyncio.wait_for(lock.acquire(), 60)

        assert lock.is_acquired
        assert not await asyncio.create_task(ask())


@pytest.mark.slow
def test_a_lock_is_acquired_only_in_the_thread_that_holds_it() -> None:
    with LocalActors(), Session() as session, ThreadPoolExecutor(1) as other:
        lock = session.lock("a")
        assert lock.acquire()

        assert lock.is_acquired
        assert not other.submit(lambda: lock.is_acquired).result()


def test_a_new_thread_with_the_id_of_the_ended_holder_does_not_hold_the_lock() -> None:
    def try_lock() -> tuple[bool, bool]:
        return lock.is_acquired, lock.acquire()

    with LocalActors(), Session() as session:
        lock = session.lock("a", timeout=0, reentrant=True)
        outcomes = []
        for _ in range(10):  # Nearly every thread gets the id of the one before it.
            with ThreadPoolExecutor(1) as thread:
                outcomes.append(thread.submit(try_lock).result())

    assert [(False, True)] + [(False, False)] * 9 == outcomes


def test_a_thread_that_waits_for_its_own_lock_is_warned_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with LocalActors(), Session() as session, session.lock("a"):
        assert not session.lock("a").acquire(timeout=0.01)
        assert not session.lock("a").acquire(timeout=0.01)

    assert 1 == caplog.text.count("reentrant=True")


async def test_only_a_wait_for_the_tasks_own_lock_is_a_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def wait() -> None:
        assert not await session.lock("a").acquire(timeout=0.01)

    with LocalActors():
        async with AsyncSession() as session, session.lock("a"):
            await asyncio.create_task(wait())
            assert not await session.lock("a").acquire(blocking=False)
            for lock in (session.lock("b", reentrant=True), session.semaphore("c", 2)):
                async with lock, lock:
                    assert "reentrant=True" not in caplog.text

            await wait()
            assert "reentrant=True" in caplog.text


def test_a_lock_is_no_decorator_because_a_coroutine_or_generator_would_run_without_it() -> None:
    with LocalActors(), Session() as session:
        assert not callable(session.lock("a"))
        assert not callable(AsyncSession().lock("a"))
