"""A release cannot change the default of a field that stored records may lack."""

import asyncio
from dataclasses import asdict, field, make_dataclass
from typing import TypedDict
from unittest import mock

import msgspec
import pydantic
import pytest

import liferaft
from liferaft import ConfigurationError, History, acall
from liferaft.actors.classes import ActorClass
from liferaft.actors.store import actor_store
from liferaft.actors.store.schema_history import TYPES_BYTES_MAX
from liferaft.errors import BadInput, InterfaceMismatch
from liferaft.levels import DEFAULTS_LEVEL
from liferaft.replicated.state.parts import state_attributes
from liferaft.testing import LocalActors
from tests.actors.harness import simulated
from tests.actors.store_bench import Bench


def line(*tax):
    """Return a release of a record, which has a tax if it gets a default for that."""
    return make_dataclass("Line", [("cents", int), *(("tax", int, each) for each in tax)])


def holding(hint):
    return type("Order", (), {"__annotations__": {"lines": hint}, "touch": lambda _: None})


def order(record, container=list, **members):
    class Order:
        def __init__(self):
            self.lines = container()

        def add(self, cents: int) -> None:
            self.lines.append(record(cents))

        @liferaft.query
        def first(self) -> str:
            return repr(self.lines[0])

    Order.__annotations__ = {"lines": container[record]}
    for name, value in members.items():
        setattr(Order, name, value)
    return Order


def migrating(old, new, container=list):
    def lines_to_v2(lines: container[old]) -> container[new]:
        return container(new(**asdict(each)) for each in lines)

    return order(
        new, container, liferaft_version=2, liferaft_migrations={2: {"lines": lines_to_v2}}
    )


def deploy(*classes):
    """Pass the notes from one release to the next."""
    notes = b""
    for cls in classes:
        notes = ActorClass(cls()).defaults.updated(notes)


async def call(cls, method, *arguments, key="a"):
    async with liferaft.Worker([cls]):
        return await acall(getattr(liferaft.Actors(cls)[key], method), *arguments)


@pytest.mark.parametrize(
    "hint_of",
    [
        lambda record: record,
        lambda record: record | None,
        lambda record: dict[str, list[tuple[int, record]]],
        lambda record: make_dataclass("Box", [("lines", list[record])]),
        lambda record: msgspec.defstruct("Box", [("line", record)], array_like=True),
        lambda record: pydantic.create_model("Box", line=(record, ...)),
        lambda record: list[record | make_dataclass("Gift", [])],
    ],
)
def test_the_default_of_an_added_field_stays_at_any_depth(hint_of):
    first, second, third = (holding(hint_of(each)) for each in (line(), line(19), line(21)))

    with pytest.raises(ConfigurationError, match=r"Line\.tax has changed.*Restore the default 19,"):
        deploy(first, second, third)


def test_the_state_of_a_class_with_hooks_is_checked():
    def release(record):
        class Order:
            def touch(self) -> None: ...

            def liferaft_snapshot(self) -> list[record]:
                return []

            def liferaft_restore(self, snapshot: list[record]) -> None: ...

        return Order

    with pytest.raises(ConfigurationError, match=r"snapshot_to_v2\(snapshot: OLD\)"):
        deploy(release(line()), release(line(19)), release(line(21)))


@pytest.mark.parametrize(
    "third", [[("tags", list[int], field(default_factory=lambda: [2]))], [("tags", list[int])]]
)
def test_a_record_without_fields_and_a_default_from_a_factory_are_checked(third):
    second = [("tags", list[int], field(default_factory=lambda: [1]))]

    with pytest.raises(ConfigurationError, match=r"Restore the default \[1\]"):
        deploy(*(order(make_dataclass("Line", each)) for each in ([], second, third)))


def test_a_field_that_each_stored_record_has_may_get_another_default():
    deploy(order(line(19)), order(line(21)), order(line(19)))


def test_a_record_that_was_added_as_a_whole_may_get_other_defaults():
    def box(record):
        return order(make_dataclass("Box", [("line", record | None, None)]))

    deploy(order(make_dataclass("Box", [])), box(line(19)), box(line(21)))


