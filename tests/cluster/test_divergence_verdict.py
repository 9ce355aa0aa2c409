"""The state of a majority of the voters is right, for each part of the state separately."""

import pytest

from liferaft.cluster.divergence import (
    ComparisonResult,
    ReplicaDigest,
    Verdict,
    compare_with_majority,
    differences,
    verdict,
)
from liferaft.raft.types import Configuration, NodeId

THREE = Configuration(voters=("n1", "n2", "n3"))


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ({"n1": "a"}, Verdict.UNDECIDED),
        ({"n1": "a", "n2": "a"}, Verdict.EQUAL),
        ({"n1": "a", "n2": "b"}, Verdict.UNDECIDED),
        ({"n1": "a", "n2": "b", "n3": "b"}, Verdict.DIFFERS),
        ({"n1": "a", "n2": "b", "n3": "c"}, Verdict.SPLIT),
        ({"n1": "a", "n8": "b", "n9": "b"}, Verdict.UNDECIDED),
    ],
)
def test_a_majority_of_the_voters_is_right(reported: dict[NodeId, str], expected: Verdict) -> None:
    assert expected == verdict("a", reported, THREE)


def test_two_voters_with_different_states_both_stop() -> None:
    assert Verdict.SPLIT == verdict("a", {"n1": "a", "n2": "b"}, Configuration(voters=("n1", "n2")))


def test_the_digest_of_a_learner_is_checked_but_does_not_count() -> None:
    configuration = Configuration(voters=("n1", "n2", "n3"), learners=("n4",))

    assert Verdict.DIFFERS == verdict("b", {"n1": "a", "n2": "a", "n4": "b"}, configuration)
    assert Verdict.UNDECIDED == verdict("a", {"n1": "a", "n4": "a"}, configuration)


def test_in_the_joint_phase_both_majorities_must_agree() -> None:
    joint = Configuration(voters=("n1", "n4", "n5"), voters_outgoing=("n1", "n2", "n3"))
    reported = {"n1": "a", "n2": "a", "n4": "b"}

    assert Verdict.UNDECIDED == verdict("a", reported, joint)
    assert Verdict.EQUAL == verdict("a", {**reported, "n5": "a"}, joint)


def test_without_voters_there_is_no_verdict() -> None:
    assert Verdict.UNDECIDED == verdict("a", {"n1": "a"}, Configuration(voters=()))


def _digest(index: int, lines: str, **others: str) -> ReplicaDigest:
    named = {f"Book.{name}": digest for name, digest in others.items()}
    return ReplicaDigest(index, {"Book.lines": lines, **named}, None)


def test_every_part_counts_and_is_named() -> None:
    reported = {
        "n1": _digest(1, "a", title="x"),
        "n2": _digest(1, "a", title="y"),
        "n3": _digest(1, "a", title="y"),
    }

    assert ComparisonResult(Verdict.DIFFERS, ("Book.title",)) == compare_with_majority(
        reported["n1"], reported, THREE
    )
    assert ComparisonResult(Verdict.EQUAL) == compare_with_majority(reported["n2"], reported, THREE)
    assert "Book.title (n1 x, n2 y, n3 y)" == differences(reported)


def test_a_part_that_only_some_nodes_have_is_compared_among_them() -> None:
    """During an upgrade, only some nodes have the attributes of the new version."""
    old, new = _digest(1, "a"), _digest(1, "a", flag="off")
    for reported in ({"n1": old, "n2": old, "n3": new}, {"n1": old, "n2": new, "n3": new}):
        for each in reported.values():
            assert ComparisonResult(Verdict.EQUAL) == compare_with_majority(each, reported, THREE)

    wrong = _digest(1, "b", flag="off")
    reported = {"n1": old, "n2": old, "n3": wrong}
    assert ComparisonResult(Verdict.DIFFERS, ("Book.lines",)) == compare_with_majority(
        wrong, reported, THREE
    )
    assert Verdict.UNDECIDED is compare_with_majority(new, {"n3": new}, THREE).verdict
