"""Nodes take few digests of an idle or large state, and still find each difference."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import Mock

import pytest

import liferaft
from liferaft.cluster import divergence
from liferaft.errors import ConfigurationError
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.replicated.schedules.harness import machine_of
from tests.support.stubs import stub_of

pytestmark = pytest.mark.slow

INTERVAL = 2.0


class Diary:
    def __init__(self) -> None:
        self.text = "x" * 10_000
        self.number = 0

    def plan(self, seconds: float) -> None:
        liferaft.after(seconds, self._count)

    def count(self) -> None:
        self._count()

    def _count(self) -> None:
        self.number += 1


@pytest.fixture
def digests(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Count the digests of all nodes. The default interval is short, to save time."""
    monkeypatch.setattr(divergence, "COMPARE_INTERVAL", INTERVAL)
    monkeypatch.setattr(divergence, "_examined", examined := Mock(wraps=divergence._examined))
    return examined


@contextmanager
def idle(interval: float = INTERVAL) -> Iterator[SimulatedCluster]:
    """Yield a compared cluster, in which a distant timer causes entries and so checkpoints."""
    settings = Settings(compare_interval=interval)
    with SimulatedCluster(Diary, settings=settings, checks_class=False) as cluster:
        cluster.world.may_differ = True
        cluster.run(stub_of(cluster, Diary).plan(86_400.0))
        cluster.sleep(6.0)
        yield cluster


def follower_of(cluster: SimulatedCluster) -> str:
    return next(each for each in cluster.nodes if each != cluster.leader)


def numbers(cluster: SimulatedCluster) -> list[int]:
    return [cluster.replica(each).number for each in cluster.nodes]


def compared(cluster: SimulatedCluster) -> list[int]:
    return [node.comparison.compared_index for node in cluster.world.nodes.values()]


def restart_from_snapshot(cluster: SimulatedCluster, node_id: str) -> None:
    cluster.run(cluster.world.nodes[node_id].driver.take_snapshot())
    cluster.run(cluster.restart(node_id))


def test_an_idle_cluster_with_a_distant_timer_takes_no_digests(digests: Mock) -> None:
    with idle() as cluster:
        digests.reset_mock()
        before = compared(cluster)
        cluster.sleep(20.0)

        assert 0 == digests.call_count
        assert before == compared(cluster)


def test_a_change_outside_of_commands_is_found_after_the_next_command() -> None:
    with idle() as cluster:
        cluster.replica(follower_of(cluster)).number = 7
        cluster.sleep(10.0)
        cluster.run(stub_of(cluster, Diary).count())
        cluster.sleep(10.0)

        assert [1, 1, 1] == numbers(cluster)


def test_a_difference_is_found_after_a_timer_has_run() -> None:
    with idle() as cluster:
        cluster.run(stub_of(cluster, Diary).plan(10.0))
        cluster.sleep(8.0)
        cluster.replica(follower_of(cluster)).number = 7
        cluster.sleep(15.0)

        assert [1, 1, 1] == numbers(cluster)


def test_a_restarted_node_is_compared_with_the_reused_digests_of_the_others(digests: Mock) -> None:
    with idle() as cluster:
        digests.reset_mock()
        restart_from_snapshot(cluster, follower := follower_of(cluster))
        cluster.sleep(12.0)

        assert 1 == digests.call_count
        assert cluster.world.nodes[follower].comparison.compared_index
        assert "" == cluster.world.nodes[follower].comparison.difference


def test_a_node_that_has_installed_a_snapshot_takes_a_new_digest(digests: Mock) -> None:
    with idle() as cluster:
        digests.reset_mock()
        machine = machine_of(cluster, follower_of(cluster))
        machine.prepare(list(machine.snapshot())).install()
        cluster.sleep(12.0)

        assert [(machine,)] == [each.args for each in digests.call_args_list]


