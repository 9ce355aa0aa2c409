"""`explain`: describes why a history is not linearizable."""

from collections.abc import Hashable, Sequence
from typing import Final

import msgspec

from tools.check.expansion import Node
from tools.check.history import Operation, describe, describe_value, location_of
from tools.check.model import Model
from tools.check.models import UNSEEN
from tools.check.search import BreadthFirst, Search, order_to

UNPLACEABLE_MAX: Final = 20
"""Limit for the number of operations in `Violation.unplaceable`."""

STEPS_MAX: Final = 5_000
"""Maximum number of search steps spent on finding more unplaceable operations after the first."""

STATES_MAX: Final = 5
"""Maximum number of states in `Violation.states`."""


class Violation(msgspec.Struct, frozen=True, kw_only=True):
    """Why a history is not linearizable. Operations are given by their index."""

    key: Hashable
    """The object with the violation, or None if the history has only one object."""
    prefix: tuple[int, ...]
    """The longest linearizable prefix, in a legal order. The prefix contains every operation that
    returned before `unplaceable[0]` did, and may contain operations that were still pending then.
    Its order is consistent with the results that those pending operations returned later. If a
    queue has a dequeue that never returned, the order is also consistent with the values that were
    dequeued later.
    """
    unplaceable: tuple[int, ...]
    """Operations that do not fit into any legal order. The list starts with the one that returned
    earliest. Each later operation in the list still does not fit when all earlier ones are removed
    from the history. The list may be incomplete, because the search for it has a step limit."""
    states: tuple[str, ...]
    """The states that the object could have when `unplaceable[0]` returned, at most
    `STATES_MAX` of them."""
    sentence: str


def explain(
    name: Hashable,
    operations: Sequence[Operation],
    indexes: Sequence[int],
    search: Search,
    *,
    model: Model,
    accepted: Sequence[Operation],
) -> Violation:
    """Describe the violation of the object `name`, whose search found no linearization.

    `model` and `accepted` are the model and the operations before `Model.specialize`.
    """
    problem, dead_ends = search.problem, search.dead_ends
    first = _returning(search, dead_ends[0])
    numbers = [first, *_more(search, dead_ends)]
    unplaceable = tuple(indexes[problem.indexes[number]] for number in numbers)
    prefix = tuple(indexes[problem.indexes[number]] for number in order_to(problem, dead_ends[0]))
    found = [
        problem.automaton.state(number)
        for number in dict.fromkeys(node.state for node in dead_ends)
    ]
    if found[0] is UNSEEN:
        found[0] = _state_after(model, [accepted[index] for index in prefix])
    states = tuple(map(model.describe_state, found[:STATES_MAX]))
    more = ", or another one" if len(found) > STATES_MAX else ""
    operation = operations[unplaceable[0]]
    location = location_of(operation)
    where = "" if name is None else f"on {describe_value(name)}: "
    sentence = (
        f"{where}no order allows {describe(operation)}{f' ({location})' if location else ''}; "
        f"the possible state is {' or '.join(states)}{more}"
    )
    return Violation(
        key=name, prefix=prefix, unplaceable=unplaceable, states=states, sentence=sentence
    )


def _state_after(model: Model, order: Sequence[Operation]) -> Hashable:
    """Return the exact state after the operations in `order`.

    The search may not know this state, because `Model.specialize` merges states.
    """
    state = model.initial()
    for operation in order:
        _, state = model.step(state, operation)
    return state


def _returning(search: Search, node: Node) -> int:
    level = search.problem.levels[node.position]
    assert level is not None
    return level.operation


def _more(search: Search, dead_ends: list[Node]) -> list[int]:
    """Find more unplaceable operations: skip each one that is found, and continue the search."""
    found: list[int] = []
    steps = STEPS_MAX
    while len(found) < UNPLACEABLE_MAX - 1:
        seeds = [
            node for dead_end in dead_ends for node in search.expansion.after_leaving_out(dead_end)
        ]
        if search.expansion.is_solved:
            break
        strategy = BreadthFirst(search.expansion, seeds)
        if strategy.run(steps) is not False:
            break
        steps -= strategy.admitted_count
        dead_ends = strategy.dead_ends()
        found.append(_returning(search, dead_ends[0]))
    return found
