"""`Problem`: the history of one object in the form that the search needs.

`Automaton` numbers the states and the kinds of operations, and remembers the steps between them.
`Problem` puts invocations and returns in order, and gives each pending operation a bit, so that a
set of pending operations is an integer. An operation keeps its bit from its invocation to its
return; after that the bit may be reused. Each operation that never returns gets a permanent bit
above the reusable ones.
"""

import heapq
import sys
from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple

from tools.check.history import UNKNOWN, Operation
from tools.check.model import Model, ModelError, Trait
from tools.check.values import typed

ILLEGAL: Final = -1
"""Used in place of the next state's number when an operation is not legal in a state."""

STATE_BYTES: Final = 420
"""Estimated overhead of one state in `Automaton`, in bytes. It covers the state's number, two table
entries and its dictionary in `moves`, but not the state's value."""

MOVE_BYTES: Final = 110
"""Estimated bytes for one cached step in `Automaton.moves`: a dictionary entry and two integers."""


class Automaton:
    """Numbers a model's states and caches the transitions between them, both on first use.

    Operations with the same function, argument and result (and process, if the model uses it)
    belong to the same class. States are compared by equality, so a number represents exactly one
    state.
    """

    moves: list[dict[int, int]]
    """The steps computed so far: `moves[state][class_number]` is the next state."""
    class_of: list[int]
    """The class number of each operation. Equal operations have the same class number."""
    traits: list[Trait]
    """The traits of each operation."""
    class_traits: list[Trait]
    """The traits of each class of equal operations, indexed by class number."""
    dead_end: int
    """The number of the state that `Model.dead_end` returns, or `ILLEGAL` if there is none."""

    def __init__(self, model: Model, operations: Sequence[Operation]) -> None:
        self._model = model
        self._representatives: list[Operation] = []
        self._overwritten_to: dict[int, int] = {}
        self._states: list[Hashable] = []
        self._ids: dict[Hashable, int] = {}
        self._bytes = 0
        self._known_moves = 0
        self.moves = []
        self.class_traits = []
        classes: dict[Hashable, int] = {}
        self.class_of = [self._classify(operation, classes) for operation in operations]
        self.traits = [self.class_traits[number] for number in self.class_of]
        self._number(model.initial())
        dead_end = model.dead_end()
        self.dead_end = ILLEGAL if dead_end is UNKNOWN else self._number(dead_end)

    @property
    def bytes_used(self) -> int:
        """Approximate memory of the states and steps."""
        return self._bytes + self._known_moves * MOVE_BYTES

    def state(self, number: int) -> Hashable:
        """Return the state with this number; 0 is the initial state."""
        return self._states[number]

    def after(self, number: int, class_number: int) -> int:
        """Return the state after an operation of this class, or `ILLEGAL`."""
        target = self.moves[number].get(class_number)
        return self.move(number, class_number) if target is None else target

    def move(self, number: int, class_number: int) -> int:
        """Compute and store a step that `moves` does not contain yet; return the next state."""
        representative = self._representatives[class_number]
        is_legal, after = self._model.step(self._states[number], representative)
        target = self._number(after) if is_legal else ILLEGAL
        traits = self.class_traits[class_number]
        if traits:
            self._check(traits, class_number, number, target)
        self.moves[number][class_number] = target
        self._known_moves += 1
        return target

    def _number(self, state: Hashable) -> int:
        number = self._ids.get(state)
        if number is None:
            number = self._ids[state] = len(self._states)
            self._states.append(state)
            self.moves.append({})
            self._bytes += STATE_BYTES + size_bytes(state)
        return number

    def _classify(self, operation: Operation, classes: dict[Hashable, int]) -> int:
        key: Hashable = (
            operation.function,
            typed(operation.argument),
            typed(operation.result),
            typed(operation.process) if self._model.uses_process else None,
        )
        try:
            hash(key)
        except TypeError:  # an argument that is not hashable: the operation gets its own class
            key = ("alone", len(self._representatives))
        number = classes.setdefault(key, len(self._representatives))
        if number == len(self._representatives):
            self._representatives.append(operation)
            self.class_traits.append(self._model.traits(operation))
        return number

    def _check(self, traits: Trait, class_number: int, number: int, target: int) -> None:
        """Raise `ModelError` if the model violates one of its traits."""
        broken = ""
        if Trait.READS_ONLY in traits and target not in (number, ILLEGAL):
            broken = "only reads, but it changes the state"
        elif traits & (Trait.ALWAYS_LEGAL | Trait.OVERWRITES) and target == ILLEGAL:
            broken = "is always legal, but it is not"
        elif Trait.OVERWRITES in traits:
            expected = self._overwritten_to.setdefault(class_number, target)
            if expected != target:
                broken = "overwrites, but the state after it depends on the one before"
        if broken:
            raise ModelError(
                f"{type(self._model).__name__} declares that {self._representatives[class_number]} "
                f"{broken} in the state {self._states[number]!r}: correct its traits"
            )


