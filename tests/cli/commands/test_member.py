"""`liferaft member` and `liferaft transfer` on a cluster of real processes."""

import json
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import liferaft
from liferaft.cli import main
from liferaft.cli.exits import ExitStatus
from liferaft.node.local_cluster import free_addresses
from tests.cli.harness import DEADLINE, Cluster, leader_of, run
from tests.docs.pages import wait_until

pytestmark = pytest.mark.processes


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, stack)
        cluster.wait_for({"n1", "n2", "n3"})
        # Two nodes can elect a leader before it has connected to the third.
        assert wait_until(lambda: liferaft.status(cluster.contacts).health == "healthy")
        yield cluster


@pytest.mark.slow
def test_members_are_added_replaced_and_removed_without_losing_state(
    cluster: Cluster,
) -> None:
    assert 0 == run("call", cluster.contacts, "add", "milk").returncode
    cluster.start("n4", "--join")
    added = cluster.member("add", "n4", cluster.addresses["n4"])
    kinds = cluster.wait_for({"n1", "n2", "n3", "n4"})
    dead = next(node for node in ("n2", "n3") if kinds[node] != "leader")
    cluster.processes[dead].kill()
    cluster.start("n5", "--join")
    replaced = cluster.member("replace", dead, "n5", cluster.addresses["n5"])
    kinds = cluster.wait_for({"n1", "n2", "n3", "n4", "n5"} - {dead})
    gone = leader_of(kinds)
    removed = cluster.member("remove", gone)
    end = cluster.processes[gone].wait(DEADLINE)
    left = cluster.wait_for({"n1", "n2", "n3", "n4", "n5"} - {dead, gone})
    items = run("call", cluster.addresses["n5"], "items").stdout

    assert "n4 is a member; it becomes a voter as soon as it has the whole log\n" == added.stdout
    assert f"n5 was added, and replaces {dead} as soon as it has the whole log\n" == replaced.stdout
    assert f"{gone} was removed\n" == removed.stdout
    assert ExitStatus.NEGATIVE == end
    assert "milk" in items
    again = cluster.member("add", dead, cluster.addresses[dead])
    assert ExitStatus.REFUSED == again.returncode
    assert "its name cannot be used again" in again.stderr
    assert 3 == len(left)


@pytest.mark.slow
def test_restarted_nodes_take_the_members_from_their_log(
    cluster: Cluster,
) -> None:
    """--peers defines the members only at the first start. After that they are in the log."""
    cluster.start("n4", "--join")
    cluster.member("add", "n4", cluster.addresses["n4"])
    cluster.wait_for({"n1", "n2", "n3", "n4"})
    for node in ("n1", "n2", "n3", "n4"):
        cluster.kill(node)
    for node in ("n1", "n2", "n4"):  # three of four; --peers of the first two does not have n4
        cluster.start(node)
    kinds = cluster.wait_for({"n1", "n2", "n3", "n4"})
    leader = leader_of(kinds)
    added = run("call", cluster.addresses[leader], "add", "salt")

    assert 0 == added.returncode


@pytest.mark.slow
def test_leadership_is_transferred_to_the_given_node(cluster: Cluster) -> None:
    kinds = cluster.kinds()
    target = next(node for node, kind in kinds.items() if kind == "voter")
    moved = run("transfer", cluster.contacts, "--to", target)
    cluster.wait_for({"n1", "n2", "n3"}, leader=target)
    to_unknown = run("transfer", cluster.contacts, "--to", "n9")
    other = next(node for node in kinds if node != target)
    cluster.member("prioritize", other, "5")
    cluster.wait_for({"n1", "n2", "n3"}, leader=other)
    listed = json.loads(cluster.member("list", "--json").stdout)["members"]

    assert ["voter"] * 3 == [each["kind"] for each in listed]
    assert [other] == [each["node_id"] for each in listed if each["is_leader"]]
    assert (0, f"{target} is the leader\n") == (moved.returncode, moved.stdout)
    assert ExitStatus.REFUSED == to_unknown.returncode
    assert "n9 is not a voter of this cluster" in to_unknown.stderr


