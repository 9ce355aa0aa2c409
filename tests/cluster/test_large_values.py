"""Large values are replicated without an election, also in a slow network."""

from typing import Protocol

import pytest

import liferaft
from liferaft.errors import InvalidArgument
from liferaft.testing.sim.environment.network import Conditions
from liferaft.testing.simulated import SimulatedCluster
from tools.sim.dictionary import Dictionary

SLOW = Conditions(bytes_per_second=1_000_000)


class AsyncStore(Protocol):
    """The key-value store for a client on an event loop."""

    async def put(self, key: bytes, value: bytes) -> None: ...

    async def size(self) -> int: ...


def terms(cluster: SimulatedCluster) -> set[int]:
    return {core.current_term for core in cluster.world.cores().values()}


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [300_000, 3_000_000])
def test_the_leader_stays_while_values_travel_for_seconds(value_bytes: int) -> None:
    """Heartbeats behind 3 MB would arrive three seconds late."""
    with SimulatedCluster(Dictionary, seed=3) as cluster:

        async def scene() -> None:
            store: AsyncStore = cluster.stub(AsyncStore)
            await store.put(b"first", b"")
            before = terms(cluster)
            cluster.world.network.set_conditions(SLOW)
            with liferaft.deadline(60):
                for number in range(3):
                    await store.put(b"%d" % number, bytes(value_bytes))
            assert before == terms(cluster)
            cluster.heal()
            await cluster.wait_equal()

        cluster.run(scene)


@pytest.mark.slow
def test_a_follower_that_was_away_gets_large_values_without_an_election() -> None:
    with SimulatedCluster(Dictionary, seed=4) as cluster:

        async def scene() -> None:
            store: AsyncStore = cluster.stub(AsyncStore)
            await store.put(b"first", b"")
            leader = await cluster.wait_leader()
            away = next(node for node in cluster.nodes if node != leader)
            cluster.crash(away)
            for number in range(3):
                await store.put(b"%d" % number, bytes(2_000_000))
            before = cluster.world.cores()[leader].current_term
            cluster.world.network.set_conditions(SLOW)
            await cluster.restart(away)
            await cluster.wait_equal(timeout=60)
            assert {before} == terms(cluster)

        cluster.run(scene)


@pytest.mark.slow
def test_a_command_that_is_too_large_for_an_entry_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With the header that nodes add, the frame would be too large to be sent to a follower."""
    frame_bytes_max = 1_000_000
    monkeypatch.setattr("liferaft.replicated.node_factory.FRAME_BYTES_MAX", frame_bytes_max)
    with SimulatedCluster(Dictionary, seed=5) as cluster:

        async def scene() -> None:
            store: AsyncStore = cluster.stub(AsyncStore)
            for spare in (5_000, 4_500, 4_160):
                await store.put(b"k", bytes(frame_bytes_max - spare))
            for spare in (4_000, 100, 60):
                with pytest.raises(InvalidArgument, match="are allowed"):
                    await store.put(b"k", bytes(frame_bytes_max - spare))
            assert 1 == await store.size()
            await cluster.wait_equal()

        cluster.run(scene)
        assert [] == cluster.down
