"""Cluster membership changes: section 6 of the paper and chapter 4 of the dissertation."""

from random import Random

import pytest

from liferaft.raft.config import RaftConfig
from liferaft.raft.configuration import first_step, promoted
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import (
    Accepted,
    ChangeAccepted,
    ChangeRejected,
    ConfigurationChanged,
    RoleChanged,
)
from liferaft.raft.events import Received, Stored, TimePassed
from liferaft.raft.log import LogSummary
from liferaft.raft.messages import AppendEntries, Message, RequestVote, RequestVoteReply, TimeoutNow
from liferaft.raft.state import Leader
from liferaft.raft.types import Configuration, HardState, Promotion, Snapshot
from tests.raft.harness import Cluster, sent

ABC = ("a", "b", "c")


def lead(size: int = 3, **more: object) -> Cluster:
    """Return a cluster that "a" leads."""
    cluster = Cluster(size, **more)  # type: ignore[arg-type] # passed on as they are
    cluster.elect("a")
    return cluster


def beat(cluster: Cluster, count: int = 1, **more: object) -> None:
    """Let the leader send heartbeats, and deliver all messages."""
    for _ in range(count):
        cluster.pass_time(0.05)
        cluster.settle(**more)  # type: ignore[arg-type] # passed on as they are


def appended(message: Message) -> bool:
    return isinstance(message, AppendEntries) and bool(message.entries)


def test_a_change_passes_through_joint_consensus_and_completes() -> None:
    cluster = lead()
    for name in ("d", "e"):
        cluster.add_node(name)
    answer = cluster.change("a", Configuration(voters=("a", "d", "e")))
    joint = cluster["a"].configuration
    cluster.settle()
    beat(cluster)

    assert ChangeAccepted(1, 2) == answer
    assert (("a", "d", "e"), ABC) == (joint.voters, joint.voters_outgoing)
    assert Configuration(voters=("a", "d", "e"), retired=("b", "c")) == cluster["a"].configuration
    assert 3 == cluster["a"].commit_index == cluster["d"].commit_index


def test_trap_24_joint_consensus_needs_the_old_majority() -> None:
    """Otherwise the old majority could elect another leader at the same time."""
    cluster = lead()
    for name in ("d", "e"):
        cluster.add_node(name)
    cluster.change("a", Configuration(voters=("a", "d", "e")))
    cluster.settle(cut=["b", "c"])

    assert (2, 1) == (cluster["d"].last_index, cluster["a"].commit_index)


def test_trap_24_joint_consensus_needs_the_new_majority() -> None:
    cluster = lead()
    for name in ("d", "e"):
        cluster.add_node(name)
    cluster.change("a", Configuration(voters=("a", "d", "e")))
    cluster.settle(cut=["d", "e"])

    assert (2, 1) == (cluster["b"].last_index, cluster["a"].commit_index)


@pytest.mark.parametrize(
    ("candidate", "own_side", "other_side"),
    [("d", ("e",), ("b", "c")), ("b", ("c",), ("d", "e"))],
    ids=["a new voter", "an outgoing voter"],
)
def test_trap_24_an_election_in_joint_consensus_needs_both_majorities(
    candidate: str, own_side: tuple[str, ...], other_side: tuple[str, ...]
) -> None:
    """The candidate and its own side are a majority of only the new, or only the old voters."""
    cluster = lead()
    for name in ("d", "e"):
        cluster.add_node(name)
    cluster.change("a", Configuration(voters=("a", "d", "e")))
    cluster.settle(cut=other_side)  # so the joint configuration is not committed
    cluster.crash("a")
    cluster.forget_leader()
    cluster.time_out(candidate)

    def role_after_replies_of(voters: tuple[str, ...]) -> str:
        for request in cluster.take(lambda message: message.target in voters):
            cluster.deliver(request)
        for reply in cluster.take(lambda message: message.source in voters):
            cluster.deliver(reply)
        return cluster[candidate].role

    assert ABC == cluster[candidate].configuration.voters_outgoing
    assert "pre-candidate" == role_after_replies_of(own_side)
    assert "candidate" == role_after_replies_of(other_side)
    assert "candidate" == role_after_replies_of(own_side)
    assert "leader" == role_after_replies_of(other_side)


