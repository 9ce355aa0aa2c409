"""The models of the option `--model`: registers, key-value store, queue, lock and others.

tools/check/README.md lists the operations of each. `model.Model` describes the methods.
"""

import bisect
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import ClassVar, Final, cast

import msgspec

from tools.check.history import UNKNOWN, HistoryError, Operation
from tools.check.model import Model, Trait, accepted
from tools.check.values import elements, exact, number, truth_of

_EARLIEST: Final = -(2**80)
_NEVER: Final = float("inf")


class _Unseen:
    """The type of `UNSEEN`."""

    def __repr__(self) -> str:
        return "a value that no result contains"


UNSEEN: Final = _Unseen()
"""A placeholder for any value that no operation in the history observes. Using one placeholder for
all such values reduces the number of states."""


class Register(Model):
    """A value: `read` returns it (None if it is unset), and `write` sets it."""

    functions: ClassVar[tuple[str, ...]] = ("read", "write")
    uses_process: ClassVar[bool] = False

    def __init__(
        self,
        initial: object = None,
        *,
        seen: frozenset[Hashable] | None = None,
        has_refusals: bool = False,
    ) -> None:
        """Create a register with an initial value. Only `specialize` passes the other arguments."""
        self._initial = exact(initial)
        self._seen = seen
        self._has_refusals = has_refusals

    def initial(self) -> Hashable:
        """Return the initial value."""
        return self._merge_unseen(self._initial)

    def dead_end(self) -> Hashable:
        """Return `UNSEEN` if the model is specialized and no cas in the history returned False."""
        return UNKNOWN if self._seen is None or self._has_refusals else UNSEEN

    def accept(self, operation: Operation) -> Operation:
        """Return the operation with its argument and result made hashable by `exact`."""
        return accepted(
            self, operation, argument=exact(operation.argument), result=exact(operation.result)
        )

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the result is correct, and the register's new value."""
        if operation.function == "write":
            return True, self._merge_unseen(operation.argument)
        return operation.result in (UNKNOWN, state), state

    def traits(self, operation: Operation) -> Trait:
        """Return the traits: a read does not change the state, and a write overwrites it."""
        return Trait.READS_ONLY if operation.function == "read" else Trait.OVERWRITES

    def specialize(self, operations: Sequence[Operation]) -> tuple["Register", Sequence[Operation]]:
        """Return a register that stores `UNSEEN` for each value that no read or cas looks for."""
        special = type(self)(
            self._initial,
            seen=frozenset(self._compared_value(operation) for operation in operations),
            has_refusals=any(
                each.function == "cas" and truth_of(each.result) is False for each in operations
            ),
        )
        return special, [special._merge_argument(operation) for operation in operations]

    def _merge_argument(self, operation: Operation) -> Operation:
        """Replace the written value by `UNSEEN` if no read returns it and no cas expects it."""
        if operation.function != "write":
            return operation
        return msgspec.structs.replace(operation, argument=self._merge_unseen(operation.argument))

    def _compared_value(self, operation: Operation) -> Hashable:
        """Return the value that the operation compares with the state, or `UNKNOWN`."""
        return operation.result if operation.function == "read" else UNKNOWN

    def _merge_unseen(self, value: object) -> Hashable:
        is_seen = self._seen is None or value in self._seen
        return value if is_seen else UNSEEN


