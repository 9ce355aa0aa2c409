"""A state that does not fit its annotations is stored exactly, or refused."""

import dataclasses
import datetime as dt
import enum
import logging
import random
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from functools import partial, wraps
from pathlib import PurePosixPath
from types import MappingProxyType, MethodType, SimpleNamespace
from typing import Any, NamedTuple, TypedDict
from unittest.mock import Mock
from zoneinfo import ZoneInfo

import attrs
import msgspec
import numpy as np
import pydantic
import pytest

from liferaft.errors import ConfigurationError, DamagedSnapshot
from liferaft.replicated.blob_type import Blob
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.snapshot import InvalidObject, SectionKind, read_sections, write_sections
from liferaft.replicated.state import encoding, graph
from liferaft.replicated.state.history import History
from liferaft.serialization.types.custom import CODECS, CustomCodec

TABLE = {number: [number] for number in range(6000)}  # more than `WatchedVariables` watches
SETTINGS = MappingProxyType({"basic": SimpleNamespace(tags=partial(max, [1], [2]))})


class Plan(enum.Enum):
    FREE = 1, [1]


class Helper:
    def __init__(self, tags: list[str] = []) -> None:  # noqa: B006 - the mistake
        self.tags = tags


class Defaults:
    __slots__ = ("own",)
    tags = ["new"]  # noqa: RUF012 - the mistake

    def __init__(self) -> None:
        self.own = ["new"]


look_up = {"defaults": Defaults()}.get
LOG = logging.getLogger(__name__)


class Color(enum.IntFlag):
    RED = 1
    BLUE = 2


@dataclass(eq=False)
class Plain:
    value: Any


@dataclass(slots=True, frozen=True)
class Frozen:
    value: Any


@attrs.define
class Attrs:
    value: Any = []  # noqa: RUF008 - all instances share this list


class Struct(msgspec.Struct):
    value: Any


class Hashed(msgspec.Struct, frozen=True, cache_hash=True):
    value: Any


class Model(pydantic.BaseModel):
    value: Any
    unset: int = 3
    _private: int = 4


class Pair(NamedTuple):
    value: Any = []  # noqa: RUF012 - all instances share this list


@dataclass
class Doubling:
    value: Any

    def __post_init__(self) -> None:
        self.value = [self.value, self.value]


@dataclass
class Computed:
    total: Any = property(lambda _: 1, lambda *_: None)  # noqa: RUF009 - the field is a property


class HookedStruct(msgspec.Struct):
    def __post_init__(self) -> None: ...


@dataclass
class Person:
    name: str = ""
    friends: Any = None

    def __hash__(self) -> int:
        return hash(self.name)


class Holder:
    def __init__(self) -> None:
        self.before: list[int] = [1]
        self.value: int = 0
        self.lines: History[int] = History([7, 8], first_index=3)

    def default(self, tags: list[str] = []) -> list[str]:  # noqa: B006 - the mistake
        return tags

    def defaults(self) -> Any:
        LOG.debug("looking up the defaults")
        return look_up("defaults")

    def setting(self) -> Any:
        return SETTINGS["basic"].tags()

    def from_helper(self) -> list[str]:
        return Helper().tags


class WithTable(Holder):
    def row(self) -> list[int]:
        return TABLE[5999]


class Unordered(Holder):
    liferaft_ignores_set_order = True


class Custom(Holder):
    def liferaft_snapshot(self) -> int:
        return self.value

    def liferaft_restore(self, state: int) -> None:
        self.value = state


@dataclass
class Itself:
    value: int = 0

    def close(self) -> None: ...


def snapshot_of(instance: object, value: object) -> list[bytes]:
    machine = ReplicatedMachine({"Holder": instance})
    vars(instance)["value"] = value
    return list(machine.snapshot())


def loaded(snapshot: list[bytes], instance: object) -> Any:
    ReplicatedMachine({"Holder": instance}).prepare(snapshot).install()
    return instance


def restored(value: object, cls: type = Holder) -> Any:
    return loaded(snapshot_of(cls(), value), cls()).value


