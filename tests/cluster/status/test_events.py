"""The log lines about the events of a node."""

import asyncio
import logging
import re
from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from liferaft.cluster.admin.service import AdminService
from liferaft.cluster.status.events import BURST, INTERVAL, EventLog
from liferaft.cluster.status.observer import DriverCycle, Observation
from liferaft.cluster.status.report import NodeEvent
from liferaft.errors import DiskFailed, DiskFull
from liferaft.raft.effects import ConfigurationChanged, RoleChanged
from liferaft.raft.types import Configuration, Snapshot
from liferaft.recipes.todo import TodoList
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.raft.harness import Cluster as Cores

ABC = ("a", "b", "c")


class Lines:
    """The lines that were logged since the last call."""

    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        self._caplog = caplog

    def take(self) -> list[str]:
        lines = [f"{each.levelname} {each.getMessage()}" for each in self._caplog.records]
        self._caplog.clear()
        return lines


@pytest.fixture
def lines(caplog: pytest.LogCaptureFixture) -> Lines:
    caplog.set_level(logging.INFO, "liferaft")  # as `liferaft node` does
    return Lines(caplog)


@pytest.fixture
def cluster(lines: Lines) -> Iterator[SimulatedCluster]:
    """Return three nodes with a leader."""
    with SimulatedCluster(TodoList, settings=Settings()) as cluster:
        cluster.run(cluster.wait_leader())
        cluster.sleep(1)
        lines.take()
        yield cluster


@pytest.mark.slow
def test_a_cluster_logs_its_start_and_its_leader_and_then_nothing(lines: Lines) -> None:
    with SimulatedCluster(TodoList, settings=Settings()) as cluster:
        leader = cluster.run(cluster.wait_leader())
        cluster.sleep(1)
        first = lines.take()
        cluster.sleep(20)
        later = lines.take()

    assert [] == later
    assert (
        "INFO node n1: started at memory:n1; cluster liferaft, data directory /data, last log entry"
        " 0 of term 0; this node is not a member of the cluster yet"
    ) == first[0]
    assert 3 == sum(line.endswith("; voters n1, n2, n3") for line in first)
    assert f"INFO node {leader}: this node is the leader of term 1" in first
    assert 2 == sum(f"{leader} is the leader of term 1" in line for line in first)
    assert 9 == len(first)


@pytest.mark.slow
def test_a_leader_logs_the_loss_of_its_majority_and_the_next_leader(
    cluster: SimulatedCluster, lines: Lines
) -> None:
    leader = cluster.leader
    assert leader is not None
    cluster.partition([leader])
    cluster.sleep(10)
    cut = [line for line in lines.take() if f"node {leader}: " in line]
    cluster.heal()
    cluster.sleep(5)
    healed = [line for line in lines.take() if f"node {leader}: " in line]

    lost = "lost contact with the majority of the voters (n1, n2, n3), and no longer leads term 1;"
    [line] = cut
    assert line.startswith(f"WARNING node {leader}: {lost} commands fail until a majority has")
    assert 1 == len(healed)
    assert re.search(r"is the leader of term 2; this node knew no leader for \d+\.\d s$", healed[0])


def test_a_leader_that_removes_itself_logs_no_loss(cluster: SimulatedCluster, lines: Lines) -> None:
    leader = cluster.run(cluster.wait_leader)
    cluster.sleep(1)
    node = cluster.world.nodes[leader]
    removal = AdminService(node, connect=node.connect_admin).remove(leader, is_forced=True)
    cluster.run(
        lambda: asyncio.create_task(removal, context=cluster.world.machines[leader].context)
    )
    cluster.sleep(1)

    assert "lost contact" not in "".join(lines.take())


@pytest.mark.slow
def test_an_isolated_follower_logs_its_isolation_once(
    cluster: SimulatedCluster, lines: Lines
) -> None:
    alone = next(node for node in cluster.nodes if node != cluster.leader)
    cluster.partition([alone])
    cluster.sleep(20)
    [line] = lines.take()

    assert line.startswith(f"WARNING node {alone}: there has been no leader for 5.")
    assert "until a majority of the voters (n1, n2, n3) run and reach each other" in line
    for node in cluster.nodes:
        assert (f"{node} at memory:{node} (" in line) == (node != alone)


@pytest.mark.looptime
async def test_an_outgoing_voter_is_named_if_it_cannot_be_reached(lines: Lines) -> None:
    core = Mock(configuration=Configuration(("a", "b", "d"), voters_outgoing=ABC))
    core.state.node_id = "a"
    log = EventLog("a")
    log.unreached = lambda voters: [each for each in "ce" if each in voters]
    log._majority_lost(core)

    [line] = lines.take()
    assert line.endswith("Not reached: c")


