"""Leases end neither early nor much too late, whatever happens to leaders and clocks."""

import asyncio

import pytest
from msgspec.structs import replace

from liferaft.cluster.peers import PEER_TIMING
from liferaft.testing.simulated import SimulatedCluster
from tests.replicated.schedules.harness import (
    Leases,
    charge_timers,
    is_full_size,
    machine_of,
    seeds,
    settings_of,
    sized_seeds,
    until,
)
from tests.support.stubs import stub_of

YEAR = 365 * 86_400.0


@pytest.mark.slow
@sized_seeds
def test_an_idle_hour_counts_although_the_leader_dies(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Pings and checks of the data directory would be most of the work of the idle nodes.
    monkeypatch.setattr("liferaft.cluster.disk_watch.WATCH_INTERVAL", 600.0)
    rare_pings = replace(PEER_TIMING, ping_idle=300.0, silence_idle_max=900.0)
    monkeypatch.setattr("liferaft.cluster.peers.PEER_TIMING", rare_pings)
    idle = 3600.0 if is_full_size(seed) else 60.0
    settings = replace(settings_of(seed, election_timeout=20.0), compare_interval=600.0)
    with SimulatedCluster(Leases, seed=seed, settings=settings) as cluster:
        leader = cluster.run(cluster.wait_leader(timeout=300.0))
        called_at = cluster.now
        cluster.run(stub_of(cluster, Leases).acquire("a", 2 * idle))
        granted_at = cluster.now
        cluster.sleep(idle + cluster.world.random("schedule").uniform(0.0, 5.0))
        cluster.crash(leader)
        died_at = cluster.now
        replica = cluster.replica(cluster.run(cluster.wait_leader(timeout=300.0)))
        election = cluster.now - died_at

        cluster.sleep(called_at + 2 * idle + election - 0.1 - cluster.now)
        assert "a" in replica.tokens
        # The new leader needs a few round trips for its first entry and for the expiry.
        cluster.sleep(granted_at + 2 * idle + 5.0 + election + 0.1 - cluster.now)
        assert "a" not in replica.tokens


@seeds
def test_no_renewed_lease_ends_after_all_nodes_were_paused_for_a_minute(seed: int) -> None:
    # The leader of three nodes steps down after the pause, and log time does not advance across
    # terms. A single node keeps its term, so only the limit on pauses protects its leases.
    size = 3 if seed % 4 else 1
    with SimulatedCluster(Leases, size=size, seed=seed, settings=settings_of(seed)) as cluster:
        draw = cluster.world.random("schedule")
        stubs = {name: stub_of(cluster, Leases, timeout=100.0) for name in "abc"}
        tokens = {name: cluster.run(stub.acquire(name, 10.0)) for name, stub in stubs.items()}

        async def renew(name: str) -> object:
            await asyncio.sleep(draw.choice((draw.uniform(1.0, 60.0), 60.5)))
            return await stubs[name].renew(name, tokens[name], 10.0)

        async def schedule() -> list[object]:
            await asyncio.sleep(draw.uniform(0.0, 2.0))
            renewals = asyncio.gather(*map(renew, stubs))
            for change, seconds in ((cluster.pause, 60.0), (cluster.resume, 0.0)):
                for node_id in draw.sample(cluster.nodes, size):
                    change(node_id)
                    await asyncio.sleep(draw.uniform(0.0, 0.05))
                await asyncio.sleep(seconds)
            return await renewals

        assert [True] * 3 == cluster.run(schedule)
        cluster.run(cluster.wait_equal)
        assert {} == cluster.replica("n1").ended_at


@pytest.mark.slow
@seeds
def test_a_holder_stops_before_the_next_token_exists_on_a_fast_leader(seed: int) -> None:
    with SimulatedCluster(Leases, seed=seed, settings=settings_of(seed)) as cluster:
        draw = cluster.world.random("schedule")
        seconds, renewals = draw.uniform(2.0, 4.0), draw.randrange(3)
        holder, rival = stub_of(cluster, Leases), stub_of(cluster, Leases)
        cluster.run(holder.holder("a"))
        leader = cluster.run(cluster.wait_leader)
        cluster.world.machines[leader].clock.run_at(1.05, true=cluster.now)
        called_at = cluster.now
        token = cluster.run(holder.acquire("a", seconds))

        async def renew_for_ever(lease: asyncio.Timeout) -> None:
            nonlocal called_at
            for left in range(renewals, -1, -1):
                await asyncio.sleep(seconds / 3)
                if not left:
                    cluster.cut(*(("client-1", node_id) for node_id in cluster.nodes))
                began = cluster.now
                assert await holder.renew("a", token, seconds)
                called_at = began
                lease.reschedule(called_at + 0.9 * seconds)

        async def take_over() -> None:
            while not await rival.acquire("a", seconds):  # noqa: ASYNC110 - the time is virtual
                await asyncio.sleep(max(0.01, (called_at + 0.9 * seconds - cluster.now) / 2))

        async def schedule() -> None:
            taking = asyncio.create_task(take_over())
            with pytest.raises(TimeoutError):
                async with asyncio.timeout_at(called_at + 0.9 * seconds) as lease:
                    await renew_for_ever(lease)
            assert {token} == {cluster.replica(each).last_token for each in cluster.nodes}
            await asyncio.wait_for(taking, seconds)

        cluster.run(schedule)
        # A holder that had used all of its time would still be working.
        assert cluster.now < called_at + seconds


@pytest.mark.slow
@seeds
def test_a_renewal_around_the_due_time_either_moves_the_end_or_is_refused(seed: int) -> None:
    with SimulatedCluster(Leases, seed=seed, settings=settings_of(seed)) as cluster:
        draw, stub = cluster.world.random("schedule"), stub_of(cluster, Leases)
        cluster.run(stub.holder("a"))
        leader = cluster.run(cluster.wait_leader)
        cluster.run(stub.acquire_many(30, 1.0))
        due = cluster.replica(leader).renewed_at["0"] + 1.0

        async def renew(number: int) -> object:
            await asyncio.sleep({0: 0.5, 29: 4.0}.get(number, draw.uniform(0.98, 1.01)))
            return await stub.renew(str(number), number + 1, 60.0)

        async def schedule() -> list[object]:
            renewals = asyncio.gather(*map(renew, range(30)))
            await asyncio.sleep(draw.uniform(0.98, 1.01))
            draw.choice((cluster.crash, cluster.pause, cluster.resume))(leader)
            await asyncio.sleep(1.0)
            cluster.resume(leader)
            return await renewals

        results = cluster.run(schedule)
        cluster.run(cluster.wait_equal)
        replica = cluster.replica(cluster.run(cluster.wait_leader))

        assert (True, False) == (results[0], results[-1])
        for number, is_renewed in enumerate(results):
            name = str(number)
            assert is_renewed == (name in replica.tokens)
            assert round(replica.renewed_at[name] - due, 6) < 0
            assert is_renewed or round(replica.ended_at[name] - due, 6) >= 0


@pytest.mark.slow
@sized_seeds
def test_20000_leases_end_in_one_entry_without_an_election(seed: int) -> None:
    count = 20_000 if is_full_size(seed) else 500
    with SimulatedCluster(Leases, seed=seed, settings=settings_of(seed)) as cluster:
        stub = stub_of(cluster, Leases)
        cluster.run(stub.acquire_many(count, 1.0))
        leader = cluster.run(cluster.wait_leader)
        term = cluster.world.cores()[leader].current_term
        for node_id in cluster.nodes:
            # The leader needs several election timeouts. The followers finish first, and would
            # then miss its heartbeats.
            charge_timers(cluster, node_id, (2.0 if node_id == leader else 0.4) / count)
        replica = cluster.replica(leader)
        cluster.run(until(lambda: replica.ended_at, within=2.0))
        began = cluster.now

        assert cluster.run(stub.acquire(str(count - 1), 60.0))
        cluster.sleep(1.0)
        assert {term} == {core.current_term for core in cluster.world.cores().values()}
        assert cluster.now - began > 2.5
        assert (count, 1) == (len(replica.ended_at), len(set(replica.ended_at.values())))
        cluster.run(cluster.wait_equal)


@pytest.mark.slow
@seeds
def test_a_wall_clock_a_year_ahead_affects_no_lease_session_or_comparison(seed: int) -> None:
    settings = replace(settings_of(seed, election_timeout=0.5), compare_interval=1.0)
    with SimulatedCluster(Leases, seed=seed, settings=settings) as cluster:
        holder = stub_of(cluster, Leases)
        token = cluster.run(holder.acquire("a", 30.0))
        wrong = cluster.run(cluster.wait_leader)
        cluster.world.machines[wrong].clock.wall_error = YEAR
        cluster.sleep(cluster.world.random("schedule").uniform(0.0, 2.0))
        # Opening a session removes the sessions that seem to be idle.
        assert 0 == cluster.run(stub_of(cluster, Leases).acquire("a", 30.0))
        assert 2 == len(machine_of(cluster, wrong).sessions)
        assert cluster.run(holder.renew("a", token, 3.0))

        cluster.kill(wrong)
        leader = cluster.run(cluster.wait_leader)
        node, replica = cluster.world.nodes[leader], cluster.replica(leader)
        index = node.driver.core.last_index
        cluster.run(until(lambda: replica.ended_at, within=4.0))

        assert replica.ended_at["a"] - replica.renewed_at["a"] == pytest.approx(3.0, abs=0.02)
        cluster.run(until(lambda: node.status().compared_index > index, within=10.0))
