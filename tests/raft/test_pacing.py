"""A busy leader sends fewer messages to a spare follower, and commits wait at most one interval."""

import math

import pytest
from msgspec.structs import replace

from liferaft.errors import ConfigurationError
from liferaft.raft.config import RaftConfig, checked
from liferaft.raft.events import Proposed, TimePassed
from liferaft.raft.pacing import IGNORE_READS_AFTER_COMMIT
from liferaft.raft.state import Leader
from liferaft.raft.types import NodeId
from tests.raft.harness import Cluster, has_entries, sent

INTERVAL = RaftConfig().pacing_interval
STEP = INTERVAL / 9.5


def write(cluster: Cluster, command: bytes = b"x") -> set[NodeId]:
    """Propose a command, and return the followers to which it is sent at once."""
    messages = sent(cluster.step("a", Proposed((command,))))
    return {message.target for message in messages if has_entries(message)}


def load(cluster: Cluster, count: int, pause: float = STEP) -> list[set[NodeId]]:
    """Commit commands one by one. The followers answer in the order of their names."""
    targets = []
    for _ in range(count):
        targets.append(write(cluster))
        cluster.settle()
        cluster.pass_time(pause)
        cluster.settle()
    return targets


def elected(size: int = 3, config: RaftConfig | None = None) -> Cluster:
    cluster = Cluster(size, config=config)
    cluster.elect("a")
    cluster.settle()
    return cluster


def paced() -> Cluster:
    """Return a cluster in which "c" is spare, shortly after the start of an interval."""
    cluster = elected()
    assert [{"b", "c"}, {"b"}] == load(cluster, 12)[-2:]
    return cluster


@pytest.mark.parametrize(("size", "quorum"), [(2, "b"), (3, "b"), (4, "bc"), (5, "bc")])
def test_each_command_goes_at_once_to_just_a_quorum(size: int, quorum: str) -> None:
    cluster = elected(size)

    assert [set(quorum)] * 5 == load(cluster, 16)[-5:]
    assert cluster["a"].last_index == cluster["a"].commit_index


def test_the_spare_follower_gets_all_entries_in_one_message_when_the_interval_ends() -> None:
    cluster = paced()
    load(cluster, 3)

    cluster.pass_time(INTERVAL)
    (message,) = cluster.bag
    cluster.deliver(message)

    assert cluster["a"].last_index == cluster["c"].last_index


def test_the_spare_follower_replaces_a_failed_one_after_one_interval() -> None:
    cluster = paced()
    cluster.crash("b")
    write(cluster)

    cluster.pass_time(INTERVAL)
    cluster.settle()

    assert cluster["a"].last_index == cluster["a"].commit_index
    assert all("c" in targets for targets in load(cluster, 40))


def test_no_follower_is_spare_while_the_disk_of_the_leader_is_the_slowest() -> None:
    cluster = elected()
    cluster.is_disk_fast = False
    for _ in range(30):
        assert {"b", "c"} == write(cluster)
        cluster.settle()
        cluster.store("b")
        cluster.store("c")
        cluster.settle()
        cluster.store("a")
        cluster.pass_time(STEP)


def test_a_burst_after_idle_time_is_not_delayed() -> None:
    cluster = elected()
    cluster.pass_time(2.5 * INTERVAL)

    assert [{"b", "c"}] * 5 == load(cluster, 5)


def test_nothing_is_delayed_if_a_commit_takes_longer_than_an_interval() -> None:
    cluster = elected()
    targets = []
    for _ in range(5):
        targets += [write(cluster), write(cluster)]
        cluster.now += 1.1 * INTERVAL
        cluster.settle()

    assert [{"b", "c"}] * 6 == targets[-6:]


def test_a_full_message_is_not_delayed() -> None:
    assert {"b", "c"} == write(paced(), bytes(RaftConfig().append_bytes_max))


def test_a_follower_that_is_behind_catches_up_without_delay() -> None:
    cluster = elected(config=RaftConfig(inflight_messages_max=1))
    write(cluster)
    (late,) = cluster.take(lambda message: message.target == "c")
    load(cluster, 12)

    cluster.deliver(late)
    cluster.settle()

    assert cluster["a"].last_index == cluster["c"].last_index