def test_an_added_field_may_get_a_wider_type_or_a_default_that_has_a_further_field():
    def release(*fields):
        details = msgspec.defstruct("Details", fields, frozen=True)
        return order(make_dataclass("Line", [("details", details, details())]))

    wider = make_dataclass("Line", [("cents", int), ("tax", float, 19.0)])

    deploy(order(line()), order(line(19)), order(wider))
    deploy(order(make_dataclass("Line", [])), release(), release(("note", str, "")))


def test_a_key_that_may_be_absent_has_no_default_to_keep():
    def release(hint):
        return order(TypedDict("Line", {"cents": int, "tax": hint}, total=False))

    deploy(order(TypedDict("Line", {"cents": int})), release(int), release(int | None))


def test_a_field_without_a_default_may_get_one():
    required = make_dataclass("Line", [("cents", int), ("tax", int)])

    deploy(migrating(line(), required), migrating(line(), line(19)))


def test_a_default_that_no_longer_fits_its_field_has_changed():
    other = make_dataclass("Line", [("cents", int), ("tax", str, "19")])

    with pytest.raises(ConfigurationError, match="Restore the default 19"):
        deploy(order(line()), order(line(19)), order(other))


@pytest.mark.parametrize("start", [[line()], []])
def test_a_rollback_works_and_stores_records_without_the_field(start):
    releases = [*map(order, start), order(line(19)), order(line()), order(line(19))]
    deploy(*releases)

    with pytest.raises(ConfigurationError, match="Restore the default 19"):
        deploy(*releases, order(line()), order(line(21)))


def test_a_migration_must_read_the_records_with_the_old_default():
    with pytest.raises(ConfigurationError, match="let the migration to version 2 use a copy"):
        deploy(order(line()), order(line(19)), migrating(line(21), line(21)))


def test_a_migration_allows_another_default_and_a_rollback():
    earlier = order(line()), order(line(19))

    deploy(*earlier, migrating(line(19), line(21)), earlier[1])


@pytest.mark.slow
@simulated
async def test_the_first_record_of_a_class_with_actors_may_get_another_default(cluster):
    def release(**attributes):
        def start(self):
            vars(self).update({name: [] for name in attributes}, count=0)

        def touch(self) -> None:
            self.count += 1

        return type("Order", (), {"__annotations__": attributes, "__init__": start, "touch": touch})

    for each in release(), release(lines=list[line(19)]), release(lines=list[line(21)]):
        await call(each, "touch")


def test_a_wider_type_can_be_rolled_back():
    wider = make_dataclass("Line", [("cents", int), ("tax", float, 19.0)])

    deploy(order(line()), order(line(19)), order(wider), order(line(19)))


@pytest.mark.slow
@simulated
async def test_an_actor_from_before_the_notes_may_lack_any_field(cluster):
    with mock.patch.object(actor_store, "has_rules_of", return_value=False):
        await call(order(line()), "add", 500)
    await call(order(line(19)), "first")

    with pytest.raises(ConfigurationError, match="Restore the default 19"):
        await call(order(line(21)), "first")


def test_a_migration_that_leaves_a_field_to_its_default_must_keep_that():
    with pytest.raises(ConfigurationError, match="let the migration to version 2 use a copy"):
        deploy(order(line()), migrating(line(), line(19)), migrating(line(), line(21)))


@pytest.mark.slow
@pytest.mark.parametrize("container", [list, History])
def test_a_refused_worker_starts_with_the_migration_in_its_error(container):
    @simulated
    async def run(cluster):
        await call(order(line(), container), "add", 500)
        assert "Line(cents=500, tax=19)" == await call(order(line(19), container), "first")
        with pytest.raises(ConfigurationError) as refusal:
            await call(order(line(21), container), "first")
        name = container.__name__
        assert f"`def lines_to_v2(lines: OLD) -> {name}[Line]`" in str(refusal.value)
        assert 'add `2: {"lines": lines_to_v2}`' in str(refusal.value)

        corrected = migrating(line(19), line(21), container)
        await call(corrected, "add", 700, key="b")

        assert "Line(cents=500, tax=19)" == await call(corrected, "first")
        assert "Line(cents=700, tax=21)" == await call(corrected, "first", key="b")

    run()


