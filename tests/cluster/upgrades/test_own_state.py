"""A replica that differs sets its state aside before it copies another one."""

import pytest

from liferaft.cluster.disk_watch import WATCH_INTERVAL
from liferaft.cluster.status.problems import ProblemKind
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.storage.snapshots.backup_file import open_backup
from tests.admin.reports import cluster_status
from tests.cluster.test_divergence import HEALED_WITHIN, Register, corrupt, firsts, running


@pytest.fixture
def cluster():
    with running() as simulated:
        yield simulated


def differ(cluster, number):
    corrupt(cluster, n3=number)
    cluster.sleep(HEALED_WITHIN)


def set_aside(cluster):
    return ProblemKind.STATE_SET_ASIDE.among(cluster_status(cluster).problems)


def first_in(cluster, path):
    register = Register()
    machine = ReplicatedMachine({"Register": register}, environment={})
    with open_backup(cluster.world.disks["n3"], path) as backup:
        machine.prepare(backup.state()).install()
    return register.numbers[0]


@pytest.mark.slow
def test_the_status_names_a_backup_of_the_state_until_the_operator_removes_it(cluster):
    differ(cluster, 1)
    cluster.crash("n3")
    cluster.run(cluster.restart("n3"))
    cluster.run(cluster.wait_equal)
    problem = set_aside(cluster)
    [path] = problem.facts["files"]

    assert [7, 7, 7] == firsts(cluster)
    assert "n3" == problem.node
    assert 1 == first_in(cluster, path)
    assert f"liferaft snapshot dump {path}" == problem.command
    cluster.world.disks["n3"].forget(path)
    cluster.sleep(2 * WATCH_INTERVAL)
    assert set_aside(cluster) is None


@pytest.mark.slow
def test_only_the_first_and_the_last_state_are_kept(cluster):
    for number in (1, 2, 3, 4):
        differ(cluster, number)

    assert [1, 4] == [first_in(cluster, each) for each in set_aside(cluster).facts["files"]]
    assert 2 == sum("own-state" in each for each in cluster.world.disks["n3"].paths())


@pytest.mark.slow
def test_a_node_without_space_for_its_state_keeps_it_and_waits(cluster, caplog):
    disk = cluster.world.disks["n3"]
    disk.capacity_bytes = disk.used_bytes() + 40_000
    differ(cluster, 1)

    assert [7, 7, 1] == firsts(cluster)
    assert "It must set its own state aside first" in caplog.text
    disk.capacity_bytes = None
    cluster.sleep(HEALED_WITHIN)
    assert [7, 7, 7] == firsts(cluster)
    assert 1 == first_in(cluster, set_aside(cluster).facts["file"])
