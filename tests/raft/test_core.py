"""`RaftCore`: the start, terms, the election timer, effects of several events, and `TermLimit`."""

import typing
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from liferaft.errors import ConfigurationError, InvariantViolated
from liferaft.raft.config import RaftConfig
from liferaft.raft.core import TERM_STEP_MAX, RaftCore, TermLimit
from liferaft.raft.effects import Apply, Persist, ReadEntries, Rejected, RoleChanged, Send
from liferaft.raft.events import EntriesRead, Event, Founded, Proposed, Received, Stored, TimePassed
from liferaft.raft.messages import NUMBER_MAX, AppendEntries, Message, RequestVote
from liferaft.raft.types import Configuration, HardState, Snapshot
from tests.raft.harness import NODES, Cluster, core_of, entries_of, summary_of


def heartbeat(source: str, *, term: int, target: str = "a") -> AppendEntries:
    return AppendEntries(term, source, target, 0, 0, (), 0, 1)


def test_every_event_and_every_message_has_a_handler() -> None:
    core = core_of()

    assert set(typing.get_args(Event)) == set(core._handle_event)
    assert set(typing.get_args(Message)) == set(core._handle_message)


def test_a_core_starts_as_a_follower_without_effects() -> None:
    core = core_of(terms=[1, 2])

    assert ("follower", 2, None, 0) == (
        core.role,
        core.current_term,
        core.leader,
        core.commit_index,
    )
    assert 0.3 <= core.deadline < 0.6
    assert [] == core.take_effects()


def test_invalid_settings_and_members_are_rejected_at_the_start() -> None:
    with pytest.raises(ConfigurationError):
        core_of(config=RaftConfig(election_timeout=0.0))
    with pytest.raises(ConfigurationError):
        core_of(voters=(), learners=("a",))


def test_a_node_without_members_starts_no_election() -> None:
    core = core_of(voters=())
    for _ in range(10):
        core.step(TimePassed(), core.deadline)

    assert ("follower", []) == (core.role, core.take_effects())


def test_a_node_can_start_an_election_once_its_cluster_is_bootstrapped() -> None:
    core = core_of(voters=())
    core.step(Founded(Configuration(voters=("a",))), 1.0)
    core.step(TimePassed(), core.deadline)

    assert ("candidate", ("a",)) == (core.role, core.configuration.voters)


def test_a_backup_is_offered_with_the_members_of_the_new_cluster() -> None:
    """Followers ignore an offer of a snapshot without members."""
    no_members, first = Configuration(voters=()), Configuration(voters=("a", "b"))
    core = RaftCore(
        "a",
        RaftConfig(),
        no_members,
        HardState(2),
        summary_of(entries_of([2] * 7), base=7),
        snapshot=Snapshot(7, 2, no_members),
        now=0.0,
        random=Random(1),
    )
    core.step(Founded(first), 1.0)

    assert Snapshot(7, 2, first) == core.state.snapshot
    assert first == core.configuration_at(7)


def test_a_log_with_a_later_term_than_the_stored_one_is_rejected() -> None:
    """Trap 39: the term is stored before the first entry of that term."""
    with pytest.raises(InvariantViolated, match="an entry of term 2, but the stored term is 1"):
        core_of(terms=[1, 2], hard_state=HardState(1))


@pytest.mark.parametrize("role", ["follower", "candidate", "leader"])
def test_a_higher_term_converts_any_role_to_follower(role: str) -> None:
    """Section 5.1."""
    cluster = Cluster(3)
    if role != "follower":
        cluster.forget_leader()
        cluster.time_out("a")
        cluster.settle(cut=[] if role == "leader" else ["b"])
    cluster.bag.clear()
    cluster.step("a", Received(heartbeat("b", term=9)))

    assert ("follower", 9, "b") == (
        cluster["a"].role,
        cluster["a"].current_term,
        cluster["a"].leader,
    )


def test_a_rejected_append_informs_the_leader_of_a_higher_term() -> None:
    """A node that lost an election has a higher term, and the leader must adopt it."""
    cluster = Cluster(3, hard_states={"c": HardState(7)})
    cluster.forget_leader()
    cluster.time_out("a")
    cluster.settle(cut=["c"])
    assert cluster["a"].role == "leader"
    cluster.heartbeat("a")
    cluster.settle()

    assert ("follower", 7) == (cluster["a"].role, cluster["a"].current_term)


