"""The search agrees with trying all orders, on random histories. This tests its shortcuts."""

from collections import Counter
from random import Random
from typing import Any

import msgspec
import pytest

from tests.support.profiles import PROFILE, SOAK_FACTOR
from tools.check.history import Operation
from tools.check.linearizability import Outcome, check

HISTORIES = 1500 * (SOAK_FACTOR if PROFILE == "soak" else 1)
VALUES = ("", "a", "b", "ab", "c", "d")


def execute(value: Any, function: str, argument: Any) -> tuple[Any, Any]:
    """Return the next value and the result, as a correct store would."""
    if function == "get":
        return value, value
    if function == "put":
        return argument, None
    if function == "append":
        return (argument if value is None else value + argument), None
    if function == "delete":
        return None, value is not None
    return (argument[1], True) if value == argument[0] else (value, False)


def has_legal_order(operations: list[Operation], value: Any = None) -> bool:
    returns = [each.returned_at for each in operations if each.returned_at is not None]
    if not returns:
        return True
    for index, each in enumerate(operations):
        after, result = execute(value, each.function, each.argument)
        is_silent = each.returned_at is None or (each.function, each.result) == ("delete", None)
        is_legal = each.invoked_at <= min(returns) and (is_silent or result == each.result)
        if is_legal and has_legal_order(operations[:index] + operations[index + 1 :], after):
            return True
    return False


def random_history(random: Random, functions: list[str]) -> list[Operation]:
    """Return the history of a correct store, in which some results are replaced at random."""
    history = []
    value = None
    for moment in sorted(random.choices(range(12), k=random.randint(2, 9))):
        function = random.choice(functions)
        argument = random.choice(VALUES)
        if function == "cas":
            argument = (random.choice((value, None, *VALUES[:2])), argument)
        after, result = execute(value, function, argument)
        is_unknown = random.random() < 0.25
        if not is_unknown or random.random() < 0.5:
            value = after
        if random.random() < 0.3:
            others = {"get": (None, *VALUES), "delete": (None, True, False), "cas": (True, False)}
            result = random.choice(others.get(function, (None,)))
        invoked_at = moment - random.randrange(4)
        returned_at = moment + random.randrange(4)
        operation = Operation(len(history), function, argument, result, invoked_at, returned_at)
        if is_unknown:
            operation = msgspec.structs.replace(operation, returned_at=None)
        history.append(operation)
    random.shuffle(history)
    return history


@pytest.mark.parametrize(
    "functions",
    [
        "get put",
        "get put cas",
        "get put delete",
        "get append",
        "get append delete",
        "get put append",
        "get put append delete cas",
    ],
)
def test_the_search_agrees_with_trying_all_orders(functions: str) -> None:
    random = Random(None if PROFILE == "soak" else functions)
    outcomes = Counter()
    for _ in range(HISTORIES):
        history = random_history(random, functions.split())
        expected = Outcome.LINEARIZABLE if has_legal_order(history) else Outcome.VIOLATION
        assert expected is check(history).outcome, history
        outcomes[expected] += 1

    assert outcomes[Outcome.LINEARIZABLE] > HISTORIES / 10
    assert outcomes[Outcome.VIOLATION] > HISTORIES / 10
