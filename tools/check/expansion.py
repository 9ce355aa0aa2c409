"""The rules of the search: the successors of a configuration, and which of them to ignore.

This is the search of Wing and Gong with the improvements of Lowe ("Testing for linearizability",
2017). The search advances through the invocations and returns of the history in order. An operation
is *pending* between its invocation and its return, and it is *linearized* when it gets its place in
the order. The search linearizes operations as late as possible: only just before the return of some
operation.

A *configuration* is (position, state, must, can): the object is in `state` before the return event
at `position`. The pending operations in `must` must still be linearized before they return, and
those in `can` may be. An operation in `can` but not in `must` is *optional*: either it never
returns, or it already has a place at which it has no visible effect. When the search linearizes an
operation explicitly, it removes the operation from both sets.

These rules make the search small without changing its result. A rule ignores a configuration only
if the search also examines one that is at least as good:

1. *Neutral operations.* An operation in `must` that is legal and leaves the state unchanged becomes
   optional, because it can be placed at the current point of the order. The search may still
   linearize it explicitly at a later point.
2. *Overwritten operations.* When an operation that overwrites the state is linearized, all pending
   operations that are always legal become optional: they can be placed just before the overwriting
   operation, which hides their effect.
3. *Dominance.* A configuration is ignored if another one with the same position and state differs
  only in operations that are optional in that other configuration. By rule 1, every order that
  completes the ignored configuration also completes the other one.
4. *No effect.* An operation that leaves the state unchanged is not linearized explicitly, because
  it is optional by rule 1. The exception is an overwriting operation that makes other operations
  optional by rule 2.
5. *Unobserved state.* If an operation can be left out (because it is optional or always legal), and
   no other operation needs the state after it, then no overwriting operation is linearized next at
   the same position. The search also tries the overwriting operation alone, which reaches the same
   state and leaves at least as many operations optional.
6. *The returning operation is not overwritten.* Rule 2 does not apply to the returning operation.
   The search gets the same order by linearizing the returning operation now, and the overwriting
   operation after the return.
7. *Equal operations.* Of two operations of the same class, the one that returns first is linearized
   first, unless it is optional and the other is not. Both orders give the same results, and the
   operation that returns later can be postponed for longer. An operation that never returns comes
   last.
8. *Last chance.* An optional operation that is about to return is either left out or linearized
  now. The search creates one configuration without the operation, and one that has it in `must`.
9. *Dead end.* An operation that can be left out is not linearized if it leads to the model's dead
   end. That state cannot help: every operation that is legal in it is legal in all other states
   too, and only an overwriting operation can leave it.
10. *Independent operations.* If two operations can be linearized in either order with the same
  final state, neither overwrites it, and no operation needs the state between them, then only one
  order is examined. If one of the two is the returning operation, it is linearized first.

The tests compare the results with those of a simple checker that tries all orders.
"""

from typing import Final, NamedTuple

from tools.check.model import Trait
from tools.check.problem import ILLEGAL, INVOKED, RETURNED, Problem

_PLACES_KEPT_MAX: Final = 256
"""Maximum number of positions for which `Option`s are cached; computing them again is fast."""


class Node(NamedTuple):
    """A state of the search, just before the return of an operation that still needs a place."""

    position: int
    state: int
    must: int
    can: int
    is_unobserved: bool
    """Whether no operation needs `state`, so the next operation must not overwrite it (rule 5)."""
    is_last_chance: bool
    """Whether the returning operation is in `must` only because of rule 8."""
    parent: "Node | None"
    operation: int
    """The operation that was linearized after `parent`; -1 for none."""


class Option(NamedTuple):
    """An operation that can be linearized in a state, before the return at a position."""

    operation: int
    bit: int
    target: int
    """The state after the operation."""
    is_overwrite: bool
    is_always_legal: bool
    earlier_twins: int
    """Bit mask of the operations of the same class that return before `operation` (rule 7)."""
    neutral: int
    """Bit mask of the pending operations that leave `target` unchanged (rule 1)."""
    observers: int
    """Bit mask of the operations in `neutral` that are not legal in every state. These operations
    may need the state `target`."""


