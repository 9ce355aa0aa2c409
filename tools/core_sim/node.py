"""A simulated node.

`Machine` has the disk and the clock, which survive crashes. `Process` is the node from one start to
the next crash: it connects the `Executor` of real nodes to the simulated disk, network and clock.

`Snapshots` takes a snapshot after a random number of entries, and fetches snapshots in chunks. A
fetch resumes after a lost message, after a crash, and from another node with the same snapshot.
"""

import zlib
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Any, Final, Protocol

from liferaft.cluster.engine.executor import Executor
from liferaft.cluster.engine.pending import Proposal, Read, ReadKind
from liferaft.raft.config import RaftConfig
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import (
    Apply,
    ChangeAccepted,
    ChangeRejected,
    Compact,
    ConfigurationChanged,
    Effect,
    FetchSnapshot,
    Persist,
    ReadEntries,
    RestoreSnapshot,
    RoleChanged,
    TransferEnded,
)
from liferaft.raft.events import (
    ChangeAsked,
    EntriesRead,
    Event,
    Received,
    SnapshotFetched,
    SnapshotLost,
    SnapshotStored,
    TimePassed,
    TransferAsked,
)
from liferaft.raft.messages import Message
from liferaft.raft.types import Configuration, Entry, NodeId, Snapshot
from liferaft.sim.environment.fault_log import FaultLog
from liferaft.sim.triggers import Moment
from tools.core_sim.coverage import Marks, count_effects, mark_of_change
from tools.core_sim.disk import CoreDisk, SnapshotSettings, StoredSnapshot
from tools.core_sim.network import CoreNetwork
from tools.core_sim.scheduler import Scheduler
from tools.core_sim.state_machine import RegisterMachine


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


class Environment:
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
        pace: SnapshotSettings,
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
        environment: Environment,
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
        self.disk.snapshots.pace = environment.pace
        self._environment = environment
        self._random = random
        self.snapshot_random: Final = snapshot_random
        self.snapshot_every: Final = environment.pace.every * snapshot_random.choice((1, 1, 20))
        self._pauses = 0
        self._next_turn = 0.0

    # Start and crash.

    def start(self) -> None:
        """Start the node with the contents of the disk."""
        assert self.process is None, f"{self.node_id} runs already"
        assert not self.is_retired, f"{self.node_id} was removed"
        self.lives += 1
        self._environment.fault_log.end(self.node_id, "down")
        self.process = Process(self, self._environment, self._random)
        self._environment.watcher.started(self)

    def crash(self, why: str, *, is_silent: bool = False) -> None:
        """Crash the node. With `is_silent`, the messages of its last turn are not sent."""
        process, self.process = self.process, None
        assert process is not None, f"{self.node_id} is down already"
        process.end(is_silent=is_silent)
        self.trigger = None
        self.deferred.clear()
        self._pauses, self.is_paused = 0, False
        self._environment.fault_log.end(self.node_id, "paused")
        self._environment.fault_log.begin(self.node_id, "down", why)
        self.disk.crash()

    # Called by the scheduler.

    def receive(self, frame: list[Received]) -> None:
        """Pass a frame of messages to the node, if it is running."""
        if self.process is None:
            self._environment.marks["message to a node that is down"] += len(frame)
        else:
            self.process.executor.events += frame

    def turn(self) -> None:
        """Let the node process its waiting events, if there are any and the machine is not busy."""
        process = self.process
        if process is None or not (process.executor.events or process.has_requests):
            return
        if self.slowness and not self._is_free():
            return
        process.turn()

    def _is_free(self) -> bool:
        scheduler = self._environment.scheduler
        if scheduler.now >= self._next_turn:
            self._next_turn = scheduler.now + self.slowness
            return True
        scheduler.at(self._next_turn, self.number, _nothing, None)
        return False

    # Clock and pauses.

    def local_time(self) -> float:
        """Return the time that the machine's clock shows."""
        return self.offset + self.rate * self._environment.scheduler.now

    def virtual_time(self, local_time: float) -> float:
        """Return the virtual time at which the clock shows `local_time`, plus a nanosecond."""
        return (local_time - self.offset) / self.rate + 1e-9

    def set_clock(self, *, rate: float, jump: float = 0.0) -> None:
        """Change the clock's rate, and move the clock forward by `jump` seconds.

        With leader leases, the rate is kept within `lease_clock_error`, and the clock does not
        jump.
        """
        assert jump >= 0, "a monotonic clock does not go back"
        error = self._environment.config.lease_clock_error
        if error is not None:
            rate, jump = min(max(rate, 1 - error / 2), 1 + error / 2), 0.0
        now = self._environment.scheduler.now
        self.offset, self.rate = self.local_time() + jump - rate * now, rate
        if self.process is not None:
            self.process.reset_timer()

    def pause(self) -> int:
        """Pause the node as SIGSTOP does, and queue its calls.

        Returns how often the node was started, for `resume`.
        """
        self._pauses += 1
        self.is_paused = True
        self._environment.fault_log.begin(self.node_id, "paused", "paused")
        return self.lives

    def resume(self, life: int) -> None:
        """Undo one `pause`, unless the node has restarted since. The last one resumes the node."""
        if life != self.lives or not self._pauses:
            return
        self._pauses -= 1
        if not self._pauses:
            self.resume_all()

    def resume_all(self) -> None:
        """Undo every pause."""
        self._pauses, self.is_paused = 0, False
        self._environment.fault_log.end(self.node_id, "paused")
        calls, self.deferred = self.deferred, []
        scheduler = self._environment.scheduler
        for function, argument in calls:
            scheduler.at(scheduler.now, self.number, function, argument)


