"""Log replication: the leader, then the follower."""

from collections.abc import Sequence
from random import Random

import msgspec
import pytest

from liferaft.errors import InvariantViolated
from liferaft.raft.config import RaftConfig
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Accepted, Effect, Persist, Rejected, Send
from liferaft.raft.events import Proposed, Received, Stored, TimePassed
from liferaft.raft.log import LogSummary
from liferaft.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    Message,
    RequestVoteReply,
)
from liferaft.raft.state import FollowerStatistics, Leader
from liferaft.raft.types import Configuration, Entry, EntryKind, HardState, Snapshot, TermRun
from tests.raft.harness import Cluster, core_of, entries_of, has_entries, sent


def follower(cluster: Cluster, node_id: str) -> FollowerStatistics:
    """Return the leader's statistics of a follower."""
    followers = cluster[cluster.leaders[0]].followers()
    (found,) = [follower for follower in followers if follower.node_id == node_id]
    return found


def appends(messages: list[Message], target: str) -> list[AppendEntries]:
    return [m for m in messages if isinstance(m, AppendEntries) and m.target == target]


def test_a_new_leader_sends_heartbeats_and_appends_a_no_op() -> None:
    cluster = Cluster(3)
    cluster.forget_leader()
    cluster.time_out("a")
    while cluster["a"].role != "leader":
        cluster.deliver(cluster.bag.pop(0))
    noop = Entry(1, 1, int(EntryKind.NOOP), b"")
    heartbeat, with_noop = appends(cluster.bag, "b")

    assert () == heartbeat.entries
    assert (noop,) == with_noop.entries


def test_the_no_op_is_applied_once_and_is_no_command() -> None:
    """Trap 21: the no-op entry must not be executed as a command."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.elect("b")
    cluster.heartbeat("b")
    cluster.settle()

    for node in cluster.nodes.values():
        applied = [(entry.index, entry.kind) for entry in node.applied]
        assert [(1, EntryKind.NOOP), (2, EntryKind.NOOP)] == applied
        assert [] == node.commands


def test_proposals_between_two_calls_of_take_effects_share_a_message_and_a_write() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    effects = cluster.step("a", Proposed((b"1", b"2")), Proposed((b"3",)))
    persists = [effect for effect in effects if isinstance(effect, Persist)]

    assert [Accepted(1, 2, 2), Accepted(1, 4, 1)] == [e for e in effects if type(e) is Accepted]
    assert [3] == [len(persist.entries) for persist in persists]
    assert [3] == [len(message.entries) for message in appends(sent(effects), "b")]


def test_the_leader_sends_entries_before_its_own_write_is_finished() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    effects = cluster.step("a", Proposed((b"1",)))

    assert {0} == {effect.after for effect in effects if isinstance(effect, Send)}


def test_large_batches_are_split_and_large_entries_are_sent_alone() -> None:
    """Trap 18: an entry that is larger than a batch must still be sent."""
    cluster = Cluster(3, config=RaftConfig(append_bytes_max=100))
    cluster.elect("a")
    effects = cluster.step("a", Proposed((b"x" * 20, b"x" * 20, b"x" * 500, b"x")))
    sizes = [[len(e.data) for e in m.entries] for m in appends(sent(effects), "b")]

    assert [[20], [20], [500], [1]] == sizes


def test_entries_are_pipelined_up_to_the_limit_in_flight() -> None:
    cluster = Cluster(3, config=RaftConfig(inflight_messages_max=3))
    cluster.elect("a")
    cluster.bag.clear()
    for number in range(5):
        cluster.propose("a", b"%d" % number)
    assert [2, 3, 4] == [m.entries[0].index for m in appends(cluster.bag, "b")]
    cluster.settle()

    assert (6, 0) == (follower(cluster, "b").match_index, follower(cluster, "b").inflight_messages)


def test_a_lost_message_within_a_pipeline_is_sent_again() -> None:
    """Trap 19: the follower rejects the next message."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.propose("a", b"lost")
    cluster.take(lambda message: message.target == "b")
    cluster.propose("a", b"arrives")
    cluster.settle()

    assert follower(cluster, "b").match_index == 3


