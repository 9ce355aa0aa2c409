"""A new class is refused if a stored field has a default that cannot be stored."""

import enum
from collections.abc import Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

import attrs
import pydantic
import pytest

import liferaft
from liferaft.replicated.hosted_object import host_objects
from liferaft.serialization.stored.default_check import check_defaults
from liferaft.serialization.stored.rules import ACTOR
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.testing import LocalActors, ManualClock, SimulatedCluster
from liferaft.testing.sim.workloads import user_workload

REFUSAL = r"Item.tags cannot be stored with its default \(\).*`tuple\[str, \.\.\.\]`"


@dataclass(frozen=True)
class Item:
    tags: Sequence[str] = ()


class Shelf:
    def __init__(self) -> None:
        self.items: list[Item] = []

    def add(self) -> None:
        self.items.append(Item(["new"]))


@dataclass
class WithFactory:
    tags: Sequence[str] = field(default_factory=tuple)


@dataclass
class WithNumber:
    price: Decimal = 0


class Model(pydantic.BaseModel):
    tags: Sequence[str] = ()


class Color(enum.Enum):
    RED = "red"


@dataclass
class Ordinary:
    name: str
    tags: tuple[str, ...] = ()
    more: Sequence[str] = field(default_factory=list)
    price: float = 0
    note: str = None
    color: Color = Color.RED
    extra: Any = ()
    hook: type = int


@dataclass
class WithHook:
    tags: Sequence[str] = ()

    def __post_init__(self):
        self.tags = list(self.tags)


@attrs.define
class WithConverter:
    tags: Sequence[str] = attrs.field(default=(), converter=list)


class Validated(pydantic.BaseModel):
    tags: list[str] = pydantic.Field((), validate_default=True)


class Completed(pydantic.BaseModel):
    tags: list[str] = ()

    @pydantic.model_validator(mode="after")
    def _complete(self):
        self.tags = list(self.tags)
        return self


@pytest.mark.parametrize("record", [Item, WithFactory, WithNumber, Model])
def test_a_default_that_would_change_is_refused(record):
    with pytest.raises(liferaft.ConfigurationError, match="cannot be stored with its default"):
        check_defaults([StateCodec(list[record], ACTOR)])


@pytest.mark.parametrize("record", [Ordinary, WithHook, WithConverter, Validated, Completed])
def test_a_default_that_fits_or_is_converted_is_accepted(record):
    assert check_defaults([StateCodec(list[record], ACTOR)]) is None


def test_a_node_and_a_worker_accept_the_class():
    assert "Shelf" in host_objects({"Shelf": Shelf()})
    assert liferaft.Worker([Shelf], cluster="127.0.0.1:1") is not None


def simulate():
    with SimulatedCluster(Shelf, size=1):
        pass


def simulate_worker():
    with SimulatedCluster(liferaft.RECIPES, size=1) as cluster:
        cluster.worker([Shelf])


@pytest.mark.slow
@pytest.mark.parametrize(
    "start",
    [
        simulate,
        simulate_worker,
        lambda: ManualClock(Shelf()),
        lambda: LocalActors(Shelf),
        lambda: user_workload(f"{__name__}:Shelf", "", []),
    ],
)
def test_the_tools_for_tests_refuse_the_class(start):
    with pytest.raises(liferaft.ConfigurationError, match=REFUSAL):
        start()


def test_a_local_cluster_refuses_the_class(local_cluster):
    with pytest.raises(liferaft.ConfigurationError, match=REFUSAL):
        local_cluster(Shelf)
