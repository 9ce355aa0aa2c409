"""`AsyncSession` in virtual time: losses, cancellations, elections and their cost."""

import asyncio

import pytest

import liferaft
from liferaft.errors import BadInput
from liferaft.recipes import AsyncSession, Grant, LockLost, NotGranted
from liferaft.testing.sim.environment.loop import running_loop
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import commands, cut_off, simulated

coordination = simulated("Coordination")


async def hold(session: AsyncSession, seconds: float, tokens: list[int] | None = None) -> None:
    async with session.lock("lock") as grant:
        if tokens is not None:
            tokens.append(grant.token)
        try:
            await asyncio.sleep(seconds)
        finally:
            assert tokens is None or tokens[-1] == grant.token, "there were two holders"


@pytest.mark.slow
@coordination
async def test_a_lock_and_its_release_cost_two_commands(cluster: SimulatedCluster) -> None:
    async with AsyncSession(cluster.client()) as session:
        await hold(session, 0)
        before = commands(cluster)
        for _ in range(10):
            await hold(session, 0)

        assert commands(cluster) - before in (20, 21)  # One entry may only advance log time.


@pytest.mark.slow
@coordination
async def test_waiting_clients_cause_no_work_but_their_renewals(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    sessions = [AsyncSession(cluster.client(), ttl=40) for _ in range(50)]
    tasks = [asyncio.create_task(hold(session, 15)) for session in sessions]
    await asyncio.sleep(1)
    replica = cluster.replica(await cluster.wait_leader())
    before, woken = commands(cluster), []
    monkeypatch.setattr("liferaft.recipes.coordination.changed", lambda *keys: woken.append(keys))
    await asyncio.sleep(10)

    assert (49, []) == (len(replica.names()[0].waiters), woken)
    assert commands(cluster) - before <= 50 + 10  # the leader appends a few entries of its own
    monkeypatch.undo()
    for task, session in zip(tasks, sessions, strict=True):
        task.cancel()
        await session.close()


@pytest.mark.slow
@pytest.mark.parametrize("rate", [1.0, 1.05])
@coordination
async def test_a_holder_that_is_cut_off_is_cancelled_before_the_next_grant(
    cluster: SimulatedCluster, rate: float
) -> None:
    cluster.world.machines[await cluster.wait_leader()].clock.run_at(rate, true=cluster.now)
    states: list[str] = []
    tokens: list[int] = []
    async with (
        AsyncSession(cluster.client(), ttl=20, on_state=states.append) as first,
        AsyncSession(cluster.client()) as second,
    ):
        holder = asyncio.create_task(hold(first, 100, tokens))
        await asyncio.sleep(1)
        waiter = asyncio.create_task(hold(second, 0, tokens))
        cut_off(cluster, "app-1")
        with pytest.raises(LockLost, match="the claim to 'lock' was lost"):
            await holder
        await waiter
        cluster.heal()
        await hold(first, 0, tokens)

        assert sorted(set(tokens)) == tokens
        assert ["connected", "suspended", "lost", "connected"] == states


@pytest.mark.slow
@coordination
async def test_a_holder_keeps_its_lock_through_elections_and_wrong_wall_clocks(
    cluster: SimulatedCluster,
) -> None:
    async with AsyncSession(cluster.client(), ttl=10) as session, session.lock("lock") as grant:
        for jump in (3e7, -3e7):
            leader = await cluster.wait_leader()
            cluster.world.machines[leader].clock.wall_error = jump
            await asyncio.sleep(6)
            cluster.crash(leader)
            await asyncio.sleep(6)
            await cluster.restart(leader)

        assert await session.is_held("lock", grant.token)


@pytest.mark.slow
@coordination
async def test_a_paused_holder_finds_out_from_its_own_clock(cluster: SimulatedCluster) -> None:
    client, grants = cluster.client(), list[Grant]()

    async def run() -> None:
        async with AsyncSession(client, ttl=2) as session, session.lock("lock") as grant:
            grants.append(grant)
            await asyncio.sleep(100)

    holder = asyncio.create_task(run(), context=client.machine.context)
    await asyncio.sleep(1)
    running_loop().pause(client.machine)
    await asyncio.sleep(2)
    assert grants[0].is_lost
    running_loop().resume(client.machine)

    with pytest.raises(LockLost):
        await holder


@pytest.mark.slow
@pytest.mark.parametrize("is_taken", [False, True])
@coordination
async def test_a_claim_that_is_cancelled_at_any_moment_is_released(
    cluster: SimulatedCluster, is_taken: bool
) -> None:
    async with AsyncSession(cluster.client()) as session, AsyncSession(cluster.client()) as other:
        for step in range(40):
            blocker = asyncio.create_task(hold(other, 0.002 * is_taken))
            task = asyncio.create_task(hold(session, 0))
            await asyncio.sleep(step * 0.001)
            task.cancel()
            await asyncio.wait([task, blocker])
            await asyncio.sleep(0.1)

            assert [] == await other.claims()


@pytest.mark.slow
@coordination
async def test_timeouts_raise_and_leave_no_claim(cluster: SimulatedCluster) -> None:
    async with AsyncSession(cluster.client()) as session, session.lock("lock"):
        for timeout, text in ((0, "is held by app-1"), (2, "not available within 2 s")):
            with pytest.raises(NotGranted, match=text):
                await session.read_lock("lock", timeout=timeout).__aenter__()
        with pytest.raises(liferaft.DeadlineExceeded), liferaft.deadline(1):
            await hold(session, 0)
        with pytest.raises(BadInput):
            await session.barrier("barrier", 2, timeout=float("nan"))

        assert [[]] == [name.waiters for name in await session.claims()]


@pytest.mark.slow
@coordination
async def test_a_deadline_does_not_reach_the_renewals(cluster: SimulatedCluster) -> None:
    async with AsyncSession(cluster.client(), ttl=2) as session:
        with liferaft.deadline(1):
            await hold(session, 0)
        await asyncio.sleep(10)

        assert "connected" == session.state


@pytest.mark.slow
@coordination
async def test_a_lock_is_reentrant_only_on_request_and_for_its_task(
    cluster: SimulatedCluster,
) -> None:
    async def enter() -> Grant:
        async with session.lock("lock", reentrant=True, timeout=1) as grant:
            return grant

    async with AsyncSession(cluster.client()) as session:
        async with session.lock("lock", reentrant=True) as outer:
            assert outer is await enter()
            with pytest.raises(NotGranted):
                await asyncio.create_task(enter())
            with pytest.raises(NotGranted):
                await session.lock("lock", timeout=1).__aenter__()
            assert outer is await enter()
            outer.check()

        assert outer.is_lost


@coordination
@pytest.mark.slow
async def test_a_deposed_leader_is_cancelled_and_leads_again_later(
    cluster: SimulatedCluster,
) -> None:
    events: list[str] = []

    async def lead(grant: Grant) -> str:
        events.append("leads")
        await session.proclaim(grant, f"address {len(events)}")
        try:
            await asyncio.sleep(60)
        finally:
            events.append("ends")
        return "done"

    async with AsyncSession(cluster.client()) as session, AsyncSession(cluster.client()) as other:
        leading = asyncio.create_task(session.lead("scheduler", lead))
        await asyncio.sleep(1)
        (claim,) = await other.force_release("scheduler")

        assert ("address 1", ["leads", "ends"]) == (claim.value, events[:2])
        assert ("done", 4) == (await leading, len(events))
        assert await other.leader("scheduler") is None


@pytest.mark.slow
@coordination
async def test_a_member_disappears_with_its_session_and_returns(cluster: SimulatedCluster) -> None:
    async with (
        AsyncSession(cluster.client(), ttl=2) as worker,
        AsyncSession(cluster.client()) as observer,
    ):
        changes = observer.watch("workers")

        async def values() -> list[str]:
            return [claim.value for claim in await anext(changes)]

        await worker.register("workers", "a")
        assert ["a"] == await values()
        cut_off(cluster, "app-1")
        assert [] == await values()
        cluster.heal()
        assert ["a"] == await values()
        await worker.register("workers", "b")
        assert ["b"] == await values()
        await worker.unregister("workers")
        assert [] == await values()


@pytest.mark.slow
@coordination
async def test_a_double_barrier_is_entered_and_left_together(cluster: SimulatedCluster) -> None:
    times: list[int] = []
    began = cluster.now

    async def take_part(seconds: int) -> None:
        async with AsyncSession(cluster.client()) as session:
            await asyncio.sleep(seconds)
            async with session.double_barrier("step", 3):
                times.append(round(cluster.now - began))
                await asyncio.sleep(seconds)
            times.append(round(cluster.now - began))

    await asyncio.gather(*map(take_part, (1, 2, 3)))

    assert [3, 3, 3, 6, 6, 6] == times


@coordination
async def test_closing_releases_all_claims_and_ends_the_waits(cluster: SimulatedCluster) -> None:
    async with AsyncSession(cluster.client()) as other:
        async with AsyncSession(cluster.client()) as session:
            await session.register("workers")
            waiting = asyncio.create_task(session.barrier("barrier", 2))
            await asyncio.sleep(1)

        assert [] == await other.claims()
        with pytest.raises(liferaft.StubClosed):
            await waiting


@pytest.mark.slow
@coordination
async def test_closing_does_not_release_a_lock_that_another_task_still_uses(
    cluster: SimulatedCluster,
) -> None:
    async def hold_and_clean_up() -> None:
        async with session.lock("lock") as grant:
            try:
                await asyncio.sleep(100)
            finally:
                await asyncio.sleep(2)
                assert await other.is_held("lock", grant.token)

    async with AsyncSession(cluster.client()) as other:
        async with AsyncSession(cluster.client()) as session:
            holder = asyncio.create_task(hold_and_clean_up())
            await asyncio.sleep(1)
        with pytest.raises(LockLost):
            await holder
        await hold(other, 0)
