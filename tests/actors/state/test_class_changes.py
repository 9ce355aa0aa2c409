"""In any history of releases, a developer who follows the guide gets the right values.

Each attribute holds one *quantity*, which keeps its number through renamings and conversions. A
model counts what each actor has added to each quantity.

A developer may also change a type and forget the migration. Such a release must not start.

Some releases write nothing. A *silent* one stays a part of the history. A *draft* is discarded, and
the next release continues from the code before it. Workers overlap in some of the deployments.

`LIFERAFT_TEST_PROFILE=soak` tries 600 new histories.
"""

import copy
import dataclasses
import inspect
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import AsyncExitStack
from decimal import Decimal
from functools import partial
from random import Random
from typing import Any, ClassVar, Literal, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import liferaft
from liferaft import History, acall
from liferaft.testing import SimulatedCluster
from tests.actors.harness import simulated
from tests.support.profiles import PROFILE, SOAK_FACTOR

INITIAL = 7
"""The initial amount is not 0, so that a value which is converted twice is wrong."""

NAMES = ("points", "score", "credit", "level", "stock", "bonus", "rank", "debt", "tax")
CHANGES = ("add", "remove", "rename", "convert", "replace", "widen", "forget", "go back")


@dataclasses.dataclass
class Money:
    amount: int


@dataclasses.dataclass
class Count:
    number: int = 0


class Form(NamedTuple):
    """A way to store an amount. `wider_hint` allows further values, which no release writes."""

    hint: Any
    write: Callable[[int], Any]
    read: Callable[[Any], int]
    wider_hint: Any = None