def test_two_leaders_of_one_term_stop_the_node() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    with pytest.raises(InvariantViolated, match="b also leads in term 1"):
        cluster.step("a", Received(heartbeat("b", term=1)))
    with pytest.raises(InvariantViolated, match="a and c both lead in term 1"):
        cluster.step("b", Received(heartbeat("c", term=1, target="b")))


@pytest.mark.parametrize(
    "message",
    [
        heartbeat("b", term=5, target="z"),
        heartbeat("a", term=5),
        AppendEntries(5, "b", "a", -3, 0, (), 0, 1),
    ],
)
def test_invalid_messages_and_those_for_other_nodes_are_ignored_and_counted(
    message: Message,
) -> None:
    core = core_of()
    core.step(Received(message), 0.0)

    assert [] == core.take_effects()
    assert (0, 1) == (core.current_term, core.state.invalid_messages)


def test_only_the_leader_and_a_granted_vote_restart_the_timer() -> None:
    """Trap 2: messages of a refused candidate or a former leader must not delay an election."""
    core = core_of(terms=[4, 4], hard_state=HardState(4))
    deadline = core.deadline
    core.step(Received(RequestVote(9, "b", "a", 1, 1)), 0.1)
    core.step(Received(heartbeat("c", term=8)), 0.2)
    core.step(Received(RequestVote(9, "b", "a", 1, 1, is_prevote=True)), 0.25)
    assert (9, deadline) == (core.current_term, core.deadline)
    core.step(Received(RequestVote(9, "b", "a", 9, 8)), 0.27)

    assert core.deadline >= 0.27 + 0.3


def test_a_rejected_append_of_the_current_leader_restarts_the_timer() -> None:
    core = core_of(hard_state=HardState(4))
    core.step(Received(AppendEntries(4, "b", "a", 7, 3, (), 0, 1)), 0.29)

    assert core.deadline >= 0.29 + 0.3


def test_time_passed_before_the_deadline_has_no_effect() -> None:
    core = core_of()
    deadline = core.deadline
    core.step(TimePassed(), deadline - 0.01)

    assert ("follower", deadline) == (core.role, core.deadline)


def test_role_changes_are_reported_in_the_order_of_the_events() -> None:
    core = core_of()
    core.step(Received(heartbeat("b", term=1)), 0.0)
    core.step(Proposed((b"x",)), 0.0)
    core.step(Received(heartbeat("c", term=2)), 0.0)
    effects = core.take_effects()

    assert [
        RoleChanged("follower", 1, "b"),
        Rejected("b"),
        RoleChanged("follower", 2, "c"),
    ] == effects[:3]


def test_a_single_voter_elects_itself_and_commits_once_its_write_is_stored() -> None:
    """Traps 11 and 16: one voter is a majority, but only its synced entries count."""
    cluster = Cluster(1)
    cluster.is_disk_fast = False
    cluster.time_out("a")
    assert cluster["a"].role == "candidate"
    cluster.store_one("a")
    assert ("leader", 0) == (cluster["a"].role, cluster["a"].commit_index)
    cluster.store("a")
    cluster.propose("a", b"x")
    assert cluster["a"].commit_index == 1
    cluster.store("a")

    assert [b"x"] == cluster.nodes["a"].commands
    assert [] == cluster.bag


def test_after_a_restart_entries_are_applied_once_they_are_known_to_be_committed() -> None:
    cluster = Cluster(3, logs={"a": [1, 1], "b": [1, 1], "c": [1]})
    assert [] == cluster["a"].take_effects()
    cluster.elect("a")

    assert [1, 2, 3] == [entry.index for entry in cluster.nodes["a"].applied]


def test_entries_to_apply_that_are_not_in_memory_are_read_from_disk() -> None:
    cluster = Cluster(3, logs={name: [1] * 30 for name in "abc"}, config=RaftConfig())
    cluster.tail_length = 3
    for name in "abc":
        cluster.restart(name)
    cluster.elect("a")
    cluster.heartbeat("a")
    cluster.settle()

    for node in cluster.nodes.values():
        assert list(range(1, 32)) == [entry.index for entry in node.applied]