def test_a_lost_message_at_the_end_of_a_pipeline_is_sent_again() -> None:
    """Trap 19: no message follows, so the next heartbeat detects the loss."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.propose("a", b"lost")
    cluster.take(lambda message: message.target == "b")
    cluster.settle()
    assert follower(cluster, "b").match_index == 1
    cluster.heartbeat("a")
    cluster.settle()

    assert follower(cluster, "b").match_index == 2


def test_a_full_pipeline_continues_after_all_replies_were_lost() -> None:
    """Trap 19: the reply to the next heartbeat acknowledges all stored entries."""
    cluster = Cluster(3, config=RaftConfig(inflight_messages_max=2))
    cluster.elect("a")
    for number in range(4):
        cluster.propose("a", b"%d" % number)
    for message in cluster.take(lambda message: message.target == "b"):
        cluster.deliver(message)
    cluster.take(lambda message: message.source == "b")
    cluster.heartbeat("a")
    cluster.settle()

    assert follower(cluster, "b").match_index == 5


def test_many_rejections_in_flight_cause_one_rewind() -> None:
    """Trap 19: the entries are sent again only once."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.propose("a", b"lost")
    cluster.take(lambda message: message.target == "b")
    for number in range(5):
        cluster.propose("a", b"%d" % number)
    for message in cluster.take(lambda message: message.target == "b"):
        cluster.deliver(message)
    rejections = cluster.take(lambda message: message.source == "b")
    cluster.bag.clear()
    for message in rejections:
        cluster.deliver(message)

    assert len(rejections) == 5
    assert [6] == [len(message.entries) for message in appends(cluster.bag, "b")]


def test_an_outdated_rejection_has_no_effect() -> None:
    """Trap 20: it neither increases next_index nor decreases match_index."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.propose("a", b"1", b"2")
    cluster.settle()
    before = follower(cluster, "b")
    for rejected_index, conflict_index in ((0, 0), (2, 9), (3, 1), (9, 9)):
        stale = AppendEntriesReply(
            term=1,
            source="b",
            target="a",
            is_success=False,
            match_index=0,
            rejected_index=rejected_index,
            conflict_term=1,
            conflict_index=conflict_index,
            round=1,
        )
        cluster.step("a", Received(stale))

    assert before == follower(cluster, "b")


def test_conflicting_terms_are_skipped_at_once() -> None:
    """Section 5.3: at most one rejection per conflicting term."""
    cluster = Cluster(
        3,
        logs={
            "a": [1] * 5 + [3] * 40 + [6] * 40,
            "b": [1] * 5 + [2] * 30 + [4] * 30 + [5] * 30,
            "c": [1] * 5,
        },
    )
    cluster.forget_leader()
    cluster.time_out("a")
    rejections = 0
    while cluster.bag:
        message = cluster.bag.pop(0)
        rejections += isinstance(message, AppendEntriesReply) and not message.is_success
        cluster.deliver(message)

    assert rejections <= 2 * 3
    assert cluster.nodes["a"].log == cluster.nodes["b"].log == cluster.nodes["c"].log


def test_proposals_beyond_the_limit_are_rejected_as_overload() -> None:
    cluster = Cluster(3, config=RaftConfig(uncommitted_bytes_max=300_000))
    cluster.elect("a")
    assert isinstance(cluster.propose("a", b"x" * 400_000), Accepted)
    assert Rejected(leader="a", is_overloaded=True) == cluster.propose("a", b"x")
    cluster.settle()

    assert isinstance(cluster.propose("a", b"x"), Accepted)


def test_a_leader_without_answers_steps_down() -> None:
    """Trap 6: its messages arrive, but no reply does."""
    cluster = Cluster(3)
    cluster.elect("a")
    for _ in range(13):
        cluster.pass_time(0.05)
        cluster.settle(cut=["a"])

    assert ("follower", None) == (cluster["a"].role, cluster["a"].leader)


def test_a_leader_that_a_quorum_answers_continues() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    for _ in range(40):
        cluster.pass_time(0.05)
        cluster.settle(cut=["c"])

    assert cluster["a"].role == "leader"


def test_a_leader_sends_nothing_before_its_deadline() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.now = cluster["a"].deadline - 0.01

    assert [] == cluster.step("a", TimePassed())


def test_answers_of_learners_do_not_satisfy_check_quorum() -> None:
    """Trap 6: a leader needs recent replies from a majority of the voters."""
    cluster = Cluster(3, learners=["l"])
    cluster.elect("a")
    for _ in range(13):
        cluster.pass_time(0.05)
        cluster.settle(cut=["b", "c"])

    assert cluster["a"].role == "follower"


def test_answers_to_old_rounds_do_not_satisfy_check_quorum() -> None:
    """Trap 6: a leader needs recent replies from a majority of the voters."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.heartbeat("a")
    cluster.bag = [message for message in cluster.bag if message.target == "b"]
    cluster.deliver(cluster.bag.pop())
    (old,) = cluster.bag
    for _ in range(35):
        cluster.pass_time(0.02)
        cluster.deliver(old)
        cluster.bag.clear()

    assert cluster["a"].role == "follower"


