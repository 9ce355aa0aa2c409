"""New code starts only if it can read each type that the actors of its class may store."""

import copy
import dataclasses
import enum
import re
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Sequence
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypedDict

import msgspec
import pydantic
import pytest
from msgspec.structs import replace

from liferaft import ConfigurationError, History
from liferaft.actors.classes import ActorClass
from liferaft.actors.mail import StepTypes, StoredType, WorkerClass
from liferaft.actors.status import ActorCode
from liferaft.actors.store import ActorStore, schema_history, stored_types
from liferaft.actors.store.schema_history import SchemaHistory
from liferaft.actors.store.stored_types import TypeComparison
from liferaft.errors import BadInput
from liferaft.serialization.stored.type_graph import Kind
from liferaft.testing import ManualClock


@dataclasses.dataclass
class WithId:
    count: int
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


@dataclasses.dataclass
class WithTags:
    count: int
    tags: list[str] = dataclasses.field(default_factory=list)


class Bare(NamedTuple):
    """An attribute without an annotation."""

    first: object


def release(hint: Any, *steps: dict[str, object] | None, **members: object) -> WorkerClass:
    """Return the registration of a class whose only attribute is `value`."""

    def init(box: Any) -> None:
        if isinstance(hint, Bare):
            box.value = copy.copy(hint.first)
        elif getattr(hint, "__origin__", None) is History:
            box.value = History()

    namespace = {
        "__init__": init,
        "__annotations__": {} if isinstance(hint, Bare) else {"value": hint},
        "liferaft_version": len(steps) + 1,
        "liferaft_migrations": dict(enumerate(steps, 2)),
        "touch": lambda _: None,
    }
    return ActorClass(type("Box", (), namespace | members)()).registration


def deploy(*releases: WorkerClass) -> SchemaHistory:
    """Register the releases in turn, for a class that has actors from the first one on."""
    history = SchemaHistory()
    history.note(releases[0], TypeComparison())
    for each in releases[1:]:
        history.check("Box", each, TypeComparison())
        history.note(each, TypeComparison())
    return history


def converting(old: Any, new: Any) -> dict[str, object]:
    def convert(value: Any) -> Any: ...

    convert.__annotations__ = {"value": old, "return": new}
    return {"value": convert}


def record(name: str, **fields: Any) -> Any:
    """Return a dataclass. A pair is a type with a default."""
    listed = [(key, *each) if type(each) is tuple else (key, each) for key, each in fields.items()]
    return dataclasses.make_dataclass(name, listed)


Status = enum.Enum("Status", "NEW PAID")
Wider = enum.Enum("Wider", "PAID LOST NEW")
Aliased = enum.Enum("Aliased", {"NEW": 1, "SETTLED": 2, "PAID": 2})
Line = record("Line", count=int)
Lent, Returned, Lost = (record(name, tool=str) for name in ("Lent", "Returned", "Lost"))
Opened, Closed = (msgspec.defstruct(name, [], tag=True) for name in ("Opened", "Closed"))


class Entry(TypedDict):
    count: int


class Tree(msgspec.Struct):
    children: list["Tree"]
    size: int = 0


class LabelledTree(msgspec.Struct):
    children: list["LabelledTree"]
    size: int = 0
    label: str = ""


def model(hint: Any) -> Any:
    return pydantic.create_model("Model", field=(hint, ...))