def test_only_one_read_from_disk_is_requested_at_a_time() -> None:
    core = core_of(terms=[1] * 9, tail_length=0)
    core.step(Received(AppendEntries(2, "b", "a", 9, 1, (), 9, 1)), 0.0)
    effects = core.take_effects()
    assert [ReadEntries(1, 9, core.state.config.read_bytes_max)] == effects[-1:]
    assert [] == core.take_effects()
    core.step(EntriesRead(1, entries_of([1] * 4)), 0.0)

    assert [
        Apply(entries_of([1] * 4)),
        ReadEntries(5, 9, core.state.config.read_bytes_max),
    ] == core.take_effects()


def test_the_size_of_an_apply_is_limited() -> None:
    core = core_of(hard_state=HardState(1), config=RaftConfig(apply_bytes_max=80))
    core.step(Received(AppendEntries(1, "b", "a", 0, 0, entries_of([1] * 5), 5, 1)), 0.0)
    applies = [effect for effect in core.take_effects() if isinstance(effect, Apply)]

    assert [2, 2, 1] == [len(apply.entries) for apply in applies]


def test_a_term_and_entries_of_several_events_share_one_write() -> None:
    core = core_of()
    core.step(Received(AppendEntries(1, "b", "a", 0, 0, entries_of([1]), 0, 1)), 0.0)
    core.step(Received(AppendEntries(1, "b", "a", 1, 1, entries_of([1], first=2), 0, 1)), 0.0)
    effects = core.take_effects()

    assert [Persist(1, HardState(1), entries_of([1, 1]))] == [
        effect for effect in effects if isinstance(effect, Persist)
    ]
    assert {1} == {effect.after for effect in effects if isinstance(effect, Send)}


def test_a_repeated_stored_event_has_no_effect() -> None:
    core = core_of()
    core.step(Received(AppendEntries(1, "b", "a", 0, 0, entries_of([1]), 0, 1)), 0.0)
    core.take_effects()
    core.step(Stored(1), 0.0)
    core.step(Stored(1), 0.0)

    assert core.state.log.stable_index == 1


def test_the_time_of_the_core_never_decreases() -> None:
    core = core_of()
    core.step(TimePassed(), 5.0)
    core.step(TimePassed(), 4.0)

    assert core.state.now == 5.0


def test_the_statistics_contain_every_follower() -> None:
    cluster = Cluster(3, learners=["l"])
    cluster.elect("a")

    assert () == cluster["b"].followers()
    assert [("b", "replicate", 1), ("c", "replicate", 1), ("l", "replicate", 1)] == [
        (follower.node_id, follower.state, follower.match_index)
        for follower in cluster["a"].followers()
    ]


@pytest.mark.parametrize("covered", [1, 7])
def test_trap_31_a_gap_between_snapshot_and_log_is_rejected(covered: int) -> None:
    """The log begins after a gap, or ends before the last entry of the snapshot."""
    configuration = Configuration(voters=("a", "b", "c"))
    log = summary_of(entries_of([1, 1, 1, 1, 1]), base=3)
    with pytest.raises(InvariantViolated, match=f"the snapshot contains entries up to {covered}"):
        RaftCore(
            "a",
            RaftConfig(),
            configuration,
            HardState(1),
            log,
            now=0.0,
            random=Random(1),
            snapshot=Snapshot(covered, 1, configuration),
        )


# The limit for terms.


def message_of_term(
    kind: type, *, target: str = "a", source: str = "c", term: int = NUMBER_MAX
) -> Message:
    """Return a message with an invalid term, which also nodes with a leader must process."""
    if kind is RequestVote:
        return RequestVote(term, source, target, 9, 0, is_transfer=True)
    return AppendEntries(term, source, target, 0, 0, (), 0, 1)


def leaderless(size: int = 3) -> Cluster:
    """Return a cluster in term 1 whose leader has just lost contact to the others."""
    cluster = Cluster(size)
    cluster.elect("a")
    cluster.forget_leader()
    return cluster


def elect_any_leader(cluster: Cluster) -> str:
    """Let time pass until all nodes follow the same leader."""
    for _ in range(200):
        cluster.pass_time(0.1)
        cluster.settle()
        for leader in cluster.leaders:
            if all(node.core.leader == leader for node in cluster.nodes.values()):
                return leader
    raise AssertionError("no leader was elected")