def test_a_paused_leader_steps_down_before_it_processes_an_event() -> None:
    """Trap 8: another leader may have been elected during the pause."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.now += 10.0
    answer = cluster.propose("a", b"too late")

    assert Rejected(leader=None) == answer
    assert cluster["a"].role == "follower"


def test_an_acknowledgement_beyond_the_log_stops_the_leader() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.heartbeat("a")
    cluster.deliver(cluster.bag.pop())
    reply = cluster.bag.pop()
    assert isinstance(reply, AppendEntriesReply)

    with pytest.raises(InvariantViolated, match="acknowledges entry 99 of this leader's log"):
        cluster.deliver(msgspec.structs.replace(reply, match_index=99))


def test_replies_of_nodes_that_are_no_members_are_ignored() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    reply = AppendEntriesReply(1, "z", "a", True, 99, 0, 0, 0, 1)
    cluster.step("a", Received(reply))

    assert cluster["a"].role == "leader"


def test_heartbeats_continue_while_the_pipeline_is_full() -> None:
    """Trap 9: delayed heartbeats would cause an election."""
    cluster = Cluster(3, config=RaftConfig(inflight_messages_max=1))
    cluster.elect("a")
    cluster.propose("a", b"1")
    cluster.propose("a", b"2")
    cluster.now = cluster["a"].deadline
    effects = cluster.step("a", TimePassed())

    assert {"b", "c"} == {message.target for message in sent(effects)}
    assert not any(has_entries(message) for message in sent(effects))


def test_heartbeats_that_overtake_a_large_entry_cause_no_second_copy() -> None:
    """Entries use a separate connection, and large ones take seconds."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.propose("a", b"large")
    on_their_way = cluster.take(lambda message: not is_quick(message))
    for _ in range(40):
        cluster.heartbeat("a")
        on_their_way += cluster.take(lambda message: not is_quick(message))
        cluster.settle()
    copies = [message for message in on_their_way if has_entries(message)]
    cluster.bag += on_their_way
    cluster.settle()

    assert ["a"] == cluster.leaders
    assert 1 == cluster["a"].current_term
    assert {"b", "c"} == {message.target for message in copies}
    assert 2 == len(copies)
    assert 2 == follower(cluster, "b").match_index


