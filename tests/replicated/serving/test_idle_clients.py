"""Clients whose session was removed: their next call works, and no call is executed twice."""

import asyncio
from typing import Any

import pytest

from liferaft.errors import Overloaded, SessionExpired
from liferaft.replicated import sessions
from liferaft.testing.simulated import SimulatedCluster
from tests.support.stubs import stub_of

IDLE = 100.0
"""An hour without the fixture `brief_sessions`."""


class Tally:
    def __init__(self) -> None:
        self.count: int = 0

    def add(self) -> int:
        self.count += 1
        return self.count


@pytest.fixture(autouse=True)
def brief_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "SESSION_IDLE_MAX", IDLE)


def forget_idle_sessions(cluster: SimulatedCluster) -> None:
    """Open a session, which removes the idle ones."""
    cluster.sleep(IDLE + 10.0)
    cluster.run(stub_of(cluster, Tally).add())


@pytest.mark.slow
def test_idle_stubs_work_after_their_session_was_removed() -> None:
    with SimulatedCluster(Tally, seed=1) as cluster:
        stubs = [stub_of(cluster, Tally) for _ in range(3)]

        async def add_at_once() -> list[int]:
            return sorted(await asyncio.gather(*(stub.add() for stub in stubs for _ in range(4))))

        first = cluster.run(add_at_once)
        forget_idle_sessions(cluster)

        assert list(range(1, 13)) == first
        assert list(range(14, 26)) == cluster.run(add_at_once)
        assert list(range(26, 38)) == cluster.run(add_at_once)


@pytest.mark.slow
def test_an_idle_stub_works_after_a_lost_connection() -> None:
    with SimulatedCluster(Tally, seed=2) as cluster:
        stub = stub_of(cluster, Tally)
        cluster.run(stub.add())
        [host] = cluster.world.client_hosts
        cluster.cut(*((host, node) for node in cluster.nodes), *((n, host) for n in cluster.nodes))
        forget_idle_sessions(cluster)
        cluster.heal()

        assert [3, 4] == [cluster.run(stub.add()), cluster.run(stub.add())]


@pytest.mark.slow
def test_a_call_whose_outcome_is_unknown_fails_once() -> None:
    """The call was executed, its reply was lost, and the session was removed."""
    with SimulatedCluster(Tally, seed=3) as cluster:
        stub = stub_of(cluster, Tally, timeout=1000.0)
        cluster.run(stub.add())
        [host] = cluster.world.client_hosts

        async def lose_the_answer() -> Any:
            call = asyncio.ensure_future(stub.add())
            cluster.cut(*((node, host) for node in cluster.nodes))
            await asyncio.sleep(1.0)
            cluster.cut(*((host, node) for node in cluster.nodes))
            return call

        call = cluster.run(lose_the_answer)
        forget_idle_sessions(cluster)
        cluster.heal()
        with pytest.raises(SessionExpired):
            cluster.run(call)

        assert [4, 5] == [cluster.run(stub.add()), cluster.run(stub.add())]


@pytest.mark.slow
def test_a_cluster_full_of_busy_clients_refuses_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    """The calls of a client would have an unknown outcome if its session were removed."""
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 2)
    with SimulatedCluster(Tally, seed=4) as cluster:
        for _ in range(2):
            cluster.run(stub_of(cluster, Tally).add())
        late = stub_of(cluster, Tally, timeout=5.0)
        with pytest.raises(Overloaded, match="made a call within the last minute"):
            cluster.run(late.add())
        cluster.sleep(60.0)

        assert 3 == cluster.run(late.add())