RECORDS = (Plain, Frozen, Attrs, Struct, Model, Pair, Doubling)
LEAVES = [
    *(None, True, 1, 1.0, -0.0, float("nan"), "é", b"a", 2**63, -(2**200), Decimal("1.50")),
    *(Color.RED | Color.BLUE, dt.datetime(2025, 10, 26, 2, 30, fold=1, tzinfo=ZoneInfo("CET"))),
    np.float64(0.5),
]


def random_graph(chance: random.Random) -> list[Any]:
    made: list[Any] = [*LEAVES, bytearray(b"a")]
    for _ in range(25):
        items = chance.choices(made, k=chance.randrange(1, 4))
        pairs = dict(zip([Frozen((1, "a")), 7, "k"], items, strict=False))
        ordered = OrderedDict(pairs)
        ordered.move_to_end(Frozen((1, "a")))
        dicts = [pairs, ordered, defaultdict(list, pairs), Counter({"a": -1})]
        records = [cls(value=items[0]) for cls in RECORDS]
        made.append(chance.choice([items, tuple(items), deque(items, 5), *dicts, *records]))
    for each in made:
        if type(each) is Plain:
            vars(each)["cycle"] = chance.choice([one for one in made if type(one) is Plain])
    return made


def assert_same(one: Any, other: Any, seen: dict[int, int]) -> None:
    assert type(one) is type(other)
    if not isinstance(one, (*RECORDS, list, tuple, dict, deque, bytearray)):
        assert repr(one) == repr(other)
    elif id(one) in seen or id(other) in seen.values():
        assert seen[id(one)] == id(other)
    else:
        seen[id(one)] = id(other)
        for pair in zip(parts(one), parts(other), strict=True):
            assert_same(*pair, seen)


def parts(value: Any) -> list[object]:
    names = "value", "cycle", "_private", "model_fields_set", "maxlen", "default_factory"
    found = [getattr(value, name, None) for name in names]
    if isinstance(value, dict):
        found += value.values()
    return found if isinstance(value, RECORDS) else [*found, *value]


@pytest.mark.parametrize("seed", range(30))
def test_values_keep_their_types_order_and_sharing(seed: int) -> None:
    values = random_graph(random.Random(seed))

    assert_same(values, restored(values), {})


def grants_of(*, read: int, write: int, everything: int = 0xFF) -> tuple[Any, Any]:
    """Return a flag class with these values, and an object that stores such flags."""
    access = enum.IntFlag("Access", {"READ": read, "WRITE": write, "ALL": everything})  # type: ignore[misc] # the members are computed

    class Grants:
        def __init__(self) -> None:
            self.value: list[Any] = []

        def close(self) -> None: ...

    Grants.__annotations__["value"] = list[access]
    return access, Grants()


@pytest.mark.parametrize("everything", [0xFF, -1])
def test_a_flag_with_a_part_of_a_member_is_stored(everything: int) -> None:
    access, grants = grants_of(read=1, write=2, everything=everything)
    flags = [access(everything & ~2), access(0x10), access.ALL]
    snapshot = snapshot_of(grants, flags * 2)

    assert repr(flags * 2) == repr(loaded(snapshot, type(grants)()).value)


def test_the_whole_members_of_such_a_flag_are_stored_by_name() -> None:
    access, grants = grants_of(read=1, write=2)
    snapshot = snapshot_of(grants, [access.READ | access(0x10)])
    renumbered, later = grants_of(read=2, write=1)

    assert [renumbered.READ | renumbered(0x10)] == loaded(snapshot, later).value


def test_a_long_chain_needs_no_recursion() -> None:
    chain = None
    for _ in range(3000):
        chain = Plain(chain)
    link = restored(chain)
    for _ in range(3000):
        link = link.value

    assert link is None


def test_a_value_stays_shared_with_an_attribute_that_was_already_written() -> None:
    holder = Holder()
    copy = loaded(snapshot_of(holder, holder.before), Holder())

    assert copy.value is copy.before
    assert ["before", "value", "lines"] == list(vars(copy))


