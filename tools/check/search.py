"""`Search`: alternates between two search strategies until one of them reaches a verdict.

*Best first* continues with the configuration that is furthest along in the history. It finds a
linearization quickly if there is one, because most choices do not matter. *Breadth first* examines
all configurations before a return, then those before the next one. It proves quickly that there is
no linearization, because it can drop every configuration that another one dominates.

Each strategy can find the answer alone, and stores its own configurations. So either can be dropped
to save memory, and the answer of the other is still correct.

`order_to` returns the order of operations that a search has found.
"""

import heapq
from collections import deque
from collections.abc import Iterable
from typing import Final

from tools.check.expansion import Expansion, Node
from tools.check.model import Trait
from tools.check.problem import ALWAYS_LEGAL, ILLEGAL, INVOKED, RETURNED, Problem

SCANNED_MAX: Final = 64
"""How many configurations with the same position and state are compared for dominance. Beyond this
number, the search detects only exact duplicates. Each comparison takes 0.1 microseconds."""

ASSUMPTION_COST: Final = 50
"""The cost, in events, that best-first search assigns to linearizing an unanswered operation.

Each such operation can be linearized only once, and the search may need it to explain a later
result. In a test with 10 clients, values from 0 to 4 and 0.5 % unanswered operations, the search
took ten times as long with a cost of 0, and twice as long with a cost of 1,000.
"""

STEPS_ALONE_PER_EVENT: Final = 2
"""Best-first search runs alone for this many steps per event before breadth-first search starts.
That is usually enough for a linearizable history."""

STEPS_ALONE_MIN: Final = 1000

NODE_BYTES: Final = 520
"""Upper estimate of the bytes for one configuration: the `Node` and its entries in a list, a
dictionary and a queue. `Search` adds the size of the bit masks `must` and `can`."""


class BestFirst:
    """Continues with the configuration that is furthest along in the history.

    For this ranking, `ASSUMPTION_COST` is subtracted from a configuration's position for each
    unanswered operation that it assumes to have been executed.
    """

    def __init__(self, expansion: Expansion) -> None:
        self.admitted_count = 0
        self.deepest: Node | None = None
        self._expansion = expansion
        self._known: dict[tuple[int, int], list[tuple[int, int]]] = {}
        self._overflow: set[tuple[int, int, int, int]] = set()
        self._heap: list[tuple[int, int, Node, bool]] = []
        """The configurations still to examine, each as (cost, number, node, whether the returning
        operation was tried). The number decreases with each push, so the newest of the entries with
        equal cost is popped first."""
        self._number = 0
        self._push(expansion.begin())

    def run(self, steps_max: int) -> bool | None:
        """Continue the search; return whether there is a linearization, None if it is unknown."""
        expansion, heap = self._expansion, self._heap
        for _ in range(steps_max):
            if expansion.is_solved:
                return True
            if not heap:
                return False
            cost, _, node, was_tried = heapq.heappop(heap)
            if was_tried:
                self._push(expansion.after_others(node))
            else:
                if expansion.has_others(node):
                    self._number -= 1
                    heapq.heappush(heap, (cost + 1, self._number, node, True))
                self._push(expansion.after_returning(node))
        return None

    def dead_ends(self) -> list[Node]:
        """Return the configurations that got furthest. Only the first has its `parent` set."""
        assert self.deepest is not None
        others = [
            Node(position, state, must, can, False, False, None, -1)
            for (position, state), known in self._known.items()
            if position == self.deepest.position
            for must, can in known
        ]
        return [self.deepest, *others]

    def _push(self, nodes: list[Node]) -> None:
        for node in nodes:
            if self._is_new(node):
                self._number -= 1
                supposed = self._expansion.supposed_count(node)
                cost = ASSUMPTION_COST * supposed - node.position
                heapq.heappush(self._heap, (cost, self._number, node, False))
                if self.deepest is None or node.position > self.deepest.position:
                    self.deepest = node

    def _is_new(self, node: Node) -> bool:
        """Store a configuration, and return whether no stored one dominates it."""
        position, state, must, can = node[:4]
        known = self._known.get((position, state))
        if known is None:
            self._known[position, state] = [(must, can)]
        else:
            for other_must, other_can in known:
                if not ((other_must ^ must) | (other_can ^ can)) & ~(other_can & ~other_must):
                    return False
            if len(known) < SCANNED_MAX:
                known.append((must, can))
            else:
                key = (position, state, must, can)
                if key in self._overflow:
                    return False
                self._overflow.add(key)
        self.admitted_count += 1
        return True


