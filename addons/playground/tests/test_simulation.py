"""The actions of the playground, and what the picture then shows."""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

import liferaft
from examples.bank.bank import Bank
from liferaft.errors import ConfigurationError
from liferaft_playground import Playground, Run
from liferaft_playground import actions as a
from liferaft_playground.clients import QUEUED_MAX, Counts
from liferaft_playground.picture import PROPERTIES, MessagePicture, NodePicture, Picture
from tests.testing.sim.banks import NondeterministicBank


@pytest.fixture
def playground() -> Iterator[Playground]:
    """Three nodes at the beginning of lesson 3: n1 leads, and alice is connected."""
    with Playground(Run(lesson=3)) as playground:
        playground.leave_lesson()
        yield playground


def node(playground: Playground, name: str) -> NodePicture:
    return next(each for each in playground.picture().nodes if each.name == name)


def story(playground: Playground) -> str:
    return " ".join(line.text for line in playground.picture().story)


def call(playground: Playground) -> MessagePicture:
    playground.act(a.Call("alice", "add('milk')"))
    playground.advance(0.01)
    return next(each for each in playground.picture().messages if each.kind == "Call")


@pytest.mark.parametrize("name", PROPERTIES)
def test_each_safety_property_on_the_page_has_a_check_that_reports_its_name(name: str) -> None:
    sources = [file.read_text() for file in Path(liferaft.__file__).parent.rglob("*.py")]

    assert any(re.search(rf'PropertyViolated\(\s*"{name}",', source) for source in sources)


def test_a_message_shows_its_fields(playground: Playground) -> None:
    message = call(playground)

    assert ("alice", "n1", "milk") == (message.source, message.target, message.word)
    assert {"number": "2", "call": "add('milk')"} == message.fields
    assert 0.2 < message.way < 0.4


def test_a_dropped_call_is_repeated(playground: Playground) -> None:
    playground.act(a.Drop(call(playground).id))
    playground.advance(0.1)
    assert "milk" not in [cell.label.word for cell in node(playground, "n1").log]
    playground.advance(1.0)

    assert "alice has no result, and repeats the call to n1" in story(playground)
    assert Counts(1, 0, 0) == playground.picture().writes


def test_a_delayed_message_continues_from_its_place(playground: Playground) -> None:
    message = call(playground)
    playground.act(a.Delay(message.id, 0.1))

    def ways() -> list[float]:
        return [each.way for each in playground.picture().messages if each.id == message.id]

    assert [pytest.approx(message.way)] == ways()
    playground.advance(0.1)
    assert message.way < ways()[0] < 1


def test_a_duplicated_call_is_executed_once(playground: Playground) -> None:
    playground.act(a.Duplicate(call(playground).id))
    assert 2 == [each.kind for each in playground.picture().messages].count("Call")
    playground.advance(1.0)

    assert ["milk"] == [row.text for row in node(playground, "n2").rows]


def test_a_power_cut_loses_the_entry_that_a_slow_disk_has_not_synced(
    playground: Playground,
) -> None:
    playground.act(a.SlowDisk("n3"))
    call(playground)
    while node(playground, "n3").log[-1].label.word != "milk":
        playground.step()
    playground.advance(0.02)
    assert ["synced", "memory"] == [node(playground, n).log[-1].status for n in ("n2", "n3")]

    playground.act(a.Kill("n3", is_power_cut=True))
    assert "milk" not in [cell.label.word for cell in node(playground, "n3").log]


def test_a_paused_leader_is_replaced_and_then_steps_down(playground: Playground) -> None:
    playground.act(a.Pause("n1"))
    playground.advance(2.0)
    assert ("paused", "leader") == (node(playground, "n1").condition, node(playground, "n1").role)
    playground.act(a.Pause("n1", is_paused=False))
    playground.advance(2.0)

    assert "follower" == node(playground, "n1").role
    assert node(playground, "n1").term > 1


def test_a_follower_that_times_out_cannot_depose_a_working_leader(playground: Playground) -> None:
    playground.act(a.TimeOut("n2"))
    playground.advance(0.2)

    assert "n3 refuses to vote for n2: it still hears from a leader" in story(playground)
    assert ("leader", 1) == (node(playground, "n1").role, node(playground, "n1").term)


def test_no_election_begins_while_the_timers_are_stopped(playground: Playground) -> None:
    playground.act(a.StopTimers())
    playground.act(a.Kill("n1"))
    playground.advance(3.0)
    assert ["follower"] * 2 == [node(playground, name).role for name in ("n2", "n3")]

    playground.act(a.StopTimers(is_stopped=False))
    playground.advance(2.0)
    assert "leader" in [node(playground, name).role for name in ("n2", "n3")]


def test_a_cut_drops_one_direction(playground: Playground) -> None:
    playground.act(a.Cut("n1", "alice"))
    call(playground)
    playground.advance(1.0)
    assert ["milk"] == [row.text for row in node(playground, "n1").rows]
    assert 0 == playground.picture().writes.acknowledged

    playground.act(a.Heal())
    playground.advance(3.0)
    assert Counts(1, 0, 0) == playground.picture().writes