@pytest.mark.slow
def test_a_removal_that_leaves_no_failure_tolerance_needs_force(cluster: Cluster) -> None:
    victim = next(node for node, kind in cluster.kinds().items() if kind == "voter")
    refused = cluster.member("remove", victim)
    forced = cluster.member("remove", victim, "--force")
    table = cluster.member("list").stdout

    assert ExitStatus.REFUSED == refused.returncode
    assert "after this no voter may fail" in refused.stderr
    assert 0 == forced.returncode
    assert table.endswith("voters that may still fail: 0\n")


@pytest.mark.slow
def test_a_learner_becomes_a_voter_when_it_is_promoted(cluster: Cluster) -> None:
    cluster.start("n4", "--join")
    deadline = time.monotonic() + DEADLINE
    # A leader refuses the request during an election, which a busy machine can cause.
    while (kind := cluster.kinds().get("n4")) is None:
        added = cluster.member("add", "n4", cluster.addresses["n4"], "--learner")
        assert time.monotonic() < deadline, added.stderr
    promoted = cluster.member("promote", "n4")
    cluster.wait_for({"n1", "n2", "n3", "n4"})

    assert ("learner", 0) == (kind, promoted.returncode)


@pytest.mark.slow
def test_a_node_that_is_not_running_cannot_be_added_and_its_name_stays_free(
    cluster: Cluster,
) -> None:
    refused = cluster.member("add", "n4", cluster.addresses["n4"])
    cluster.start("n4", "--join")
    wrong = cluster.member("add", "n5", cluster.addresses["n4"])
    added = cluster.member("add", "n4", cluster.addresses["n4"])

    assert ExitStatus.REFUSED == refused.returncode
    assert f"the leader reaches no node at {cluster.addresses['n4']}" in refused.stderr
    assert ExitStatus.REFUSED == wrong.returncode
    assert f"the node at {cluster.addresses['n4']} is n4" in wrong.stderr
    assert 0 == added.returncode


@pytest.mark.slow
def test_the_member_list_shows_a_stopped_node(cluster: Cluster) -> None:
    dead = next(node for node, kind in cluster.kinds().items() if kind == "voter")
    cluster.kill(dead)
    deadline = time.monotonic() + DEADLINE
    while "unreachable" not in (table := cluster.member("list").stdout):
        assert time.monotonic() < deadline, table
    other = next(node for node in ("n1", "n2", "n3") if node != dead)
    cluster.kill(other)
    leaderless = cluster.member("list", "--timeout", "3")
    while "has no leader" not in leaderless.stderr:
        assert time.monotonic() < deadline, leaderless
        leaderless = cluster.member("list", "--timeout", "3")

    assert re.search(
        rf"^{dead} .* unreachable for \d+ s, last reached 20\S+ \S+$", table, re.MULTILINE
    )
    assert 2 == table.count("up to date")
    assert table.endswith("voters that may still fail: 0\n")
    assert ExitStatus.UNREACHABLE == leaderless.returncode
    assert "voters that answer: 1 of 3" in leaderless.stderr


@pytest.mark.slow
def test_a_command_waits_for_the_election_after_the_leader_was_killed(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster.kill(leader_of(cluster.kinds()))

    assert ExitStatus.OK == main.run(["member", "list", cluster.contacts])
    deadline = time.monotonic() + DEADLINE
    while "unreachable" not in (table := capsys.readouterr().out):
        assert time.monotonic() < deadline, table
        main.run(["member", "list", cluster.contacts])

    assert re.search(r"unreachable for at least \d+ s, last reached before 20", table)


@pytest.mark.slow
def test_the_member_list_of_a_cluster_that_does_not_answer(tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    answer = run("member", "list", address, "--timeout", "0.2")

    assert ExitStatus.UNREACHABLE == answer.returncode
    assert f"no node answers: cannot connect to {address}" in answer.stderr