class Expansion:
    """Computes the successors of a configuration, using the rules in the module docstring."""

    def __init__(self, problem: Problem) -> None:
        self.problem = problem
        self.is_solved = False
        """Whether the search has reached the end of the history, so a legal order exists."""
        self.solution: Node | None = None
        """The configuration in which `final_operation` was linearized, or None."""
        self.final_operation = -1
        """The last operation that the search linearized explicitly in the solution, or -1."""
        self._automaton = problem.automaton
        self._moves = problem.automaton.moves
        self._class_of = problem.automaton.class_of
        self._dead_end = problem.automaton.dead_end
        self._overwrites = [Trait.OVERWRITES in traits for traits in problem.automaton.class_traits]
        self._may_matter = [
            self._can_matter(class_number, traits)
            for class_number, traits in enumerate(problem.automaton.class_traits)
        ]
        self._neutral: dict[int, dict[int, int]] = {}
        self._options: dict[int, dict[int, list[Option]]] = {}

    def begin(self) -> list[Node]:
        """Return the configurations at which the search starts."""
        found: list[Node] = []
        self._reach(found, (0, 0, 0, 0), None, -1)
        return found

    def after_returning(self, node: Node) -> list[Node]:
        """Linearize the returning operation, and return the successor configurations.

        The successor that is furthest along in the history is at the end of the list.
        """
        position, state, must, can, is_unobserved, is_last_chance, _, _ = node
        level = self.problem.levels[position]
        assert level is not None
        if is_unobserved and level.is_overwrite:
            return []  # rule 5
        target = self._automaton.after(state, level.class_number)
        if target == ILLEGAL or (is_last_chance and target == self._dead_end):
            return []  # rule 9
        if not level.is_overwrite and self._could_be_after(node, level.class_number, target):
            return []  # rule 10
        must &= ~level.bit
        if level.is_overwrite:
            must &= ~level.always_legal  # rule 2
        must &= ~self._neutral_at(position, target)  # rule 1
        found: list[Node] = []
        self._reach(found, (position, target, must, can & ~level.bit), node, level.operation)
        return found

    def after_leaving_out(self, node: Node) -> list[Node]:
        """Skip the returning operation as if it did not exist, and return the successors."""
        level = self.problem.levels[node.position]
        assert level is not None
        must, can = node.must & ~level.bit, node.can & ~level.bit
        found: list[Node] = []
        self._reach(found, (node.position, node.state, must, can), node, -1)
        return found

    def supposed_count(self, node: Node) -> int:
        """Return how many operations that never return were linearized on the way to `node`."""
        level = self.problem.levels[node.position]
        assert level is not None
        return level.no_return_count - (node.can >> self.problem.width).bit_count()

    def has_others(self, node: Node) -> bool:
        """Return False if a cheap test shows that `after_others` would find no successor."""
        level = self.problem.levels[node.position]
        assert level is not None
        # Suppose that the returning operation is always legal. By rule 5, it is worth linearizing a
        # different operation first only if some pending operation changes the state without
        # overwriting it, or needs a particular state.
        return not level.is_always_legal or bool(
            node.can & level.others | node.must & ~level.always_legal
        )

    def after_others(self, node: Node) -> list[Node]:
        """Try to linearize each pending operation other than the returning one.

        Return the successor configurations. Those for the operation that returns soonest are at the
        end of the list, because `BestFirst` breaks ties in favour of the last one added.
        """
        position, state, must, can, is_unobserved, _, _, _ = node
        level = self.problem.levels[position]
        assert level is not None
        others, hidden = level.others, level.always_legal & ~level.bit  # rule 6
        groups: list[list[Node]] = []
        for option in self._options_at(position, state):
            (
                operation,
                bit,
                target,
                is_overwrite,
                is_always_legal,
                earlier_twins,
                neutral,
                observers,
            ) = option
            if not bit & can or (is_overwrite and is_unobserved):
                continue  # rule 5
            if earlier_twins and (earlier_twins & must if bit & must else earlier_twins & can):
                continue  # rule 7
            if operation < node.operation and not is_overwrite:
                class_number = self._class_of[operation]
                if self._could_be_after(node, class_number, target):
                    continue  # rule 10
            can_after = can & ~bit
            can_be_left_out = is_always_legal or not bit & must
            is_unseen = can_be_left_out and not observers & must & ~bit
            if is_unseen and not can_after & others:
                continue  # rule 5: every operation that could follow overwrites the state
            if can_be_left_out and target == self._dead_end:
                continue  # rule 9
            must_after = must & ~bit
            if is_overwrite:
                if target == state and not must_after & hidden:
                    continue  # rule 4
                must_after &= ~hidden  # rule 2
            must_after &= ~neutral  # rule 1
            groups.append(self._taken(node, option, must_after, can_after, is_unseen=is_unseen))
        groups.reverse()
        return [child for group in groups for child in group]

    def _taken(
        self, node: Node, option: Option, must: int, can: int, *, is_unseen: bool
    ) -> list[Node]:
        """Linearize the operation of `option`, and return the successors.

        `must` and `can` are the bit masks of the pending operations after this step.
        """
        level = self.problem.levels[node.position]
        assert level is not None
        if must & level.bit:
            child = (node.position, option.target, must, can, is_unseen, node.is_last_chance)
            return [Node(*child, node, option.operation)]
        found: list[Node] = []
        self._reach(found, (node.position, option.target, must, can), node, option.operation)
        return found

    def _reach(
        self,
        found: list[Node],
        begin: tuple[int, int, int, int],
        parent: Node | None,
        operation: int,
    ) -> None:
        """Advance through the history until an operation in `must` returns.

        Add the configurations that are reached to `found`.

        `begin` is (position, state, must, can), and `operation` the one that was just linearized.
        """
        place, state, must, can = begin
        moves = self._moves[state]
        events = self.problem.events
        for position in range(place, len(events)):
            kind, bit, class_number, _ = events[position]
            if kind == RETURNED:
                if must & bit:
                    here = (position, state, must, can, False, False)
                    found.append(Node(*here, parent, operation))
                    return
                if can & bit:
                    if self._may_matter[class_number]:  # rule 8
                        chance = (position, state, must | bit, can, False, True)
                        found.append(Node(*chance, parent, operation))
                    can ^= bit
            else:
                can |= bit
                if kind == INVOKED:
                    target = moves.get(class_number)
                    if target is None:
                        target = self._automaton.move(state, class_number)
                    if target != state:  # rule 1
                        must |= bit
        self.is_solved = True
        self.solution, self.final_operation = parent, operation

    def _could_be_after(self, node: Node, class_number: int, target: int) -> bool:
        """Return whether `node.operation` and a following operation can be swapped (rule 10).

        The following operation has the class `class_number`. `target` is the state after both
        operations.
        """
        parent, last = node.parent, node.operation
        if parent is None or parent.position != node.position:
            return False
        last_class = self._class_of[last]
        if last_class == class_number or self._overwrites[last_class]:
            return False
        if node.must != parent.must & ~self.problem.bits[last]:
            return False  # a third operation needed the state between the two
        between = self._automaton.after(parent.state, class_number)
        return between != ILLEGAL and self._automaton.after(between, last_class) == target

    def _can_matter(self, class_number: int, traits: Trait) -> bool:
        """Return whether linearizing an optional operation of this class can help (rules 4, 9)."""
        if Trait.OVERWRITES in traits:
            return self._automaton.after(0, class_number) != self._dead_end
        return Trait.READS_ONLY not in traits

    def _neutral_at(self, position: int, state: int) -> int:
        """Return the pending operations before `position` that leave the state unchanged."""
        by_state = self._neutral.get(position)
        if by_state is None:
            if len(self._neutral) >= _PLACES_KEPT_MAX:
                self._neutral.clear()
            by_state = self._neutral[position] = {}
        neutral = by_state.get(state)
        if neutral is None:
            level = self.problem.levels[position]
            assert level is not None
            neutral = 0
            moves, class_of = self._moves[state], self._class_of
            for place, operation in enumerate(level.pending):
                if operation >= 0:
                    class_number = class_of[operation]
                    target = moves.get(class_number)
                    if target is None:
                        target = self._automaton.move(state, class_number)
                    if target == state:
                        neutral |= 1 << place
            by_state[state] = neutral
        return neutral

    def _options_at(self, position: int, state: int) -> list[Option]:
        """Return the operations that are worth linearizing in this state (rules 4 and 7)."""
        by_state = self._options.get(position)
        if by_state is None:
            if len(self._options) >= _PLACES_KEPT_MAX:
                self._options.clear()
            by_state = self._options[position] = {}
        options = by_state.get(state)
        if options is None:
            options = by_state[state] = self._make_options(position, state)
        return options

    def _make_options(self, position: int, state: int) -> list[Option]:
        level = self.problem.levels[position]
        assert level is not None
        options: list[Option] = []
        for candidate in self.problem.candidates(position):
            if candidate.class_number == level.class_number:
                continue  # rule 7: the returning operation is of the same class
            target = self._automaton.after(state, candidate.class_number)
            if target == ILLEGAL or (target == state and not candidate.is_overwrite):
                continue  # rule 4
            neutral = self._neutral_at(position, target)
            options.append(
                Option(
                    candidate.operation,
                    candidate.bit,
                    target,
                    candidate.is_overwrite,
                    candidate.is_always_legal,
                    candidate.earlier_twins,
                    neutral,
                    neutral & ~level.always_legal,
                )
            )
        return options