def _nothing(_: object) -> None:
    """Do nothing. The scheduled call gives a busy machine its next turn."""


ChangeAnswer = Callable[[ChangeAccepted | ChangeRejected], None]


class Process:
    """A node process between its start and its end."""

    def __init__(self, machine: "Machine", environment: "Environment", random: Random) -> None:
        self.has_requests = False
        """Whether commands or reads wait for a turn."""
        self.registers = RegisterMachine()
        self._machine = machine
        self._environment = environment
        self._marks = environment.marks
        held = machine.disk.open(self)
        self.core: Final = RaftCore(
            machine.node_id,
            environment.config,
            environment.first_configuration(machine.node_id),
            held.hard_state,
            held.log,
            now=machine.local_time(),
            random=Random(random.getrandbits(64)),
            snapshot=None if held.stored is None else held.stored.snapshot,
        )
        self._snapshots: Final = Snapshots(machine, environment, self)
        self._changes: deque[ChangeAnswer] = deque()
        self._configuration_index = 0
        self._is_over = False
        self._timer_at = inf
        self._timer = 0
        self.role = RoleChanged("follower", self.core.current_term, None)
        self._last_persisted = held.log.last
        handlers: dict[type, Callable[..., object]] = {
            Persist: self._persist,
            Apply: self._apply_entries,
            ReadEntries: machine.disk.read,
            ChangeAccepted: self._change_answered,
            ChangeRejected: self._change_answered,
            ConfigurationChanged: self._configuration_changed,
            TransferEnded: self._transfer_ended,
            FetchSnapshot: self._snapshots.fetch,
            RestoreSnapshot: self._restore,
            Compact: self._compact,
        }
        self.executor: Final = Executor(
            self.core, self, deliver=self._deliver, on_role=self._role_changed, handlers=handlers
        )
        if held.stored is not None:
            self._snapshots.recover(held.stored)
        self._arm_timer()

    def propose(self, command: bytes, proposal: Proposal) -> None:
        """Queue a command for the next turn."""
        self.executor.proposals.add([command], [proposal])
        self.has_requests = True

    def read(self, read: Read) -> None:
        """Queue a read for the next turn."""
        self.executor.reads.add(read, self._environment.reads)
        self.has_requests = True

    def change(self, target: Configuration, answer: ChangeAnswer) -> None:
        """Request a membership change in the next turn."""
        self._changes.append(answer)
        self.executor.events.append(ChangeAsked(target))

    def transfer(self, target: NodeId | None) -> None:
        """Request a leadership transfer in the next turn."""
        self.executor.events.append(TransferAsked(target))

    def turn(self) -> None:
        """Run one turn and check it; crash afterwards if the machine's trigger fires."""
        machine, executor, watcher = self._machine, self.executor, self._environment.watcher
        self.has_requests = False
        was_busy_leader = self.role.role == "leader" and len(executor.proposals) > 0
        watcher.before_turn(machine)
        events, effects = executor.run_turn(machine.local_time())
        executor.answer_reads()
        count_effects(self._marks, effects, executor.applied_index)
        if was_busy_leader and self.role.role != "leader":
            self._marks["leader deposed with commands under way"] += 1
        is_last = machine.trigger is not None and machine.trigger(events, effects)
        if not is_last:
            executor.flush()
        if self.core.deadline < self._timer_at:
            self._arm_timer()
        watcher.after_turn(machine, events, effects)
        if is_last:
            watcher.crashed(machine, "crashed")

    def end(self, *, is_silent: bool) -> None:
        """End the process without notice to clients.

        With `is_silent`, waiting messages are not sent.
        """
        self._is_over = True
        self._snapshots.end()
        if not is_silent:
            self.executor.flush()

    def reset_timer(self) -> None:
        """Reset the timer after a change of the clock."""
        self._timer_at = inf
        self._arm_timer()

    # Called by the disk and the timer.

    def stored(self, mark: int) -> None:
        """Send the messages that depend on writes up to this mark."""
        self.executor.stored(mark)

    def entries_read(self, first: int, entries: tuple[Entry, ...]) -> None:
        """Pass the requested entries to the core."""
        self.executor.events.append(EntriesRead(first, entries))

    def disk_failed(self) -> None:
        """Stop the node, because a failed sync must not be retried."""
        self._environment.watcher.crashed(self._machine, "its disk failed")

    def _arm_timer(self) -> None:
        """Set the timer to the core's deadline.

        Messages usually move the deadline before it expires.
        """
        deadline = self._timer_at = self.core.deadline
        self._timer += 1
        machine, scheduler = self._machine, self._environment.scheduler
        at = max(machine.virtual_time(deadline), scheduler.now)
        scheduler.at(at, machine.number, self._time_passed, self._timer)

    def _time_passed(self, timer: int) -> None:
        if timer != self._timer or self._is_over:
            return
        self._timer_at = inf
        if self._machine.local_time() >= self.core.deadline:
            self.executor.events.append(TimePassed())
        else:
            self._arm_timer()

    # Effects of the core.

    def _persist(self, effect: Persist) -> None:
        if effect.entries:
            if effect.entries[0].index <= self._last_persisted:
                self._marks["log truncated"] += 1
                if self._machine.disk.is_writing(effect.entries[0].index):
                    self._marks["log truncated while it was written"] += 1
            self._last_persisted = effect.entries[-1].index
        self._machine.disk.append(effect)

    def _deliver(self, target: NodeId, messages: tuple[Message, ...]) -> None:
        environment = self._environment
        environment.network.send(self._machine.number, environment.number_of[target], messages)

    def apply(self, entry: Entry) -> bytes:
        """Execute a command. The result names its entry, so that the client can have it checked."""
        return b"%d %d %d" % (self.registers.apply(entry.data), entry.index, entry.term)

    def _apply_entries(self, effect: Apply) -> None:
        for entry in effect.entries:
            self.executor.apply(entry)
        if self.executor.applied_index >= self._snapshots.due_at:
            self._snapshots.take()

    def _restore(self, effect: RestoreSnapshot) -> None:
        self._snapshots.restore(effect.snapshot)
        if effect.keeps_log:
            self._marks["snapshot installed, log kept"] += 1
        else:
            self._last_persisted = effect.snapshot.index
            self._machine.disk.reset(effect.snapshot)

    def _compact(self, effect: Compact) -> None:
        self._machine.disk.compact(effect.index)

    def _change_answered(self, effect: ChangeAccepted | ChangeRejected) -> None:
        is_accepted = isinstance(effect, ChangeAccepted)
        self._marks["change accepted" if is_accepted else "change refused"] += 1
        self._changes.popleft()(effect)

    def _configuration_changed(self, effect: ConfigurationChanged) -> None:
        if effect.index < self._configuration_index:
            self._marks["change taken back"] += 1
        self._configuration_index = effect.index
        if effect.is_committed:
            self._environment.watcher.members_committed(self._machine, effect)

    def _transfer_ended(self, effect: TransferEnded) -> None:
        self._marks["transfer done" if effect.problem is None else "transfer given up"] += 1

    def _role_changed(self, effect: RoleChanged) -> None:
        mark = mark_of_change(self.role, effect)
        if mark is not None:
            self._marks[mark] += 1
        self.role = effect