class CasRegister(Register):
    """A register with `cas` [old, new], which returns False if the value was not `old`."""

    functions: ClassVar[tuple[str, ...]] = ("read", "write", "cas")

    def accept(self, operation: Operation) -> Operation:
        """Normalize the operation; raise `HistoryError` if the argument of a cas is not a pair."""
        argument = exact(operation.argument)
        if operation.function == "cas" and not (isinstance(argument, tuple) and len(argument) == 2):
            raise HistoryError(
                f"a cas needs the argument [old, new], not {operation.argument!r}",
                line=operation.line,
            )
        return accepted(self, operation, argument=argument, result=exact(operation.result))

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Extend `Register.step`: a cas must succeed if and only if the state equals `old`."""
        if operation.function != "cas":
            return super().step(state, operation)
        old, new = cast(tuple[object, object], operation.argument)
        if operation.result is UNKNOWN:
            return True, self._merge_unseen(new) if state == old else state
        if truth_of(operation.result) is False:
            return state != old, state
        return state == old, self._merge_unseen(new)

    def traits(self, operation: Operation) -> Trait:
        """Return the traits; a compare-and-set that returned False is read-only."""
        if operation.function != "cas":
            return super().traits(operation)
        if operation.result is UNKNOWN:
            return Trait.ALWAYS_LEGAL
        return Trait.READS_ONLY if truth_of(operation.result) is False else Trait.NONE

    def _merge_argument(self, operation: Operation) -> Operation:
        """Like `Register._merge_argument`, but also for the value that a cas writes."""
        if operation.function != "cas":
            return super()._merge_argument(operation)
        old, new = cast(tuple[object, object], operation.argument)
        return msgspec.structs.replace(operation, argument=(old, self._merge_unseen(new)))

    def _compared_value(self, operation: Operation) -> Hashable:
        if operation.function == "cas":
            return cast(tuple[Hashable, object], operation.argument)[0]
        return super()._compared_value(operation)


class KeyValue(Model):
    """Values by key: `get`, `put`, `append` (of strings) and `delete`.

    A get of a missing key returns None or "", and append treats it as "". If a delete returns a
    boolean, the boolean must say whether the key existed. Other results of a delete are ignored.
    """

    functions: ClassVar[tuple[str, ...]] = ("get", "put", "append", "delete")
    uses_process: ClassVar[bool] = False

    def __init__(
        self,
        initial: object = None,
        *,
        answers: frozenset[Hashable] | None = None,
        texts: Sequence[str] = (),
        has_deleted_key: bool = False,
    ) -> None:
        """Create a store whose keys have the value `initial`.

        The other parameters are only for `specialize`.
        """
        self._initial = exact(initial)
        self._answers = answers
        self._texts = texts
        """The sorted string results of all `get` operations. Empty if the history contains no
        append."""
        self._has_deleted_key = has_deleted_key

    def initial(self) -> Hashable:
        """Return the initial value of each key."""
        return self._merge_unseen(self._initial)

    def dead_end(self) -> Hashable:
        """Return `UNSEEN` if the model is specialized and no delete in the history found a key."""
        return UNKNOWN if self._answers is None or self._has_deleted_key else UNSEEN

    def accept(self, operation: Operation) -> Operation:
        """Normalize the operation; refuse it if it has no key or appends a non-string."""
        if operation.key is None:
            raise HistoryError(f"a {operation.function} needs a key", line=operation.line)
        if operation.function == "append" and not isinstance(operation.argument, str):
            raise HistoryError(
                f"an append needs a string, not {operation.argument!r}", line=operation.line
            )
        argument = None if operation.function == "get" else exact(operation.argument)
        return accepted(self, operation, argument=argument, result=exact(operation.result))

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the result is correct, and the key's new value."""
        result = operation.result
        match operation.function:
            case "get":
                is_empty = result in (None, "") and state in (None, "")
                return is_empty or result in (UNKNOWN, state), state
            case "put":
                return True, self._merge_unseen(operation.argument)
            case "append":
                if state is UNSEEN:
                    return True, UNSEEN
                return True, self._merge_unseen(
                    f"{'' if state is None else state}{operation.argument}"
                )
            case _:
                reported = truth_of(result)
                return reported is None or reported == (state is not None), None

    def traits(self, operation: Operation) -> Trait:
        """Return the traits of the operation."""
        match operation.function:
            case "get":
                return Trait.READS_ONLY
            case "put":
                return Trait.OVERWRITES
            case "append":
                return Trait.ALWAYS_LEGAL
            case _:
                reported = truth_of(operation.result)
                return {None: Trait.OVERWRITES, True: Trait.NONE, False: Trait.READS_ONLY}[reported]

    def specialize(self, operations: Sequence[Operation]) -> tuple["KeyValue", Sequence[Operation]]:
        """Return a store that uses `UNSEEN` for each value that no get can have observed.

        Appends can turn a value into the result of a get only if the value is a prefix of that
        result.
        """
        answers = frozenset(each.result for each in operations if each.function == "get")
        has_appends = any(each.function == "append" for each in operations)
        texts = {answer for answer in answers if isinstance(answer, str)} if has_appends else ()
        special = type(self)(
            self._initial,
            answers=answers,
            texts=sorted(texts),
            has_deleted_key=any(
                each.function == "delete" and truth_of(each.result) for each in operations
            ),
        )
        return special, [special._merge_argument(operation) for operation in operations]

    def _merge_argument(self, operation: Operation) -> Operation:
        """Replace the value of a put by `UNSEEN` if no get can have observed it."""
        if operation.function != "put":
            return operation
        return msgspec.structs.replace(operation, argument=self._merge_unseen(operation.argument))

    def _merge_unseen(self, value: object) -> Hashable:
        # Never replace None or "": `step` treats them as equal, so a get that returned one of them
        # may have observed the other.
        if value in (None, "") or self._answers is None or value in self._answers:
            return value
        text = str(value)
        place = bisect.bisect_left(self._texts, text)
        is_beginning = place < len(self._texts) and self._texts[place].startswith(text)
        return value if is_beginning else UNSEEN