def of(origin: Any, *arguments: Any) -> Any:
    """Return a generic type whose arguments are variables."""
    return origin[arguments if arguments[1:] else arguments[0]]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (int, int | None),
        (int, int | str),
        (int, float),
        (list[int], Sequence[int | None]),
        (Status, Wider),
        (Status, Aliased),
        (Literal["a"], Literal["b", "a"]),
        (Literal["a", 1], str | int),
        (Line, record("Renamed", count=int | None, note=(str, ""))),
        (Line, pydantic.create_model("Line", count=(int, ...))),
        (Line, Line | None),
        (Line, WithTags),
        (model(Literal[Status.NEW]), model(Status)),
        (model(Literal["a"]), model(Literal["a", Status.NEW])),
        (Tree, LabelledTree),
        (Lent | Returned, Lost | Returned | Lent),
        (Opened, Opened | Closed),
        (list[str], History[str]),
        (Bare(0), Bare(0.0)),
        (Bare(0), Bare(None)),
        (Bare(None), Line | None),
        (Bare(""), Literal["", "a"]),
        (Bare(""), str | Path),
        (Bare(0), int | Decimal),
        (Bare([]), of(list, Line)),
        (Bare({}), Entry),
        (Bare(()), tuple[int, ...]),
        (Bare({1}), set[int]),
        (Bare(Counter()), Counter[str]),
        (Bare(deque()), deque[int]),
        (Bare(OrderedDict()), OrderedDict[str, int]),
        (Bare(defaultdict(list)), defaultdict[str, list[int]]),
        (Bare(Decimal()), Decimal),
        (Bare(Path()), Path),
        (list[int], Bare([])),
    ],
    ids=str,
)
def test_a_type_that_allows_more_needs_no_migration(old: Any, new: Any) -> None:
    first, second = release(old), release(new)

    assert second.code.fingerprint == deploy(first, second).fingerprints[-1]
    assert first.code.fingerprint == deploy(first, second, first).fingerprints[-1]


@pytest.mark.parametrize(
    ("old", "new", "obstacle"),
    [
        (float, int, "`value` may be float"),
        (int | None, int, "`value` may be None"),
        (str, str | Path, "`value` may be str"),
        (Decimal, str, "`value` may be Decimal"),
        (Path, IPv4Address, "`value` may be Path"),
        (list[int], set[int], "`value` may be list"),
        (dict[str, int], dict[int, int], "`value.keys()` may be str"),
        (dict[str, int], Counter[str], "`value` may be dict"),
        (deque[str], deque[int], "`value[]` may be str"),
        (tuple[int, int], tuple[int], "it lacks `value[1]`"),
        (tuple[int], tuple[int, int], "`value[1]` is new, and has no constant default"),
        (Status, str, "`value` may be an enum"),
        (Wider, Status, "it lacks `value.LOST`"),
        (model(Literal["a", Status.NEW]), model(str), "`value.field` may be an enum"),
        (Literal["a", "b"], Literal["a"], "it lacks `value == 'b'`"),
        (of(list, Line), of(list, record("Line", count=str)), "`value[].count` may be int"),
        (Line, record("Line", amount=(int, 0)), "it lacks `value.count`"),
        (Line, record("Line", count=int, id=str), "`value.id` is new, and has no constant default"),
        (Line, WithId, "`value.id` is new, and has no constant default"),
        (LabelledTree, Tree, "it lacks `value.label`"),
        (Lent, Lent | Returned, "`value` may be a record"),
        (Lent | Returned, Lent | Lost, "`value` may be Returned with the name of its class"),
        (Opened, Closed, "`value` may be a record with type='Opened'"),
        (
            msgspec.defstruct("Pair", [("a", int), ("b", int)], array_like=True),
            msgspec.defstruct("Pair", [("b", int), ("a", int)], array_like=True),
            "it lacks `value[0].a`",
        ),
        (History[str], list[str], "`value` may be a History"),
        (Bare(12.5), Bare(0), "`value` may be float"),
        (Bare([]), Bare(deque(maxlen=2)), "`value` may be list"),
        (Bare(0), Decimal, "`value` may be int"),
        (set[int], Bare(set()), "only one of them is a complete annotation"),
    ],
    ids=str,
)
def test_another_type_needs_a_migration(old: Any, new: Any, obstacle: str) -> None:
    with pytest.raises(ConfigurationError, match=re.escape(f"({obstacle}). Restore the old type")):
        deploy(release(old), release(new))

    old_hint, new_hint = (type(each.first) if type(each) is Bare else each for each in (old, new))
    assert 2 == deploy(release(old), release(new, converting(old_hint, new_hint))).version