def test_a_difference_ends_the_reuse_of_digests() -> None:
    """The restarted node differs from the reused digests, and so does each copy that it makes."""
    with idle() as cluster:
        for node_id in cluster.nodes:
            cluster.replica(node_id).number = 7  # as a query would
        restart_from_snapshot(cluster, follower := follower_of(cluster))
        cluster.sleep(20.0)

        assert cluster.world.nodes[follower].comparison.difference
        assert cluster.world.nodes[follower].comparison.compared_index


def test_a_failed_digest_is_tried_again(digests: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    with idle() as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(divergence, "_digest_and_size", Mock(side_effect=ConfigurationError("")))
            cluster.run(stub_of(cluster, Diary).count())
            cluster.sleep(6.0)
        digests.reset_mock()
        cluster.sleep(12.0)

        assert 3 == digests.call_count


def keep_busy(cluster: SimulatedCluster, seconds: int) -> None:
    stub = stub_of(cluster, Diary)
    for _ in range(seconds):
        cluster.run(stub.count())
        cluster.sleep(1.0)


@pytest.mark.parametrize(("interval", "expected"), [(INTERVAL, 2), (INTERVAL / 2, 16)])
def test_a_large_state_is_compared_rarely_unless_the_interval_is_short(
    digests: Mock, monkeypatch: pytest.MonkeyPatch, interval: float, expected: int
) -> None:
    monkeypatch.setattr(divergence, "BYTES_PER_SECOND", 500)
    with idle(interval) as cluster:
        digests.reset_mock()
        keep_busy(cluster, 32)

        assert pytest.approx(expected, abs=1) == digests.call_count / len(cluster.nodes)


@pytest.mark.parametrize("copies_state", [False, True])
def test_a_node_that_starts_from_a_snapshot_skips_the_same_checkpoints_of_a_large_state(
    digests: Mock, monkeypatch: pytest.MonkeyPatch, *, copies_state: bool
) -> None:
    monkeypatch.setattr(divergence, "BYTES_PER_SECOND", 500)
    with idle() as cluster:
        keep_busy(cluster, 3)
        follower = follower_of(cluster)
        if copies_state:
            # A verdict makes the node install the snapshot of another one.
            cluster.replica(follower).number = -7
            keep_busy(cluster, 16)
        else:
            restart_from_snapshot(cluster, follower)
        keep_busy(cluster, 4)
        before = max(compared(cluster))
        keep_busy(cluster, 18)

        assert before < min(compared(cluster))
        assert 1 == len(set(compared(cluster)))


def test_a_restarted_leader_of_an_idle_cluster_has_its_last_commands_compared(
    digests: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(divergence, "BYTES_PER_SECOND", 300)  # The pause takes 32 s.
    settings = Settings(compare_interval=INTERVAL)
    with SimulatedCluster(Diary, settings=settings, checks_class=False) as cluster:
        cluster.world.may_differ = True
        keep_busy(cluster, 4)
        leader = cluster.run(cluster.wait_leader)
        restarted, wrong = (each for each in cluster.nodes if each != leader)
        cluster.replica(wrong).number = 70
        keep_busy(cluster, 1)
        restart_from_snapshot(cluster, restarted)
        cluster.sleep(1.0)
        cluster.run(cluster.world.nodes[leader].driver.transfer(restarted))
        cluster.sleep(45.0)

        assert [5, 5, 5] == numbers(cluster)


def test_a_restarted_leader_does_not_report_the_members_that_pause(
    digests: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(divergence, "BYTES_PER_SECOND", 300)  # The pause takes 32 s.
    settings = Settings(compare_interval=INTERVAL)
    with SimulatedCluster(Diary, settings=settings, checks_class=False) as cluster:
        keep_busy(cluster, 5)
        leader, restarted = cluster.run(cluster.wait_leader), follower_of(cluster)
        restart_from_snapshot(cluster, restarted)
        cluster.sleep(1.0)
        cluster.run(cluster.world.nodes[leader].driver.transfer(restarted))

        for _ in range(20):
            cluster.sleep(INTERVAL)
            assert [] == cluster.world.nodes[restarted].comparison.uncompared