def size_bytes(state: Hashable) -> int:
    """Return the memory of a state's value, including the containers in it.

    Other contents are not counted, because the state shares them with the history or with other
    states.
    """
    total = sys.getsizeof(state)
    if isinstance(state, tuple | frozenset):
        total += sum(sys.getsizeof(part) for part in state if isinstance(part, tuple | frozenset))
    return total


INVOKED: Final = 0
INVOKED_WITHOUT_RETURN: Final = 1
"""The invocation of an operation that never returns."""
RETURNED: Final = 2

OPERATION_BYTES: Final = 1200
"""Estimated bytes for an operation in a `Problem`, with its two `SearchEvent`s and its `Level`."""

ALWAYS_LEGAL: Final = Trait.ALWAYS_LEGAL | Trait.OVERWRITES


class SearchEvent(NamedTuple):
    """An invocation or a return."""

    kind: int
    bit: int
    class_number: int
    operation: int


class Level(NamedTuple):
    """A returning operation, and the operations that are pending just before it returns.

    `always_legal` and `others` are sets stored as integers: an operation is in the set if its bit
    (see `Problem.bits`) is 1.
    """

    operation: int
    bit: int
    class_number: int
    is_overwrite: bool
    is_always_legal: bool
    pending: tuple[int, ...]
    """`pending[i]` is the pending operation that uses bit `i`, or -1 if that bit is free.
    Operations that never return are not listed."""
    no_return_count: int
    """How many operations that never return were invoked before this return."""
    always_legal: int
    """The pending operations that return later and are legal in every state."""
    others: int
    """All pending operations that can change the state without overwriting it."""


class Candidate(NamedTuple):
    """An operation that can be linearized before a return."""

    operation: int
    bit: int
    class_number: int
    is_overwrite: bool
    is_always_legal: bool
    earlier_twins: int
    """Bit mask of the candidates of the same class that return before this one."""


