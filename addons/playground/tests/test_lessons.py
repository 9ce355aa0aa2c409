"""Each lesson shows what its texts say."""

from collections.abc import Callable
from functools import cache

import pytest

from examples.bank.bank import Bank
from liferaft.errors import ConfigurationError
from liferaft_playground import Playground, Run
from liferaft_playground.actions import Heal, Kill, Rule, StopTimers
from liferaft_playground.clients import Counts
from liferaft_playground.lessons import LESSONS, LessonView
from liferaft_playground.picture import Picture


@cache
def steps(lesson: int, rule_off: Rule = "") -> list[tuple[LessonView, Picture]]:
    """Return each text of a lesson with its picture."""
    found: list[tuple[LessonView, Picture]] = []
    with Playground(Run(lesson=lesson, rule_off=rule_off)) as playground:
        assert playground.guide is not None
        while True:
            playground.advance(5.0)
            view = playground.guide.view()
            assert view.is_waiting, f"step {len(found)} does not end"
            found.append((view, playground.picture()))
            if not view.text.button:
                return found
            playground.turn_page(1)


def pictures(lesson: int, rule_off: Rule = "") -> list[Picture]:
    return [picture for _, picture in steps(lesson, rule_off)]


def roles(picture: Picture) -> list[str]:
    return ["down" if node.condition == "down" else node.role for node in picture.nodes]


def lists(picture: Picture) -> list[list[str]]:
    return [[row.text for row in node.rows] for node in picture.nodes]


def holders(picture: Picture, word: str) -> list[str]:
    return [node.name for node in picture.nodes if word in [c.label.word for c in node.log]]


def flying(picture: Picture) -> list[str]:
    return [each.word for each in picture.messages if each.word and not each.is_lost]


def seen_by(picture: Picture, name: str) -> list[str]:
    return [row.text for client in picture.clients if client.name == name for row in client.rows]


@pytest.mark.parametrize("lesson", range(1, len(LESSONS) + 1))
def test_a_lesson_is_short_and_loses_nothing(lesson: int) -> None:
    last = pictures(lesson)[-1]

    assert len(pictures(lesson)) <= 10
    assert ({}, 0, 0) == (last.violations, last.writes.lost, last.writes.executed_twice)


@pytest.mark.parametrize("lesson", range(1, len(LESSONS) + 1))
def test_each_step_has_a_focus_and_knows_the_number_of_steps(lesson: int) -> None:
    views = [view for view, _ in steps(lesson)]

    assert {len(views)} == {view.steps for view in views}
    assert [] == [view.number for view in views if not view.text.focus]


def test_a_part_is_shown_from_the_text_that_adds_it() -> None:
    assert [2, 3, 4, 5, 6] == [view.number for view, _ in steps(1) if "logs" in view.parts]
    with Playground(Run(lesson=1, step=1, time=100.0)) as playground:
        playground.turn_page(-1)
        assert playground.guide is not None
        assert ("alice", "lists") == playground.guide.view().parts


def test_a_lost_reply_is_repeated_and_a_lost_server_is_not_replaced() -> None:
    _, replying, dropped, repeating, done, killed = pictures(1)

    assert (["reply"], [], ["milk"]) == (flying(replying), flying(dropped), flying(repeating))
    assert ([["milk"]], ["milk"]) == (lists(done), seen_by(done, "alice"))
    assert 1 == killed.clients[0].open_calls


def test_one_candidate_wins_with_three_votes() -> None:
    start, asking, candidate, voted, elected, _ = pictures(2)

    assert ["follower"] * 5 == roles(start)
    assert (["pre-vote?"] * 4, ["vote?"] * 4) == (flying(asking), flying(candidate)[-4:])
    assert 4 == roles(voted).count("follower"), "choose a seed with only one candidate"
    assert [3] == [sum(node.votes.values()) for node in elected.nodes if node.role == "leader"]


def test_a_write_is_committed_by_two_of_three_nodes() -> None:
    _, appended, stored, committed, settled, explained = pictures(3)

    assert (["n1"], ["n1", "n2"]) == (holders(appended, "milk"), holders(stored, "milk"))
    assert [[], [], []] == lists(stored)
    assert (["n1", "n2"], ["milk"]) == (holders(committed, "milk"), lists(committed)[0])
    assert [["milk"]] * 3 == lists(settled)
    assert ["empty", "nodes", "session", "milk"] == [c.label.word for c in explained.nodes[0].log]


def test_a_node_without_a_committed_entry_cannot_lead() -> None:
    start, _, refused, elected, _, end = pictures(4)

    assert (["n1", "n2"], 1) == (holders(start, "milk"), start.writes.acknowledged)
    assert refused.story[-1].text.endswith("n3: its own log is more up to date.")
    assert (["down", "leader", "follower"], 2) == (roles(elected), elected.nodes[1].term)
    assert [["milk", "eggs"]] * 3 == lists(end)