def test_a_probe_of_the_spare_follower_is_not_delayed() -> None:
    cluster = paced()
    full = bytes(RaftConfig().append_bytes_max)
    write(cluster, full)
    cluster.settle()
    leader = cluster["a"].state.role
    assert isinstance(leader, Leader)
    leader.progress["c"].rewind(cluster["a"].last_index)

    assert {"b", "c"} == write(cluster)


def test_a_transfer_to_the_spare_follower_is_not_delayed() -> None:
    cluster = paced()

    cluster.transfer("a", "c")
    cluster.settle()

    assert ["c"] == cluster.leaders


def test_a_spare_follower_of_higher_priority_becomes_leader_under_load() -> None:
    # With this interval, no heartbeat is due just when the spare follower has caught up.
    cluster = elected(config=RaftConfig(pacing_interval=0.04))
    load(cluster, 45)
    cluster.change("a", replace(cluster["a"].configuration, priorities=(("c", 1),)))

    load(cluster, 60)

    assert ["c"] == cluster.leaders


def test_reads_are_confirmed_by_just_a_quorum() -> None:
    cluster = elected()
    for read_id in range(300):
        cluster.read("a", read_id)
        cluster.settle()
        assert read_id in cluster.nodes["a"].ready
        cluster.pass_time(STEP)

    targets = [message.target for message in sent(cluster.nodes["a"].effects)[-100:]]
    assert 5 <= min(targets.count("b"), targets.count("c")) <= 20


def test_a_fast_answer_to_a_read_does_not_choose_the_quorum_for_commands() -> None:
    cluster = elected()
    load(cluster, 10)
    cluster.read("a", 1)
    cluster.bag.reverse()
    cluster.settle()

    assert {"b"} == write(cluster)


def test_a_read_on_the_spare_follower_is_not_delayed() -> None:
    cluster = paced()

    cluster.read("c", 1, may_follow=True)
    cluster.settle()

    assert cluster.nodes["c"].ready[1] == len(cluster.nodes["c"].applied)
    assert [{"b", "c"}] * 30 == load(cluster, 30)


def test_an_interval_of_zero_disables_pacing() -> None:
    assert [{"b", "c"}] * 30 == load(elected(config=RaftConfig(pacing_interval=0)), 30)


def test_a_long_interval_causes_no_election() -> None:
    cluster = elected(config=RaftConfig(pacing_interval=1.0))

    assert {"b"} in load(cluster, 300, pause=0.007)
    assert 0 == cluster["c"].state.elections_started


@pytest.mark.parametrize("interval", [-0.001, math.nan])
def test_an_invalid_interval_is_refused(interval: float) -> None:
    with pytest.raises(ConfigurationError, match="pacing_interval"):
        checked(RaftConfig(pacing_interval=interval))


def read(cluster: Cluster, read_id: int) -> set[str]:
    """Ask for a read, and return the followers that get a heartbeat at once."""
    effects = cluster.nodes["a"].effects
    before = len(effects)
    cluster.read("a", read_id)
    return {message.target for message in sent(cluster.nodes["a"].effects[before:])}


def test_an_event_with_nothing_to_send_begins_no_interval() -> None:
    cluster = elected()
    cluster.now += 1.8 * INTERVAL
    cluster.step("a", TimePassed())
    cluster.now += 0.4 * INTERVAL

    assert [{"b", "c"}] * 3 == load(cluster, 3)


def test_nothing_is_delayed_if_a_read_takes_longer_than_an_interval() -> None:
    cluster = elected()
    cluster.now += IGNORE_READS_AFTER_COMMIT
    targets = []
    for read_id in range(0, 10, 2):
        targets += [read(cluster, read_id), read(cluster, read_id + 1)]
        cluster.now += 1.1 * INTERVAL
        cluster.settle()

    assert [{"b", "c"}] * 6 == targets[-6:]


def test_the_spare_follower_replaces_a_failed_one_for_reads() -> None:
    cluster = elected()
    cluster.now += IGNORE_READS_AFTER_COMMIT
    cluster.crash("b")
    for read_id in range(40):
        assert "c" in read(cluster, read_id)
        cluster.settle()
        cluster.pass_time(STEP)


def test_a_read_that_is_confirmed_after_its_interval_starts_no_pacing() -> None:
    cluster = elected()
    cluster.now += IGNORE_READS_AFTER_COMMIT
    read(cluster, 1)
    cluster.now += 1.1 * INTERVAL
    cluster.settle()

    assert [{"b", "c"}] * 2 == [read(cluster, 2), read(cluster, 3)]