def test_a_history_keeps_its_items_and_indexes() -> None:
    holder: Any = Holder()
    machine = ReplicatedMachine({"Holder": holder})
    holder.lines.append(0.5)
    holder.lines.drop_before(4)
    copy = loaded(list(machine.snapshot()), Holder())

    assert [8, 0.5] == list(copy.lines)
    assert 4 == copy.lines.first_index


class GiftCard:
    def __init__(self, cents: int) -> None:
        self.cents = cents


def test_a_value_with_a_codec_keeps_its_class_and_sharing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(CODECS, GiftCard, CustomCodec(GiftCard, lambda each: each.cents, GiftCard))
    first, second = restored([GiftCard(5)] * 2)

    assert first is second
    assert 5 == first.cents


def test_a_record_with_a_codec_is_stored_by_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(CODECS, Person, CustomCodec(Person, lambda each: each.name, Person))

    assert Person("Ann") == restored(Person("Ann", friends=len))


def test_the_comparison_of_a_graph_reports_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graph, "report_progress", report := Mock())
    snapshot_of(Holder(), ["a" * 100_000] * 5)

    assert report.call_count >= 5


def test_a_class_that_ignores_the_order_of_sets_keeps_them() -> None:
    sets = [{"a", 1, Frozen(2), *range(100, 900, 64)}, frozenset({None})]

    assert sets == restored(sets, Unordered)


def test_a_cached_hash_is_not_stored() -> None:
    snapshot = snapshot_of(Holder(), {Hashed(None): 1})

    assert b"cached_hash" not in b"".join(snapshot)
    assert 1 == loaded(snapshot, Holder()).value[Hashed(None)]


def own_friend(_: object) -> Person:
    person = Person("Ann")
    person.friends = {person: 1}
    return person


def tuple_in_itself(_: object) -> object:
    outer: tuple[list[object]] = ([],)
    outer[0].append(outer)
    return outer


def without_its_field(_: object) -> object:
    model = Model(value=1)
    del model.unset
    return model


NAMED_OFFSET = dt.datetime(2020, 1, 1, tzinfo=dt.timezone(dt.timedelta(hours=1), "Paris"))

REFUSED: list[tuple[type, Callable[[Any], object], str]] = [
    (Holder, lambda _: {"a"}, "a set, whose order would change"),
    (Holder, lambda _: {1: 2}.keys(), "unsupported type `dict_keys`"),
    (Holder, lambda _: type("Half", (float,), {})(0.5), "unsupported type `Half`"),
    (Holder, lambda _: make_dataclass("Plain", [])(), "unsupported type `Plain`"),
    (Holder, lambda _: np.zeros(2), "unsupported type `ndarray`"),
    (Holder, lambda _: memoryview(b"a"), "unsupported type `memoryview`"),
    (Holder, lambda _: Blob(bytes(32)), "unsupported type `Blob`"),
    (Holder, lambda _: [History()], "unsupported type `History`"),
    (Holder, lambda _: "\ud800", "surrogates"),
    (Holder, lambda _: defaultdict(lambda: 1), "the factory of a `defaultdict`"),
    (Holder, lambda _: NAMED_OFFSET, "a `datetime` that would be different"),
    (Holder, lambda _: HookedStruct(), "would run again"),
    (Holder, lambda _: Computed(), "Computed.total is a property"),
    (Holder, lambda holder: holder.defaults().tags, "shares a `list` with a global"),
    (Holder, lambda holder: holder.defaults().own, "shares a `list` with a global"),
    (WithTable, lambda holder: holder.row(), "shares a `list` with a global"),
    (Holder, lambda holder: holder.default(), "shares a `list` with a global"),
    (Holder, lambda holder: holder.setting(), "shares a `list` with a global"),
    (Holder, lambda holder: holder.from_helper(), "shares a `list` with a global"),
    (Holder, lambda _: Plan.FREE.value, "shares a `list` with a global"),
    (Holder, lambda _: Attrs(), "shares a `list` with a global"),
    (Holder, lambda _: Pair(), "shares a `list` with a global"),
    (Holder, lambda holder: holder.lines, "one History in two attributes"),
    (Holder, own_friend, "a key whose hash"),
    (Holder, tuple_in_itself, "a tuple or a frozen set that contains itself"),
    (Holder, without_its_field, "Model.unset is missing"),
    (Itself, Plain, "refers to the Itself itself"),
    (Custom, lambda _: 0.5, "liferaft_restore must get its declared type"),
]


