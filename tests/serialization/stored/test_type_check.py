"""A state may have a union of any members with different names, and keeps their classes."""

from collections import deque
from dataclasses import dataclass, make_dataclass
from pathlib import Path
from typing import Annotated, Any, ClassVar, NewType

import msgspec
import pydantic
import pytest

import liferaft
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.rules import ACTOR, REPLICATED, StateRules
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.types.custom import CODECS, CustomCodec
from liferaft.testing import SimulatedCluster
from tests.actors.harness import simulated

with_both_rules = pytest.mark.parametrize("rules", [REPLICATED, ACTOR], ids=["replicated", "actor"])


@dataclass(frozen=True)
class Lent:
    tool: str = ""


@dataclass(frozen=True)
class Returned:
    tool: str = ""


class Broken(pydantic.BaseModel):
    tool: str = ""
    details: Any = None


UserId = NewType("UserId", str)
EVENTS: list[Lent | Returned] = [Lent("saw"), Returned("saw")]


def reloaded(value: object, written_as: Any, read_as: Any, rules: StateRules) -> Any:
    writer = StateCodec(written_as, rules)
    body = writer.encode(value, "events", EncodingCheck())
    return StateCodec(read_as, rules).decode(body, writer.default_digests)


@with_both_rules
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (list[Lent | Returned], EVENTS),
        (dict[Lent | Returned, int], dict.fromkeys(EVENTS, 1)),
        (deque[Lent | Broken | None], deque([Broken(tool="saw"), None, Lent()])),
        (list[str | Path], ["a", Path("a")]),
        (list[UserId | Annotated[str, msgspec.Meta(title="name")]], ["a"]),
        (list[list[float] | tuple[int]], [[1, 0.5], (1,)]),
    ],
)
def test_each_value_keeps_its_class(hint: Any, value: object, rules: StateRules) -> None:
    assert repr(value) == repr(reloaded(value, hint, hint, rules))


@with_both_rules
def test_a_union_may_gain_a_class(rules: StateRules) -> None:
    assert EVENTS == reloaded(EVENTS, list[Lent | Returned], list[Returned | Broken | Lent], rules)


@with_both_rules
@pytest.mark.parametrize(
    ("written_as", "read_as"),
    [
        (list[Lent], list[Lent | Returned]),
        (list[Lent | Returned], list[Lent]),
        (list[Lent | Returned], list[Broken | Returned]),
    ],
)
def test_other_changes_are_refused(written_as: Any, read_as: Any, rules: StateRules) -> None:
    with pytest.raises(ValueError, match="type"):
        reloaded([Lent("saw")], written_as, read_as, rules)


@with_both_rules
def test_two_classes_of_one_name_are_refused(rules: StateRules) -> None:
    namesake: Any = make_dataclass("Lent", [("tool", str)])

    with pytest.raises(UnsupportedType, match="several are named `Lent`"):
        StateCodec(Lent | namesake, rules)


def test_the_fields_of_each_member_are_checked() -> None:
    loose: Any = make_dataclass("Loose", [("details", Any)])

    with pytest.raises(UnsupportedType, match="Any does not define"):
        StateCodec(Lent | loose, REPLICATED)


@pytest.mark.parametrize("field", ["tool", "type"])
def test_the_advice_for_a_removed_union_is_to_keep_it(field: str) -> None:
    single: Any = make_dataclass("Lent", [(field, str)])

    with pytest.raises(ValueError, match="keep that union"):
        reloaded(Lent("saw"), Lent | Returned, single, REPLICATED)


def test_the_items_of_a_container_in_a_model_are_checked() -> None:
    with pytest.raises(UnsupportedType, match="Any does not define"):
        StateCodec(pydantic.create_model("Log", lines=(deque[Any], ...)), REPLICATED)


def test_a_codec_needs_no_annotation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(CODECS, Lent, CustomCodec(Lent, lambda each: each.tool, Lent))

    assert Lent("saw") == reloaded(Lent("saw"), Lent, Lent, REPLICATED)


class Shed:
    def __init__(self) -> None:
        self.events: list[Lent | Returned] = []

    def add(self, event: Lent | Returned) -> list[Lent | Returned]:
        self.events.append(event)
        return self.events


def test_a_snapshot_has_a_list_of_events() -> None:
    old = Shed()
    old.events += EVENTS
    new = Shed()

    ReplicatedMachine({"Shed": new}).prepare(ReplicatedMachine({"Shed": old}).snapshot()).install()

    assert EVENTS == new.events


@pytest.mark.slow
@simulated
async def test_an_actor_migrates_a_list_of_one_class_in_place(cluster: SimulatedCluster) -> None:
    class First:
        liferaft_name = "Shed"

        def __init__(self) -> None:
            self.events: list[Lent] = []

        def lend(self) -> None:
            self.events.append(Lent("saw"))

    def with_names(events: list[Lent]) -> list[Lent | Returned]:
        return [*events]

    class Second(Shed):
        liferaft_name = "Shed"
        liferaft_version = 2
        liferaft_migrations: ClassVar = {2: {"events": with_names}}

    async with liferaft.Worker([First], cluster=cluster.client()):
        await liferaft.acall(liferaft.Actors(First)["a"].lend)
    async with liferaft.Worker([Second], cluster=cluster.client()):
        assert EVENTS == await liferaft.acall(liferaft.Actors(Second)["a"].add, Returned("saw"))
