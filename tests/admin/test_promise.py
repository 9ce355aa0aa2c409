"""The health is a promise, and its advice is true: faults in a simulated cluster."""

from collections.abc import Iterator
from random import Random

import pytest

from liferaft import acall
from liferaft.admin.health import ClusterStatus
from liferaft.recipes.todo import TodoList
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.admin.reports import cluster_status
from tests.replicated.schedules.harness import FIRST_SEED, SEEDS

SETTLED = 6.0
"""Seconds in which the nodes notice each fault, and elect a leader if they can."""


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(TodoList, settings=Settings(), checks_class=False) as cluster:
        write(cluster)
        cluster.sleep(2)
        assert ("healthy", 1, []) == verdict(cluster_status(cluster))
        yield cluster


def write(cluster: SimulatedCluster, count: int = 1) -> None:
    stub = cluster.stub(TodoList, timeout=30)
    for _ in range(count):
        cluster.run(acall(stub.add, "x" * 150))


def verdict(found: ClusterStatus) -> tuple[str, int | None, list[tuple[str, str]]]:
    spare = None if found.membership is None else found.membership.spare
    return found.health, spare, [(each.kind, each.node) for each in found.problems]


def followers(cluster: SimulatedCluster) -> list[str]:
    return [each for each in cluster.nodes if each != cluster.leader]


def fill_disk(cluster: SimulatedCluster, node: str) -> None:
    disk = cluster.world.disks[node]
    disk.capacity_bytes = disk.used_bytes()


@pytest.mark.slow
def test_followers_that_do_not_reach_each_other_add_no_failure_tolerance(
    cluster: SimulatedCluster,
) -> None:
    one, other = followers(cluster)
    cluster.cut((one, other), (other, one))
    cluster.sleep(SETTLED)
    found = cluster_status(cluster)

    assert ("degraded", 0, [("connections_fail", other)]) == verdict(found)
    assert [one] == found.problems[0].facts["peers"]
    cluster.heal()
    cluster.sleep(SETTLED)
    assert ("healthy", 1, []) == verdict(cluster_status(cluster))


@pytest.mark.slow
def test_a_node_that_is_cut_off_is_shown_with_its_connections(cluster: SimulatedCluster) -> None:
    alone = followers(cluster)[0]
    cluster.partition([alone])
    cluster.sleep(SETTLED)
    found = cluster_status(cluster)

    assert ("degraded", 0, [("connections_fail", alone)]) == verdict(found)
    assert [each for each in cluster.nodes if each != alone] == found.problems[0].facts["peers"]


def test_a_disk_is_named_before_it_is_full(cluster: SimulatedCluster) -> None:
    node = followers(cluster)[0]
    disk = cluster.world.disks[node]
    disk.capacity_bytes = disk.used_bytes() + cluster.world.settings.segment_bytes
    cluster.sleep(1)

    assert ("degraded", 0, [("disk_low", node)]) == verdict(cluster_status(cluster))


@pytest.mark.slow
def test_a_full_disk_is_named_after_an_election(cluster: SimulatedCluster) -> None:
    full, successor = followers(cluster)
    fill_disk(cluster, full)
    write(cluster, 200)
    cluster.run(cluster.world.nodes[str(cluster.leader)].driver.transfer(successor))
    cluster.sleep(SETTLED)
    found = cluster_status(cluster)

    assert "unreachable" in {each.state for each in found.nodes[successor].members}
    assert ("degraded", 0) == verdict(found)[:2]
    assert {full} == {each.node for each in found.problems}
    assert {each.kind for each in found.problems} <= {"disk_full", "snapshot_failed"}
    assert ("disk_full", "df -h /data") == (found.problems[0].kind, found.problems[0].command)


def add_faults(cluster: SimulatedCluster, draw: Random) -> list[str]:
    """Add up to three lasting faults, with writes between them. Return the paused nodes."""
    paused: list[str] = []
    for _ in range(draw.choice((0, 1, 1, 1, 2, 2, 3))):
        running = [each for each in cluster.world.nodes if each not in paused]
        if len(running) < 2:
            break
        node, other = draw.sample(running, 2)
        match draw.choice(("cut", "cut", "cut", "one way", "isolate", "kill", "pause", "disk")):
            case "cut":
                cluster.cut((node, other), (other, node))
            case "one way":
                cluster.cut((node, other))
            case "isolate":
                cluster.partition([node])
            case "kill":
                cluster.kill(node)
            case "pause":
                cluster.pause(node)
                paused.append(node)
            case _:
                fill_disk(cluster, node)
        cluster.sleep(SETTLED)
        # The logs must differ, because then not each voter can win an election.
        if cluster_status(cluster, *paused).health != "unavailable" and has_space(cluster):
            write(cluster, 2)
    cluster.sleep(SETTLED)
    return paused


def has_space(cluster: SimulatedCluster) -> bool:
    return all(disk.capacity_bytes is None for disk in cluster.world.disks.values())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_the_cluster_commits_after_the_loss_of_as_many_voters_as_the_health_allows(
    seed: int,
) -> None:
    draw = Random(seed)
    size = draw.choice((3, 4, 5, 5, 5))
    with SimulatedCluster(
        TodoList, size=size, seed=seed, settings=Settings(), checks_class=False
    ) as cluster:
        write(cluster)
        paused = add_faults(cluster, draw)
        found = cluster_status(cluster, *paused)

        answered = set(found.nodes)
        down = {each.node for each in found.problems if each.kind == "unreachable"}
        assert set() == down & answered
        if found.health != "unavailable":
            assert found.membership is not None
            assert found.membership.spare is not None
            assert found.health == "degraded" or found.membership.spare == (size - 1) // 2
            # The leader is the most likely victim, because its loss needs an election.
            order = sorted(answered, key=lambda each: draw.random() - (each == found.leader) / 2)
            cluster.kill(*order[: found.membership.spare])
            # These writes exceed a segment, which a disk without space cannot store.
            write(cluster, 120 if found.membership.spare and not has_space(cluster) else 1)
        for node in paused:
            cluster.resume(node)