@pytest.mark.parametrize(("cls", "make", "reason"), REFUSED)
def test_an_invalid_value_that_would_change_is_refused(
    cls: type, make: Callable[[Any], object], reason: str
) -> None:
    instance = cls()

    with pytest.raises(ConfigurationError, match=f"is invalid.* cannot be stored .*{reason}"):
        snapshot_of(instance, make(instance))


def test_each_kind_of_method_can_hide_a_shared_default(monkeypatch: pytest.MonkeyPatch) -> None:
    shared: list[str] = []

    def tags(*_: object, default: list[str] = shared) -> list[str]:
        return default

    def wrapper() -> None: ...

    methods: list[object] = [staticmethod(tags), classmethod(tags)]
    methods += MethodType(tags, 1), wraps(tags)(wrapper)
    for method in methods:
        monkeypatch.setattr(Holder, "_tags", method, raising=False)
        with pytest.raises(ConfigurationError, match="shares a `list` with a global"):
            snapshot_of(Unordered(), shared)  # This class inherits the method.


class Optional(msgspec.Struct):
    value: int = 0


def test_a_graph_is_loaded_and_compared_before_it_is_used() -> None:
    record = Optional()
    del record.value  # Loading would give it its default.

    with pytest.raises(ConfigurationError, match="would be different after loading"):
        snapshot_of(Holder(), record)


def test_an_initial_state_must_be_valid() -> None:
    one = Holder()
    other = Holder()
    other.before = one.before

    with pytest.raises(ConfigurationError, match="also in another part of the state"):
        ReplicatedMachine({"One": one, "Other": other})


def test_only_an_invalid_object_gets_a_graph() -> None:
    holders = {"First": Holder(), "Second": Holder(), "Third": Holder()}
    machine = ReplicatedMachine(holders)
    vars(holders["Second"])["value"] = 0.5
    mismatches: list[str] = []
    snapshot = list(machine.snapshot(mismatches))
    contents = machine.prepare(snapshot).take(machine)

    assert ["Second"] == list(contents.invalid)
    assert [0, 0.5, 0] == [each["value"] for each in contents.objects.values()]
    assert ["Holder.value is invalid"] == [each.partition(":")[0] for each in mismatches]


def test_an_invalid_object_can_be_removed() -> None:
    machine = ReplicatedMachine({"Other": Holder()}, former_names={"Holder": ""})

    assert [] == machine.prepare(snapshot_of(Holder(), 0.5)).mismatches


# The limit on memory.


@pytest.mark.parametrize("item", ["a" * 2**20, "é" * 2**20, bytes(2**20)], ids=type)
def test_a_state_above_the_limit_is_refused(item: object, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graph, "MEMORY_BYTES_MAX", 10 * 2**20)

    assert [item] == restored([item])
    with pytest.raises(ConfigurationError, match=r"Holder\.value .* too large, .* 10 MiB"):
        restored([item] * 10)


@pytest.mark.parametrize(
    "value",
    [PurePosixPath("ab/" * 50_000), "é" * 200_000, set(range(4000)), [[]] * 50_000],
    ids=["parts of a leaf", "encoding of a text", "order of a set", "references"],
)
def test_the_limit_counts_more_than_the_size_of_a_value(
    value: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(graph, "MEMORY_BYTES_MAX", 2**20)

    with pytest.raises(ConfigurationError, match="too large"):
        snapshot_of(Unordered(), value)


@pytest.mark.slow
def test_the_search_of_global_variables_counts_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graph, "MEMORY_BYTES_MAX", 2**20)
    monkeypatch.setattr(LOG, "table", TABLE, raising=False)  # The search ends at a library.
    snapshot_of(Holder(), 0.5)

    with pytest.raises(ConfigurationError, match="global variables of its class are too large"):
        snapshot_of(WithTable(), 0.5)