def test_a_split_vote_leaves_a_term_without_a_leader() -> None:
    _, both, split, end = pictures(5)

    assert ["down", "candidate", "follower", "follower", "candidate"] == roles(both) == roles(split)
    assert ["n2", "n2", "n5", "n5"] == [node.voted_for for node in split.nodes[1:]]
    assert [2, 2] == [sum(split.nodes[at].votes.values()) for at in (1, 4)]
    assert [3] == [node.term for node in end.nodes[1:] if node.role == "leader"]


def test_a_leader_in_the_minority_commits_nothing() -> None:
    _, accepted, two, written, stale, current, healed = pictures(6)

    assert (["n1", "n2"], 0) == (holders(accepted, "milk"), accepted.writes.acknowledged)
    assert ["leader", "follower", "follower", "leader", "follower"] == roles(two)
    assert "leader" != roles(written)[0]
    assert ([], ["eggs"]) == (seen_by(stale, "carol"), seen_by(current, "carol"))
    assert [["eggs", "milk"]] * 5 == lists(healed)


def test_a_repeated_call_runs_twice_only_without_stored_replies() -> None:
    without, correct = pictures(7, "sessions")[-1], pictures(7)[-1]

    assert (Counts(1, 0, 1), [[], ["milk"] * 2, ["milk"] * 2]) == (without.writes, lists(without))
    assert (Counts(1, 0, 0), [[], ["milk"], ["milk"]]) == (correct.writes, lists(correct))


@pytest.mark.parametrize("rule_off", ["", "commit"])
def test_figure_8_overwrites_an_entry_of_a_majority(rule_off: Rule) -> None:
    _, a, b, c, asked, d, _ = pictures(8, rule_off)

    assert ["n1", "n2"] == holders(a, "milk")
    assert [1, 1, 1, 1, 2] == [node.log[-1].term for node in b.nodes]
    assert (["n1", "n2", "n3"], 3) == (holders(c, "milk"), c.nodes[0].term)
    assert bool(rule_off) == (lists(c)[0] == ["milk"]) == (asked.writes.acknowledged == 1)
    assert (["n1"], "leader") == (holders(d, "milk"), roles(d)[4])


def test_figure_8_loses_an_acknowledged_write_only_without_the_commit_rule() -> None:
    without, correct = pictures(8, "commit")[-1], pictures(8)[-1]

    assert (Counts(1, 1, 0), [[]] * 5, []) == (
        without.writes,
        lists(without),
        seen_by(without, "alice"),
    )
    broken = [name for name, holds in without.properties.items() if not holds]
    assert ["leader completeness", "state machine safety"] == broken
    assert (Counts(1, 0, 0), ["milk"]) == (correct.writes, lists(correct)[4])


def test_a_node_catches_up_by_a_snapshot() -> None:
    _, written, compacted, offered, end = pictures(9)

    assert (["n1", "n2"], []) == (holders(written, "milk"), holders(compacted, "milk"))
    assert "snapshot?" in flying(offered)
    assert ([], [["milk", "eggs", "tea", "rice"]] * 3) == (holders(end, "milk"), lists(end))


def test_going_back_in_a_lesson_shows_the_earlier_picture() -> None:
    with Playground(Run(lesson=3, step=3, time=100.0)) as playground:
        assert pictures(3)[3] == playground.picture()
        playground.turn_page(-1)
        assert pictures(3)[2] == playground.picture()
        playground.seek(pictures(3)[1].time)
        assert (pictures(3)[1], 1) == (playground.picture(), playground.run.step)


@pytest.mark.parametrize("leave", [Playground.leave_lesson, lambda each: each.act(Heal())])
def test_the_timers_that_a_lesson_has_stopped_run_again_in_free_play(
    leave: Callable[[Playground], None],
) -> None:
    with Playground(Run(lesson=5)) as playground:
        assert playground.picture().are_timers_stopped
        leave(playground)
        playground.advance(3.0)

        assert "leader" in roles(playground.picture())


def test_the_timers_that_the_reader_stops_in_a_lesson_remain_stopped() -> None:
    with Playground(Run(lesson=1)) as playground:
        playground.act(StopTimers())

        assert (0, True) == (playground.run.lesson, playground.picture().are_timers_stopped)


def test_an_action_leaves_the_lesson_and_keeps_its_history() -> None:
    with Playground(Run(lesson=5, step=2, time=100.0)) as playground:
        playground.act(Kill("n2"))
        playground.advance(0.5)

        assert 0 == playground.run.lesson
        with Playground(playground.run) as again:
            assert playground.picture() == again.picture()


@pytest.mark.parametrize(
    "run", [Run(lesson=10), Run(lesson=1, rule_off="commit"), Run(lesson=3, step=9)]
)
def test_a_lesson_or_step_that_does_not_exist_is_refused(run: Run) -> None:
    with pytest.raises(ConfigurationError, match=r"no such lesson|has ended"):
        Playground(run)


def test_the_lessons_need_the_todo_list() -> None:
    with pytest.raises(ConfigurationError, match="need the to-do list"):
        Playground(Run(lesson=1), Bank)
