"""Nodes change their addresses, and the others find them by the newest known address."""

import asyncio
import logging
from random import Random

import pytest

from liferaft.cluster.members.addresses import (
    MOVE_BACK_AFTER,
    Addresses,
    StoredPeers,
    is_usable,
    read_stored_peers,
    write_stored_peers,
)
from liferaft.cluster.members.envelope import Delivery, NodeInfo
from liferaft.raft.messages import RequestVote
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.cluster.harness import NodeCluster

pytestmark = pytest.mark.looptime(noop_cycles=0)

OLD = {"n1": "old:1", "n2": "old:2"}


# The choice of the address.


def test_a_changed_peers_option_is_valid_until_the_log_has_another_address() -> None:
    given = StoredPeers(OLD).changed({"n1": "old:1", "n2": "new:2"}, {"n1": "log:1", "n2": "log:2"})
    addresses = Addresses(given)
    addresses.learn({"n1": "log:1", "n2": "log:2"})
    before = dict(addresses.current)
    addresses.learn({"n1": "log:1", "n2": "newest:2"})

    assert {"n1": "log:1", "n2": "new:2"} == before
    assert {"n1": "log:1", "n2": "newest:2"} == addresses.current


def test_a_changed_peers_option_is_still_valid_after_a_start_without_a_leader() -> None:
    log, peers = {"n1": "log:1", "n2": "log:2"}, {"n1": "old:1", "n2": "new:2"}
    once = StoredPeers(OLD).changed(peers, log)
    again = once.changed(peers, log)
    addresses = Addresses(again)
    addresses.learn(log)

    assert once == again
    assert "new:2" == addresses.current["n2"]


def test_an_announced_address_takes_precedence_over_a_forwarded_one() -> None:
    addresses = Addresses(StoredPeers())
    addresses.learn(OLD)
    addresses.note_forwarded("n2", "told:2")
    told = addresses.current["n2"]
    addresses.announce("n2", "new:2", 0.0)
    addresses.note_forwarded("n2", "told:2")

    assert ("told:2", "new:2") == (told, addresses.current["n2"])
    assert {"n2": "new:2"} == addresses.announced


def test_addresses_in_the_log_are_not_announced() -> None:
    addresses = Addresses(StoredPeers())
    addresses.learn(OLD)
    addresses.announce("n2", "new:2", 0.0)
    addresses.learn({**OLD, "n2": "new:2"})

    assert {} == addresses.announced
    assert "new:2" == addresses.current["n2"]


def test_a_node_that_alternates_between_two_addresses_is_reported() -> None:
    addresses = Addresses(StoredPeers())
    addresses.learn(OLD)

    assert addresses.announce("n2", "new:2", 0.0)
    assert not addresses.announce("n2", "old:2", 1.0)
    assert "new:2" == addresses.current["n2"]
    assert addresses.announce("n2", "old:2", MOVE_BACK_AFTER)


def test_the_peers_of_the_last_start_are_kept_and_a_damaged_file_is_ignored() -> None:
    disk = FaultyDisk(Random(1))
    disk.make_directory("/data")
    given = StoredPeers(OLD, {"n2": "log:2"})
    absent = read_stored_peers(disk, "/data")
    write_stored_peers(disk, "/data", given)
    found = read_stored_peers(disk, "/data")
    disk.flip("/data/peers", 5)

    assert (StoredPeers(), given, StoredPeers()) == (
        absent,
        found,
        read_stored_peers(disk, "/data"),
    )


# Whole clusters.


async def settled(*, size: int = 3) -> NodeCluster:
    """Return a cluster whose log has all addresses."""
    cluster = NodeCluster(size)
    await cluster.start()
    await cluster.write(1)
    async with asyncio.timeout(60):
        while not all(  # noqa: ASYNC110 - virtual time
            {node for node, _ in node.driver.core.configuration.addresses} == set(cluster.peers)
            for node in cluster.nodes.values()
        ):
            await asyncio.sleep(0.1)
    return cluster


async def wait_log_names(cluster: NodeCluster, **addresses: str) -> None:
    """Wait until the logs of all nodes have these addresses."""
    async with asyncio.timeout(60):
        while not all(  # noqa: ASYNC110 - virtual time
            addresses.items() <= dict(node.driver.core.configuration.addresses).items()
            for node in cluster.nodes.values()
        ):
            await asyncio.sleep(0.1)


async def test_a_node_that_returns_at_another_address_takes_part_and_the_log_names_it() -> None:
    cluster = await settled()
    await cluster.stop("n3")
    await cluster.write(5)
    cluster.given["n3"]["n3"] = "memory:elsewhere"
    await cluster.start("n3")
    await cluster.wait_equal()
    await wait_log_names(cluster, n3="memory:elsewhere")
    known = {node.addresses["n3"] for node in cluster.nodes.values()}
    await cluster.stop()

    assert {"memory:elsewhere"} == known