def test_the_leak_loses_and_delays_messages(playground: Playground) -> None:
    playground.act(a.SetLeak(loss=1.0))
    playground.advance(1.0)
    assert "leader" not in [each.role for each in playground.picture().nodes]

    playground.act(a.SetLeak(delay=5.0))
    playground.advance(1.0)
    assert min(each.way for each in playground.picture().messages) < 0.1
    assert len(playground.picture().messages) > 6


@pytest.mark.parametrize(
    ("action", "reason"),
    [
        (a.Kill("n9"), "choose among n1, n2, n3"),
        (a.Restart("n2"), "running already"),
        (a.TimeOut("n1"), "is the leader"),
        (a.Drop(1), "no longer on its way"),
        (a.Partition(()), "choose among"),
        (a.Cut("n1", "n1"), "two different ends"),
        (a.Call("bob", "items()", stale_at="bob"), "choose among"),
        (a.Call("bob", "add(__import__('os').getpid())"), "literal arguments"),
        (a.Call("bob", "milk"), "literal arguments"),
        (a.Call("bob", "__init__()"), "has only add, complete, items"),
        (a.Call("bob", "add(5)"), "Expected `str`"),
        (a.Call("bob", "add()"), "missing a required argument"),
    ],
)
def test_an_impossible_action_changes_nothing(
    playground: Playground, action: a.Action, reason: str
) -> None:
    before = playground.picture(), playground.run
    with pytest.raises(ConfigurationError, match=reason):
        playground.act(action)

    assert before == (playground.picture(), playground.run)


def test_open_calls_and_actions_are_limited(
    playground: Playground, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(QUEUED_MAX):
        playground.act(a.Call("bob", "items()"))
    with pytest.raises(ConfigurationError, match="open calls"):
        playground.act(a.Call("bob", "items()"))

    monkeypatch.setattr(a, "ACTIONS_MAX", len(playground.run.actions))
    with pytest.raises(ConfigurationError, match="too many actions"):
        playground.act(a.Heal())


def test_another_class_shows_its_results_errors_and_attributes() -> None:
    with Playground(cls=Bank) as playground:
        playground.act(a.Call("alice", "deposit('a', amount=5)"))
        playground.advance(2.0)
        playground.act(a.Call("bob", "transfer('a', 'b', 9)"))
        playground.advance(2.0)
        picture = playground.picture()

    alice, bob, _ = (client.call for client in picture.clients)
    assert alice is not None
    assert bob is not None
    assert ("done", "5", "failed") == (alice.state, alice.outcome, bob.state)
    assert bob.outcome.startswith("InsufficientFunds")
    assert all(any("{'a': 5}" in row.text for row in each.rows) for each in picture.nodes)


def test_a_class_that_is_not_deterministic_is_reported() -> None:
    with Playground(cls=NondeterministicBank) as playground:
        playground.act(a.Call("alice", "deposit('a', 5)"))
        playground.advance(3.0)

        assert playground.picture().violations


def random_action(draw: Random, playground: Playground) -> a.Action:
    picture = playground.picture()
    name, other = (draw.choice(picture.nodes).name for _ in range(2))
    message = draw.choice([0, *(each.id for each in picture.messages)])
    client, is_on = draw.choice(a.CLIENTS), draw.random() < 0.3
    choices: list[a.Action] = [
        a.Kill(name, is_power_cut=is_on),
        *[a.Restart(name)] * 4,
        *[a.Pause(name, is_paused=is_on)] * 2,
        a.TimeOut(name),
        a.SlowDisk(name, is_slow=is_on),
        a.TakeSnapshot(name),
        a.StopTimers(is_on),
        a.Partition((name, client)),
        a.Cut(name, other),
        *[a.Heal()] * 2,
        a.SetLeak(0.3 * is_on, 0.1 * is_on),
        a.Drop(message),
        a.Delay(message),
        a.Duplicate(message),
        a.Call(client, "items()", stale_at=name),
        *[a.Call(client, "add('tea')")] * 4,
    ]
    return draw.choice(choices)


def random_run(seed: int) -> tuple[str, Picture]:
    """Perform random actions, and return the link of the run and its last picture."""
    draw = Random(seed)
    with Playground(Run(seed=seed, size=draw.choice((1, 3, 3, 5)))) as playground:
        for _ in range(150):
            playground.advance(draw.choice((0.0, 0.003, 0.05, 0.3)))
            with suppress(ConfigurationError):
                playground.act(random_action(draw, playground))
        return playground.run.link(), playground.picture()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_actions_lose_no_write_and_can_be_repeated(seed: int) -> None:
    link, picture = random_run(seed)

    assert ({}, 0, 0) == (picture.violations, picture.writes.lost, picture.writes.executed_twice)
    with Playground(Run.from_link(link)) as again:
        assert picture == again.picture()