def test_trap_22_a_configuration_is_in_effect_while_its_entry_is_in_the_log() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=("a", "b")))
    counted = cluster["a"].configuration
    cluster.bag.clear()
    cluster.forget_leader()
    cluster.time_out("b")
    cluster.settle(cut=["a"])  # no message of a arrived
    beat(cluster, 3)

    assert (("a", "b"), ABC) == (counted.voters, counted.voters_outgoing)
    assert "b" == cluster["a"].leader
    assert Configuration(voters=ABC) == cluster["a"].configuration


def test_trap_23_no_change_before_an_entry_of_the_current_term_is_committed() -> None:
    """Otherwise two successive leaders could each begin a change that the other does not know."""
    cluster = Cluster(3)
    cluster.forget_leader()
    cluster.time_out("a")
    while cluster["a"].role != "leader":
        cluster.deliver(cluster.bag.pop(0))
    answer = cluster.change("a", Configuration(voters=("a", "b")))

    assert isinstance(answer, ChangeRejected)
    assert "has not committed an entry of its term" in answer.reason


def test_trap_23_the_bug_of_2015() -> None:
    """Ongaro, raft-dev, 10 July 2015: the majorities of two single-server changes do not overlap.

    S1 begins to add S5 in term 1 and fails. S2 leads term 2 and removes S1. If S1 could lead again
    with S3 and S5, the entries that S2 committed would be lost. S2 must commit its no-op entry
    before the change, so S3 has that entry and does not vote for S1.
    """
    cluster = Cluster(4)
    cluster.elect("a")
    cluster.add_node("e")
    cluster.change("a", Configuration(voters=("a", "b", "c", "d", "e")))
    for message in [each for each in cluster.bag if each.target == "e"]:
        cluster.deliver(message)
    cluster.bag.clear()
    cluster.forget_leader()
    cluster.time_out("b")
    cluster.settle(cut=["a", "e"])
    assert "leader" == cluster["b"].role
    accepted = cluster.change("b", Configuration(voters=("b", "c", "d")))
    cluster.settle(cut=["a", "e"])
    committed = cluster["b"].commit_index
    cluster.forget_leader()
    cluster.time_out("a")
    cluster.settle(cut=["b", "d"])

    assert isinstance(accepted, ChangeAccepted)
    assert committed == cluster["b"].last_index
    assert "leader" != cluster["a"].role


def test_only_one_change_is_in_progress_at_a_time() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=("a", "b")))
    second = cluster.change("a", Configuration(voters=("a", "c")))
    cluster.settle()
    third = cluster.change("a", Configuration(voters=("a",), retired=("c",)))

    assert isinstance(second, ChangeRejected)
    assert "another change" in second.reason
    assert isinstance(third, ChangeAccepted)


def test_trap_25_a_new_leader_completes_the_change_of_its_predecessor() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=("b", "c")))
    for message in [each for each in cluster.bag if appended(each)]:
        cluster.deliver(message)
    cluster.bag.clear()
    cluster.crash("a")
    found = cluster["b"].configuration
    cluster.elect("b")
    beat(cluster, 3)

    assert (("b", "c"), ABC) == (found.voters, found.voters_outgoing)
    assert Configuration(voters=("b", "c"), retired=("a",)) == cluster["c"].configuration


def test_trap_26_a_leader_does_not_count_itself_for_its_own_removal() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=("b", "c")))
    cluster.settle(cut=["c"])
    alone_with_b = (cluster["a"].commit_index, cluster["a"].role)
    beat(cluster, 20)

    assert (1, "leader") == alone_with_b, "a and b are no majority of b and c"
    assert cluster.nodes["a"].is_removed
    assert "leader" != cluster["a"].role
    (leader,) = [name for name in ("b", "c") if cluster[name].role == "leader"]
    assert isinstance(cluster.propose(leader, b"goes on"), Accepted)