class BreadthFirst:
    """Examines all configurations before one return, and then those before the next one."""

    def __init__(self, expansion: Expansion, seeds: list[Node] | None = None) -> None:
        self.admitted_count = 0
        self.position = -1
        self._expansion = expansion
        self._waiting: dict[int, dict[int, list[Node]]] = {}
        """The non-dominated configurations at later positions, by position and state."""
        self._here: dict[int, list[Node]] = {}
        """The non-dominated configurations at the current position, to compare with new ones."""
        self._queue: deque[Node] = deque()
        for node in expansion.begin() if seeds is None else seeds:
            self._add(node)

    def run(self, steps_max: int) -> bool | None:
        """Continue the search; return whether there is a linearization, None if it is unknown."""
        expansion, queue = self._expansion, self._queue
        for _ in range(steps_max):
            if expansion.is_solved:
                return True
            if not queue and not self._next_position():
                return False
            node = queue.popleft()
            if not any(other is node for other in self._here[node.state]):
                continue  # a configuration that was added later dominates this node
            if expansion.has_others(node):
                for child in expansion.after_others(node):
                    self._add(child)
            for child in expansion.after_returning(node):
                self._add(child)
        return None

    def dead_ends(self) -> list[Node]:
        """Return the configurations that got furthest in the history."""
        return [node for nodes in self._here.values() for node in nodes]

    def _next_position(self) -> bool:
        """Move to the next position that has configurations; return whether there is one."""
        if not self._waiting:
            return False
        self.position = min(self._waiting)
        self._here = self._waiting.pop(self.position)
        self._queue.extend(node for nodes in self._here.values() for node in nodes)
        return True

    def _add(self, node: Node) -> None:
        """Store a configuration unless another one dominates it, and remove those it dominates."""
        position, state, must, can = node[:4]
        is_here = position == self.position
        by_state = self._here if is_here else self._waiting.setdefault(position, {})
        known = by_state.setdefault(state, [])
        dominates_any = False
        for other in known:
            differing = (other.must ^ must) | (other.can ^ can)
            if not differing & ~(other.can & ~other.must):
                return
            dominates_any = dominates_any or not differing & ~(can & ~must)
        if dominates_any:
            known[:] = [
                other
                for other in known
                if ((other.must ^ must) | (other.can ^ can)) & ~(can & ~must)
            ]
        known.append(node)
        self.admitted_count += 1
        if is_here:
            self._queue.append(node)