@pytest.mark.slow
@simulated
async def test_a_refused_worker_does_not_raise_the_version_of_its_class(cluster):
    await call(order(line()), "add", 500)
    async with liferaft.Worker([order(line(19))]):
        with pytest.raises(ConfigurationError, match=r"Line\.tax"):
            await call(migrating(line(21), line(21)), "first")

        assert "Line(cents=500, tax=19)" == await call(order(line(19), other=lambda _: 1), "first")


@pytest.mark.slow
@simulated
async def test_of_two_workers_that_start_at_once_with_other_defaults_one_is_refused(cluster):
    await call(order(line()), "add", 500)

    calls = [call(order(line(tax)), "first") for tax in (19, 21)]
    outcomes = await asyncio.gather(*calls, return_exceptions=True)

    assert {str, ConfigurationError} == set(map(type, outcomes))


@pytest.mark.slow
@simulated
async def test_a_class_without_actors_and_workers_begins_anew(cluster):
    async with liferaft.Worker([order(line())]), liferaft.Worker([order(line(19))]):
        pass

    await call(order(line(21)), "add", 500)
    await call(order(line(23)), "add", 500)


@pytest.mark.slow
@simulated
async def test_a_running_worker_adds_its_notes_after_an_upgrade_of_the_cluster(cluster):
    with mock.patch.object(actor_store, "has_rules_of", return_value=False) as has_rules:
        async with liferaft.Worker([cls := order(line())]):
            await acall(liferaft.Actors(cls)["a"].add, 500)
            has_rules.return_value = True
            await asyncio.sleep(2)
    await call(order(line(19)), "first")

    with pytest.raises(ConfigurationError, match=r"Line\.tax"):
        await call(order(line(21)), "first")


@pytest.mark.slow
@simulated
async def test_a_worker_starts_if_the_leader_lacks_the_notes(cluster):
    async def on_an_old_node(method, *arguments):
        if method.__name__ == "default_notes":
            raise InterfaceMismatch("the other side has no such method")
        return await acall(method, *arguments)

    with mock.patch("liferaft.actors.worker.exchange.acall", on_an_old_node):
        await call(order(line()), "add", 500)


@pytest.mark.slow
@simulated
async def test_an_added_attribute_of_a_dataclass_keeps_its_first_default(cluster):
    def release(*tax):
        members = {"touch": lambda _: None, "get": liferaft.query(lambda self: self.tax)}
        fields = [("cents", int, 0), *(("tax", int, each) for each in tax)]
        return make_dataclass("Order", fields, namespace=members)

    await call(release(), "touch")

    assert 19 == await call(release(19), "get")
    assert 19 == await call(release(21), "get")


@pytest.mark.slow
def test_local_actors_run_a_class_with_notes():
    with LocalActors(cls := order(line(19))):
        liferaft.Actors(cls)["a"].add(500)

        assert "Line(cents=500, tax=19)" == liferaft.Actors(cls)["a"].first()


def started(bench):
    return bench.store.add_worker("w", {"Order": ActorClass(order(line())()).registration})


def test_the_store_keeps_no_notes_before_their_level():
    bench = Bench()
    bench.clock._commands.rules = DEFAULTS_LEVEL - 1
    worker_id = started(bench)

    with pytest.raises(BadInput):
        bench.store.swap_default_notes(worker_id, {"Order": b""}, {"Order": b"new"})
    assert "_known._notes" not in state_attributes(bench.instance)


def test_the_store_swaps_only_current_and_small_notes_of_the_workers_own_classes():
    bench = Bench()
    worker_id = started(bench)

    def swap(old, new, name="Order"):
        return bench.store.swap_default_notes(worker_id, {name: old}, {name: new})

    assert swap(b"", b"one")
    assert swap(b"", b"one")
    assert not swap(b"", b"two")
    assert swap(b"one", bytes(TYPES_BYTES_MAX + 1))
    with pytest.raises(BadInput):
        swap(b"", b"one", name="Other")
    bench.restore()
    assert {"Order": b"one"} == bench.store.default_notes(["Order"])