def test_a_removed_leader_transfers_leadership_at_once() -> None:
    """The other nodes need not wait for an election timeout."""
    cluster = lead()
    now = cluster.now
    cluster.change("a", Configuration(voters=("b", "c")))
    cluster.settle()

    assert cluster.now == now
    assert 1 == len([name for name in ("b", "c") if cluster[name].role == "leader"])


def test_a_node_whose_removal_is_not_committed_can_be_elected() -> None:
    """Dissertation, section 4.2.2: the logs of the new voters are too short to win an election."""
    cluster = lead()
    for name in ("d", "e"):
        cluster.add_node(name)
    cluster.change("a", Configuration(voters=("c", "d", "e")))
    while cluster["a"].commit_index < 2:
        cluster.deliver(cluster.bag.pop(0))
    cluster.propose("a", b"x")
    final = [message for message in cluster.bag if appended(message) and message.target == "b"]
    cluster.bag.clear()
    for message in final:
        cluster.deliver(message)
    cluster.crash("a")
    cluster.bag.clear()
    left_out = cluster["b"].configuration
    for _ in range(40):
        cluster.pass_time(0.05)
        cluster.settle()
    cluster.restart("a")
    for _ in range(40):
        cluster.pass_time(0.05)
        cluster.settle()

    assert ("c", "d", "e") == left_out.voters
    assert () == left_out.voters_outgoing
    (leader,) = [name for name in ("c", "d", "e") if cluster[name].role == "leader"]
    assert [b"x"] == cluster.nodes[leader].commands
    assert cluster.nodes["a"].is_removed
    assert cluster.nodes["b"].is_removed


def test_a_removed_leader_reports_the_change_before_it_steps_down() -> None:
    """Clients that wait for the change then learn that it succeeded."""
    cluster = lead()
    cluster.change("a", Configuration(voters=("b", "c")))
    cluster.settle()
    changes = [e for e in cluster.nodes["a"].effects if isinstance(e, ConfigurationChanged)]
    ends = [e for e in cluster.nodes["a"].effects if isinstance(e, RoleChanged)]

    assert (True, "follower") == (changes[-1].is_committed, ends[-1].role)
    effects = cluster.nodes["a"].effects
    assert effects.index(changes[-1]) < effects.index(ends[-1])


def test_a_node_that_was_never_a_member_receives_no_log() -> None:
    """Only removed members receive the log when they ask for votes."""
    cluster = lead()
    cluster.deliver(RequestVote(2, "x", "a", 0, 0, is_prevote=True))

    assert ["b", "c"] == [each.node_id for each in cluster["a"].followers()]


def test_a_learner_is_promoted_although_the_voter_it_replaces_is_gone() -> None:
    now = Configuration(
        voters=ABC,
        learners=("d", "e"),
        promotions=(Promotion("d", "c"), Promotion("e", "c")),
    )
    after = promoted(now, ["d"])

    assert (("a", "b", "d"), (Promotion("e"),)) == (after.voters, after.promotions)


def test_removing_voters_can_commit_entries() -> None:
    """An entry on two of four nodes is on a majority when one of the others is removed."""
    cluster = lead(4)
    cluster.crash("d")
    beat(cluster)
    cluster.propose("a", b"x")
    cluster.settle(cut=["c", "d"])
    stuck = cluster["a"].commit_index
    cluster.change("a", Configuration(voters=("a", "b", "c")))
    beat(cluster, 3, cut=["d"])

    assert 1 == stuck
    assert cluster["a"].commit_index == cluster["a"].last_index == 4


def test_only_voters_are_asked_and_only_their_votes_count() -> None:
    """A removed node may not know of its removal, and grants votes as a learner does."""
    configuration = Configuration(voters=ABC, learners=("learner",), retired=("removed",))
    core = RaftCore(
        "a", RaftConfig(), configuration, HardState(), LogSummary(), now=0.0, random=Random(1)
    )
    core.step(TimePassed(), core.deadline)
    core.take_effects()
    core.step(Received(RequestVoteReply(1, "b", "a", is_granted=True, is_prevote=True)), 0.0)
    asked = [message.target for message in sent(core.take_effects())]
    core.step(Stored(1), 0.0)
    for source in ("learner", "removed"):
        core.step(Received(RequestVoteReply(1, source, "a", is_granted=True)), 0.0)

    assert ("candidate", ["b", "c"]) == (core.role, asked)
    core.step(Received(RequestVoteReply(1, "b", "a", is_granted=True)), 0.0)
    assert "leader" == core.role