class Counter(Model):
    """A number: `add`, `increment` and `decrement` (by 1 without an argument), `read` and `get`.

    `add_and_get` returns the new number. The results of `add`, `increment` and `decrement` are
    ignored.
    """

    functions: ClassVar[tuple[str, ...]] = (
        "add",
        "increment",
        "decrement",
        "add_and_get",
        "read",
        "get",
    )
    uses_process: ClassVar[bool] = False

    def __init__(self, initial: object = 0) -> None:
        self._initial = number(initial, "the initial value")

    def initial(self) -> Hashable:
        """Return the initial number."""
        return self._initial

    def accept(self, operation: Operation) -> Operation:
        """Return a copy of the operation whose argument is the signed amount to add."""
        if operation.function in ("read", "get"):
            return accepted(self, operation, argument=0, result=operation.result)
        argument = 1 if operation.argument is None else operation.argument
        amount = number(argument, f"the argument of {operation.function}", line=operation.line)
        sign = -1 if operation.function == "decrement" else 1
        return accepted(self, operation, argument=sign * amount, result=operation.result)

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the result is correct, and the counter's new value."""
        after = cast(float, state) + cast(float, operation.argument)
        has_result = operation.function in ("read", "get", "add_and_get")
        return not has_result or operation.result in (UNKNOWN, after), after

    def traits(self, operation: Operation) -> Trait:
        """Return the traits; a change whose result is ignored is always legal."""
        if operation.function in ("read", "get"):
            return Trait.READS_ONLY
        has_result = operation.function == "add_and_get" and operation.result is not UNKNOWN
        return Trait.NONE if has_result else Trait.ALWAYS_LEGAL