def test_the_objects_of_a_snapshot_share_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graph, "MEMORY_BYTES_MAX", 2**20)
    holders = {"One": Holder(), "Other": Holder()}
    machine = ReplicatedMachine(holders)
    vars(holders["One"])["value"] = [[] for _ in range(2000)]
    list(machine.snapshot())
    vars(holders["Other"])["value"] = [[] for _ in range(2000)]

    with pytest.raises(ConfigurationError, match="too large"):
        list(machine.snapshot())


def test_too_little_memory_for_a_graph_names_the_value(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graph, "_fill_container", Mock(side_effect=MemoryError))

    with pytest.raises(ConfigurationError, match=r"Holder\.value .* too little memory"):
        snapshot_of(Holder(), 0.5)


# Loading with another release.


def shop_of(order: Any) -> object:
    namespace = {"__annotations__": {"value": list[order]}, "close": Itself.close}
    return type("Shop", (), namespace)()


def order_class(*fields: Any, **options: Any) -> type:
    return make_dataclass("Order", [("cents", int), *fields], **options)


def stored_order() -> list[bytes]:
    order = order_class()
    return snapshot_of(shop_of(order), [order(0.5)])


def as_loaded_by(order: object, snapshot: list[bytes]) -> InvalidObject:
    machine = ReplicatedMachine({"Holder": shop_of(order)})
    return machine.prepare(snapshot).take(machine).invalid["Holder"]


HOOK = {"__post_init__": Itself.close}
NOTE = "note", str, "none"


@pytest.mark.parametrize(
    "order", [order_class(NOTE, slots=True), msgspec.defstruct("Order", [("cents", int), NOTE])]
)
def test_a_new_field_gets_its_constant_default(order: type) -> None:
    assert [order(0.5, "none")] == loaded(stored_order(), shop_of(order)).value


def test_a_new_field_without_a_constant_default_is_left_to_the_migration() -> None:
    order = msgspec.defstruct("Order", [("cents", int), ("tags", list[str] | None, [])])
    [record] = loaded(stored_order(), shop_of(order)).value

    assert not hasattr(record, "tags")


def test_records_do_not_share_the_mutable_default_of_a_new_field() -> None:
    fields = {"cents": attrs.field(type=int), "tags": attrs.field(type=list[str], default=[])}

    assert {} == graph._defaults_of(attrs.make_class("Order", fields), ("tags",))


def test_a_field_that_the_migration_has_not_set_is_called_missing() -> None:
    old = order_class()
    new = order_class(("tags", list[str], dataclasses.field(default_factory=list)))
    shop: Any = shop_of(new)
    machine = ReplicatedMachine({"Holder": shop})
    machine.prepare(snapshot_of(shop_of(old), [old(0.5)])).install()
    shop.value[0].cents = 1

    assert "Shop.value[0].tags is missing" in str(machine.mismatch())


def test_a_default_from_the_class_keeps_its_old_value() -> None:
    old = order_class(("fee", int, dataclasses.field(default=1, init=False)))
    new = order_class(("fee", int, dataclasses.field(default=2, init=False)))
    snapshot = snapshot_of(shop_of(old), [None, old(5)])

    assert 1 == loaded(snapshot, shop_of(new)).value[1].fee


@pytest.mark.parametrize(
    ("order", "advice"),
    [
        (make_dataclass("Purchase", [("cents", int)]), "keep that class"),
        (make_dataclass("Order", [("price", int, 0)], slots=True), "keep that field"),
        (make_dataclass("Order", [("price", int, 0)]), "Order.cents, so keep that field"),
        (order_class(NOTE, namespace=HOOK), "add it in a later release"),
        (NamedTuple("Order", [("cents", int), ("note", str)]), "give it a default"),
    ],
)
def test_a_class_that_cannot_hold_the_records_is_refused(order: type, advice: str) -> None:
    with pytest.raises(ConfigurationError, match=f"invalid state of Holder.*{advice}"):
        loaded(stored_order(), shop_of(order))


