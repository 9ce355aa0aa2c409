"""A migration converts stored values, and a wrong one stops the worker at its start."""

import copy
import dataclasses
import enum
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, ClassVar

import pytest

import liferaft
from liferaft import History, acall
from liferaft.actors.classes import ActorClass
from liferaft.testing import LocalActors, SimulatedCluster
from tests.actors.harness import probes, simulated


class Till:
    def values(self) -> dict[str, str]:
        return {name: str(value) for name, value in vars(self).items()}


def release(initial: dict[str, object], **declarations: object) -> type:
    """Return a dataclass with these attributes. The `declarations` get the prefix `liferaft_`."""
    fields = [(name, type(each), dataclasses.field(default=each)) for name, each in initial.items()]
    namespace = {f"liferaft_{name}": each for name, each in declarations.items()}
    return dataclasses.make_dataclass("Till", fields, bases=(Till,), namespace=namespace)


def second(function: object) -> type:
    steps = {2: {"cents": function}}
    return release({"cents": 7}, version=2, migrations=steps, removed=["price", "rate"])


def values_after(*releases: type) -> dict[str, str]:
    """Run a command on one actor with each release, and return the last attributes."""
    found: dict[str, str] = {}

    @simulated
    async def run(cluster: SimulatedCluster) -> None:
        nonlocal found
        for cls in releases:
            async with liferaft.Worker([cls], cluster=cluster.client()):
                found = await acall(liferaft.Actors(Till, name=cls.__name__)["a"].values)

    run()
    return found


def in_cents(price: Decimal, rate: int = 100) -> int:
    return int(price * rate)


def total(price: Decimal, rate: int) -> int:
    return int(price * rate)


def unconverted(price: Decimal) -> int:
    return price  # type: ignore[return-value]  # the mistake under test


PRICED = release({"price": Decimal("1.5")})


@pytest.mark.parametrize(
    ("stored", "cents"),
    [({"price": Decimal("1.5"), "rate": 10}, "15"), ({"price": Decimal("1.5")}, "150"), ({}, "7")],
)
def test_a_migration_gets_what_the_actor_stores(stored: dict[str, object], cents: str) -> None:
    assert {"cents": cents} == values_after(release(stored), second(in_cents))


@pytest.mark.parametrize(
    ("function", "reason"), [(total, "stores no `rate`"), (unconverted, "result of unconverted")]
)
def test_a_migration_that_does_not_fit_keeps_the_state(function: object, reason: str) -> None:
    with pytest.raises(liferaft.InvalidState, match=f"{reason}.*Nothing was executed"):
        values_after(PRICED, second(function))


def test_an_actor_passes_only_the_steps_after_its_version() -> None:
    def double(a: int) -> int:
        return 2 * a

    steps = {2: {"a": double}, 3: {"a": double}}
    middle = release({"a": 5}, version=2, migrations={2: steps[2]})

    assert {"a": "10"} == values_after(middle, release({"a": 0}, version=3, migrations=steps))


def test_each_function_of_a_step_reads_the_previous_version() -> None:
    def from_a(a: int) -> int:
        return a

    def from_b(b: int) -> int:
        return b

    swapped = release({"a": 0, "b": 0}, version=2, migrations={2: {"a": from_b, "b": from_a}})

    assert {"a": "2", "b": "1"} == values_after(release({"a": 1, "b": 2}), swapped)


@pytest.mark.parametrize(
    "effect",
    [lambda: liferaft.after(1, print), lambda: liferaft.send(probes["a"].note, "text")],
    ids=["timer", "message"],
)
def test_a_migration_cannot_set_timers_or_send_messages(effect: Callable[[], None]) -> None:
    def with_effect(price: Decimal) -> int:
        effect()
        return int(price)

    with pytest.raises(liferaft.RemoteError, match="cannot set timers or send messages"):
        values_after(PRICED, second(with_effect))


class WithHooks(Till):
    def __init__(self) -> None:
        self.total = 3

    def liferaft_snapshot(self) -> int:
        return self.total

    def liferaft_restore(self, state: int) -> None:
        self.total = state


def test_a_migration_converts_a_snapshot() -> None:
    def double(snapshot: int) -> int:
        return 2 * snapshot

    members = {"liferaft_version": 2, "liferaft_migrations": {2: {"snapshot()": double}}}

    assert {"total": "6"} == values_after(WithHooks, type("WithHooks", (WithHooks,), members))


def test_a_migration_cannot_delete_a_snapshot() -> None:
    class Emptied(WithHooks):
        liferaft_version = 2
        liferaft_migrations: ClassVar = {2: {"snapshot()": None}}

    with pytest.raises(liferaft.ConfigurationError, match="must be a plain function"):
        ActorClass(Emptied())


def test_a_version_may_convert_nothing() -> None:
    renumbered = release({"price": Decimal()}, version=2, migrations={2: None})

    assert {"price": "1.5"} == values_after(PRICED, renumbered)


def test_a_result_can_be_read_without_an_annotation_after_a_release_without_its_attribute() -> None:
    def unique(tags: str) -> set[str]:
        return set(tags)

    class Untyped(Till):
        liferaft_version = 2
        liferaft_migrations: ClassVar = {2: {"tags": unique}}

        def __init__(self) -> None:
            vars(self)["tags"] = set()

    without = release({}, version=2, migrations=Untyped.liferaft_migrations, removed=["tags"])
    untyped = type("Till", (Untyped,), {})

    assert {"tags": "{'a'}"} == values_after(release({"tags": "aa"}), without, untyped)


