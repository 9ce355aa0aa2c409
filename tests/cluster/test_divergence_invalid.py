"""The comparison of the replicas also finds an invalid state."""

import asyncio
from unittest.mock import Mock

import pytest

from liferaft.cluster import divergence
from liferaft.errors import ConfigurationError, InvariantViolated
from liferaft.testing.sim.checks import replicas
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.support.stubs import stub_of


class Wiki:
    def __init__(self) -> None:
        self.pages: list[list[str]] = [["text"]]
        self.pinned: list[list[str]] = []

    def pin(self) -> None:
        self.pinned.append(self.pages[0])

    def unpin(self) -> None:
        self.pinned.clear()


def unchecked(size: int) -> SimulatedCluster:
    settings = Settings(compare_interval=2.0)
    return SimulatedCluster(Wiki, size=size, settings=settings, checks_class=False)


def problems_after(cluster: SimulatedCluster, seconds: float) -> str:
    async def read() -> str:
        await asyncio.sleep(seconds)
        return "\n".join(each.text for each in cluster.world.nodes["n1"].status().problems)

    return cluster.run(read)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_the_status_names_the_attribute_until_the_cause_is_removed(size: int) -> None:
    with unchecked(size) as cluster:
        cluster.run(stub_of(cluster, Wiki).pin())
        assert "Wiki.pinned[0]" in problems_after(cluster, 4)
        cluster.run(stub_of(cluster, Wiki).unpin())
        assert "" == problems_after(cluster, 4)


def test_a_large_state_is_tested_later_without_another_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(divergence, "BYTES_PER_SECOND", 0.1)
    with unchecked(1) as cluster:
        cluster.run(stub_of(cluster, Wiki).unpin())
        assert "" == problems_after(cluster, 4)
        cluster.run(stub_of(cluster, Wiki).pin())
        assert "" == problems_after(cluster, 20)
        assert "Wiki.pinned[0]" in problems_after(cluster, 12)


def test_a_simulated_cluster_tests_a_large_state_at_its_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replicas, "CHECKED_BYTES_MAX", 0)
    report = r"at the end of the test, .* Wiki\.pinned"
    with pytest.raises(InvariantViolated, match=report), SimulatedCluster(Wiki) as cluster:
        cluster.run(stub_of(cluster, Wiki).pin())


def test_a_state_without_a_digest_is_tested_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(divergence, "_digest_and_size", Mock(side_effect=ConfigurationError("no")))
    with unchecked(1) as cluster:
        cluster.run(stub_of(cluster, Wiki).pin())
        assert "Wiki.pinned[0]" in problems_after(cluster, 4)
