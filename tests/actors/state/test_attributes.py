"""The stored names of a class's attributes, and the declarations that are refused."""

import dataclasses
import re
from typing import Any, ClassVar

import pytest

import liferaft
from liferaft.actors.classes import ActorClass
from liferaft.testing import LocalActors


class Till:
    def __init__(self) -> None:
        self.a = 1
        self.b = 2

    def touch(self) -> None: ...


def code_with(**members: object) -> ActorClass:
    return ActorClass(type("Till", (Till,), members)())


@pytest.mark.parametrize(
    ("stored_as", "removed", "advice"),
    [
        ({"old": "a"}, [], "`old`, which is no stored attribute"),
        ({"b": "a"}, [], '`liferaft_stored_as = {"b": "a", "a": "a_2"}`'),
        ({}, ["a", "a_2"], '`liferaft_stored_as = {"a": "a_2_2"}`'),
        ({"a": "old"}, ["old"], "uses the stored name `old` twice"),
        ([("a", "old")], [], "must be a dict"),
        ({"a": 1}, [], "must be a dict"),
        ({"a": "two words"}, [], "must be a dict"),
        ({}, "old", '`liferaft_removed = ["old_name"]`'),
        ({}, [1], "must be a list"),
    ],
)
def test_a_wrong_declaration_of_names_is_refused(
    stored_as: object, removed: object, advice: str
) -> None:
    with pytest.raises(liferaft.ConfigurationError, match=re.escape(advice)):
        code_with(liferaft_stored_as=stored_as, liferaft_removed=removed)


def test_a_declaration_that_would_be_state_is_refused() -> None:
    @dataclasses.dataclass
    class AsField(Till):
        liferaft_removed: tuple[str, ...] = ("old",)

    class Annotated(Till):
        liferaft_migrations: dict[int, Any] = {}  # noqa: RUF012 - the mistake under test

    for cls in (AsField, Annotated):
        with pytest.raises(liferaft.ConfigurationError, match="with `ClassVar`"):
            ActorClass(cls())


def test_a_misspelt_declaration_is_refused() -> None:
    with pytest.raises(liferaft.ConfigurationError, match="Did you mean `liferaft_migrations`"):
        code_with(liferaft_migration={2: {}})


def test_the_migration_of_a_replicated_class_is_refused() -> None:
    with pytest.raises(
        liferaft.ConfigurationError, match=r"never run.*{2: {.stored_name.: function}}"
    ):
        code_with(liferaft_version=2, liferaft_migrations={2: {}}, liferaft_upgrade=Till.touch)


def test_the_declared_names_are_a_part_of_the_fingerprint() -> None:
    codes = code_with(), code_with(liferaft_stored_as={"a": "c"}), code_with(liferaft_removed=["c"])

    assert 3 == len({each.registration.code.fingerprint for each in codes})


def test_no_stored_value_hides_a_method_a_property_or_a_constant() -> None:
    values = {"_method": 5, "_size": 5, "LIMIT": 5, "count": 5}
    annotations = dict.fromkeys(values, int)
    old = code_with(__init__=lambda self: self.__dict__.update(values))
    state, _ = old.dump(old.load(old.cls(), None))
    members = {"_method": Till.touch, "_size": property(id), "LIMIT": 3, "count": 0}
    new = code_with(__annotations__=annotations, **members)

    assert {"a": 1, "b": 2, "count": 5} == vars(new.load(new.cls(), state).instance)


@pytest.mark.slow
def test_the_state_shows_stored_names() -> None:
    class Renamed(Till):
        liferaft_stored_as: ClassVar = {"a": "first"}

    tills = liferaft.Actors(Renamed)
    with LocalActors(Renamed):
        tills["key"].touch()
        state = tills.state("key")

    assert state is not None
    assert {"first": 1, "b": 2} == state.attributes
