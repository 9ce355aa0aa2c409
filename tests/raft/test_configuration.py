"""Configurations and the log of configurations."""

import pytest
from msgspec.structs import replace

from liferaft.errors import ConfigurationError, InvariantViolated
from liferaft.raft.configuration import (
    ConfigurationLog,
    after_joint,
    checked,
    decoded,
    encoded,
    is_voter,
    members,
)
from liferaft.raft.types import Configuration, Entry, EntryKind

JOINT = Configuration(voters=("b", "c"), voters_outgoing=("a", "b"), learners=("l",))


def test_voters_of_both_configurations_and_learners_are_members() -> None:
    assert ("a", "b", "c", "l") == members(JOINT)


@pytest.mark.parametrize(("node_id", "expected"), [("a", True), ("c", True), ("l", False)])
def test_voters_of_both_configurations_are_voters(node_id: str, expected: bool) -> None:
    assert expected == is_voter(JOINT, node_id)


@pytest.mark.parametrize(
    ("configuration", "complaint"),
    [
        (Configuration(voters=()), "without voters"),
        (Configuration(voters=("b", "a")), "voters must be sorted"),
        (Configuration(voters=("a",), learners=("l", "l")), "learners must be sorted"),
        (Configuration(voters=("a",), learners=("a",)), "a cannot be both voter and learner"),
        (Configuration(voters=("a",), voters_outgoing=("b",), learners=("b",)), "b cannot be both"),
    ],
)
def test_invalid_configurations_are_rejected(configuration: Configuration, complaint: str) -> None:
    with pytest.raises(ConfigurationError, match=complaint):
        checked(configuration)


def test_a_joint_configuration_with_learners_is_accepted() -> None:
    assert checked(JOINT) == JOINT


def test_the_members_that_remain_after_a_change_keep_their_addresses_and_disks() -> None:
    addresses = (("a", "one:7400"), ("b", "two:7400"))
    disks = (("a", "first"), ("b", "second"))

    final = after_joint(replace(JOINT, addresses=addresses, disks=disks))

    assert (("b", "two:7400"),) == final.addresses
    assert (("b", "second"),) == final.disks


def entry(index: int, *voters: str) -> Entry:
    configuration = Configuration(voters=voters)
    return Entry(1, index, int(EntryKind.CONFIGURATION), encoded(configuration))


def test_a_cluster_can_be_bootstrapped_once_after_the_start() -> None:
    held = ConfigurationLog(Configuration(voters=()), 5, ())
    first = Configuration(voters=("a", "b"))
    held.bootstrap(first)

    assert (first, 5, first) == (held.latest, held.latest_index, held.at(5))
    with pytest.raises(InvariantViolated, match="the cluster cannot be bootstrapped"):
        held.bootstrap(first)


def test_replaced_configurations_are_discarded() -> None:
    held = ConfigurationLog(Configuration(voters=("a",)), 0, [entry(3, "a", "b"), entry(7, "b")])
    at_5 = held.at(5)
    held.discard_before(7)

    assert ("a", "b") == at_5.voters
    assert ("b",) == held.at(7).voters
    with pytest.raises(InvariantViolated, match="the configuration at 5 was discarded"):
        held.at(5)


@pytest.mark.parametrize("index", [6, 7])
def test_a_configuration_must_follow_the_latest_one_in_the_log(index: int) -> None:
    held = ConfigurationLog(Configuration(voters=("a",)), 0, [entry(7, "a", "b")])

    with pytest.raises(InvariantViolated, match=f"at {index} follows the one at 7"):
        held.append([entry(index, "c")])
    assert ("a", "b") == held.latest.voters


def test_invalid_data_is_no_configuration() -> None:
    with pytest.raises(ConfigurationError, match="contains an invalid configuration"):
        decoded(b"\xff")