def test_timeouts_are_longer_while_a_large_entry_is_processed() -> None:
    """A node that copies, writes or applies a large entry cannot answer."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.propose("a", bytes(32 * 1024 * 1024))
    cluster.deliver(next(message for message in cluster.bag if message.target == "b"))
    waits = {name: cluster[name].deadline - cluster.now for name in ("b", "c")}
    cluster.now += 2.5 * cluster.config.election_timeout
    cluster.step("a", TimePassed())

    assert waits["b"] > 0.5 + cluster.config.election_timeout
    assert waits["c"] < 2 * cluster.config.election_timeout
    assert cluster["a"].role == "leader"
    cluster.now += 2 * cluster.config.election_timeout
    cluster.step("a", TimePassed())
    assert cluster["a"].role == "follower"


def test_a_leader_gives_followers_time_to_apply_a_large_entry() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.propose("a", bytes(32 * 1024 * 1024))
    cluster.settle()
    cluster.now += 3 * cluster.config.election_timeout
    cluster.step("a", TimePassed())

    assert cluster["a"].role == "leader"


def is_quick(message: Message) -> bool:
    """Return whether the transport may deliver the message before earlier entries."""
    return not isinstance(message, AppendEntries) or message.is_heartbeat


def test_lost_entries_are_checked_for_once_per_heartbeat_interval() -> None:
    """Reads start thousands of rounds of heartbeats per second."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.propose("a", b"x")
    cluster.take(lambda _: True)
    for number in range(1, 4):
        cluster.read("a", number)
    checks = cluster.take(lambda message: not is_quick(message) and message.target == "b")

    assert 1 == len(checks)


def test_entries_for_a_slow_follower_are_read_from_disk() -> None:
    """The size of the entries in memory is limited."""
    cluster = Cluster(3, config=RaftConfig(tail_bytes_max=500, read_bytes_max=300))
    cluster.elect("a")
    for number in range(50):
        cluster.propose("a", b"%050d" % number)
        cluster.settle(cut=["c"])
    assert cluster["a"].state.log.tail_bytes <= 500
    cluster.heartbeat("a")
    cluster.settle()

    assert 51 == follower(cluster, "c").match_index
    assert cluster.nodes["a"].log == cluster.nodes["c"].log


def test_old_rounds_of_heartbeats_are_discarded() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    for _ in range(100):
        cluster.heartbeat("a")
        cluster.settle()
    role = cluster["a"].state.role
    assert isinstance(role, Leader)

    assert 101 == role.round
    assert len(role.round_started) <= 14


def test_a_follower_that_needs_compacted_entries_is_offered_the_snapshot() -> None:
    snapshot = Snapshot(3, 1, Configuration(voters=("a", "b")))
    core = RaftCore(
        "a",
        RaftConfig(),
        Configuration(voters=("a", "b")),
        HardState(2),
        LogSummary(first=4, last=4, runs=(TermRun(2, 4),), prior_term=1),
        now=0.0,
        random=Random(1),
        snapshot=snapshot,
    )
    core.step(TimePassed(), core.deadline)
    core.step(Received(RequestVoteReply(3, "b", "a", is_granted=True, is_prevote=True)), 1.0)
    core.take_effects()
    core.step(Stored(1), 1.0)
    core.step(Received(RequestVoteReply(3, "b", "a", is_granted=True)), 1.0)
    for prev_log_index in (4, 3, 3):
        core.take_effects()
        rejection = AppendEntriesReply(3, "b", "a", False, 0, prev_log_index, 0, 0, 1)
        core.step(Received(rejection), 1.0)

    core.take_effects()
    core.step(TimePassed(), core.deadline)

    terms = TermRun(1, 3), TermRun(2, 4), TermRun(3, 5)
    assert [InstallSnapshot(3, "a", "b", snapshot, 2, terms)] == sent(core.take_effects())
    assert "snapshot" == core.followers()[0].state


