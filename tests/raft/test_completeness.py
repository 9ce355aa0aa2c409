"""A follower verifies that its leader has all committed entries, and changes nothing if not."""

from random import Random

import pytest
from msgspec.structs import replace

from liferaft.raft.completeness import TERMS_MAX, LeaderIncomplete, terms_until
from liferaft.raft.config import RaftConfig
from liferaft.raft.core import RaftCore
from liferaft.raft.events import Received, TimePassed
from liferaft.raft.log import LogSummary
from liferaft.raft.messages import AppendEntries, InstallSnapshot
from liferaft.raft.types import (
    NOOP,
    Configuration,
    Entry,
    EntryId,
    HardState,
    Snapshot,
    TermRun,
    run_from,
)
from tests.raft.harness import Cluster, entries_of, sent

MEMBERS = Configuration(voters=("a", "b", "c"))
OWN_NO_OP = Entry(2, 3, NOOP, b"the first leader of term 2")


def follower(committed=None, snapshot=None):
    """Return a node with two entries of term 1, and then two of term 2."""
    entries = (*entries_of([1, 1]), OWN_NO_OP, *entries_of([2], first=4))
    log = replace(LogSummary.of(entries, snapshot), committed=committed)
    return RaftCore(
        "a", RaftConfig(), MEMBERS, HardState(2), log, now=0.0, random=Random(0), snapshot=snapshot
    )


def probe(*terms):
    return AppendEntries(3, "b", "a", 2, 1, (), 0, 1, terms)


def offer(*terms):
    return InstallSnapshot(3, "b", "a", Snapshot(90, 3, MEMBERS), 1, terms)


@pytest.mark.parametrize("message", [probe, offer])
@pytest.mark.parametrize(
    "terms", [(TermRun(1, 1), TermRun(3, 3)), (TermRun(1, 1), TermRun(3, 50))], ids=["3", "1"]
)
def test_a_leader_with_another_term_at_the_committed_entry_stops_the_follower(message, terms):
    core = follower(committed=EntryId(2, 3))

    with pytest.raises(LeaderIncomplete, match="b lacks the committed entry 3 of term 2"):
        core.step(Received(message(*terms)), 0.0)
    assert 4 == core.last_index
    assert core.state.fetching is None


@pytest.mark.parametrize("message", [probe, offer])
@pytest.mark.parametrize(
    ("committed", "terms"),
    [
        (EntryId(1, 2), (TermRun(1, 1), TermRun(3, 3))),
        (EntryId(2, 3), (TermRun(1, 1), run_from(OWN_NO_OP), TermRun(3, 4))),
        (EntryId(2, 3), (TermRun(3, 50),)),
        (EntryId(2, 9), (TermRun(1, 1), TermRun(3, 3))),
    ],
    ids=["uncommitted entries", "equal entries", "unknown terms", "a note beyond the log"],
)
def test_any_other_leader_is_followed(message, committed, terms):
    core = follower(committed)
    core.step(Received(message(*terms)), 0.0)

    assert "b" == core.leader


@pytest.mark.parametrize("snapshot", [None, Snapshot(4, 2, MEMBERS, terms=(run_from(OWN_NO_OP),))])
def test_a_second_leader_of_a_term_stops_the_follower(snapshot):
    other = run_from(replace(OWN_NO_OP, data=b"the second leader of term 2"))

    with pytest.raises(LeaderIncomplete, match="term 2 had two leaders"):
        follower(snapshot=snapshot).step(Received(probe(TermRun(1, 1), other)), 0.0)


def test_a_leader_that_sends_no_terms_cannot_replace_a_committed_entry():
    core = follower(committed=EntryId(2, 3))

    with pytest.raises(LeaderIncomplete):
        core.step(Received(replace(probe(), entries=entries_of([3], first=3))), 0.0)
    assert 2 == core.term_at(3)


def test_the_terms_of_a_snapshot_continue_with_those_of_the_log():
    snapshot = Snapshot(2, 1, MEMBERS, terms=(TermRun(1, 1, mark=7),))
    state = follower(snapshot=snapshot).state

    assert (TermRun(1, 1, mark=7), run_from(OWN_NO_OP)) == terms_until(state, 4)
    assert (TermRun(1, 1, mark=7),) == terms_until(state, 2)


def test_only_the_last_terms_are_kept():
    log = LogSummary.of(entries_of(range(1, 201)))
    core = RaftCore("a", RaftConfig(), MEMBERS, HardState(200), log, now=0.0, random=Random(0))

    assert [*range(201 - TERMS_MAX, 201)] == [run.term for run in terms_until(core.state, 200)]


def test_a_leader_sends_its_terms_until_the_logs_match():
    cluster = Cluster(3)
    cluster.forget_leader()
    cluster.time_out("a")
    with_terms = []
    while cluster.bag:
        message = cluster.bag.pop(0)
        if isinstance(message, AppendEntries) and message.target == "b":
            with_terms.append(bool(message.terms))
        cluster.deliver(message)
    cluster["a"].step(TimePassed(), cluster["a"].deadline)

    assert [True, True] == with_terms
    assert [(), ()] == [each.terms for each in sent(cluster["a"].take_effects())]