FORMS = (
    Form(int, int, int, int | None),
    Form(int, lambda amount: amount * 100, lambda cents: cents // 100, int | None),
    Form(Decimal, Decimal, int, Decimal | None),
    Form(str, str, int, str | int),
    Form(Money, Money, lambda money: money.amount, Money | None),
    Form(Count, Count, lambda count: count.number, Count | None),
    Form(set[int], lambda amount: set(range(amount)), len, set[int | str]),
    Form(
        dict[str, float], lambda amount: {"all": amount / 2}, lambda halves: int(2 * halves["all"])
    ),
    Form(History[int], lambda amount: History([1] * amount), sum, History[int | None]),
)


class Attribute(NamedTuple):
    name: str
    stored_name: str
    form: Form


class Member:
    _LIFERAFT_PAGE_BYTES = 24
    ATTRIBUTES: ClassVar[dict[int, Attribute]]

    def add(self, amount: int) -> dict[int, int]:
        """Add to each quantity of this release, and return the previous amounts."""
        found = {}
        for quantity, (name, _, form) in self.ATTRIBUTES.items():
            found[quantity] = form.read(getattr(self, name))
            setattr(self, name, form.write(found[quantity] + amount))
        return found

    @liferaft.query
    def read(self) -> dict[int, int]:
        return {
            quantity: form.read(getattr(self, name))
            for quantity, (name, _, form) in self.ATTRIBUTES.items()
        }


def conversion(old: Attribute, new: Attribute) -> Callable[..., object]:
    """Return a function whose only parameter has the stored name of `old`."""

    def convert(**values: object) -> object:
        return new.form.write(old.form.read(values[old.stored_name]))

    parameter = inspect.Parameter(old.stored_name, inspect.Parameter.KEYWORD_ONLY)
    vars(convert)["__signature__"] = inspect.Signature([parameter])
    convert.__annotations__ = {old.stored_name: old.form.hint, "return": new.form.hint}
    return convert


class Developer:
    """Writes each release as the guide says."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._attributes: dict[int, Attribute] = {}
        self._stored_names: list[str] = []
        self._migrations: dict[int, dict[str, object]] = {}
        self._releases: list[Any] = []
        self._widest: dict[tuple[int, int], Form] = {}
        self._add()

    def release(self, change: str) -> type:
        quantity = self._random.choice(sorted(self._attributes))
        old = self._attributes[quantity]
        version = len(self._migrations) + 1
        if change == "go back" and self._releases[1:]:
            if self._releases[-2].liferaft_version == version:
                # Later code keeps a wider type, because actors may have stored its values.
                self._attributes = {
                    number: each._replace(form=self._widest.get((number, version), each.form))
                    for number, each in self._releases[-2].ATTRIBUTES.items()
                }
                return self._publish(self._releases[-2])
        elif change == "add":
            self._add()
        elif change == "remove" and len(self._attributes) > 1:
            del self._attributes[quantity]
        elif change == "rename":
            self._attributes[quantity] = old._replace(name=self._free_name())
        elif change == "widen" and old.form.wider_hint is not None:
            wider = self._widest[quantity, version] = old.form._replace(hint=old.form.wider_hint)
            self._attributes[quantity] = old._replace(form=wider)
        elif change == "convert":
            new = self._attributes[quantity] = old._replace(form=self._random.choice(FORMS))
            self._migrations[version + 1] = {new.stored_name: conversion(old, new)}
        elif change == "replace":
            new = self._attributes[quantity] = self._new_attribute()
            step = {new.stored_name: conversion(old, new), old.stored_name: None}
            self._migrations[version + 1] = dict(step)
        return self._publish(self._write_class())

    def branch(self) -> "Developer":
        """Return a copy whose releases do not change this history."""
        other = copy.copy(self)
        vars(other).update({name: copy.copy(each) for name, each in vars(self).items()})
        other._random = self._random
        return other

    def forgetful_release(self) -> type:
        """Return a release in which an attribute has another type, without a migration."""
        quantity = self._random.choice(sorted(self._attributes))
        old = self._attributes[quantity]
        others = [each for each in FORMS if type(each.write(1)) is not type(old.form.write(1))]
        self._attributes[quantity] = old._replace(form=self._random.choice(others))
        cls = self._write_class()
        self._attributes[quantity] = old
        return cls

    def _publish(self, cls: type) -> type:
        self._releases.append(cls)
        return cls

    def _add(self) -> None:
        quantity = len(self._stored_names)
        self._attributes[quantity] = self._new_attribute()

    def _free_name(self) -> str:
        """Return a name that no attribute has now. An earlier one may have had it."""
        taken = {each.name for each in self._attributes.values()}
        return self._random.choice([each for each in NAMES if each not in taken])

    def _new_attribute(self) -> Attribute:
        name = stored_name = self._free_name()
        while stored_name in self._stored_names:
            stored_name += "_2"
        self._stored_names.append(stored_name)
        return Attribute(name, stored_name, self._random.choice(FORMS))

    def _write_class(self) -> type:
        attributes = self._attributes.values()
        present = {each.stored_name for each in attributes}
        namespace = {
            "ATTRIBUTES": dict(self._attributes),
            "liferaft_stored_as": {name: old for name, old, _ in attributes if name != old},
            "liferaft_removed": [each for each in self._stored_names if each not in present],
            "liferaft_version": len(self._migrations) + 1,
            "liferaft_migrations": dict(self._migrations),
        }
        fields = [
            (name, form.hint, dataclasses.field(default_factory=partial(form.write, INITIAL)))
            for name, _, form in attributes
        ]
        return dataclasses.make_dataclass("Member", fields, bases=(Member,), namespace=namespace)


class Step(NamedTuple):
    change: str
    use: Literal["writing", "silent", "draft"]
    overlaps: bool


class Operator:
    """Deploys the releases, and compares each value of an actor with the model."""

    def __init__(self, cluster: SimulatedCluster, running: AsyncExitStack, seed: int) -> None:
        self._cluster = cluster
        self._running = running
        self._developer = Developer(Random(seed))
        self._last_writer = self._developer
        self._writers: set[type] = set()
        self._silent: set[type] = set()
        self._members = liferaft.Actors(Member)
        self.added: defaultdict[str, Counter[int]] = defaultdict(Counter)

    async def deploy(self, number: int, step: Step) -> None:
        if not step.overlaps:
            await self._running.aclose()
        if step.change == "forget":
            with pytest.raises(liferaft.ConfigurationError, match=self._refusal(step)):
                await self._start(self._last_writer.forgetful_release())
            return
        developer = self._developer.branch()
        cls = developer.release(step.change)
        async with self._running.pop_all():  # The previous worker runs until this block ends.
            try:
                await self._start(cls)
            except liferaft.ConfigurationError:
                # The store may have forgotten a silent release, and then refuse its return.
                if cls in self._silent - self._writers:
                    return
                raise
            if step.use == "writing":
                await self.add("busy", 3)
                await self.add("busy", 20)
        if step.use == "writing":
            await self.add(f"idle since {number}", 30 + number)
            self._writers.add(cls)
            self._last_writer = developer
        else:
            self._check("busy", await acall(self._members["busy"].read))
            self._silent.add(cls)
        if step.use == "draft":
            await self._running.aclose()
        else:
            self._developer = developer

    async def add(self, key: str, amount: int) -> None:
        found = await acall(self._members[key].add, amount)
        self._check(key, found)
        self.added[key].update(dict.fromkeys(found, amount))

    def _refusal(self, step: Step) -> str:
        # A silent release that still runs can give a further reason, such as its higher version.
        is_behind = step.overlaps and self._last_writer is not self._developer
        return "was not started" if is_behind else "Restore the old type"

    def _check(self, key: str, found: dict[int, int]) -> None:
        assert {each: INITIAL + self.added[key][each] for each in found} == found

    async def _start(self, cls: type) -> None:
        worker = liferaft.Worker([cls], cluster=self._cluster.client())
        await self._running.enter_async_context(worker)


STEPS = st.builds(
    Step,
    st.sampled_from(CHANGES),
    st.sampled_from(["writing", "silent", "draft", "writing"]),
    st.booleans(),
)


@pytest.mark.slow
@settings(max_examples=15 * (SOAK_FACTOR if PROFILE == "soak" else 1), deadline=None)
@given(st.lists(STEPS, min_size=3, max_size=6), st.integers(min_value=0))
def test_following_the_guide_gives_the_right_values(steps: list[Step], seed: int) -> None:
    first = Step("add", "writing", overlaps=False)
    last = Step("nothing", "writing", overlaps=True)

    @simulated
    async def run(cluster: SimulatedCluster) -> None:
        async with AsyncExitStack() as running:
            operator = Operator(cluster, running, seed)
            for number, step in enumerate([first, *steps, last]):
                await operator.deploy(number, step)
            for key in list(operator.added) * 2:
                await operator.add(key, 1)

    run()
