"""`Model`: the base class for the sequential specification of an object.

A model is an initial state and a step function. States are immutable, hashable values that are
compared with `==`. All other methods are optional: they make the search faster, but do not change
its result.
"""

import enum
from abc import ABC, abstractmethod
from collections.abc import Hashable, Mapping, Sequence
from typing import ClassVar

import msgspec

from tools.check.history import UNKNOWN, HistoryError, Operation
from tools.check.values import frozen


class Trait(enum.Flag):
    """Properties that a model declares for an operation. A wrong trait can falsify the verdict.

    The search raises `ModelError` if a step that it computes contradicts a declared trait.
    """

    NONE = 0
    READS_ONLY = enum.auto()
    """The operation never changes the state."""
    ALWAYS_LEGAL = enum.auto()
    """The operation and its recorded result are legal in every state."""
    OVERWRITES = enum.auto()
    """The operation is legal in every state, and always leads to the same state."""


class ModelError(ValueError):
    """A model's `step` contradicts a trait that the model declares. This is a bug in the model."""


class Model(ABC):
    """The sequential specification of an object. Subclasses define `initial` and `step`."""

    functions: ClassVar[tuple[str, ...]] = ()
    """The names of the object's functions. If the tuple is empty, `step` must refuse unknown
    functions."""

    uses_process: ClassVar[bool] = True
    """Whether `step` uses `operation.process`, as the model of a lock does. Set it to False if
    `step` ignores the process, because that makes the search faster."""

    @abstractmethod
    def initial(self) -> Hashable:
        """Return the state before the first operation."""

    @abstractmethod
    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the operation and its result are legal in `state`, and the next state.

        If `operation.result` is `UNKNOWN`, every result that the object could return is legal, and
        the next state is the one after the operation was executed. If the operation is not legal,
        the next state is ignored.
        """

    def accept(self, operation: Operation) -> Operation:
        """Return the operation in the form that `step` expects; called once per operation.

        By default lists become tuples, and dictionaries become `FrozenMap`s, so that they can be
        parts of states. Raises `HistoryError` if the object does not have the operation.
        """
        return accepted(
            self, operation, argument=frozen(operation.argument), result=frozen(operation.result)
        )

    def traits(self, operation: Operation) -> Trait:
        """Return the traits of the operation; `Trait.NONE` is a safe default for any operation."""
        return Trait.NONE

    def specialize(self, operations: Sequence[Operation]) -> tuple["Model", Sequence[Operation]]:
        """Return an equivalent model for these operations, and the operations converted for it.

        The returned model may merge states and arguments that no sequence of these operations can
        distinguish. The number and the order of the operations stay the same.
        """
        return self, operations

    def restore(self, order: Sequence[Operation]) -> Sequence[int]:
        """Return the indexes into `order`, rearranged so that the original model accepts them.

        Override this method only in a specialized model that accepts orders which the original
        model rejects. The new order contains the same operations with the same results.
        """
        return range(len(order))

    def dead_end(self) -> Hashable:
        """Return a state in which every legal operation is also legal in all other states.

        Read-only operations are exempt: they may be legal in the dead-end state alone. Only an
        operation that overwrites the state may lead from this state to a different one. Return
        `UNKNOWN` if the model has no dead-end state. Any model may return `UNKNOWN`: it can make
        the search slower, but never changes the result.
        """
        return UNKNOWN

    def partition(self, operations: Sequence[Operation]) -> Mapping[Hashable, list[int]]:
        """Map the name of each independent object to the positions of its operations."""
        parts: dict[Hashable, list[int]] = {}
        for position, operation in enumerate(operations):
            parts.setdefault(operation.key, []).append(position)
        return parts

    def describe_state(self, state: Hashable) -> str:
        """Return the state as text."""
        return "unset" if state is None else repr(state)


def accepted(model: Model, operation: Operation, *, argument: object, result: object) -> Operation:
    """Return a copy of the operation with this argument and result, for `accept` to return.

    Raises `HistoryError` if the model does not have the function.
    """
    if model.functions and operation.function not in model.functions:
        raise HistoryError(
            f"{type(model).__name__} has no function {operation.function!r}: "
            f"it has {', '.join(model.functions)}",
            line=operation.line,
        )
    return msgspec.structs.replace(operation, argument=argument, result=result)
