"""A query that changes a stored attribute is refused, because its change would be lost."""

import asyncio
import datetime as dt
import functools
import threading
from collections import defaultdict
from decimal import Decimal
from unittest import mock

import pytest

import liferaft
from liferaft import ConfigurationError, History, UsageError
from liferaft.testing import LocalActors

pytestmark = pytest.mark.slow

HOOKS = "liferaft_snapshot", "liferaft_restore"


class Invoices:
    note: str

    def __init__(self):
        self.last = 0
        self.free = [1, 2]
        self.log: History[int] = History()
        self.by_user: defaultdict[str, int] = defaultdict(int)
        self.lock = threading.Lock()

    @functools.cached_property
    def _total(self):
        return sum(self.free)

    def issue(self):
        self.last += 1
        return self.last

    @liferaft.query
    def run(self, code):
        exec(code)  # noqa: S102 - the text is part of the test

    @liferaft.query
    async def arun(self, code):
        exec(code)  # noqa: S102 - as above

    def __iter__(self):
        self.last = 0
        return self

    def __next__(self):
        if self.last == 2:
            raise StopIteration
        return self.issue()


class WithHooks:
    def __init__(self):
        self.last = 0
        self.due = {"first": (Decimal(1), dt.date(2020, 1, 1))}
        self.cache = defaultdict(int)

    def liferaft_snapshot(self):
        return [self.last, self.due]

    def liferaft_restore(self, snapshot):
        self.last, self.due = snapshot

    run = Invoices.run


@pytest.mark.parametrize("method", ["run", "arun"])
@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("self.last += 1", "last"),
        ("del self.last", "last"),
        ("self.note = 'new'", "note"),
        ("self.free.pop()", "free"),
        ("self.log.append(1)", "log"),
        ("self.by_user = defaultdict(int)", "by_user"),
        ("self.last += 1; raise liferaft.NotYet", "last"),
    ],
)
def test_a_query_cannot_change_a_stored_attribute(method, code, name):
    with LocalActors(Invoices):
        invoices = liferaft.Actors(Invoices)["a"]
        with pytest.raises(UsageError, match=f"the query {method} has changed {name},"):
            asyncio.run(liferaft.acall(getattr(invoices, method), code))

        assert 1 == invoices.issue()


@pytest.mark.parametrize(
    "code", ["self.by_user['ann']", "self._total", "self.cache = 1", "self.lock = threading.Lock()"]
)
def test_a_query_may_change_what_is_not_stored(code):
    with LocalActors(Invoices):
        liferaft.Actors(Invoices)["a"].run(code)


def test_an_iterator_may_keep_its_position_in_an_attribute():
    with LocalActors(Invoices):
        assert [1, 2] == list(liferaft.Actors(Invoices)["a"])


def test_a_class_with_hooks_and_slots_still_runs_its_queries():
    members = {name: vars(WithHooks)[name] for name in ("__init__", "run", *HOOKS)}
    cls = type("WithSlots", (), {"__slots__": ("last", "due", "cache"), **members})

    with LocalActors(cls):
        liferaft.Actors(cls)["a"].run("self.last")


def test_a_class_starts_if_the_search_for_its_caches_fails():
    search = mock.patch("liferaft.actors.classes.caches_of", side_effect=ConfigurationError)

    with search, LocalActors(WithHooks):
        liferaft.Actors(WithHooks)["a"].run("self.cache = {}")


def test_with_hooks_only_the_attributes_of_the_snapshot_count():
    with LocalActors(WithHooks):
        actor = liferaft.Actors(WithHooks)["a"]
        actor.run("self.cache = {}; self.other = 1")

        with pytest.raises(UsageError, match="has changed last,"):
            actor.run("self.last += 1")