def test_trap_10_a_leader_with_a_stalled_disk_is_replaced() -> None:
    """Heartbeats need no disk, so the others would never start an election."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.is_disk_fast = False
    cluster.propose("a", b"x")
    for _ in range(120):
        cluster.pass_time(0.05)
        for name in ("b", "c"):
            cluster.store(name)
        cluster.settle()
    (leader,) = cluster.leaders

    assert leader in {"b", "c"}, "a node with a stalled disk must not lead again"


def test_a_single_voter_with_a_stalled_disk_continues_to_lead() -> None:
    """No other node can replace it."""
    cluster = Cluster(1)
    cluster.elect("a")
    cluster.is_disk_fast = False
    cluster.propose("a", b"x")
    cluster.pass_time(10.0)

    assert ["a"] == cluster.leaders


# The follower: Figure 2, AppendEntries RPC, receiver implementation.


def append(
    *,
    prev: int = 0,
    prev_term: int = 0,
    entries: Sequence[Entry] = (),
    commit: int = 0,
    term: int = 3,
    round: int = 1,  # noqa: A002 - the message's own word
) -> AppendEntries:
    return AppendEntries(
        term=term,
        source="b",
        target="a",
        prev_log_index=prev,
        prev_log_term=prev_term,
        entries=tuple(entries),
        leader_commit=commit,
        round=round,
    )


def receive(core: RaftCore, message: AppendEntries, *, now: float = 0.0) -> list[Effect]:
    core.step(Received(message), now)
    return core.take_effects()


def reply_of(effects: list[Effect]) -> AppendEntriesReply:
    (reply,) = [effect.message for effect in effects if isinstance(effect, Send)]
    assert isinstance(reply, AppendEntriesReply)
    return reply


def log_terms(core: RaftCore) -> list[int]:
    return [core.term_at(index) for index in range(1, core.last_index + 1)]


def test_step_1_an_older_term_is_rejected_without_any_change() -> None:
    core = core_of(terms=[1], hard_state=HardState(4))
    deadline = core.deadline
    reply = reply_of(receive(core, append(prev=1, prev_term=1, entries=entries_of([3], first=2))))

    assert (4, False) == (reply.term, reply.is_success)
    assert ([1], None, deadline) == (log_terms(core), core.leader, core.deadline)


@pytest.mark.parametrize(
    ("terms", "prev", "prev_term", "conflict"),
    [
        ([1, 1], 5, 3, (1, 2)),
        ([1, 1, 2, 2], 4, 3, (2, 4)),
        ([1, 1, 3, 3], 4, 2, (1, 2)),
        ([1, 1, 3], 9, 2, (1, 2)),
        ([2, 2], 2, 1, (0, 0)),
        ([], 7, 2, (0, 0)),
    ],
)
def test_step_2_a_gap_or_another_term_is_rejected_with_the_last_possible_match(
    terms: list[int], prev: int, prev_term: int, conflict: tuple[int, int]
) -> None:
    core = core_of(terms=terms, hard_state=HardState(3))
    reply = reply_of(receive(core, append(prev=prev, prev_term=prev_term)))

    assert not reply.is_success
    assert prev == reply.rejected_index
    assert conflict == (reply.conflict_term, reply.conflict_index)


def test_step_3_a_conflicting_entry_and_all_that_follow_it_are_deleted() -> None:
    core = core_of(terms=[1, 2, 2, 2], hard_state=HardState(3))
    effects = receive(core, append(prev=1, prev_term=1, entries=entries_of([2, 3], first=2)))

    assert [1, 2, 3] == log_terms(core)
    assert Persist(1, None, entries_of([3], first=3)) in effects


def test_step_4_matching_entries_are_kept() -> None:
    """Trap 14: an old message must not delete the entries after its last one."""
    core = core_of(terms=[1, 2, 2, 2], hard_state=HardState(3))
    effects = receive(core, append(prev=0, entries=entries_of([1, 2])))

    assert [1, 2, 2, 2] == log_terms(core)
    assert not any(isinstance(effect, Persist) for effect in effects)
    assert reply_of(effects).match_index == 2


def test_step_5_the_commit_index_is_at_most_the_last_new_entry() -> None:
    """Trap 13: later entries of this log may conflict with the leader's."""
    core = core_of(terms=[1, 2, 2, 2], hard_state=HardState(3))
    receive(core, append(prev=1, prev_term=1, entries=entries_of([2], first=2), commit=4))

    assert core.commit_index == 2