def test_trap_27_a_learner_grants_votes() -> None:
    """It may be a voter in a configuration that it has not received."""
    cluster = Cluster(3, learners=["l"])
    cluster.forget_leader()
    cluster.deliver(RequestVote(1, "a", "l", 0, 0))
    (reply,) = cluster.bag

    assert reply.is_granted  # type: ignore[union-attr] # it is the answer to the request


def test_trap_28_a_removed_node_that_was_unreachable_learns_of_its_removal() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=("a", "b")))
    cluster.settle(cut=["c"])
    beat(cluster, 100, cut=["c"])
    departing = cluster["a"].followers()
    for _ in range(20):
        cluster.pass_time(0.05)
        cluster.settle()

    assert ["b"] == [each.node_id for each in departing], "the leader stopped sending to c"
    assert cluster.nodes["c"].is_removed
    assert ("leader", 1) == (cluster["a"].role, cluster["a"].current_term)


def test_a_follower_forwards_the_request_of_a_removed_node_to_the_leader() -> None:
    """The leader was elected while the node was unreachable, so the node does not know it."""
    cluster = lead()
    cluster.add_node("d")
    cluster.change("a", Configuration(voters=("a", "b", "d")))
    for _ in range(100):
        beat(cluster, cut=["c"])
    cluster.transfer("a", "d")
    beat(cluster, 20, cut=["c"])
    assert "leader" == cluster["d"].role
    for _ in range(20):
        cluster.pass_time(0.05)
        cluster.settle()

    assert cluster.nodes["c"].is_removed
    assert ("leader", 2) == (cluster["d"].role, cluster["d"].current_term)


def test_a_follower_without_a_leader_only_answers_a_removed_node() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=("a", "b")))
    beat(cluster, 3, cut=["c"])
    cluster.crash("b")
    cluster.restart("b")
    (request,) = (each for each in sent(cluster.time_out("c")) if each.target == "b")

    effects = cluster.step("b", Received(request))

    assert {"c"} == {each.target for each in sent(effects)}


def test_a_removed_learner_that_was_unreachable_learns_of_its_removal() -> None:
    """A learner starts no election, but requests pre-votes for this purpose."""
    cluster = lead()
    cluster.add_node("d")
    cluster.change("a", Configuration(voters=ABC, learners=("d",)))
    beat(cluster, 3)
    cluster.change("a", Configuration(voters=ABC))
    for _ in range(100):
        beat(cluster, cut=["d"])
    for _ in range(20):
        cluster.pass_time(0.05)
        cluster.settle()

    assert cluster.nodes["d"].is_removed
    assert ("leader", 1) == (cluster["a"].role, cluster["a"].current_term)


def test_trap_28_the_name_of_a_removed_node_cannot_be_used_again() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=("a", "b")))
    beat(cluster, 3)
    answer = cluster.change("a", Configuration(voters=("a", "b", "c")))

    assert isinstance(answer, ChangeRejected)
    assert "c was removed before" in answer.reason


def test_a_new_node_does_not_count_as_removed_by_older_configurations() -> None:
    """It applies configurations from before it was added."""
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, addresses=(("a", "here:1"),)))
    cluster.settle()
    cluster.add_node("d")
    cluster.change("a", Configuration(voters=ABC, learners=("d",)))
    beat(cluster, 3)

    assert not cluster.nodes["d"].is_removed
    assert cluster["d"].commit_index == cluster["a"].commit_index


