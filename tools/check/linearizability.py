"""`check`: decides whether a history is linearizable.

Each independent object has its own search. The searches alternate, and their slices get longer in
each round, so a difficult object cannot delay finding a simple violation in a different object. If
the time or memory limit is reached, the outcome is `UNDECIDED`.
"""

import enum
import time
from collections.abc import Hashable, Mapping, Sequence
from typing import Final

import msgspec

from tools.check.explanation import Violation, explain
from tools.check.history import UNKNOWN, HistoryError, Operation
from tools.check.model import Model
from tools.check.problem import Problem
from tools.check.search import Search, order_to

STEPS_FIRST: Final = 64
"""Number of search steps for each object in the first round. The number doubles in each round."""

STEPS_MAX: Final = 512
"""Number of search steps between two checks of the time limit. With the built-in models, a step
takes about 50 microseconds."""


class Outcome(enum.Enum):
    """The result of a check."""

    LINEARIZABLE = "linearizable"
    VIOLATION = "violation"
    UNDECIDED = "undecided"


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a check, with details."""

    outcome: Outcome
    reason: str
    """A sentence that explains the outcome, such as the violation or the limit that was reached."""
    operation_count: int
    object_count: int
    """Number of independent objects."""
    configuration_count: int
    """Number of configurations that the search stored. It shows how much work the check took."""
    seconds: float
    memory_bytes: int
    """Upper estimate of the memory of the search."""
    violation: Violation | None = None
    order: Mapping[Hashable, tuple[int, ...]] | None = None
    """A legal order for each object, as indexes of operations. It is None unless `check` was called
    with `with_order=True` and the history is linearizable."""


def check(
    model: Model,
    operations: Sequence[Operation],
    *,
    timeout: float | None = None,
    memory_bytes: int | None = None,
    with_order: bool = False,
) -> Verdict:
    """Check whether the operations are linearizable for an object that behaves like the model.

    `timeout` is in seconds. It is checked between steps of the model, so a slow step can exceed it.
    `memory_bytes` limits the memory of the search; the history itself is not counted. None means no
    limit.

    Raises `HistoryError` if the model does not know an operation, and `ModelError` if the model
    violates one of its traits.
    """
    return _Check(model, operations, timeout, memory_bytes).run(with_order=with_order)


class _Check:
    """The state of one call of `check`: the search for each object, and the limits."""

    def __init__(
        self,
        model: Model,
        operations: Sequence[Operation],
        timeout: float | None,
        memory_bytes: int | None,
    ) -> None:
        self._began = time.monotonic()
        self._timeout = timeout
        self._memory_bytes = memory_bytes
        self._model = model
        self._operations = operations
        self._accepted = [_accepted(model, operation) for operation in operations]
        self._parts = dict(model.partition(self._accepted))
        self._searches: dict[Hashable, Search] = {}
        self._used: dict[Hashable, int] = {}
        self._used_most = 0
        self._given_up: set[Hashable] = set()
        self._configuration_count = 0

    def run(self, *, with_order: bool) -> Verdict:
        """Advance the searches of all objects in round-robin order, and return the result."""
        orders: dict[Hashable, tuple[int, ...]] = {}
        waiting = list(self._parts)
        steps = STEPS_FIRST
        while waiting:
            for name in waiting:
                if name in self._given_up:
                    continue
                search = self._search(name)
                has_time = self._advance(name, search, steps)
                if search.answer is False:
                    return self._violated(name, search)
                if search.answer and with_order:
                    orders[name] = self._order(name, search)
                if search.answer:
                    self._forget(name)
                if not has_time:
                    return self._verdict(Outcome.UNDECIDED, self._out_of_time())
            waiting = [name for name in waiting if name in self._searches]
            steps = 2 * steps
        if self._given_up:
            return self._verdict(Outcome.UNDECIDED, self._out_of_memory())
        count = len(self._accepted)
        reason = f"{count} operations have a legal order" if count else "there are no operations"
        return self._verdict(Outcome.LINEARIZABLE, reason, order=orders if with_order else None)

    def _search(self, name: Hashable) -> Search:
        search = self._searches.get(name)
        if search is None:
            part = [self._accepted[index] for index in self._parts[name]]
            search = self._searches[name] = Search(Problem(self._model, part))
        return search

    def _advance(self, name: Hashable, search: Search, steps: int) -> bool:
        """Continue a search; return whether there is time left."""
        while steps > 0 and not search.is_over:
            before = search.admitted_count
            search.run(min(steps, STEPS_MAX))
            steps -= STEPS_MAX
            self._configuration_count += search.admitted_count - before
            self._used[name] = search.bytes_used
            self._watch_memory()
            if self._timeout is not None and self._seconds() > self._timeout:
                return False
        return True

    def _watch_memory(self) -> None:
        """Drop the largest searches until the others fit into the memory limit."""
        total = sum(self._used.values())
        self._used_most = max(self._used_most, total)
        while self._memory_bytes is not None and sum(self._used.values()) > self._memory_bytes:
            name = max(self._used, key=self._used.__getitem__)
            search = self._searches[name]
            if search.answer is not None:
                return
            search.drop_largest()
            self._used[name] = search.bytes_used
            if search.is_over:
                self._given_up.add(name)
                self._forget(name)

    def _forget(self, name: Hashable) -> None:
        del self._searches[name]
        del self._used[name]

    def _order(self, name: Hashable, search: Search) -> tuple[int, ...]:
        """Return the order that was found, as indexes of operations."""
        expansion, problem = search.expansion, search.problem
        order = order_to(problem, expansion.solution, final_operation=expansion.final_operation)
        indexes = self._parts[name]
        return tuple(indexes[problem.indexes[number]] for number in order)

    def _violated(self, name: Hashable, search: Search) -> Verdict:
        violation = explain(
            name,
            self._operations,
            self._parts[name],
            search,
            model=self._model,
            accepted=self._accepted,
        )
        return self._verdict(Outcome.VIOLATION, violation.sentence, violation=violation)

    def _verdict(
        self,
        outcome: Outcome,
        reason: str,
        *,
        violation: Violation | None = None,
        order: Mapping[Hashable, tuple[int, ...]] | None = None,
    ) -> Verdict:
        return Verdict(
            outcome=outcome,
            reason=reason,
            operation_count=len(self._accepted),
            object_count=len(self._parts),
            configuration_count=self._configuration_count,
            seconds=self._seconds(),
            memory_bytes=self._used_most,
            violation=violation,
            order=order,
        )

    def _seconds(self) -> float:
        return time.monotonic() - self._began

    def _out_of_time(self) -> str:
        left = len(self._searches) + len(self._given_up)
        return (
            f"the time limit of {self._timeout:g} s was reached: "
            f"{left} of {len(self._parts)} objects are undecided"
        )

    def _out_of_memory(self) -> str:
        return (
            f"the memory limit of {(self._memory_bytes or 0) / 1e6:,.0f} MB was reached: "
            f"{len(self._given_up)} of {len(self._parts)} objects are undecided"
        )


def _accepted(model: Model, operation: Operation) -> Operation:
    """Return the operation in the model's form, with the result `UNKNOWN` if it never returned."""
    if operation.returned_at is None:
        operation = msgspec.structs.replace(operation, result=UNKNOWN)
    elif operation.returned_at < operation.invoked_at:
        raise HistoryError(
            f"{operation.function} of process {operation.process} returned at "
            f"{operation.returned_at}, before it was invoked at {operation.invoked_at}",
            line=operation.line,
        )
    return model.accept(operation)