def test_step_5_the_commit_index_never_decreases() -> None:
    core = core_of(terms=[1, 2, 2], hard_state=HardState(3))
    receive(core, append(prev=3, prev_term=2, commit=3))
    receive(core, append(prev=1, prev_term=1, commit=1))

    assert core.commit_index == 3


def test_entries_are_acknowledged_once_they_are_stored() -> None:
    core = core_of(hard_state=HardState(3))
    effects = receive(core, append(entries=entries_of([3, 3])))
    (send,) = [effect for effect in effects if isinstance(effect, Send)]

    assert Persist(1, None, entries_of([3, 3])) in effects
    assert (1, 2) == (send.after, reply_of(effects).match_index)


def test_repeated_entries_are_not_acknowledged_before_their_write_is_finished() -> None:
    core = core_of(hard_state=HardState(3))
    receive(core, append(entries=entries_of([3, 3])))
    effects = receive(core, append(entries=entries_of([3, 3])))

    assert [Send(reply_of(effects), after=1)] == effects


def test_a_heartbeat_is_answered_at_once_and_acknowledges_only_stored_entries() -> None:
    """Traps 9 and 10: the reply must not wait for the disk."""
    core = core_of(terms=[1], hard_state=HardState(3))
    receive(core, append(prev=1, prev_term=1, entries=entries_of([3, 3], first=2)))
    effects = receive(core, append(prev=3, prev_term=3, round=7))
    assert [Send(reply_of(effects), after=0)] == effects
    assert (True, 1, 7) == (
        reply_of(effects).is_success,
        reply_of(effects).match_index,
        reply_of(effects).round,
    )
    core.step(Stored(1), 0.0)

    assert reply_of(receive(core, append(prev=3, prev_term=3))).match_index == 3


def test_a_heartbeat_of_a_new_term_is_answered_when_the_term_is_stored() -> None:
    effects = receive(core_of(hard_state=HardState(1)), append())

    assert [Persist(1, HardState(3), ()), Send(reply_of(effects), after=1)] == effects[1:]


def test_committed_entries_of_a_message_are_skipped() -> None:
    """Trap 15: the message is not rejected again and again."""
    core = core_of(terms=[1, 1, 2], hard_state=HardState(3))
    receive(core, append(prev=3, prev_term=2, commit=3))
    effects = receive(core, append(prev=1, prev_term=1, entries=entries_of([1, 2, 3], first=2)))

    assert [1, 1, 2, 3] == log_terms(core)
    assert reply_of(effects).match_index == 4


def test_a_message_with_only_committed_entries_succeeds() -> None:
    core = core_of(terms=[1, 1, 2], hard_state=HardState(3))
    receive(core, append(prev=3, prev_term=2, commit=3))
    effects = receive(core, append(prev=0, entries=entries_of([1])))

    assert (True, 3) == (reply_of(effects).is_success, reply_of(effects).match_index)
    assert [1, 1, 2] == log_terms(core)


def test_trap_17_a_late_write_does_not_acknowledge_replacing_entries() -> None:
    """Term 3 overwrites entries 1 and 2 before the write of term 2 is finished."""
    core = core_of(hard_state=HardState(2))
    core.step(Received(AppendEntries(2, "b", "a", 0, 0, entries_of([2, 2]), 0, 1)), 0.0)
    core.take_effects()
    core.step(Received(AppendEntries(3, "c", "a", 0, 0, entries_of([3, 3]), 0, 1)), 0.0)
    core.take_effects()
    core.step(Stored(1), 0.0)
    core.step(Received(AppendEntries(3, "c", "a", 2, 3, (), 0, 2)), 0.0)
    (reply,) = sent(core.take_effects())

    assert 0 == getattr(reply, "match_index", None)