@pytest.mark.parametrize("kind", [RequestVote, AppendEntries])
def test_one_message_cannot_exhaust_the_terms(kind: type) -> None:
    cluster = leaderless()
    cluster.step("a", *[Received(message_of_term(kind))] * 1000)
    after = cluster["a"].current_term
    leader = elect_any_leader(cluster)
    cluster.propose(leader, b"still")
    cluster.settle()
    cluster.heartbeat(leader)
    cluster.settle()

    assert 1 + TERM_STEP_MAX == after
    assert [b"still"] == cluster.nodes["a"].commands
    assert 1000 == cluster["a"].state.invalid_messages


def test_a_term_within_the_limit_is_adopted() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.step("a", Received(message_of_term(AppendEntries, term=1 + TERM_STEP_MAX)))

    assert (1 + TERM_STEP_MAX, "c") == (cluster["a"].current_term, cluster["a"].leader)
    assert 0 == cluster["a"].state.invalid_messages


@pytest.mark.parametrize("target", ["a", "b"])
@pytest.mark.parametrize("kind", [RequestVote, AppendEntries])
def test_a_term_above_the_limit_does_not_depose_a_leader(kind: type, target: str) -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.heartbeat("a")
    cluster.settle()
    cluster.step(target, Received(message_of_term(kind, target=target)))

    assert (1, "a") == (cluster[target].current_term, cluster[target].leader)
    assert 1 == cluster[target].state.invalid_messages


def test_the_sender_of_a_term_above_the_limit_is_not_followed() -> None:
    cluster = leaderless()
    cluster.step("a", Received(message_of_term(AppendEntries)))

    assert ("follower", None) == (cluster["a"].role, cluster["a"].leader)


def test_nodes_with_very_different_terms_elect_a_leader() -> None:
    """If nodes ignored all higher terms, a few such messages would divide the cluster forever."""
    cluster = Cluster(3)
    cluster.elect("a")
    for pushes, target in enumerate(NODES[:3]):
        for _ in range(5 * pushes):
            cluster.step(target, Received(message_of_term(RequestVote, target=target, source="z")))
            cluster.now += cluster.config.election_timeout
    ahead = cluster["c"].current_term - cluster["a"].current_term
    leader = elect_any_leader(cluster)
    cluster.propose(leader, b"together")
    cluster.settle()
    cluster.heartbeat(leader)
    cluster.settle()

    assert ahead >= 9 * TERM_STEP_MAX
    assert [[b"together"]] * 3 == [node.commands for node in cluster.nodes.values()]


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, NUMBER_MAX), st.floats(0, 0.5)), min_size=1, max_size=50))
def test_the_term_increases_by_at_most_one_step_per_window(
    received: list[tuple[int, float]],
) -> None:
    limit = TermLimit(window=0.3)
    now, term = 0.0, 1
    history = [(now, term)]
    for wanted, pause in received:
        now += pause
        allowed = limit.allowed(wanted, current_term=term, now=now)
        assert allowed <= wanted
        assert allowed == wanted or allowed >= term
        term = max(term, allowed)
        history.append((now, term))
    for start, before in history:
        # A period as long as a window overlaps with up to two windows.
        reached = max(after for at, after in history if at < start + 0.3)
        assert reached - before <= 2 * TERM_STEP_MAX


def test_a_leader_needs_only_the_first_acknowledgement_of_an_entry_at_once() -> None:
    """The harness checks in all tests that an event that can wait has no effect."""
    cluster = Cluster(3)
    cluster.elect("a")
    cluster.settle()
    cluster.is_disk_fast = False
    cluster.propose("a", b"x")
    leader, own_write = cluster["a"], Stored(cluster.nodes["a"].stored_mark + 1)
    cluster.settle()
    cluster.store("b")
    cluster.store("c")
    first, second = cluster.take(lambda _: True)

    assert leader.can_wait(own_write)
    assert not leader.can_wait(Received(first))
    cluster.deliver(first)
    assert not leader.can_wait(own_write)
    cluster.store("a")
    assert leader.can_wait(Received(second))
