"""The store refuses new code that would lose the values of actors, and shows the line to add."""

from collections.abc import Iterable
from typing import Any

import pytest

from liferaft import ConfigurationError
from liferaft.actors.mail import Failed, MailEffects, WorkerClass
from liferaft.actors.status import ActorCode
from liferaft.errors import BadInput
from liferaft.recipes.errors import Lost
from liferaft.replicated.machine import ReplicatedMachine
from tests.actors.store_bench import OUTLINE, Bench, Hand, mail, report, sent, timer


def deploy(
    bench: Bench, names: Iterable[str], *, version: int = 1, removed: str = "", **renamed: str
) -> int:
    """Add a worker whose class has these attributes. Each letter of a string is a name."""
    stored = {name: name for name in names} | renamed
    code = ActorCode(version, f"{version}{removed}{list(stored.values())}"[:40])
    registration = WorkerClass(code, OUTLINE, b"-", stored, tuple(removed))
    return bench.store.add_worker("w", {"A": registration})


def refusal(bench: Bench, names: Iterable[str], removed: str = "", **renamed: str) -> str:
    with pytest.raises(ConfigurationError) as error:
        deploy(bench, names, version=1, removed=removed, **renamed)
    return str(error.value)


@pytest.fixture
def used(bench: Bench) -> Bench:
    """A store with an actor, whose class has had the attributes `a` and `b`."""
    Hand(bench).run()
    deploy(bench, "ab")
    return bench


@pytest.mark.parametrize("names", ["a", "ac"])
def test_new_code_that_lacks_a_stored_name_is_refused_each_time(used: Bench, names: str) -> None:
    assert "may store `b`" in refusal(used, names)
    assert "may store `b`" in refusal(used, names)


def test_without_a_new_attribute_only_a_removal_is_advised(used: Bench) -> None:
    text = refusal(used, "a")

    assert '`liferaft_removed = ["b"]`' in text
    assert "liferaft_stored_as" not in text


def test_with_a_new_attribute_the_renaming_is_advised_first(used: Bench) -> None:
    text = refusal(used, "ac")

    assert text.index('`liferaft_stored_as = {"c": "b"}`') < text.index("liferaft_removed")
    assert "the new `c` starts empty" in text


@pytest.mark.parametrize("names", ["c", "acd", "cd"])
def test_several_names_are_not_paired(used: Bench, names: str) -> None:
    assert '`liferaft_stored_as = {"NEW": "OLD"}`' in refusal(used, names)


def test_the_advised_lines_keep_the_present_entries(used: Bench) -> None:
    text = refusal(used, "c", removed="z", x="a")

    assert '`liferaft_stored_as = {"c": "b", "x": "a"}`' in text
    assert '`liferaft_removed = ["z", "b"]`' in text


def test_declared_changes_and_new_attributes_are_accepted(used: Bench) -> None:
    deploy(used, "abc")
    deploy(used, "ac", x="b")
    deploy(used, "a", removed="bc")

    assert 5 == len(used.store.status().workers)


def test_earlier_code_may_return_but_does_not_hide_a_name(used: Bench) -> None:
    deploy(used, "abc")
    deploy(used, "ab")

    assert "may store `c`" in refusal(used, "abd")


def test_only_earlier_code_may_have_a_lower_version(used: Bench) -> None:
    deploy(used, "ab", version=2)
    deploy(used, "ab")

    assert "Write `liferaft_version = 2`" in refusal(used, "abc")


@pytest.mark.parametrize(("old", "new"), [("a", "snapshot()"), ("snapshot()", "a")])
def test_adding_or_removing_the_snapshot_hooks_is_refused(bench: Bench, old: str, new: str) -> None:
    deploy(bench, [old])
    Hand(bench).run()

    assert "Undo that change" in refusal(bench, [new])