class Search:
    """The search in the history of one object. It can be interrupted after any number of steps."""

    def __init__(self, problem: Problem) -> None:
        self.problem = problem
        self.expansion = Expansion(problem)
        self.answer: bool | None = None
        """Whether there is a linearization; None if it is not known yet."""
        self.dead_ends: list[Node] = []
        """The configurations that got furthest in the history, if no linearization exists."""
        self._strategies: deque[BestFirst | BreadthFirst] = deque([BestFirst(self.expansion)])
        """The remaining strategies, in the order in which they run next."""
        self._is_alone = True
        """True while best-first search runs alone, before breadth-first search is added."""
        self._steps_left_alone = STEPS_ALONE_PER_EVENT * len(problem.events) + STEPS_ALONE_MIN
        self._node_bytes = NODE_BYTES + 8 * (problem.bit_count // 30 + 1)

    @property
    def admitted_count(self) -> int:
        """Number of configurations in memory."""
        return sum(strategy.admitted_count for strategy in self._strategies)

    @property
    def bytes_used(self) -> int:
        """Upper estimate of the memory of the search."""
        return self.problem.bytes_used + self._node_bytes * self.admitted_count

    @property
    def is_over(self) -> bool:
        """Whether there is an answer, or both strategies were dropped."""
        return self.answer is not None or not self._strategies

    def run(self, steps_max: int) -> None:
        """Continue for `steps_max` steps, or until there is an answer."""
        assert not self.is_over
        if self._is_alone:
            self._steps_left_alone -= steps_max
            if self._steps_left_alone < 0:
                self._is_alone = False
                self._strategies.append(BreadthFirst(self.expansion))
        strategy = self._strategies[0]
        self._strategies.rotate(-1)
        self.answer = strategy.run(steps_max)
        if self.answer is False:
            self.dead_ends = strategy.dead_ends()

    def drop_largest(self) -> None:
        """Drop the strategy that uses most memory. If none is left, the search ends undecided."""
        self._is_alone = False
        self._strategies.remove(max(self._strategies, key=lambda strategy: strategy.admitted_count))


def order_to(problem: Problem, node: Node | None, *, final_operation: int = -1) -> list[int]:
    """Return the numbers of the linearized operations, in a legal order.

    `node` is a configuration of the search: the order contains all operations that returned before
    it. If `final_operation` is given, it is linearized at `node`, and the order covers the whole
    history.

    The search stores only the operations that it linearized explicitly. This function replays them
    to find the place of each operation that became optional.
    """
    taken: list[tuple[int, int]] = []
    stop = len(problem.events) if final_operation >= 0 or node is None else node.position
    if final_operation >= 0:
        assert node is not None
        taken.append((node.position, final_operation))
    while node is not None and node.parent is not None:
        taken.append((node.parent.position, node.operation))
        node = node.parent
    taken.reverse()
    order = _Replay(problem).run(taken, stop)
    places = problem.model.restore([problem.operations[number] for number in order])
    return [order[place] for place in places]


class _Replay:
    """Builds the full order: replays the explicitly linearized operations and inserts the rest."""

    def __init__(self, problem: Problem) -> None:
        self._problem = problem
        self._state = 0
        self._pending: dict[int, bool] = {}
        """Maps each pending operation that will return to whether it still needs a place in the
        order."""
        self._taken: list[int] = []
        self._neutral: dict[int, list[int]] = {}
        """`_neutral[n]` lists the operations that change nothing and are placed after the first `n`
        operations of `_taken`."""
        self._hidden: dict[int, list[int]] = {}
        """Operations whose effect the next linearized operation overwrites. The keys are as in
        `_neutral`. For each key, these operations are placed after the neutral ones."""

    def run(self, taken: list[tuple[int, int]], stop: int) -> list[int]:
        waiting = list(reversed(taken))
        for position, event in enumerate(self._problem.events):
            while waiting and waiting[-1][0] == position:
                self._take(waiting.pop()[1])
            if position >= stop:
                break
            if event.kind == RETURNED:
                assert not self._pending.pop(event.operation), (
                    "an operation returned without a place"
                )
            elif event.kind == INVOKED:
                self._pending[event.operation] = True
                self._settle([event.operation])
        return list(self._in_order())

    def _take(self, operation: int) -> None:
        traits = self._problem.automaton.traits
        if Trait.OVERWRITES in traits[operation]:
            hidden = [
                other
                for other, needs_place in self._pending.items()
                if needs_place and other != operation and traits[other] & ALWAYS_LEGAL
            ]
            self._place(self._hidden, hidden)
        target = self._move(operation)
        assert target != ILLEGAL, "the search linearized an operation that is not legal"

        self._state = target
        self._taken.append(operation)
        if operation in self._pending:
            self._pending[operation] = False
        self._settle(list(self._pending))

    def _settle(self, operations: list[int]) -> None:
        neutral = [
            each for each in operations if self._pending[each] and self._move(each) == self._state
        ]
        self._place(self._neutral, neutral)

    def _place(self, places: dict[int, list[int]], operations: list[int]) -> None:
        for operation in operations:
            self._pending[operation] = False
        places.setdefault(len(self._taken), []).extend(operations)

    def _move(self, operation: int) -> int:
        automaton = self._problem.automaton
        return automaton.after(self._state, automaton.class_of[operation])

    def _in_order(self) -> Iterable[int]:
        taken = set(self._taken)
        for gap in range(len(self._taken) + 1):
            for place in (self._neutral, self._hidden):
                yield from (each for each in place.get(gap, ()) if each not in taken)
            if gap < len(self._taken):
                yield self._taken[gap]