def test_a_record_that_no_annotation_names_keeps_its_fields_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    snapshot = snapshot_of(Holder(), Plain(1))
    monkeypatch.setitem(globals(), "Plain", make_dataclass("Plain", [("renamed", int, 0)]))

    with pytest.raises(ConfigurationError, match=r"Plain\.value, so keep that field"):
        loaded(snapshot, Holder())


def test_a_class_with_slots_drops_no_undeclared_attribute() -> None:
    order = order_class()(5)
    order.note = "urgent"
    snapshot = snapshot_of(shop_of(type(order)), [order])

    with pytest.raises(ConfigurationError, match=r"needs Order\.note"):
        loaded(snapshot, shop_of(order_class(slots=True)))


def test_a_class_with_custom_snapshots_loads_no_graph() -> None:
    with pytest.raises(ConfigurationError, match=r"has liferaft_snapshot\(\) here"):
        loaded(stored_order(), Custom())


def test_another_kind_of_record_counts_as_another_type() -> None:
    class Order(TypedDict):
        cents: int

    snapshot = snapshot_of(shop_of(Order), [{"cents": 0.5}])

    assert not as_loaded_by(Order, snapshot).has_other_types
    assert as_loaded_by(order_class(), snapshot).has_other_types


def test_a_record_with_a_hook_may_lack_attributes() -> None:
    assert not as_loaded_by(order_class(), stored_order()).may_lack_attributes
    assert as_loaded_by(order_class(namespace=HOOK), stored_order()).may_lack_attributes


def test_a_record_with_a_new_field_may_lack_attributes() -> None:
    assert as_loaded_by(order_class(NOTE), stored_order()).may_lack_attributes


def test_a_type_without_a_shape_may_lack_attributes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encoding, "_shape", Mock(return_value=""))

    assert as_loaded_by(order_class(), stored_order()).may_lack_attributes


def test_a_class_whose_name_is_ambiguous_is_not_stored() -> None:
    namesake = make_dataclass("Plain", [("value", int)])

    for cls in (Plain, namesake):
        with pytest.raises(ConfigurationError, match="unsupported type `Plain`"):
            snapshot_of(shop_of(namesake), [cls(0.5)])


# Forged snapshots.


def with_tokens(*tokens: graph.Token) -> list[bytes]:
    *sections, _ = read_sections(snapshot_of(Holder(), 0.5))
    return list(write_sections([*sections, (SectionKind.TOKENS, msgspec.msgpack.encode(tokens))]))


def test_a_graph_needs_an_object_of_its_own() -> None:
    *sections, head, tokens = read_sections(snapshot_of(Holder(), 0.5))

    for before in (sections[:1], [*sections, head, tokens]):
        with pytest.raises(DamagedSnapshot, match="GRAPH at a wrong position"):
            loaded(list(write_sections([*before, head, tokens])), Holder())


@pytest.mark.parametrize("name", ["this", "this.s", "Mock", "GiftCard"])
def test_a_name_in_a_graph_imports_and_creates_nothing_else(name: str) -> None:
    with pytest.raises(ConfigurationError, match="needs the class"):
        loaded(with_tokens(graph.Container("dict", 2), "value", graph.Record(name, ())), Holder())
    assert "this" not in sys.modules


@pytest.mark.parametrize(
    "tokens",
    [
        [],
        [graph.Container("dict", 2), "value"],
        [graph.Container("dict", 2), 1, 2],
        [graph.Container("dict", 0), graph.Container("list", 2**62)],
        [graph.Container("list", 0)],
    ],
)
def test_a_graph_must_have_exactly_the_attributes(tokens: list[graph.Token]) -> None:
    with pytest.raises(DamagedSnapshot):
        loaded(with_tokens(*tokens), Holder())
