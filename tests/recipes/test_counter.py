"""`Counter`: named integers."""

from liferaft.errors import BadInput
from liferaft.recipes.counter import Counter
from tests.recipes.harness import refused


def test_a_counter_begins_at_zero_and_is_not_stored_there() -> None:
    counter = Counter()

    assert [1, 6, 6, 0] == [
        counter.add("a"),
        counter.add("a", 5),
        counter.set("a", 0),
        counter.get("a"),
    ]
    assert [] == counter._counts


def test_an_overflow_and_an_empty_name_are_refused() -> None:
    counter = Counter()
    counter.set("a", 2**63 - 1)
    for name in ("a", ""):
        with refused(counter, BadInput):
            counter.add(name)
