"""The changes of fields in docs/guides/operations/rolling-upgrades.md, release by release."""

# ruff: noqa: RUF012 - the guide declares migrations without ClassVar

from dataclasses import dataclass

import pytest

from liferaft import ConfigurationError
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.testing import ManualClock


def load(old, new):
    """Return `new` with the state from a snapshot of `old`."""
    saving = ReplicatedMachine({"Object": (copy := type(old)())})
    vars(copy).update(vars(old))
    ReplicatedMachine({"Object": new}).prepare(saving.snapshot()).install()
    return new


def migrate(old, new):
    """Return `new` with the state of `old`, after its migrations."""
    clock = ManualClock(new, version=1)
    load(old, new)
    clock.upgrade()
    return new


@dataclass
class OldProduct:
    name: str


class OldCatalog:
    def __init__(self) -> None:
        self.products: list[OldProduct] = []

    def add(self, name: str) -> None:
        self.products.append(OldProduct(name))


@dataclass
class Product:
    name: str
    is_on_sale: bool = False  # new


class Catalog:
    def __init__(self) -> None:
        self.products: list[Product] = []
        self.coupons: dict[str, int] = {}  # new

    def add_coupon(self, code: str, percent: int) -> None:
        self.coupons[code] = percent


def test_an_added_field_and_attribute_get_their_defaults():
    old = OldCatalog()
    old.add("tea")

    new = load(old, Catalog())

    assert [Product("tea", is_on_sale=False)] == new.products
    assert {} == new.coupons


def test_an_attribute_can_be_removed_only_after_it_was_emptied():
    catalog = Catalog()
    catalog.add_coupon("spring", 10)

    with pytest.raises(ConfigurationError, match="coupons"):
        load(catalog, OldCatalog())
    catalog.coupons.clear()

    assert {"products": []} == vars(load(catalog, OldCatalog()))


@dataclass
class OldTask:
    text: str
    owner: str


class OldBoard:
    def __init__(self) -> None:
        self.tasks: list[OldTask] = []

    def add(self, text: str, user: str) -> None:
        self.tasks.append(OldTask(text, user))


@dataclass
class Task:
    text: str
    owner: str | None = None  # the old name, which the second release deletes
    assignee: str = ""


def rename_owner(board: "Board") -> None:
    for task in board.tasks:
        task.assignee = task.owner or ""
        task.owner = None


class Board:
    liferaft_version = 2
    liferaft_migrations = {2: rename_owner}

    def __init__(self) -> None:
        self.tasks: list[Task] = []

    def add(self, text: str, user: str) -> None:
        self.tasks.append(Task(text, assignee=user))


@dataclass
class FinalTask:
    text: str
    assignee: str = ""


class SecondRelease:
    """A namespace, because the migration keeps its name."""

    @staticmethod
    def rename_owner(board: "Board") -> None:
        raise RuntimeError("restore this backup with a release that still has Task.owner")


class FinalBoard:
    liferaft_version = 2
    liferaft_migrations = {2: SecondRelease.rename_owner}

    def __init__(self) -> None:
        self.tasks: list[FinalTask] = []

    def add(self, text: str, user: str) -> None:
        self.tasks.append(FinalTask(text, user))


def test_a_field_is_renamed_in_two_releases():
    old = OldBoard()
    old.add("shop", "ann")

    with pytest.raises(ConfigurationError, match="owner"):
        load(old, FinalBoard())
    first = migrate(old, Board())
    first.add("cook", "bob")

    assert [FinalTask("shop", "ann"), FinalTask("cook", "bob")] == load(first, FinalBoard()).tasks


class OldScores:
    def __init__(self) -> None:
        self.points: dict[str, float] = {}

    def put(self, name: str, points: float) -> None:
        self.points[name] = points


def round_points(scores: "Scores") -> None:
    scores.points = {name: round(value) for name, value in scores.points.items()}


class Scores:
    liferaft_version = 2
    liferaft_migrations = {2: round_points}

    def __init__(self) -> None:
        self.points: dict[str, int | float] = {}  # was float, and will be int

    def put(self, name: str, points: float) -> None:
        self.points[name] = round(points)


class FinalScores:
    def __init__(self) -> None:
        self.points: dict[str, int] = {}

    def put(self, name: str, points: float) -> None:
        self.points[name] = round(points)


def test_a_type_is_changed_in_two_releases():
    old = OldScores()
    old.put("ann", 2.6)

    first = migrate(old, Scores())

    assert {"ann": 3} == load(first, FinalScores()).points
