"""A query that assigns an attribute, or changes the length of one, is refused."""

from collections import Counter, OrderedDict, defaultdict, deque

import pytest

import liferaft
from liferaft.errors import NotYet, UsageError
from liferaft.levels import FIRST_LEVEL
from liferaft.testing import ManualClock, SimulatedCluster


class Shop:
    def __init__(self) -> None:
        self.carts: dict[str, int] = {"ann": 1}
        self.visitors: list[str] = []
        self.visits: int = 0

    @liferaft.query
    def cart(self, name: str) -> int:
        return self.carts.setdefault(name, 0)

    @liferaft.query
    def count(self) -> None:
        self.visits += 1

    @liferaft.query
    def remember(self) -> None:
        self.total = 1

    @liferaft.query
    def forget(self) -> None:
        del self.carts

    @liferaft.query
    def wait(self) -> None:
        self.visits += 1
        raise NotYet

    @liferaft.query
    def visit(self) -> None:
        self.visitors += ["bob", "eve"]

    @liferaft.query
    def insert(self, position: int) -> None:
        self.visitors.insert(position, "bob")

    @liferaft.query
    def take(self) -> str:
        return self.visitors.pop()


class Words:
    def __init__(self) -> None:
        self.liferaft_restore(["a"])

    @liferaft.query
    def count(self, word: str) -> int:
        return self._counts[word]

    @liferaft.query
    def text(self) -> str:
        self._text = self._text or " ".join(self._words)
        return self._text

    @liferaft.query
    def clear(self) -> None:
        self._words = []

    def liferaft_snapshot(self) -> list[str]:
        return self._words

    def liferaft_restore(self, state: list[str]) -> None:
        self._words = state
        self._counts = defaultdict(int, Counter(state))
        self._text = ""


class FirstOut(dict):
    def popitem(self):
        key = next(iter(self))
        return key, self.pop(key)


def test_a_node_refuses_a_new_key_and_removes_it():
    with SimulatedCluster(Shop, size=1) as cluster:
        shop = cluster.stub(Shop)

        with pytest.raises(UsageError, match="the query cart has changed carts") as raised:
            cluster.run(shop.cart("bob"))

        assert isinstance(raised.value, liferaft.RemoteError)
        assert "Its assignments and additions were undone" in str(raised.value)
        assert cluster.run(shop.cart("ann")) == 1


@pytest.mark.parametrize(
    ("query", "name"),
    [("count", "visits"), ("remember", "total"), ("forget", "carts"), ("wait", "visits")],
)
def test_an_assignment_is_undone(query, name):
    shop = Shop()

    with pytest.raises(UsageError, match=f"the query {query} has changed {name},"):
        getattr(ManualClock(shop).stub, query)()

    assert list(vars(shop).items()) == list(vars(Shop()).items())


@pytest.mark.parametrize("kind", [dict, OrderedDict, Counter, FirstOut])
def test_only_the_new_key_of_a_dict_is_removed(kind):
    shop = Shop()
    stub = ManualClock(shop).stub
    shop.carts = kind(ann=1)

    with pytest.raises(UsageError, match="undone"):
        stub.cart("bob")

    assert list(shop.carts.items()) == [("ann", 1)]


@pytest.mark.parametrize("kind", [list, deque])
@pytest.mark.parametrize("before", [[], ["ann"], ["eve", "ann"]])
def test_an_append_is_undone(kind, before):
    shop = Shop()
    stub = ManualClock(shop).stub
    shop.visitors = kind(before)

    with pytest.raises(UsageError, match=r"changed visitors,.* additions were undone"):
        stub.visit()

    assert list(shop.visitors) == before


@pytest.mark.parametrize(
    ("before", "position"),
    [(["ann", "ann"], 0), (["ann", "eve"], 1), (["ann", "eve", "eve"], 1)],
    ids=["first", "inside", "before equal items"],
)
def test_an_insertion_deletes_no_other_item(before, position):
    shop = Shop()
    stub = ManualClock(shop).stub
    shop.visitors = list(before)

    with pytest.raises(UsageError, match="could not be undone"):
        stub.insert(position)

    assert sorted(shop.visitors) == sorted([*before, "bob"])


def test_the_error_for_a_change_that_stays_advises_no_restart():
    shop = Shop()
    stub = ManualClock(shop).stub
    shop.visitors = ["ann"]

    with pytest.raises(UsageError, match="could not be undone") as raised:
        stub.take()

    assert "restart" not in str(raised.value)


def test_a_read_of_a_defaultdict_is_undone():
    words = Words()

    with pytest.raises(UsageError, match="changed _counts,"):
        ManualClock(words).stub.count("b")

    assert words._counts == {"a": 1}


def test_a_query_may_fill_only_what_a_custom_snapshot_leaves_out():
    words = Words()
    stub = ManualClock(words).stub

    assert stub.text() == "a"
    assert words._text == "a"
    with pytest.raises(UsageError, match="changed _words,"):
        stub.clear()


def test_all_nodes_answer_alike_under_the_old_rules():
    clock = ManualClock(Shop())
    clock._queries.rules = FIRST_LEVEL

    assert clock.stub.cart("bob") == 0


class RecentlyUsed:
    def __init__(self) -> None:
        self.values: dict[str, int] = {"a": 1, "b": 2}

    @liferaft.query
    def get(self, key: str) -> None:
        self.values["new"] = 0
        self.values[key] = self.values.pop(key)


@pytest.mark.parametrize("key", ["a", "b"])
def test_an_old_key_that_a_query_has_moved_to_the_end_is_not_deleted(key):
    cache = RecentlyUsed()
    with pytest.raises(UsageError, match="could not be undone"):
        ManualClock(cache).stub.get(key)

    assert {"a", "b"} <= cache.values.keys()


class PriceList:
    def __init__(self) -> None:
        self.names: list[str] = []
        self.prices: dict[str, int] = {}

    @liferaft.query
    def price(self, name: str) -> int:
        return self.prices.setdefault(name, 0)

    def liferaft_snapshot(self) -> dict[str, int]:
        return {name: self.prices[name] for name in self.names}

    def liferaft_restore(self, state: dict[str, int]) -> None:
        self.names, self.prices = list(state), state


def test_an_attribute_that_only_the_snapshot_of_an_empty_state_skips_is_no_cache():
    with pytest.raises(UsageError, match="has changed prices"):
        ManualClock(PriceList()).stub.price("tea")