@pytest.mark.slow
async def test_a_cluster_works_after_all_nodes_changed_their_addresses() -> None:
    cluster = await settled()
    await cluster.stop()
    moved = {node_id: f"memory:new-{node_id}" for node_id in cluster.peers}
    cluster.given = {node_id: dict(moved) for node_id in moved}
    await cluster.start()
    await cluster.write(1)
    await wait_log_names(cluster, **moved)
    await cluster.stop()
    await cluster.start()  # --peers is unchanged, and now matches the log
    await cluster.write(1)
    await cluster.wait_equal()
    await cluster.stop()


@pytest.mark.slow
@pytest.mark.parametrize("leader", ["n1", "n2"])
async def test_two_nodes_with_new_addresses_find_each_other_through_the_third(leader: str) -> None:
    """Each of them knows only its own new address."""
    cluster = await settled()
    await cluster.stop("n2", "n3")
    for node_id in ("n2", "n3"):
        cluster.given[node_id][node_id] = f"memory:new-{node_id}"
    await cluster.start("n2", "n3")
    await cluster.write(1)
    now = await cluster.leader()
    if now.config.node_id != leader:
        await now.driver.transfer(leader)
    await cluster.write(1)
    await cluster.wait_equal()
    await wait_log_names(cluster, n2="memory:new-n2", n3="memory:new-n3")
    await cluster.stop()


async def test_two_nodes_with_the_same_name_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    """Both have the same data, because the directory was copied."""
    cluster = await settled()
    member = cluster.nodes["n1"]
    own = member.member_table.disks["n2"]
    request = RequestVote(1, "n2", "n1", 0, 0, is_prevote=True)
    with caplog.at_level(logging.ERROR):
        for address in ("memory:copy", "memory:n2", "memory:copy", "memory:n2"):
            member._inbox.receive(Delivery(NodeInfo(own, 1, address), "", [request]))
    await cluster.stop()

    told = [r.getMessage() for r in caplog.records if "two nodes run as n2" in r.getMessage()]
    assert 1 == len(told)
    assert "memory:copy" in told[0]


# `--peers` compared with the members.


@pytest.mark.slow
async def test_a_peer_that_is_not_a_member_is_logged_with_the_command_that_adds_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = await settled()
    await cluster.stop("n2")
    cluster.given["n2"]["n4"] = "memory:n4"
    await cluster.start("n2")
    await asyncio.sleep(5)
    await cluster.stop()

    lines = [r.getMessage() for r in caplog.records if "--peers" in r.getMessage()]
    assert 1 == len(lines)
    assert "liferaft member add memory:n2 n4 memory:n4" in lines[0]


@pytest.mark.slow
async def test_a_member_that_was_taken_out_of_peers_is_logged_with_the_command_that_removes_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = await settled()
    await cluster.stop("n2")
    del cluster.given["n2"]["n3"]
    await cluster.start("n2")
    await asyncio.sleep(5)
    await cluster.stop("n2")
    await cluster.start("n2")  # no change, so nothing is logged
    await asyncio.sleep(5)
    await cluster.stop()

    lines = [r.getMessage() for r in caplog.records if "--peers" in r.getMessage()]
    assert 1 == len(lines)
    assert "liferaft member remove memory:n2 n3" in lines[0]


async def test_an_address_of_another_cluster_in_peers_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Two nodes that each bootstrapped a cluster are started with each other in `--peers`."""
    first, second = NodeCluster(1), NodeCluster(1)
    second.network = first.network
    second.lives = 100  # so that its disk gets another number
    second.given["n1"] = {"n1": "memory:other"}
    await first.start()
    await second.start()
    await first.stop()
    first.given["n1"]["n2"] = "memory:other"
    await first.start()
    await asyncio.sleep(5)
    await first.stop()
    await second.stop()

    (line,) = [r.getMessage() for r in caplog.records if "--peers" in r.getMessage()]
    assert "which belongs to another cluster" in line
    assert "empty" not in line
    assert "member add" not in line


@pytest.mark.parametrize(
    ("announced", "known", "is_taken"),
    [
        ("10.0.0.2:7401", "10.0.0.1:7401", True),
        ("0.0.0.0:7401", "10.0.0.1:7401", False),
        ("[::]:7401", "10.0.0.1:7401", False),
        ("127.0.0.1:7401", "10.0.0.1:7401", False),
        ("localhost:7401", "node-1:7401", False),
        ("127.0.0.1:7402", "127.0.0.1:7401", True),
        ("nonsense", "127.0.0.1:7401", False),
    ],
)
def test_an_announced_address_that_only_the_node_can_use_is_ignored(
    announced: str, known: str, is_taken: bool
) -> None:
    assert is_taken == is_usable(announced, known)


@pytest.mark.slow
async def test_a_restart_at_the_previous_address_is_not_a_second_node(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = NodeCluster()
    await cluster.start()
    for address in ("memory:elsewhere", "memory:n3"):
        await cluster.stop("n3")
        await cluster.write(1)
        cluster.given["n3"]["n3"] = address
        await cluster.start("n3")
        await cluster.wait_equal()
    await cluster.stop()

    assert "two nodes run as" not in caplog.text