class Problem:
    """The history of one object, converted to the events and bit masks that the search reads.

    The search identifies an operation by a number, and `indexes[number]` is its position in the
    given history. Reads that never returned are left out, because they have no effect and no result
    to check.
    """

    def __init__(self, model: Model, operations: Sequence[Operation]) -> None:
        self.model, operations = model.specialize(operations)
        self.indexes = [
            index
            for index, operation in enumerate(operations)
            if operation.returned_at is not None
            or Trait.READS_ONLY not in self.model.traits(operation)
        ]
        self.operations = [operations[index] for index in self.indexes]
        self.automaton = Automaton(self.model, self.operations)
        order = _in_order(self.operations)
        self.no_return = [
            number for number, is_return in order if self.operations[number].returned_at is None
        ]
        self.bits, self.width = self._give_bits(order)
        """`bits[number]` is the bit that represents an operation in a bit mask. The lowest `width`
        bits are reserved for operations that return."""
        self.bit_count = self.width + len(self.no_return)
        self.returns_at: dict[int, int] = {}
        """The position of the return event of each operation that returned."""
        self.events: list[SearchEvent] = []
        self.levels: list[Level | None] = []
        """One item for each event: a `Level` for a return, or None for an invocation."""
        self._lay_out(order)

    @property
    def bytes_used(self) -> int:
        """Approximate memory of the problem, including the automaton."""
        per_operation = OPERATION_BYTES + 8 * self.width
        return len(self.operations) * per_operation + self.automaton.bytes_used

    def candidates(self, position: int) -> list[Candidate]:
        """Return the operations to try before the return at `position`, sorted by return time."""
        level = self.levels[position]
        assert level is not None
        pending = [number for number in level.pending if number not in (-1, level.operation)]
        pending.sort(key=self.returns_at.__getitem__)
        pending += self.no_return[: level.no_return_count]
        candidates: list[Candidate] = []
        earlier_twins: dict[int, int] = {}
        for number in pending:
            traits = self.automaton.traits[number]
            if Trait.READS_ONLY in traits:
                continue
            class_number, bit = self.automaton.class_of[number], self.bits[number]
            before = earlier_twins.get(class_number, 0)
            earlier_twins[class_number] = before | bit
            candidates.append(
                Candidate(
                    operation=number,
                    bit=bit,
                    class_number=class_number,
                    is_overwrite=Trait.OVERWRITES in traits,
                    is_always_legal=bool(traits & ALWAYS_LEGAL),
                    earlier_twins=before,
                )
            )
        return candidates

    def _give_bits(self, order: Sequence[tuple[int, bool]]) -> tuple[list[int], int]:
        """Assign a bit to each operation, and return the values for `bits` and `width`."""
        bits = [0] * len(self.operations)
        free: list[int] = []
        width = 0
        for number, is_return in order:
            if is_return:
                heapq.heappush(free, bits[number].bit_length() - 1)
            elif self.operations[number].returned_at is not None:
                if not free:
                    free.append(width)
                    width += 1
                bits[number] = 1 << heapq.heappop(free)
        for place, number in enumerate(self.no_return):
            bits[number] = 1 << (width + place)
        return bits, width

    def _lay_out(self, order: Sequence[tuple[int, bool]]) -> None:
        """Fill `events`, `levels` and `returns_at` from the ordered invocations and returns."""
        pending = [-1] * self.width
        always_legal = others = no_return_count = 0
        for number, is_return in order:
            bit, class_number = self.bits[number], self.automaton.class_of[number]
            traits = self.automaton.traits[number]
            is_always_legal = bool(traits & ALWAYS_LEGAL)
            is_overwrite = Trait.OVERWRITES in traits
            level = None
            if is_return:
                kind = RETURNED
                level = Level(
                    operation=number,
                    bit=bit,
                    class_number=class_number,
                    is_overwrite=is_overwrite,
                    is_always_legal=is_always_legal,
                    pending=tuple(pending),
                    no_return_count=no_return_count,
                    always_legal=always_legal,
                    others=others,
                )
                self.returns_at[number] = len(self.events)
                pending[bit.bit_length() - 1] = -1
                always_legal &= ~bit
                others &= ~bit
            else:
                has_return = self.operations[number].returned_at is not None
                kind = INVOKED if has_return else INVOKED_WITHOUT_RETURN
                if has_return:
                    pending[bit.bit_length() - 1] = number
                    always_legal |= bit if is_always_legal else 0
                else:
                    no_return_count += 1
                if not traits & (Trait.READS_ONLY | Trait.OVERWRITES):
                    others |= bit
            self.events.append(SearchEvent(kind, bit, class_number, number))
            self.levels.append(level)


def _in_order(operations: Sequence[Operation]) -> list[tuple[int, bool]]:
    """Return all events in order, each as the operation's number and whether it is a return.

    If an invocation and a return have the same time, the invocation comes first. The operations are
    then concurrent, so that a coarse clock cannot cause a false violation.
    """
    keyed: list[tuple[float | int, bool, int]] = []
    for number, operation in enumerate(operations):
        keyed.append((operation.invoked_at, False, number))
        if operation.returned_at is not None:
            keyed.append((operation.returned_at, True, number))
    keyed.sort()
    return [(number, is_return) for _, is_return, number in keyed]
