"""Commitment: Figure 2, Leaders, rule 4."""

import msgspec
import pytest

from liferaft.errors import InvariantViolated
from liferaft.raft.commitment import advance_commit_index, next_commit_index
from liferaft.raft.messages import AppendEntries
from liferaft.raft.state import Leader
from liferaft.raft.types import HardState
from tests.raft.harness import Cluster


def test_entries_of_an_older_term_are_not_committed_by_counting() -> None:
    """An entry of term 2 on a majority stays uncommitted under a leader of term 4 (Figure 8)."""
    committed = next_commit_index(commit_index=1, stored_index=2, stored_term=2, current_term=4)

    assert 1 == committed


def test_an_entry_of_the_current_term_commits_all_entries_before_it() -> None:
    assert 3 == next_commit_index(commit_index=1, stored_index=3, stored_term=4, current_term=4)


def test_the_commit_index_never_decreases() -> None:
    assert 5 == next_commit_index(commit_index=5, stored_index=3, stored_term=4, current_term=4)


def test_an_acknowledged_entry_beyond_the_log_stops_the_leader() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    state = cluster["a"].state
    assert isinstance(state.role, Leader)
    for progress in state.role.progress.values():
        progress.match_index = 9

    with pytest.raises(InvariantViolated, match="a quorum acknowledged entry 9"):
        advance_commit_index(state, state.role)


def test_committed_proposals_no_longer_count_as_uncommitted() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.propose("a", b"one", b"two")
    leader = cluster["a"].state.role
    assert isinstance(leader, Leader)
    queued_bytes = leader.uncommitted_bytes
    cluster.settle()

    assert queued_bytes > 0 == leader.uncommitted_bytes


def test_trap_12_figure_8() -> None:
    """An entry of an older term on a majority is not committed, and can be overwritten."""
    behind = HardState(3)
    cluster = Cluster(
        5,
        logs={"a": [1, 2], "b": [1, 2], "c": [1], "d": [1], "e": [1, 3]},
        hard_states=dict.fromkeys("abcd", behind),
    )
    # (c) a leads term 4. Its entry of term 2 reaches c, and so a majority. Its no-op is lost.
    cluster.forget_leader()
    cluster.time_out("a")
    while cluster.bag:
        message = cluster.bag.pop(0)
        if isinstance(message, AppendEntries):
            if message.target in ("d", "e"):
                continue
            older = tuple(entry for entry in message.entries if entry.term < 4)
            message = msgspec.structs.replace(message, entries=older)
        cluster.deliver(message)
    assert [2, 2, 2] == [cluster[name].term_at(2) for name in "abc"]
    assert 0 == cluster["a"].commit_index
    # (d) a crashes, e is elected, and overwrites the entry of term 2 with its own of term 3.
    cluster.crash("a")
    cluster.forget_leader()
    cluster.time_out("e")
    cluster.settle()

    assert "leader" == cluster["e"].role
    assert [3, 3, 3, 3] == [cluster[name].term_at(2) for name in "bcde"]


def test_trap_16_a_leader_counts_itself_only_for_stored_entries() -> None:
    """One of two followers has stored the entry. The leader's own write makes a majority."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.is_disk_fast = False
    cluster.propose("a", b"x")
    for message in cluster.take(lambda message: message.target == "b"):
        cluster.deliver(message)
    cluster.store("b")
    cluster.settle(cut=["c"])
    assert cluster["a"].commit_index == 1
    cluster.store("a")

    assert cluster["a"].commit_index == 2