def test_a_learner_is_promoted_once_it_has_caught_up() -> None:
    cluster = lead()
    cluster.propose("a", *[b"x"] * 10)
    cluster.settle()
    cluster.add_node("d")
    target = Configuration(voters=ABC, learners=("d",), promotions=(Promotion("d"),))
    cluster.change("a", target)
    cluster.settle(cut=["d"])
    waiting = cluster["a"].configuration
    beat(cluster, 3)

    assert ("d",) == waiting.learners
    assert Configuration(voters=("a", "b", "c", "d")) == cluster["a"].configuration


def test_a_learner_that_is_too_slow_for_a_voter_is_not_promoted() -> None:
    """It receives one entry per 50 ms, and new ones are appended at the same speed."""
    config = RaftConfig(election_timeout=0.3, append_bytes_max=1, inflight_messages_max=1)
    cluster = lead(config=config)
    cluster.propose("a", *[b"x"] * 10)
    cluster.settle()
    cluster.add_node("d")
    target = Configuration(voters=ABC, learners=("d",), promotions=(Promotion("d"),))
    cluster.change("a", target)
    learners = []
    for step in range(60):
        if step < 40:
            cluster.propose("a", b"y")
        cluster.pass_time(0.05)
        to_d = cluster.take(lambda message: message.target == "d")
        cluster.settle()
        for message in to_d:
            cluster.deliver(message)
        for message in cluster.take(lambda message: message.source == "d"):
            cluster.deliver(message)
        learners.append(cluster["a"].configuration.learners)

    assert [("d",)] * 40 == learners[:40]
    assert () == learners[-1]


def test_a_failed_voter_is_replaced_in_one_change() -> None:
    cluster = lead()
    cluster.crash("c")
    cluster.add_node("d")
    promotion = Promotion("d", "c")
    cluster.change("a", Configuration(voters=ABC, learners=("d",), promotions=(promotion,)))
    beat(cluster, 5)

    assert Configuration(voters=("a", "b", "d"), retired=("c",)) == cluster["a"].configuration


def test_a_voter_becomes_a_learner() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=("a", "b"), learners=("c",)))
    joint = cluster["a"].configuration
    beat(cluster, 3)

    assert ((), ("c",)) == (joint.learners, joint.learners_next)
    assert Configuration(voters=("a", "b"), learners=("c",)) == cluster["c"].configuration


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        (Configuration(voters=()), "without voters"),
        (Configuration(voters=("b", "a")), "sorted"),
        (Configuration(voters=("a",), learners=("a",)), "both voter and learner"),
        (Configuration(voters=("a",), voters_outgoing=("b",)), "must not be a joint configuration"),
        (Configuration(voters=("a",), promotions=(Promotion("b"),)), "is not a learner"),
        (
            Configuration(voters=("a",), learners=("b",), promotions=(Promotion("b", "x"),)),
            "is not a voter",
        ),
    ],
)
def test_invalid_configurations_are_rejected(target: Configuration, reason: str) -> None:
    cluster = lead()
    answer = cluster.change("a", target)

    assert isinstance(answer, ChangeRejected)
    assert reason in answer.reason


def test_a_follower_rejects_a_change_and_names_the_leader() -> None:
    cluster = lead()

    assert ChangeRejected("a", "this node does not lead") == cluster.change(
        "b", Configuration(voters=ABC)
    )


def test_a_change_of_learners_needs_no_joint_consensus() -> None:
    now, target = Configuration(voters=ABC), Configuration(voters=ABC, learners=("d",))

    assert target == first_step(now, target)


def test_a_configuration_is_reported_when_appended_and_when_committed() -> None:
    cluster = lead()
    target = Configuration(voters=ABC, addresses=(("a", "here:1"),))
    cluster.change("a", target)
    beat(cluster, 2)
    changes = [
        each for each in cluster.nodes["b"].effects if isinstance(each, ConfigurationChanged)
    ]

    assert [
        ConfigurationChanged(2, target, is_committed=False),
        ConfigurationChanged(2, target, is_committed=True),
    ] == changes


def test_a_restart_finds_the_configuration_in_the_log() -> None:
    cluster = lead(hard_states={"a": HardState(0)})
    cluster.change("a", Configuration(voters=("a", "b")))
    beat(cluster, 3)
    cluster.crash("b")
    cluster.restart("b")

    assert Configuration(voters=("a", "b"), retired=("c",)) == cluster["b"].configuration