class Set(Model):
    """A set: `add`, `remove` and `contains` for one element, and `read` for all of them.

    If an add or remove returns a boolean, the boolean must say whether the operation changed the
    set. Other results are ignored.
    """

    functions: ClassVar[tuple[str, ...]] = ("add", "remove", "contains", "read")
    uses_process: ClassVar[bool] = False

    def __init__(self, initial: object = ()) -> None:
        self._initial = elements(initial, "the initial value")

    def initial(self) -> Hashable:
        """Return the initial set."""
        return self._initial

    def accept(self, operation: Operation) -> Operation:
        """Normalize the operation; raise `HistoryError` if its result has the wrong type."""
        if operation.function != "read":
            reported = truth_of(operation.result)
            if (
                operation.function == "contains"
                and operation.result is not UNKNOWN
                and reported is None
            ):
                raise HistoryError("a contains must return true or false", line=operation.line)
            return accepted(
                self, operation, argument=exact(operation.argument), result=operation.result
            )
        result = operation.result
        if result is not UNKNOWN:
            result = elements(result, "the result of a read", line=operation.line)
        return accepted(self, operation, argument=None, result=result)

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the result is correct, and the new set."""
        members = cast(frozenset[object], state)
        if operation.function == "read":
            return operation.result in (UNKNOWN, members), members
        reported = truth_of(operation.result)
        is_there = operation.argument in members
        if operation.function == "contains":
            return reported in (None, is_there), members
        one = frozenset((operation.argument,))
        after = members | one if operation.function == "add" else members - one
        return reported is None or reported == (after != members), after

    def traits(self, operation: Operation) -> Trait:
        """Return the traits of the operation."""
        reported = truth_of(operation.result)
        if operation.function in ("read", "contains") or reported is False:
            return Trait.READS_ONLY
        return Trait.NONE if reported else Trait.ALWAYS_LEGAL

    def partition(self, operations: Sequence[Operation]) -> Mapping[Hashable, list[int]]:
        """Group the operations by key, and also by element if no operation reads the whole set."""
        whole = {each.key for each in operations if each.function == "read"}
        parts: dict[Hashable, list[int]] = {}
        for position, each in enumerate(operations):
            name = each.key if each.key in whole else (each.key, each.argument)
            parts.setdefault(name, []).append(position)
        return parts


class Queue(Model):
    """A queue: `enqueue` adds a value, `dequeue` returns the oldest one, or None if it is empty."""

    functions: ClassVar[tuple[str, ...]] = ("enqueue", "dequeue")
    uses_process: ClassVar[bool] = False

    def __init__(self, initial: object = ()) -> None:
        values = exact(initial)
        if not isinstance(values, tuple):
            raise HistoryError(f"the initial value of a queue must be a list, not {initial!r}")
        self._initial = values

    def initial(self) -> Hashable:
        """Return the initial values, the oldest first."""
        return self._initial

    def accept(self, operation: Operation) -> Operation:
        """Normalize the operation; refuse to enqueue None, which stands for an empty queue."""
        is_enqueue = operation.function == "enqueue"
        if is_enqueue and operation.argument is None:
            raise HistoryError(
                "nil cannot be enqueued, because it is the result of a dequeue from an empty queue",
                line=operation.line,
            )
        return accepted(
            self,
            operation,
            argument=exact(operation.argument) if is_enqueue else None,
            result=None if is_enqueue else exact(operation.result),
        )

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the result is correct, and the new contents of the queue."""
        values = cast(tuple[Hashable, ...], state)
        if operation.function == "enqueue":
            return True, (*values, operation.argument)
        head = values[0] if values else None
        return operation.result in (UNKNOWN, head), values[1:]

    def traits(self, operation: Operation) -> Trait:
        """Return the traits of the operation."""
        if operation.function == "enqueue" or operation.result is UNKNOWN:
            return Trait.ALWAYS_LEGAL
        return Trait.READS_ONLY if operation.result is None else Trait.NONE

    def specialize(self, operations: Sequence[Operation]) -> tuple[Model, Sequence[Operation]]:
        """Return the faster `_Unordered` model if no value is enqueued twice.

        `Queue` itself fixes the order of concurrent enqueues when they are linearized, and a wrong
        order shows only when the values are dequeued, much later. With that model, the search would
        have to try every order of the enqueues.
        """
        enqueued = [each.argument for each in operations if each.function == "enqueue"]
        values = [*self._initial, *enqueued]
        if len(set(values)) < len(values):
            return self, operations
        return _Unordered(self._initial, operations), operations