def test_the_refusal_names_the_attribute_both_types_and_the_lines_to_write() -> None:
    with pytest.raises(ConfigurationError) as refusal:
        deploy(release(dict[str, float], None), release(dict[str, int] | None, None))

    text = str(refusal.value)
    assert "`value` as `dict[str, float]`, which the class cannot read as `dict[str, int] |" in text
    assert "`def value_to_v3(value: dict[str, float]) -> dict[str, int] | None`" in text
    assert '`liferaft_version = 3`, and add `3: {"value": value_to_v3}`' in text


def test_a_migration_must_read_the_stored_type() -> None:
    with pytest.raises(
        ConfigurationError, match=r"version 2 cannot .* parameter with the stored type"
    ):
        deploy(release(float), release(int, converting(int, int)))


def test_a_migration_must_return_the_type_that_follows_it() -> None:
    with pytest.raises(ConfigurationError, match=r"version 2 stores .* the same type"):
        deploy(release(str), release(int, converting(str, float)))
    with pytest.raises(ConfigurationError, match=r"version 2 stores .* version 3 cannot read"):
        deploy(release(str), release(int, converting(str, float), converting(int, int)))


def test_an_old_migration_must_still_return_the_type_that_follows_it() -> None:
    newer = record("Line", amount=int)
    second = release(Line, converting(str, Line))
    # The old function names the class that was edited.
    third = release(newer, converting(str, newer), converting(Line, newer))

    with pytest.raises(ConfigurationError, match=r"version 2 stores .* version 3 cannot read"):
        deploy(release(str), second, third)


def test_an_old_migration_may_read_an_annotated_result_as_any() -> None:
    steps = converting(str, Line), converting(Any, int)

    assert 2 == len(deploy(release(int, *steps), release(float, *steps)).fingerprints)


def test_a_result_with_records_needs_an_annotated_attribute() -> None:
    with pytest.raises(ConfigurationError, match="only one of them is a complete annotation"):
        deploy(release(str), release(Bare([]), converting(str, of(list, Line))))


def test_a_migration_that_has_run_is_not_compared_again() -> None:
    step = converting(str, int)

    assert 3 == len(deploy(release(str), release(int, step), release(float, step)).fingerprints)


def test_a_type_stays_known_after_a_rollback() -> None:
    edited = release(int, other=lambda _: None)

    with pytest.raises(ConfigurationError, match="`value` may be None"):
        deploy(release(int), release(int | None), release(int), edited)


def test_a_removed_attribute_keeps_its_type_until_a_migration_deletes_it() -> None:
    def without(*steps: dict[str, object]) -> WorkerClass:
        return release(int, *steps, __annotations__={}, liferaft_removed=["value"])

    with pytest.raises(ConfigurationError, match="`value` may be str"):
        deploy(release(str), without(), release(int))
    deploy(release(str), without({"value": None}), release(int, {"value": None}))


def test_only_a_value_with_several_types_may_be_read_as_any() -> None:
    typed = of(list, Line)
    untyped_step = converting(Any, typed)

    with pytest.raises(ConfigurationError, match="parameter with the stored type"):
        deploy(release(typed), release(typed, untyped_step))
    with pytest.raises(ConfigurationError, match="parameter with the stored type"):
        deploy(release(Bare([])), release(typed), release(typed, converting(list[str], typed)))
    assert 2 == deploy(release(Bare([])), release(typed), release(typed, untyped_step)).version


def test_a_wider_type_replaces_the_one_before_it() -> None:
    with pytest.raises(ConfigurationError, match="parameter with the stored type"):
        deploy(release(Status), release(Wider), release(str, converting(Any, str)))


@pytest.mark.parametrize("later", [[], [None]])
def test_a_version_that_has_run_gets_no_further_function(later: list[None]) -> None:
    step = converting(int, int)

    with pytest.raises(ConfigurationError, match=re.escape('`liferaft_migrations[2]["value"]`')):
        deploy(release(int, None, *later), release(int, step, *later))


@pytest.mark.parametrize("later", [[], [None]])
def test_a_version_that_has_run_loses_no_function(later: list[None]) -> None:
    with pytest.raises(ConfigurationError, match="an idle one may still need"):
        deploy(release(int, converting(int, int)), release(int, None, *later))


