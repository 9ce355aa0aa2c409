"""A recursion ends at the same depth on a node that was restarted and on one that was not."""

from collections.abc import Callable

from liferaft import RECIPES
from liferaft.recipes.todo import TodoList
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.recursion import RECURSIVE_IN_RECIPES, recursive_methods
from liferaft.replicated.versions.determinism import check_deterministic
from tests.replicated.commands import ALICE, Log, failure_of
from tests.replicated.lease_lock import LeaseLock
from tools.sim.dictionary import Dictionary


class Book:
    def __init__(self) -> None:
        self.depths: list[int] = []

    def count(self) -> int:
        self.depths.append(0)
        return self._chapters()

    def clear(self) -> None:
        self.depths.clear()

    def _chapters(self) -> int:
        self.depths[-1] += 1
        return sum(self._chapters() for _ in range(1))


def test_the_first_recursion_of_a_process_is_as_deep_as_later_ones() -> None:
    log, book = Log(), Book()
    machine = ReplicatedMachine({"Book": book})
    machine.apply(log.opening(ALICE))
    for number in range(1, 12):
        answer = failure_of(machine.apply(log.call(ALICE, number, "count")))
        assert "RecursionError" == answer.type_name

    assert 1 == len(set(book.depths))


def test_only_methods_that_may_recurse_are_slowed_down() -> None:
    assert {"count", "_chapters"} == recursive_methods(Book)
    assert not recursive_methods(Dictionary) | recursive_methods(LeaseLock)


def test_of_all_recipes_only_nested_transactions_are_slowed_down() -> None:
    classes = (*RECIPES.values(), TodoList)
    # `Job.body` recurses too, but only clients read it.
    found = {name for cls in classes for name in recursive_methods(cls) if hasattr(cls, name)}

    assert {"transact", "transact_each", "_transact", "_plan", "_execute"} == found
    assert RECURSIVE_IN_RECIPES == found


def test_the_recipes_pass_the_check_that_a_node_skips_for_them() -> None:
    for cls in (*RECIPES.values(), TodoList):
        check_deterministic(cls)


def after(step: Callable[[], None]) -> None:
    step()


class Chain:
    def follow(self) -> None:
        after(self.follow)


def test_a_function_of_the_application_is_not_mistaken_for_a_timer() -> None:
    assert {"follow"} == recursive_methods(Chain)