class _Unordered(Model):
    """A queue whose state is the set of its values. No value is enqueued twice.

    A value `x` can be dequeued unless the queue contains a value whose enqueue returned before the
    enqueue of `x` was invoked. This rule accepts the same histories as a queue. Given an order that
    is legal here, the enqueues can be moved so that their order is that of the dequeues: let the
    enqueue of `x` take effect as soon as it and the enqueues of all values dequeued before `x` have
    been invoked. If a dequeue found the queue empty before `x` was added, also wait for that
    dequeue. The enqueue of `x` has not returned by this time, because otherwise `x` would have
    blocked one of the earlier dequeues. Nor has `x` been dequeued yet, because each of those values
    was enqueued before it was dequeued.

    If an enqueue never returned and its value was never dequeued, it can be left out without making
    the order illegal. A dequeue that never returned can only have removed a value that no other
    dequeue returned. Among those values, the model removes the one whose enqueue returned first,
    because it blocks every dequeue that any of the others would block.
    """

    functions: ClassVar[tuple[str, ...]] = ("enqueue", "dequeue")
    uses_process: ClassVar[bool] = False

    def __init__(self, initial: Sequence[Hashable], operations: Sequence[Operation]) -> None:
        self._initial = frozenset(initial)
        self._returned: dict[Hashable, float] = {}
        """When the enqueue of each value returned."""
        self._invoked: dict[Hashable, float] = {}
        for place, value in enumerate(initial):
            # Treat the initial values as if they were enqueued one by one before the history began.
            self._invoked[value] = self._returned[value] = _EARLIEST + place
        for each in operations:
            if each.function == "enqueue":
                value = each.argument
                self._invoked[value] = each.invoked_at
                self._returned[value] = _NEVER if each.returned_at is None else each.returned_at
        self._dequeued = frozenset(each.result for each in operations if each.function == "dequeue")

    def initial(self) -> Hashable:
        """Return the initial values."""
        return self._initial

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the returned value can be the oldest one, and the remaining values."""
        values = cast(frozenset[Hashable], state)
        if operation.function == "enqueue":
            return True, values | {operation.argument}
        result = operation.result
        if result is None:
            return not values, values
        if result is UNKNOWN:
            orphans = [value for value in values if value not in self._dequeued]
            if not orphans:
                return True, values
            result = min(orphans, key=self._returned.__getitem__)
            return True, values - {result} if self._can_be_head(result, values) else values
        return result in values and self._can_be_head(result, values), values - {result}

    def traits(self, operation: Operation) -> Trait:
        """Return the traits of the operation.

        An enqueue that never returned and whose value was never dequeued gets `READS_ONLY`, so that
        `Problem` leaves it out.
        """
        if operation.function == "enqueue":
            is_needless = operation.returned_at is None and operation.argument not in self._dequeued
            return Trait.READS_ONLY if is_needless else Trait.ALWAYS_LEGAL
        if operation.result is UNKNOWN:
            return Trait.ALWAYS_LEGAL
        return Trait.READS_ONLY if operation.result is None else Trait.NONE

    def restore(self, order: Sequence[Operation]) -> Sequence[int]:
        """Move the enqueues into first-in, first-out order, as the class docstring describes."""
        dequeued: list[Hashable] = []
        moments: list[tuple[float, float, int]] = []
        """The sort key of each operation: the time at which it takes effect, and two
        tie-breakers."""
        empty_before: dict[Hashable, tuple[float, float]] = {}
        enqueue_places: dict[Hashable, int] = {}
        now, last_empty = float(_EARLIEST), (float(_EARLIEST), 0.0)
        state: Hashable = self._initial
        for place, each in enumerate(order):
            now = max(now, each.invoked_at)
            _, after = self.step(state, each)
            if each.function == "enqueue":
                value = each.argument
                enqueue_places[value] = place
                empty_before[value] = last_empty
            elif after != state:
                dequeued.extend(cast(frozenset[Hashable], state) - cast(frozenset[Hashable], after))
            elif each.result is None:
                last_empty = (now, place + 0.5)
            moments.append((now, float(place), 0))
            state = after
        # Initial values have no enqueue operation. The key -1 sorts them first.
        remaining = sorted(
            cast(frozenset[Hashable], state), key=lambda value: enqueue_places.get(value, -1)
        )
        latest = (float(_EARLIEST), 0.0)
        for rank, value in enumerate([*dequeued, *remaining]):
            latest = max(latest, (self._invoked[value], -1.0), empty_before.get(value, latest))
            if value in enqueue_places:
                moments[enqueue_places[value]] = (*latest, rank)
        return sorted(range(len(order)), key=moments.__getitem__)

    def describe_state(self, state: Hashable) -> str:
        """Return the values in the queue in the order of their enqueues."""
        values = sorted(cast(frozenset[Hashable], state), key=self._invoked.__getitem__)
        return f"a queue of {values}"

    def _can_be_head(self, value: Hashable, values: frozenset[Hashable]) -> bool:
        invoked = self._invoked[value]
        return not any(self._returned[other] < invoked for other in values)


class Lock(Model):
    """A lock: `acquire` and `release`, which return False if they are refused.

    It is not reentrant, and only the process that holds it can release it.
    """

    functions: ClassVar[tuple[str, ...]] = ("acquire", "release")

    def __init__(self, initial: object = None) -> None:
        self._initial = initial

    def initial(self) -> Hashable:
        """Return the process that holds the lock at first, or None."""
        return self._initial

    def accept(self, operation: Operation) -> Operation:
        """Normalize the operation: every known result other than False becomes True."""
        result = operation.result
        if result is not UNKNOWN:
            result = truth_of(result) is not False
        return accepted(self, operation, argument=None, result=result)

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the result is correct, and the new holder."""
        process = operation.process
        can_do = state is None if operation.function == "acquire" else state == process
        after = process if operation.function == "acquire" else None
        is_right = operation.result in (UNKNOWN, can_do)
        return is_right, after if can_do else state

    def traits(self, operation: Operation) -> Trait:
        """Return the traits of the operation."""
        if operation.result is UNKNOWN:
            return Trait.ALWAYS_LEGAL
        return Trait.NONE if operation.result else Trait.READS_ONLY

    def describe_state(self, state: Hashable) -> str:
        """Return the holder of the lock."""
        return "free" if state is None else f"held by {state}"