def test_leadership_that_was_handed_over_is_not_a_fault(
    cluster: SimulatedCluster, lines: Lines
) -> None:
    old = cluster.leader
    assert old is not None
    cluster.run(cluster.world.nodes[old].prepare_stop())
    cluster.sleep(1)
    new = cluster.leader

    assert (
        f"INFO node {old}: {new} is the leader of term 2; this node handed over leadership"
        in lines.take()
    )


@pytest.mark.slow
@pytest.mark.looptime
async def test_elections_without_end_do_not_fill_the_log(lines: Lines) -> None:
    cores = Cores(3)
    log = EventLog("a")
    for _ in range(60):
        cores.elect("b" if cores["b"].role != "leader" else "c")
        log.role_changed()
        log.cycle_ended(cores["a"])
        await asyncio.sleep(0.2)
    shown = lines.take()
    await asyncio.sleep(INTERVAL)
    log.cycle_ended(cores["a"])
    last = lines.take()

    assert BURST <= len(shown) <= BURST + 1
    assert [
        f"INFO node a: {cores['a'].leader} is the leader of term {cores['a'].current_term}"
    ] == last


def changed(configuration: Configuration, *, is_committed: bool = True) -> ConfigurationChanged:
    return ConfigurationChanged(7, configuration, is_committed)


@pytest.mark.looptime
async def test_committed_changes_of_the_members_are_logged(lines: Lines) -> None:
    log = EventLog("a")
    log.configuration_changed(changed(Configuration(voters=ABC)))
    first = lines.take()
    at = (("d", "10.0.0.4:7401"),)
    learning = Configuration(voters=ABC, learners=("d",), addresses=at)
    log.configuration_changed(changed(learning, is_committed=False))
    log.configuration_changed(changed(learning))
    joint = Configuration(voters=("a", "b", "d"), voters_outgoing=ABC, addresses=at)
    log.configuration_changed(changed(joint))
    moved = (("d", "10.0.0.9:7401"),)
    log.configuration_changed(changed(Configuration(voters=("a", "b", "d"), addresses=at)))
    log.configuration_changed(changed(Configuration(voters=("a", "b", "d"), addresses=moved)))

    assert ["INFO node a: the members are known; voters a, b, c"] == first
    assert [
        "INFO node a: d was added as a learner at 10.0.0.4:7401; voters a, b, c, learners d",
        "INFO node a: d became a voter, c was removed; voters a, b, d",
        "INFO node a: d moved from 10.0.0.4:7401 to 10.0.0.9:7401; voters a, b, d",
    ] == lines.take()


@pytest.mark.looptime
async def test_a_slow_disk_is_logged_and_a_hung_disk_is_logged_while_it_hangs(lines: Lines) -> None:
    core = Cores(1)["a"]
    log = EventLog("a")
    log.write_began(1)
    await asyncio.sleep(0.5)
    log.write_ended(1)
    log.write_began(2)
    log.write_began(3)
    for _ in range(7):
        await asyncio.sleep(1)
        log.cycle_ended(core)
    log.write_ended(3)

    hangs, slow = lines.take()
    assert "the disk does not answer: a write of the log has been under way for 5.0 s" in hangs
    assert "the disk is slow: a write of the log took 7.0 s" in slow


@pytest.mark.looptime
async def test_a_full_disk_is_not_called_slow(lines: Lines) -> None:
    core = Cores(1)["a"]
    log = EventLog("a")
    log.write_began(1)
    log.disk_full(DiskFull("no space is left"))
    await asyncio.sleep(60)
    log.cycle_ended(core)
    log.disk_full(None)
    log.write_ended(1)

    assert [
        "ERROR node a: no space is left",
        "WARNING node a: there is enough space again, and writes continue",
    ] == lines.take()


@pytest.mark.looptime
async def test_lines_that_were_left_out_are_counted(lines: Lines) -> None:
    log = EventLog("a")
    snapshot = Snapshot(index=9, term=1, configuration=Configuration(voters=ABC), size_bytes=10)
    for _ in range(BURST + 5):
        log.fetch_failed(snapshot, "b", DiskFailed("it is broken"))
    shown = lines.take()
    await asyncio.sleep(INTERVAL)
    log.fetch_failed(snapshot, "b", DiskFailed("it is broken"))

    assert BURST == len(shown)
    assert lines.take()[0].endswith("(5 lines about this were left out before)")


def test_an_observer_gets_each_cycle_each_new_role_and_each_event_with_its_facts(
    cluster: SimulatedCluster,
) -> None:
    old, seen = str(cluster.leader), list[Observation]()
    cluster.world.nodes[old].observers.append(seen.append)
    cluster.run(cluster.world.nodes[old].prepare_stop())
    cluster.sleep(1)
    [event] = [each for each in seen if isinstance(each, NodeEvent)]

    assert {DriverCycle, RoleChanged, NodeEvent} == set(map(type, seen))
    assert "leader_found" == event.kind
    assert {"leader": cluster.leader, "term": 2, "has_handed_over": True} == event.facts