def test_no_change_while_a_change_of_learners_is_not_committed() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, learners=("d",)))
    answer = cluster.change("a", Configuration(voters=("a", "b")))

    assert isinstance(answer, ChangeRejected)


def test_no_change_during_a_transfer() -> None:
    """The target could not catch up if the leader appended entries."""
    cluster = lead()
    beat(cluster)
    cluster.transfer("a", "b")
    answer = cluster.change("a", Configuration(voters=("a", "b")))

    assert isinstance(answer, ChangeRejected)
    assert "leadership is being transferred" in answer.reason


def test_a_learner_is_not_promoted_during_a_transfer() -> None:
    cluster = lead()
    beat(cluster)
    cluster.add_node("d")
    target = Configuration(voters=ABC, learners=("d",), promotions=(Promotion("d"),))
    cluster.change("a", target)
    cluster.settle(cut=["d"])
    cluster.transfer("a", "b")
    cluster.take(lambda message: message.target == "b")
    cluster.settle(cut=["b"])
    beat(cluster, 2, cut=["b"])

    assert cluster["d"].last_index == cluster["a"].last_index
    assert ("d",) == cluster["a"].configuration.learners


def test_trap_23_a_new_leader_completes_a_change_only_after_its_no_op() -> None:
    """This holds even if the node knew before that the joint configuration is committed."""
    joint = Configuration(voters=("b", "c"), voters_outgoing=ABC)
    core = RaftCore(
        "b",
        RaftConfig(),
        joint,
        HardState(1),
        LogSummary(first=3, last=2, prior_term=1),
        now=0.0,
        random=Random(1),
        snapshot=Snapshot(2, 1, joint),
    )
    core.step(TimePassed(), core.deadline)
    core.step(Received(RequestVoteReply(2, "c", "b", is_granted=True, is_prevote=True)), 1.0)
    core.take_effects()
    core.step(Stored(1), 1.0)
    core.step(Received(RequestVoteReply(2, "c", "b", is_granted=True)), 1.0)
    core.take_effects()
    core.step(Stored(2), 1.0)

    assert ("leader", 2, 3) == (core.role, core.commit_index, core.last_index)


def test_a_removed_node_receives_heartbeats_until_it_knows_of_the_commit() -> None:
    """It has the entry that removes it before a majority has."""
    cluster = lead(4)
    cluster.change("a", Configuration(voters=("a", "b", "c")))
    while cluster["a"].commit_index < 2:
        cluster.deliver(cluster.bag.pop(0))
    for _ in range(4):
        while cluster.bag:  # the entry that completes the change is lost on the way to b and c
            message = cluster.bag.pop(0)
            if not (appended(message) and message.target in {"b", "c"}):
                cluster.deliver(message)
        cluster.pass_time(0.05)
    early = cluster.nodes["d"].is_removed
    known = cluster["d"].configuration
    role = cluster["a"].state.role
    assert isinstance(role, Leader)
    role.progress["b"].rewind(3)  # send the lost entry again
    beat(cluster, 3)

    assert (False, ("d",)) == (early, known.retired)
    assert cluster.nodes["d"].is_removed


def test_a_heartbeat_from_before_the_commit_does_not_count_as_notice_of_a_removal() -> None:
    """The removed node has its entry and has answered the latest round, but needs another one."""
    cluster = lead()
    cluster.change("a", Configuration(voters=("a", "b")))
    cluster.settle()
    assert 3 == cluster["a"].commit_index
    assert not cluster.nodes["c"].is_removed

    cluster.step("a", TimePassed())  # No heartbeat is due yet.
    cluster.heartbeat("a")
    cluster.settle()

    assert cluster.nodes["c"].is_removed


def test_a_learner_ignores_timeout_now() -> None:
    cluster = Cluster(3, learners=["l"])
    cluster.elect("a")
    cluster.deliver(TimeoutNow(1, "a", "l"))

    assert "follower" == cluster["l"].role
