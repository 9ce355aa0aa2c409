"""A machine: its disk and clock, which survive crashes of its node."""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final, Protocol

from liferaft.cluster.pending import ReadKind
from liferaft.raft.config import RaftConfig
from liferaft.raft.effects import ConfigurationChanged, Effect
from liferaft.raft.events import Event, Received
from liferaft.raft.types import Configuration, NodeId, Snapshot
from liferaft.sim.environment.fault_log import FaultLog
from liferaft.sim.triggers import Moment
from tools.core_sim.disk import CoreDisk
from tools.core_sim.marks import Marks
from tools.core_sim.network import CoreNetwork
from tools.core_sim.node import Process
from tools.core_sim.scheduler import Scheduler
from tools.core_sim.shelf import SnapshotPace


class Watcher(Protocol):
    """Observes the events on the machines."""

    def started(self, machine: "Machine") -> None:
        """Handle the start of a node."""

    def before_turn(self, machine: "Machine") -> None:
        """Inspect a node before its turn."""

    def after_turn(
        self, machine: "Machine", events: Sequence[Event], effects: Sequence[Effect]
    ) -> None:
        """Inspect a node after its turn."""

    def crashed(self, machine: "Machine", why: str) -> None:
        """Handle a node that stopped after a disk failure or crashed at a chosen moment."""

    def members_committed(self, machine: "Machine", effect: ConfigurationChanged) -> None:
        """Handle a configuration that a node knows to be committed."""

    def saw_snapshot(self, machine: "Machine", snapshot: Snapshot, state: bytes) -> None:
        """Check the state of a snapshot that a node took or restored."""


class Surroundings:
    """The objects that all machines of a cluster share. `reads` selects how nodes answer reads.

    With leader leases, clocks do not jump, and their rates stay within `lease_clock_error`.
    """

    def __init__(
        self,
        *,
        scheduler: Scheduler,
        network: CoreNetwork,
        configuration: Configuration,
        config: RaftConfig,
        watcher: Watcher,
        marks: Marks,
        fault_log: FaultLog,
        pace: SnapshotPace,
        reads: ReadKind,
    ) -> None:
        self.scheduler: Final = scheduler
        self.network: Final = network
        self.configuration: Final = configuration
        self.config: Final = config
        self.watcher: Final = watcher
        self.marks: Final = marks
        self.fault_log: Final = fault_log
        self.pace: Final = pace
        self.reads: Final = reads
        self.machines: Final[list[Machine]] = []
        self.number_of: Final[dict[NodeId, int]] = {}

    def add(self, machine: "Machine") -> None:
        """Register a machine under its node's name. A name cannot be used twice."""
        assert machine.node_id not in self.number_of
        assert machine.number == len(self.machines)
        self.number_of[machine.node_id] = machine.number
        self.machines.append(machine)

    def first_configuration(self, node_id: NodeId) -> Configuration:
        """Return the initial configuration of a node.

        It is empty for a node that is added later.
        """
        is_first = node_id in self.configuration.voters
        return self.configuration if is_first else Configuration(voters=())


class Machine:
    """A machine with a disk and a clock, which survive crashes of its node.

    The clock shows `offset + rate * virtual time`, in seconds.
    """

    def __init__(
        self,
        number: int,
        node_id: NodeId,
        around: Surroundings,
        disk: CoreDisk,
        *,
        random: Random,
        snapshot_random: Random,
    ) -> None:
        self.number: Final = number
        self.node_id: Final = node_id
        self.disk: Final = disk
        self.process: Process | None = None
        self.lives = 0
        self.is_retired = False
        self.trigger: Moment | None = None
        self.is_paused = False
        self.deferred: list[tuple[Callable[[Any], None], Any]] = []
        self.slowness = 0.0
        self.offset = random.uniform(0.0, 1e5)
        self.rate = 1.0
        self.disk.snapshots.pace = around.pace
        self._around = around
        self._random = random
        self.snapshot_random: Final = snapshot_random
        self.snapshot_every: Final = around.pace.every * snapshot_random.choice((1, 1, 20))
        self._pauses = 0
        self._next_turn = 0.0

    # Start and crash.

    def start(self) -> None:
        """Start the node with the contents of the disk."""
        assert self.process is None, f"{self.node_id} runs already"
        assert not self.is_retired, f"{self.node_id} was removed"
        self.lives += 1
        self._around.fault_log.end(self.node_id, "down")
        self.process = Process(self, self._around, self._random)
        self._around.watcher.started(self)

    def crash(self, why: str, *, is_silent: bool = False) -> None:
        """Crash the node. With `is_silent`, the messages of its last turn are not sent."""
        process, self.process = self.process, None
        assert process is not None, f"{self.node_id} is down already"
        process.end(is_silent=is_silent)
        self.trigger = None
        self.deferred.clear()
        self._pauses, self.is_paused = 0, False
        self._around.fault_log.end(self.node_id, "paused")
        self._around.fault_log.begin(self.node_id, "down", why)
        self.disk.crash()

    # Called by the scheduler.

    def receive(self, frame: list[Received]) -> None:
        """Pass a frame of messages to the node, if it is running."""
        if self.process is None:
            self._around.marks["message to a node that is down"] += len(frame)
        else:
            self.process.events += frame

    def turn(self) -> None:
        """Let the node process its waiting events, if there are any and the machine is not busy."""
        process = self.process
        if process is None or not (process.events or process.is_asked):
            return
        if self.slowness and not self._is_free():
            return
        process.turn()

    def _is_free(self) -> bool:
        scheduler = self._around.scheduler
        if scheduler.now >= self._next_turn:
            self._next_turn = scheduler.now + self.slowness
            return True
        scheduler.at(self._next_turn, self.number, _nothing, None)
        return False

    # Clock and pauses.

    def local_time(self) -> float:
        """Return the time that the machine's clock shows."""
        return self.offset + self.rate * self._around.scheduler.now

    def virtual_time(self, local_time: float) -> float:
        """Return the virtual time at which the clock shows `local_time`, plus a nanosecond."""
        return (local_time - self.offset) / self.rate + 1e-9

    def set_clock(self, *, rate: float, jump: float = 0.0) -> None:
        """Change the clock's rate, and move the clock forward by `jump` seconds.

        With leader leases, the rate is kept within `lease_clock_error`, and the clock does not
        jump.
        """
        assert jump >= 0, "a monotonic clock does not go back"
        error = self._around.config.lease_clock_error
        if error is not None:
            rate, jump = min(max(rate, 1 - error / 2), 1 + error / 2), 0.0
        now = self._around.scheduler.now
        self.offset, self.rate = self.local_time() + jump - rate * now, rate
        if self.process is not None:
            self.process.look_at_clock()

    def pause(self) -> int:
        """Pause the node as SIGSTOP does, and queue its calls.

        Returns the number of its current life.
        """
        self._pauses += 1
        self.is_paused = True
        self._around.fault_log.begin(self.node_id, "paused", "paused")
        return self.lives

    def resume(self, life: int) -> None:
        """Undo one `pause` of that life. The node resumes when all pauses are undone."""
        if life != self.lives or not self._pauses:
            return
        self._pauses -= 1
        if not self._pauses:
            self.resume_all()

    def resume_all(self) -> None:
        """Undo every pause."""
        self._pauses, self.is_paused = 0, False
        self._around.fault_log.end(self.node_id, "paused")
        calls, self.deferred = self.deferred, []
        scheduler = self._around.scheduler
        for function, argument in calls:
            scheduler.at(scheduler.now, self.number, function, argument)


def _nothing(_: object) -> None:
    """Do nothing. The scheduled call gives a busy machine its next turn."""