def test_the_names_of_a_worker_count_even_before_the_first_actor(bench: Bench) -> None:
    deploy(bench, "a")
    deploy(bench, "b")
    Hand(bench).run()

    assert "may store `a`" in refusal(bench, "bc")


def test_a_class_without_actors_and_workers_begins_anew(bench: Bench) -> None:
    earlier = Hand(bench, version=2, code="earlier")
    earlier.run()
    bench.store.remove_worker(earlier.id)
    bench.store.delete("A/a")
    Hand(bench).run()

    deploy(bench, "b")

    assert 2 == len(bench.store.status().workers)


@pytest.fixture
def second(bench: Bench) -> Hand:
    """The only worker. It has version 2, and version 1 has written an actor with a timer."""
    first = Hand(bench)
    first.run(effects=timer(60))
    first.die()
    return Hand(bench, version=2, code="two")


def test_all_code_since_the_last_write_is_forgotten_with_the_last_worker(
    bench: Bench, second: Hand
) -> None:
    bench.store.remove_worker(deploy(bench, "b", version=3))
    bench.store.remove_worker(second.id)

    assert deploy(bench, "a")


def test_code_is_forgotten_each_time(bench: Bench, second: Hand) -> None:
    second.die()
    bench.store.remove_worker(deploy(bench, "b"))

    assert deploy(bench, "a")


def test_code_stays_known_while_a_worker_can_write(bench: Bench, second: Hand) -> None:
    bench.store.remove_worker(deploy(bench, "", version=2))
    second.run()

    assert "has had version 2" in refusal(bench, "a")


@pytest.mark.parametrize(
    "written",
    [
        {"state": b"new"},
        {"state": None, "effects": timer(60)},
        {"state": None, "effects": MailEffects(messages=(sent("b"),))},
    ],
    ids=["state", "timer", "message"],
)
def test_code_that_has_written_stays_known(
    bench: Bench, second: Hand, written: dict[str, Any]
) -> None:
    second.run(**written)
    second.die()
    bench.store.remove_worker(deploy(bench, "b", version=3))

    assert "has had version 2" in refusal(bench, "a")


def test_a_command_that_changes_nothing_is_no_write(bench: Bench, second: Hand) -> None:
    second.run(state=None)
    second.die()

    assert deploy(bench, "a")


def test_a_failed_timer_is_no_write(bench: Bench, second: Hand) -> None:
    bench.advance(61)
    second.commit(report(second.turn(), Failed, error="failed"))
    second.die()

    assert deploy(bench, "a")


def test_forgotten_code_cannot_write_late(bench: Bench, second: Hand) -> None:
    bench.submit(mail())
    turn = second.turn()
    second.die()
    deploy(bench, "a")

    with pytest.raises(Lost):
        second.commit(report(turn, state=b"late"))
    with pytest.raises(ConfigurationError, match="may store `a`"):
        Hand(bench, version=2, code="two")


def test_a_snapshot_keeps_the_code_of_the_last_write(bench: Bench, second: Hand) -> None:
    replica = Bench()
    machine = ReplicatedMachine({"ActorStore": replica.instance})
    machine.install(machine.prepare([bench.snapshot()]))
    assert "has had version 2" in refusal(replica, "a")

    replica.store.remove_worker(second.id)

    assert deploy(replica, "a")


def test_the_names_that_were_unused_longest_are_forgotten(bench: Bench) -> None:
    numbers = [str(each) for each in range(999)]
    for names in ("a", "b", "a", numbers):
        deploy(bench, names)
    Hand(bench).run()

    assert "may store `a`," in refusal(bench, reversed(numbers))


@pytest.mark.parametrize(
    ("names", "removed"), [("a", "b" * 1000), (["a" * 10_000], "")], ids=["many", "long"]
)
def test_the_names_of_attributes_have_limits(bench: Bench, names: str, removed: str) -> None:
    with pytest.raises(BadInput, match="attribute"):
        deploy(bench, names, removed=removed)
