"""The examples of docs/guides/actors/changing-an-actor-class.md."""

# ruff: noqa: RUF012 - the guide writes the declarations without `ClassVar`

from dataclasses import dataclass

import pytest

import liferaft

pytestmark = pytest.mark.slow


@dataclass
class LineV1:
    euros: int


@dataclass
class Line:
    cents: int


def in_cents(lines: list[LineV1]) -> list[Line]:
    return [Line(cents=line.euros * 100) for line in lines]


class Order:
    liferaft_version = 2
    liferaft_migrations = {2: {"lines": in_cents}}

    def __init__(self) -> None:
        self.lines: list[Line] = []

    def use(self) -> list[int]:
        return [line.cents for line in self.lines]


class FirstOrder:
    liferaft_name = "Order"

    def __init__(self) -> None:
        self.lines: list[LineV1] = []

    def use(self) -> None:
        self.lines.append(LineV1(euros=5))


@pytest.fixture
def release(simulated_cluster):
    """Return a function that runs a class for one call of its method `use`."""
    cluster = simulated_cluster(liferaft.RECIPES)

    def run(cls):
        worker = cluster.worker([cls])
        try:
            return cluster.run(liferaft.acall(liferaft.Actors(cls)["ann"].use))
        finally:
            worker.stop()
            cluster.sleep(1)

    return run


def test_a_renamed_attribute_keeps_its_value(release):
    class FirstCart:
        liferaft_name = "Cart"

        def __init__(self) -> None:
            self.user = ""
            self.coupon = ""

        def use(self) -> None:
            self.user = "Ann"

    class Cart:
        liferaft_stored_as = {"owner": "user"}
        liferaft_removed = ["coupon"]

        def __init__(self) -> None:
            self.owner = ""

        def use(self) -> str:
            return self.owner

    release(FirstCart)

    assert "Ann" == release(Cart)


def test_a_stricter_check_makes_an_actor_unreadable_until_it_is_migrated(release):
    @dataclass
    class StrictLine:
        euros: int

        def __post_init__(self) -> None:
            if self.euros < 10:
                raise ValueError("too cheap")

    class StrictOrder:
        liferaft_name = "Order"
        lines: list[StrictLine]

        def __init__(self) -> None:
            self.lines = []

        def use(self) -> None:
            pass

    release(FirstOrder)
    with pytest.raises(liferaft.InvalidState, match="too cheap"):
        release(StrictOrder)

    assert [500] == release(Order)


def count_items(items: list[str]) -> dict[str, int]:
    return {item: items.count(item) for item in items}


class SecondCart:
    liferaft_name = "Cart"
    liferaft_version = 2
    liferaft_migrations = {2: {"counts": count_items, "items": None}}
    liferaft_removed = ["items"]

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}

    def use(self) -> None:
        self.counts["tea"] = 2


def list_items(counts: dict[str, int]) -> list[str]:
    return [item for item, count in counts.items() for _ in range(count)]


class Cart:
    liferaft_version = 3
    liferaft_migrations = {
        2: {"counts": count_items, "items": None},
        3: {"items": list_items, "counts": None},
    }
    liferaft_removed = ["counts"]

    def __init__(self) -> None:
        self.items: list[str] = []

    def use(self) -> list[str]:
        return self.items


def test_a_third_version_undoes_the_second(release):
    release(SecondCart)

    assert ["tea", "tea"] == release(Cart)


def test_an_actor_of_the_first_version_goes_through_both_migrations(release):
    class FirstCart:
        liferaft_name = "Cart"

        def __init__(self) -> None:
            self.items: list[str] = []

        def use(self) -> None:
            self.items = ["tea", "jam", "tea"]

    release(FirstCart)

    assert ["tea", "tea", "jam"] == release(Cart)