@pytest.mark.slow
def test_a_parameter_of_the_type_any_reads_values_with_and_without_an_annotation() -> None:
    def total(price: Any) -> int:
        return len(price)

    untyped = type("Till", (Till,), {"__init__": lambda till: setattr(till, "price", {1, 2})})
    typed = type("Till", (untyped,), {"__annotations__": {"price": set[int]}})

    assert {"cents": "2"} == values_after(untyped, second(total))
    assert {"cents": "2"} == values_after(untyped, typed, second(total))


def test_a_new_actor_is_not_migrated() -> None:
    def converted() -> int:
        return 0

    with LocalActors(second(converted)):
        assert {"cents": "7"} == liferaft.Actors(Till)["a"].values()


async def awaited(a: int) -> int:
    return a


def variable(*a: int) -> int:
    return sum(a)


def unresolved(a: "Missing") -> int:  # type: ignore[name-defined]  # noqa: F821 - under test
    return int(a)


@pytest.mark.parametrize(
    ("version", "steps", "advice"),
    [
        (2, {}, "lacks the step to version 2"),
        (3, {3: {}}, "If you have deleted it, restore it"),
        (1, {2: {}}, "Write `liferaft_version = 2`"),
        (2, {2: {"typo": None}}, "[2]['typo'] names no stored value"),
        (2, {2: {"renamed": None}}, "Write `a` instead of `renamed`"),
        (2, {2: {"a": unconverted}}, "the parameter `price` of"),
        (2, {2: {"a": lambda a: a}}, "parameters and result are annotated"),
        (2, {2: {"a": awaited}}, "must be a plain function"),
        (2, {2: {"a": variable}}, "must be a plain function"),
        (2, {2: {"a": 0}}, "must be a plain function"),
        (2, {2: {"a": unresolved}}, "invalid annotation"),
        (2, {2: total}, 'Write `liferaft_migrations = {2: {"stored_name": function}}`'),
        (2, {"2": {}}, "must map each version"),
        (2, {1: {}, 2: {}}, "must map each version"),
        (2, [total], "must map each version"),
    ],
)
def test_a_wrong_migration_is_refused_at_the_start(version: int, steps: Any, advice: str) -> None:
    cls = release({"renamed": 0}, stored_as={"renamed": "a"}, version=version, migrations=steps)

    with pytest.raises(liferaft.ConfigurationError, match=re.escape(advice)):
        liferaft.Worker([cls])


def test_a_migration_that_reads_the_new_name_and_deletes_the_old_one_is_refused() -> None:
    def in_cents(cents: int) -> int:
        return 100 * cents

    steps = {2: {"cents": in_cents, "price": None}}
    cls = release({"cents": 0}, removed=["price"], version=2, migrations=steps)

    with pytest.raises(liferaft.ConfigurationError, match="name the function's parameter `price`"):
        liferaft.Worker([cls])


OldLine: Any = dataclasses.make_dataclass("Line", [("name", str), ("note", str)])
Line: Any = dataclasses.make_dataclass("Line", [("name", str)])
OldSize: Any = enum.Enum("Size", "S M")  # type: ignore[misc]  # the class before its change
Size = enum.Enum("Size", "M")
GREEN = [OldLine("tea", "green")]


def holding(hint: object, first: object, **declarations: object) -> type:
    """Return a class with the attribute `value`. The `hint` None stands for no annotation."""

    def init(till: Any) -> None:
        till.value = History(first) if isinstance(first, History) else copy.deepcopy(first)

    def values(till: Any) -> dict[str, str]:
        return {"value": repr(list(till.value))}

    namespace = {f"liferaft_{name}": each for name, each in declarations.items()}
    namespace["__annotations__"] = {} if hint is None else {"value": hint}
    return type("Till", (), namespace | {"__init__": init, "values": values})


@pytest.mark.parametrize(
    ("earlier", "hint", "item", "expected"),
    [
        ([(list[OldLine], GREEN)], list[Line], "Line(each.name)", [Line("tea")]),
        ([(list[OldLine], GREEN)], list[Line | None], "Line(each.name)", [Line("tea")]),
        ([(list[OldSize], [OldSize.S])], list[Size], "Size.M", [Size.M]),
        ([(None, [1]), (list[str], [])], list[int], "each", [1]),
        ([(History, History([1]))], list[str], "str(each)", ["1"]),
        ([(None, [1]), (History[int], History())], list[str], "str(each)", ["1"]),
        ([(None, []), (list[Decimal], [Decimal(5)])], list[int], "int(each * 10)", [50]),
    ],
    ids=[
        "record",
        "record in a union",
        "enum",
        "wrong annotation",
        "history",
        "later history",
        "later Decimal",
    ],
)
def test_the_migration_that_the_refusal_prints_works(
    earlier: list[tuple[object, object]], hint: object, item: str, expected: list[object]
) -> None:
    tills = liferaft.Actors(Till)

    @simulated
    async def run(cluster: SimulatedCluster) -> None:
        async def call(cls: type, key: int) -> str:
            async with liferaft.Worker([cls], cluster=cluster.client()):
                return (await acall(tills[str(key)].values))["value"]

        for key, each in enumerate(earlier):
            await call(holding(*each), key)
        with pytest.raises(liferaft.ConfigurationError) as refusal:
            await call(holding(hint, []), 0)
        pattern = r"write `(def .*?)`, set `liferaft_version = (.*?)`, and add `(.*?)`"
        [(header, version, entry)] = re.findall(pattern, str(refusal.value))
        names = globals() | {"OLD": earlier[-1][0]}
        source = f"{header}: return [{item} for each in value]\nsteps = {{{entry}}}"
        exec(source, names)  # noqa: S102 - the test follows the printed advice
        advised = holding(hint, [], version=int(version), migrations=names["steps"])

        for key, (_, stored) in enumerate(earlier):
            assert repr(expected if stored else []) == await call(advised, key)

    run()
