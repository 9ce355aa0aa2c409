"""Checks that two runs of one actor's commands overlap only after a lost lease."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from liferaft.actors.context import current_attempt
from liferaft.actors.store.placement import Placement
from liferaft.actors.worker.turn import RunningTurn
from liferaft.cluster.status.observer import DriverCycle
from liferaft.raft.core import RaftCore
from liferaft.raft.types import NodeId
from liferaft.testing.sim.checks.violation import PropertyViolated
from liferaft.testing.sim.world import World


class OverlapChecker:
    """A `CycleObserver` that follows the leases of workers, and the commands that they run.

    Either of two runs may be the one without a lease: a paused worker can begin its method late.
    """

    def __init__(self, world: World, outcomes: Counter[str]) -> None:
        self.is_restored = False
        """Whether a restore has begun. It ends all leases, and repeats the numbers of turns."""
        self._world = world
        self._outcomes = outcomes
        self._worker_of_turn: dict[int, int] = {}
        # For each worker, the applied index of the node on which it has first appeared.
        self._registered_at: dict[int, int] = {}
        self._lost: set[int] = set()
        # For each actor, the turns in which one of its commands runs.
        self._running = defaultdict[str, list[int]](list)

    def node_started(self, node_id: NodeId, core: RaftCore, now: Callable[[], float]) -> None:
        """See `CycleObserver`."""

    def cycle(self, node_id: NodeId, now: float, cycle: DriverCycle) -> None:
        """Note the turns that a node has given out, and the leases that it has ended."""
        del now
        placement: Placement = vars(self._world.instances[node_id]["ActorStore"])["_placement"]
        for turn in placement.assignments.values():
            self._worker_of_turn[turn.number] = turn.worker
        for worker in placement.workers.values():
            self._registered_at.setdefault(worker.id, cycle.applied_index)
            if worker.lease.has_ended:
                self._lost.add(worker.id)
        for worker_id, index in self._registered_at.items():
            if worker_id not in placement.workers and cycle.applied_index > index:
                self._lost.add(worker_id)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Count a block as a run of the current command, and compare it with the other runs."""
        attempt = current_attempt()
        assert attempt is not None
        turn = attempt.owner
        assert isinstance(turn, RunningTurn)
        others = self._running[turn.actor]
        for other in others:
            if self._has_lost_lease(other) or self._has_lost_lease(turn.number):
                self._outcomes["overlapping commands"] += 1
            else:
                detail = f"{turn.actor} runs in the turns {other} and {turn.number} at once"
                self._world.violate(PropertyViolated("overlap without a lost lease", detail))
        others.append(turn.number)
        try:
            yield
        finally:
            others.remove(turn.number)

    def _has_lost_lease(self, turn_number: int) -> bool:
        return self.is_restored or self._worker_of_turn[turn_number] in self._lost
