"""New rules for commands apply from one entry on, and only when all members know them."""

import pytest

from liferaft.cluster.members.force_new import recover_alone
from liferaft.errors import ConfigurationError
from liferaft.levels import FIRST_LEVEL, LEVEL
from liferaft.testing import ManualClock
from liferaft.testing.simulated import SimulatedCluster
from tests.cluster.harness import NodeCluster
from tests.support.stubs import stub_of
from tools.sim.rules import RuleCounts


def cluster_with(**levels):
    cluster = SimulatedCluster(RuleCounts, size=len(levels), checks_class=False)
    cluster.world.programs.begin_with(levels)
    return cluster


def add(cluster):
    """Make one command, and return the counts on which all nodes agree."""
    cluster.run(stub_of(cluster, RuleCounts, timeout=30).add())
    cluster.run(cluster.wait_equal)
    [counts] = {(each.old, each.strict) for each in map(cluster.replica, cluster.world.nodes)}
    return counts


def upgrade(cluster, name):
    cluster.world.programs.install(name, LEVEL)
    cluster.kill(name)
    cluster.run(cluster.restart(name))
    cluster.sleep(8)


@pytest.mark.parametrize("size", [1, 3, 5])
def test_the_first_command_of_a_new_cluster_has_the_new_rules(size):
    with SimulatedCluster(RuleCounts, size=size, checks_class=False) as cluster:
        assert (0, 1) == add(cluster)
        assert cluster.now < 2


@pytest.mark.parametrize("old", ["n1", "n2", "n3"])
def test_a_new_cluster_of_mixed_releases_has_the_old_rules(old):
    with cluster_with(**{"n1": LEVEL, "n2": LEVEL, "n3": LEVEL, old: FIRST_LEVEL}) as cluster:
        assert (1, 0) == add(cluster)


@pytest.mark.slow
def test_a_member_that_never_answered_keeps_the_old_rules_but_delays_no_command_for_long():
    with SimulatedCluster(RuleCounts, checks_class=False) as cluster:
        cluster.sleep(1, until=lambda: all(e.is_in_cluster for e in cluster.world.nodes.values()))
        cluster.kill("n3")

        assert (1, 0) == add(cluster)
        cluster.run(cluster.restart("n3"))
        cluster.sleep(8)
        assert (1, 1) == add(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("names", [["n1"], ["n1", "n2", "n3"]])
def test_the_rules_change_after_the_last_member_and_a_replay_keeps_the_old_ones(names):
    with cluster_with(**dict.fromkeys(names, FIRST_LEVEL)) as cluster:
        for name in names:
            before = add(cluster)
            upgrade(cluster, name)
        after = add(cluster)
        cluster.kill(*names)
        for name in names:
            cluster.run(cluster.restart(name))

        assert (len(names), 0) == before
        assert (len(names), 1) == after
        assert (len(names), 2) == add(cluster)


@pytest.mark.slow
@pytest.mark.looptime(noop_cycles=0)
@pytest.mark.parametrize("is_recovered", [False, True])
async def test_the_old_release_refuses_the_data_of_a_single_node(is_recovered):
    cluster = NodeCluster(size=1)
    await cluster.start()
    node = await cluster.leader()
    await node.member_table.agreed_level(node.driver)
    await cluster.write(1)
    await cluster.stop()
    if is_recovered:
        cluster.cluster_name = "second"
        await recover_alone(cluster.disks["n1"], "/data", "second")

    with pytest.raises(ConfigurationError, match="uses features of level"):
        await cluster.start(level=FIRST_LEVEL)


def test_unit_tests_have_the_newest_rules():
    counts = RuleCounts()
    ManualClock(counts).stub.add()

    assert 1 == counts.strict