FETCH_TIMEOUT: Final = 0.05
"""Seconds until a chunk is requested again."""

TRIES_MAX: Final = 6
"""The number of consecutive timeouts after which a fetch fails."""

NEVER: Final = 2**62


@dataclass(slots=True)
class _Fetch:
    """A fetch in progress.

    `attempt` identifies the latest chunk request. It is 0 when all chunks have arrived.
    """

    effect: FetchSnapshot
    state: bytearray
    attempt: int = 0
    tries: int = 0


@dataclass(slots=True)
class _Chunk:
    """The reply to a request for a chunk; `piece` is None if the source lacks the snapshot."""

    attempt: int
    piece: bytes | None


class Snapshots:
    """Takes, fetches and restores a node's snapshots; the next one is taken at index `due_at`."""

    def __init__(self, machine: "Machine", environment: "Environment", process: Process) -> None:
        self.due_at = NEVER
        self._machine = machine
        self._environment = environment
        self._process = process
        self._files = machine.disk.snapshots
        self._random = machine.snapshot_random
        self._pace = environment.pace
        self._every = machine.snapshot_every
        self._marks = environment.marks
        self._is_over = False
        self._is_taking = False
        self._fetch: _Fetch | None = None
        self._attempts = 0
        self._schedule_next(0)

    def end(self) -> None:
        """Stop with the node; the snapshots on the disk remain."""
        self._is_over = True

    # Taking.

    def take(self) -> None:
        """Take a snapshot of the applied state, unless one is being written."""
        self._schedule_next(self._process.executor.applied_index)
        if self._is_taking:
            return
        core, index = self._process.core, self._process.executor.applied_index
        configuration = core.configuration_at(index)
        if not configuration.voters:
            return  # a node that was just added does not know the members at this index yet
        self._is_taking = True
        state = self._process.registers.encoded()
        snapshot = Snapshot(
            index,
            core.term_at(index),
            configuration,
            size_bytes=len(state),
            checksum=zlib.crc32(state),
        )
        self._environment.watcher.saw_snapshot(self._machine, snapshot, state)
        self._files.write(StoredSnapshot(snapshot, state), lambda ok: self._taken(snapshot, ok))

    def _taken(self, snapshot: Snapshot, is_stored: bool) -> None:
        self._is_taking = False
        if is_stored:
            self._marks["snapshot taken"] += 1
            self._process.executor.events.append(SnapshotStored(snapshot))

    def _schedule_next(self, index: int) -> None:
        if self._every:
            distance = self._random.randint(self._every // 2, self._every * 2)
            self.due_at = index + distance

    # Restoring.

    def recover(self, stored: StoredSnapshot) -> None:
        """Restore the snapshot that the disk holds when the node starts."""
        self._restore(stored.snapshot, stored.state)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the state by a snapshot that was fetched."""
        state = self._files.find(snapshot)
        assert state is not None, "a fetched snapshot must be on the disk"
        self._marks["snapshot installed"] += 1
        self._restore(snapshot, state)

    def _restore(self, snapshot: Snapshot, state: bytes) -> None:
        process = self._process
        process.registers.restore(state)
        process.executor.applied_index = snapshot.index
        self._environment.watcher.saw_snapshot(self._machine, snapshot, process.registers.encoded())
        self._schedule_next(self._process.executor.applied_index)

    # Fetching.

    def fetch(self, effect: FetchSnapshot) -> None:
        """Fetch a snapshot in chunks. This replaces a fetch in progress."""
        if self._fetch is not None:
            self._marks["snapshot fetch replaced"] += 1
        partial = self._files.partial
        state = bytearray()
        if partial is not None and partial.snapshot == effect.snapshot:
            state += partial.state
            self._marks["snapshot fetch resumed"] += bool(state)
        self._fetch = _Fetch(effect, state)
        self._continue_fetch(self._fetch)

    def _continue_fetch(self, fetch: _Fetch) -> None:
        snapshot, state = fetch.effect.snapshot, bytes(fetch.state)
        self._files.partial = StoredSnapshot(snapshot, state)
        if len(state) < snapshot.size_bytes:
            self._ask(fetch)
            return
        fetch.attempt = 0
        self._files.partial = None
        if zlib.crc32(state) != snapshot.checksum:
            self._lose(fetch)
            return
        self._files.write(StoredSnapshot(snapshot, state), lambda ok: self._fetched(fetch, ok))

    def _ask(self, fetch: _Fetch) -> None:
        self._attempts += 1
        fetch.attempt = attempt = self._attempts
        effect, offset = fetch.effect, len(fetch.state)
        environment, here = self._environment, self._machine.number
        source = environment.machines[environment.number_of[effect.source]]
        size = 1 + effect.snapshot.size_bytes // self._random.randint(1, self._pace.chunks_max)

        def serve(_: None) -> None:
            if source.process is None:
                return
            state = source.disk.snapshots.find(effect.snapshot)
            piece = None if state is None else state[offset : offset + size]
            environment.network.carry(source.number, here, self._answered, _Chunk(attempt, piece))

        environment.network.carry(here, source.number, serve, None)
        scheduler = environment.scheduler
        scheduler.at(scheduler.now + FETCH_TIMEOUT, here, self._timed_out, attempt)

    def _answered(self, chunk: _Chunk) -> None:
        fetch = self._fetch
        if self._is_over or fetch is None or chunk.attempt != fetch.attempt:
            return
        if chunk.piece is None:
            self._marks["snapshot to fetch was gone"] += 1
            self._files.partial = None
            self._lose(fetch)
            return
        if fetch.tries and fetch.state:
            self._marks["snapshot fetch resumed"] += 1
        fetch.tries = 0
        fetch.state += chunk.piece
        self._continue_fetch(fetch)

    def _timed_out(self, attempt: int) -> None:
        fetch = self._fetch
        if self._is_over or fetch is None or attempt != fetch.attempt:
            return
        fetch.tries += 1
        if fetch.tries < TRIES_MAX:
            self._ask(fetch)
        else:
            self._lose(fetch)

    def _fetched(self, fetch: _Fetch, is_stored: bool) -> None:
        if fetch is not self._fetch:
            self._marks["replaced snapshot fetch completed"] += 1
            return  # another snapshot was requested meanwhile; this one stays on the disk
        self._fetch = None
        snapshot = fetch.effect.snapshot
        if is_stored:
            is_late = snapshot.index <= self._process.core.commit_index
            self._marks["fetched snapshot was outdated"] += is_late
            self._process.executor.events.append(SnapshotFetched(snapshot))
        else:
            self._process.executor.events.append(SnapshotLost(snapshot))

    def _lose(self, fetch: _Fetch) -> None:
        self._fetch = None
        self._marks["snapshot fetch lost"] += 1
        self._process.executor.events.append(SnapshotLost(fetch.effect.snapshot))