def test_a_lower_version_adds_no_type_to_a_higher_one() -> None:
    step = converting(float, int)
    history = deploy(release(int, step))
    history.note(release(float), TypeComparison())  # The store accepts it before the first actor.

    history.check("Box", release(int, step, other=lambda _: None), TypeComparison())


@pytest.mark.slow
def test_a_worker_with_another_type_waits_for_the_old_one_even_without_actors() -> None:
    clock = ManualClock(ActorStore())
    clock.stub.add_worker("old", {"Box": release(float)})
    with pytest.raises(ConfigurationError, match="stop that worker first"):
        clock.stub.add_worker("new", {"Box": release(int)})
    clock.advance(60)

    assert clock.stub.add_worker("new", {"Box": release(int)})


def test_earlier_code_and_lower_versions_may_run_beside_a_worker_without_actors() -> None:
    store = ManualClock(ActorStore()).stub
    for each in release(int), release(float), release(int), release(str, converting(float, str)):
        store.add_worker("w", {"Box": each})

    assert store.add_worker("w", {"Box": release(int, other=lambda _: None)})


def test_the_advice_for_a_value_without_an_annotation_assumes_no_type() -> None:
    with pytest.raises(ConfigurationError, match=re.escape("(value: Any) -> Decimal")):
        deploy(release(Bare(0)), release(Decimal))


def test_the_name_of_a_result_has_a_bounded_size() -> None:
    steps = {2: StepTypes([], {"x" * 10_000: chain(0, "int")}, ())}

    with pytest.raises(BadInput, match="the name of an attribute"):
        ManualClock(ActorStore()).stub.add_worker("w", {"Box": replace(release(int), steps=steps)})


def test_all_classes_of_a_worker_share_the_steps_of_the_comparison(
    forged: Callable[..., WorkerClass], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stored_types, "STEPS_MAX", 1_500)
    store = ManualClock(ActorStore()).stub
    store.add_worker("old", {name: forged(value=chain(500, "int")) for name in "AB"})
    other = forged(value=chain(500, "str"))
    with pytest.raises(ConfigurationError):
        store.add_worker("new", {"B": other})

    assert store.add_worker("new", {"A": forged(value=chain(500, "int")), "B": other})


def test_records_that_refer_to_each_other_need_few_bytes() -> None:
    names = [f"Part{number}" for number in range(12)]
    parts = [msgspec.defstruct(name, [(each, Any, None) for each in names]) for name in names]
    for part in parts:
        part.__annotations__.update({each.__name__: each | None for each in parts})

    assert len(deploy(release(parts[0])).types["value"]) < 3_000


def chain(length: int, end: str) -> StoredType:
    graph = {node: {"list": Kind({"[]": node + 1})} for node in range(length)}
    return StoredType("list", graph | {length: {end: Kind()}}, None)


@pytest.fixture
def forged() -> Callable[..., WorkerClass]:
    """Return a function that makes new code with the given types."""
    original, numbers = release(int), iter(range(1000))

    def make(**types: StoredType) -> WorkerClass:
        code = ActorCode(1, str(next(numbers)))
        return replace(original, code=code, stored_names={n: n for n in types}, types=types)

    return make


def test_the_types_of_a_class_have_a_bounded_size(
    forged: Callable[..., WorkerClass], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schema_history, "TYPES_BYTES_MAX", 2_000)
    history = SchemaHistory()
    for number in range(100):
        history.note(
            forged(**{f"value{number}": chain(10, "int")}, kept=chain(0, str(number))),
            TypeComparison(),
        )

    assert sum(map(len, history.types.values())) <= 2_000
    assert {"kept", "value99"} <= history.types.keys()
    assert 4 == len(msgspec.msgpack.decode(history.types["kept"]))


def test_the_comparison_has_a_bounded_number_of_steps(
    forged: Callable[..., WorkerClass], monkeypatch: pytest.MonkeyPatch
) -> None:
    releases = forged(value=chain(500, "int")), forged(value=chain(500, "str"))
    with pytest.raises(ConfigurationError, match="may be int") as refusal:
        deploy(*releases)
    monkeypatch.setattr(stored_types, "STEPS_MAX", 100)

    assert 2 == len(deploy(*releases).fingerprints)
    assert len(str(refusal.value)) < 1_000