class TodoList(Model):
    """The to-do list of `liferaft.recipes.todo`: `add`, `complete` and `items`.

    The timestamps of the items are ignored, because they come from the leader's clock.
    """

    functions: ClassVar[tuple[str, ...]] = ("add", "complete", "items")
    uses_process: ClassVar[bool] = False

    def __init__(self, initial: object = ()) -> None:
        if not isinstance(initial, list | tuple):
            raise HistoryError(f"the initial value of a to-do list must be a list, not {initial!r}")
        self._initial = tuple(item_of(item) for item in initial)

    def initial(self) -> Hashable:
        """Return the initial items, each as (id, text, added_by, done_by)."""
        return self._initial

    def accept(self, operation: Operation) -> Operation:
        """Return the operation with a pair as its argument, and with items as tuples."""
        line, argument, result = operation.line, operation.argument, operation.result
        is_answered = result is not UNKNOWN
        if operation.function == "items":
            argument = None
            if is_answered and not isinstance(result, list | tuple):
                raise HistoryError(f"items must return a list, not {result!r}", line=line)
            if isinstance(result, list | tuple):
                result = tuple(item_of(item, line=line) for item in result)
        else:
            first = "text" if operation.function == "add" else "item_id"
            argument = _pair(argument, first, line=line)
            if is_answered:
                result = None if _is_no_such_item(result) else item_of(result, line=line)
        return accepted(self, operation, argument=argument, result=result)

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the result is correct, and the new items."""
        items = cast(tuple[Hashable, ...], state)
        if operation.function == "items":
            return operation.result in (UNKNOWN, items), items
        first, by = cast(tuple[Hashable, str], operation.argument)
        if operation.function == "add":
            item: Hashable = (len(items) + 1, first, by, "")
            return operation.result in (UNKNOWN, item), (*items, item)
        if not (isinstance(first, int) and 1 <= first <= len(items)):
            return operation.result in (UNKNOWN, None), items
        number, text, added_by, done_by = cast(tuple[int, str, str, str], items[first - 1])
        item = (number, text, added_by, done_by or by or "somebody")
        after = (*items[: first - 1], item, *items[first:]) if not done_by else items
        return operation.result in (UNKNOWN, item), after

    def traits(self, operation: Operation) -> Trait:
        """Return the traits of the operation."""
        if operation.function == "items" or operation.result is None:
            return Trait.READS_ONLY
        return Trait.ALWAYS_LEGAL if operation.result is UNKNOWN else Trait.NONE

    def describe_state(self, state: Hashable) -> str:
        """Return a text with the number of items and the last five items."""
        items = cast(tuple[tuple[int, str, str, str], ...], state)
        last = ", ".join(
            f"{number}: {text!r}{' done' if done_by else ''}"
            for number, text, _, done_by in items[-5:]
        )
        return f"{len(items)} items{', the last: ' + last if last else ''}"


def item_of(value: object, *, line: int | None = None) -> Hashable:
    """Return an item as (id, text, added_by, done_by), from a mapping or an object."""
    fields = ("id", "text", "added_by", "done_by")
    if isinstance(value, Mapping):
        parts = [value.get(name, "") for name in fields]
    else:
        parts = [getattr(value, name, "") for name in fields]
    if not isinstance(parts[0], int) or not all(isinstance(part, str) for part in parts[1:]):
        raise HistoryError(f"{value!r} is not an item of a to-do list", line=line)
    return tuple(parts)


def _pair(argument: object, first: str, *, line: int | None) -> tuple[Hashable, str]:
    """Return the argument of an add or a complete as (text or item id, name of the user)."""
    value, by = argument, cast(object, "")
    if isinstance(argument, Mapping):
        value, by = argument.get(first), argument.get("by", "")
    elif isinstance(argument, list | tuple) and len(argument) == 2:
        value, by = argument
    if not isinstance(value, str | int) or not isinstance(by, str):
        raise HistoryError(
            f"{argument!r} is not {'a text' if first == 'text' else 'an ' + first}, nor a pair with"
            " a name",
            line=line,
        )
    return value, by


def _is_no_such_item(result: object) -> bool:
    if isinstance(result, Mapping):
        return result.get("error") == "NoSuchItem"
    return type(result).__name__ == "NoSuchItem"


MODELS: Final[Mapping[str, Callable[..., Model]]] = {
    "register": Register,
    "cas-register": CasRegister,
    "kv": KeyValue,
    "queue": Queue,
    "lock": Lock,
    "counter": Counter,
    "set": Set,
    "todo": TodoList,
}
"""The models by the names that `python -m tools.check --model` accepts."""
