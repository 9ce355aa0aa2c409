"""One run: a cluster of Raft cores with clients and faults, and its checks.

The run depends only on the seed and the options. Its digest covers every event and effect of every
node, in order.

- After every turn of a node: the safety properties in liferaft.sim.checks.safety.
- After some turns, because they are slow: the invariants in liferaft.raft.invariants. These are the
  turns that change a role, and one in `SAMPLED` others.
- With every answer to a client: linearizability, and that no acknowledged write is lost.
- At the end: progress within `PROGRESS_SECONDS` after the last fault, equal states on all nodes,
  and that each command was executed once.
"""

import hashlib
from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Final

import msgspec
from msgspec.structs import replace

from liferaft.cluster.engine.pending import ReadKind
from liferaft.errors import InvariantViolated
from liferaft.raft.config import RaftConfig
from liferaft.raft.configuration import members
from liferaft.raft.effects import ConfigurationChanged, Effect, RoleChanged
from liferaft.raft.events import Event
from liferaft.raft.invariants import Observation, check_state, check_transition
from liferaft.raft.invariants import observe as look_at
from liferaft.raft.types import Configuration, Snapshot
from liferaft.sim.checks.safety import SafetyChecker
from liferaft.sim.environment.fault_log import FaultLog, FaultSpan
from liferaft.sim.options import FaultStep, SimulationOptions
from liferaft.sim.report.events import TurnObserver
from liferaft.sim.run import SimulationFailed, SimulationResult, undisturbed
from tools.core_sim.clients import Client, History, Load
from tools.core_sim.coverage import Marks, no_marks
from tools.core_sim.disk import CoreDisk
from tools.core_sim.faults.injector import FaultInjector, Step
from tools.core_sim.faults.schedule import (
    ALL_KINDS,
    FAMILY_OF,
    Plan,
    counts_of,
    draw_schedule,
    plan_of,
)
from tools.core_sim.network import CoreNetwork
from tools.core_sim.node import Environment, Machine
from tools.core_sim.options import draw_config, draw_lease, draw_load
from tools.core_sim.scheduler import NO_HOST, Scheduler
from tools.core_sim.snapshot_check import SnapshotCheck
from tools.core_sim.state_machine import executed_once

PROGRESS_SECONDS: Final = 20.0
"""The longest time, in virtual seconds, that a cluster may take to recover after the last fault."""

SAMPLED: Final = 32
"""One in `SAMPLED` turns is checked against all invariants in raft/invariants.py."""


def simulate_core(
    seed: int,
    options: SimulationOptions,
    *,
    observers: Sequence[TurnObserver] = (),
    fault_log: FaultLog | None = None,
) -> SimulationResult:
    """Run one cluster of Raft cores under faults, and check its guarantees.

    `fault_log` records the faults. Raises `SimulationFailed` when a guarantee is violated.
    """
    fault_log = fault_log or FaultLog()
    world = CoreWorld(seed, options, observers, fault_log)
    try:
        with undisturbed():
            return world.run()
    except (InvariantViolated, AssertionError) as violation:
        fault_log.violated()
        raise SimulationFailed(
            seed,
            str(violation) or repr(violation),
            options.command(seed),
            tuple((step.number, step.at) for step in world.schedule),
        ) from violation
    finally:
        fault_log.finish()


class CoreWorld:
    """One run of one seed."""

    def __init__(
        self,
        seed: int,
        options: SimulationOptions,
        observers: Sequence[TurnObserver] = (),
        fault_log: FaultLog | None = None,
    ) -> None:
        nodes, profile = options.nodes, options.profile
        self.seed: Final = seed
        self.scheduler: Final = Scheduler()
        fault_log = fault_log or FaultLog()
        fault_log.now = lambda: self.scheduler.now
        self.marks: Final[Marks] = no_marks()
        self._seconds = options.seconds
        self._faults: Counter[str] = Counter()
        self._observers = tuple(observers)
        self._trace: Final = Trace()
        self._turns = 0
        self._before: Observation | None = None
        self._random = self._source("world")
        draw = self._source("texture")
        calm = profile == "calm"
        self._jitter = 0.05 if calm else draw.choice((0.05, 0.3, 1.0))
        self.network: Final = CoreNetwork(
            self.scheduler,
            self._source("network"),
            jitter=self._jitter,
            marks=self.marks,
        )
        plan = plan_of(options, self._source("operator"))
        config = RaftConfig() if calm else draw_config(draw)
        lease = None if calm or plan.breaks_lease_clocks else draw_lease(self._source("leases"))
        first = Configuration(voters=tuple(f"n{number + 1}" for number in range(nodes)))
        self.safety: Final = SafetyChecker(first)
        self.environment: Final = self._make_environment(first, config, lease, plan, fault_log)
        self.machines: Final[list[Machine]] = []
        for _ in range(nodes):
            self._make_machine()
        self._members = MembershipTracker(first, self.marks)
        self._snapshot_check = SnapshotCheck(self.safety.applied, first)
        self._history = History()
        load = Load() if calm else draw_load(draw)
        self._clients = [self._make_client(i + 1, load) for i in range(load.clients)]
        steps = draw_schedule(self._source("schedule"), profile=profile, seconds=options.seconds)
        self._steps = dict(enumerate((*steps, *plan.steps)))
        self.schedule: Final = options.kept(
            [FaultStep(number, step.at, step.kind) for number, step in self._steps.items()]
        )
        self._spans = {step: _span(number, step) for number, step in self._steps.items()}
        fault_log.faults.extend(self._spans[self._steps[each.number]] for each in self.schedule)
        self._injector = FaultInjector(self, ALL_KINDS)

    def _make_environment(
        self,
        first: Configuration,
        config: RaftConfig,
        lease: float | None,
        plan: Plan,
        fault_log: FaultLog,
    ) -> Environment:
        reads = ReadKind.FOLLOW if plan.may_follow else ReadKind.QUORUM
        return Environment(
            scheduler=self.scheduler,
            network=self.network,
            configuration=first,
            config=replace(plan.applied_to(config), lease_clock_error=lease),
            watcher=self,
            marks=self.marks,
            fault_log=fault_log,
            pace=plan.pace,
            reads=reads if lease is None else ReadKind.LEASE,
        )

    def _source(self, name: str) -> Random:
        """Return the random source of one part of the simulation."""
        return Random(f"{self.seed} {name}")

    def _make_machine(self) -> Machine:
        number = len(self.environment.machines)
        node_id = f"n{number + 1}"
        disk = CoreDisk(
            self.scheduler,
            number,
            self._source(f"disk {node_id}"),
            jitter=self._jitter,
            marks=self.marks,
        )
        machine = Machine(
            number,
            node_id,
            self.environment,
            disk,
            random=self._source(node_id),
            snapshot_random=self._source(f"snapshots {node_id}"),
        )
        self.environment.add(machine)
        self.scheduler.add_host(machine)
        self.network.add_receiver(machine.receive)
        self.machines.append(machine)
        return machine

    def _make_client(self, number: int, load: Load) -> Client:
        return Client(
            number,
            scheduler=self.scheduler,
            network=self.network,
            machines=self.machines,
            history=self._history,
            acknowledge=self.safety.acknowledged,
            random=self._source(f"client {number}"),
            load=load,
            marks=self.marks,
        )

    # The run.

    def run(self) -> SimulationResult:
        """Run the simulation and return its result."""
        for machine in self.machines:
            machine.start()
        for client in self._clients:
            client.start()
        self._injector.schedule([self._steps[step.number] for step in self.schedule])
        self.scheduler.run(self._seconds)
        self._injector.end_all()
        self._finish()
        self._check_end()
        return self._result()

    def _finish(self) -> None:
        """Wait until all clients and a final write are answered and all members have caught up."""
        for client in self._clients:
            client.is_over = True
        last_client = self._make_client(len(self._clients) + 1, Load())
        last_client.is_over = True
        last_client.write(1)
        deadline = self.scheduler.now + PROGRESS_SECONDS
        while not self._is_finished(last_client):
            if self.scheduler.now > deadline:
                raise InvariantViolated(f"progress: {self._describe_missing_progress(last_client)}")
            self.scheduler.run(self.scheduler.now + 0.05)

    def _is_finished(self, last_client: Client) -> bool:
        return (
            last_client.is_idle
            and all(client.is_idle for client in self._clients)
            and self._members.are_settled
            and all(
                machine.process is not None
                and machine.process.executor.applied_index == len(self.safety.applied)
                for machine in self._member_machines()
            )
        )

    def _member_machines(self) -> list[Machine]:
        """Return the machines of the current members."""
        environment = self.environment
        names = members(self._members.committed)
        return [environment.machines[environment.number_of[name]] for name in names]

    def _describe_missing_progress(self, last_client: Client) -> str:
        waiting = [client.number for client in (*self._clients, last_client) if not client.is_idle]
        applied = {
            machine.node_id: machine.process.executor.applied_index if machine.process else None
            for machine in self._member_machines()
        }
        return (
            f"{PROGRESS_SECONDS:g} s after the faults ended, clients {waiting} wait, and of "
            f"{len(self.safety.applied)} entries the members have applied {applied}"
            + ("" if self._members.are_settled else f"; {self._members.committed} is committed")
        )

    def _check_end(self) -> None:
        writes = executed_once(self.safety.applied)
        for write, told in self._history.acknowledged.items():
            if writes.get(write) != told:
                raise InvariantViolated(
                    f"exactly once: write {write} was answered with {told}, and in the log it "
                    f"makes {writes.get(write)}"
                )
        expected = {key: (version, write) for write, (key, version) in writes.items()}
        for machine in self.machines:
            self._count_repeats(machine)
        for machine in self._member_machines():
            assert machine.process is not None
            state = machine.process.registers.state()
            if state != expected:
                raise InvariantViolated(
                    f"equal states: {machine.node_id} has {state}, and its log makes {expected}"
                )

    def _result(self) -> SimulationResult:
        return SimulationResult(
            seed=self.seed,
            digest=self._trace.digest(),
            virtual_seconds=self.scheduler.now,
            events=self.safety.events,
            elections=self.safety.elections,
            applied=len(self.safety.applied),
            outcomes={
                "acknowledged": len(self._history.acknowledged),
                "reads": self._history.reads,
            },
            faults={kind: count for kind, count in counts_of(self._faults).items() if count},
            marks={mark: count for mark, count in self.marks.items() if count},
            schedule=self.schedule,
        )

    # Called by the faults.

    def leader(self) -> Machine | None:
        """Return the leader with the highest term, or None if there is no leader."""
        found: Machine | None = None
        term = -1
        for machine in self.machines:
            process = machine.process
            is_leading = process is not None and process.core.role == "leader"
            if process is not None and is_leading and process.core.current_term > term:
                found, term = machine, process.core.current_term
        return found

    def crash(
        self,
        machine: Machine,
        *,
        down: float,
        why: str = "crashed",
        is_silent: bool = False,
    ) -> None:
        """Crash the node on a machine, and restart it after `down` seconds."""
        self._count_repeats(machine)
        self._members.note_crash(machine)
        machine.crash(why, is_silent=is_silent)
        self.safety.node_started(machine.node_id)
        self.scheduler.at(self.scheduler.now + down, NO_HOST, self._start, machine)

    def _start(self, machine: Machine) -> None:
        if machine.process is None and not machine.is_retired:
            machine.start()

    def pause_clients(self, seconds: float) -> None:
        """Keep the clients from beginning new operations for `seconds`."""
        for client in self._clients:
            client.silent_until = self.scheduler.now + seconds

    def add_machine(self) -> Machine:
        """Start a node on a new machine. It is not a member until it is added."""
        machine = self._make_machine()
        machine.start()
        return machine

    def _retire(self, machine: Machine) -> None:
        """Stop a removed node for good."""
        if machine.is_retired:
            return
        if machine.process is None:
            self.marks["removed node never came back"] += 1
        else:
            self.marks["removed node stopped"] += 1
            self._count_repeats(machine)
            machine.crash("it was removed")
            self.safety.node_started(machine.node_id)
        machine.is_retired = True
        self.machines.remove(machine)

    def note(self, step: Step, text: str, shown: Sequence[str]) -> None:
        """Count an injected fault, add it to the trace, and add `shown` to the fault's notes."""
        self._faults[step.kind] += 1
        self._trace.add((step.kind, self.scheduler.now, text))
        notes = self._spans[step].notes
        notes += [each for each in shown if each not in notes]

    def _count_repeats(self, machine: Machine) -> None:
        if machine.process is not None:
            self.marks["command answered again"] += machine.process.registers.repeats
            self.marks["old copy of a command ignored"] += machine.process.registers.old_copies

    # Called by the machines.

    def started(self, machine: Machine) -> None:
        """Pass the new node to the observers."""
        assert machine.process is not None
        for observer in self._observers:
            observer.node_started(machine.node_id, machine.process.core, lambda: self.scheduler.now)

    def before_turn(self, machine: Machine) -> None:
        """Record the state of a node before one in `SAMPLED` turns."""
        self._turns += 1
        if self._turns % SAMPLED == 0:
            assert machine.process is not None
            self._before = look_at(machine.process.core)

    def after_turn(
        self, machine: Machine, events: Sequence[Event], effects: Sequence[Effect]
    ) -> None:
        """Check the guarantees after a turn, and add the turn to the trace."""
        process = machine.process
        assert process is not None
        core = process.core
        now = self.scheduler.now
        self._trace.add((machine.number, now, events, effects))
        for observer in self._observers:
            observer.turn(machine.node_id, now, core, events, effects)
        self.safety.observe(machine.node_id, core, events, effects)
        if self._snapshot_check.waiting:
            self._snapshot_check.check_waiting()
        if self._before is not None:
            before, self._before = self._before, None
            check_state(core)
            check_transition(before, look_at(core))
        elif effects and type(effects[0]) is RoleChanged:
            check_state(core)

    def members_committed(self, machine: Machine, effect: ConfigurationChanged) -> None:
        """Stop a node that learns of its removal, and retire some removed nodes that are down."""
        is_news = self._members.learn(machine, effect)
        now, retired = self.scheduler.now, effect.configuration.retired
        if machine.node_id in retired:
            soon = now + self._random.choice((0.0, 0.0, 0.05)) * self._random.random()
            self.scheduler.at(soon, machine.number, self._retire, machine)
        if is_news:
            for other in list(self.machines):
                is_dead = other.node_id in retired and other.process is None
                if is_dead and self._random.random() < 0.7:
                    self._retire(other)

    def saw_snapshot(self, machine: Machine, snapshot: Snapshot, state: bytes) -> None:
        """Keep a snapshot until it can be checked against the applied entries."""
        self._snapshot_check.waiting.append((machine.node_id, snapshot, state))

    def crashed(self, machine: Machine, why: str) -> None:
        """Restart a node that stopped after a disk failure or crashed at a chosen moment."""
        down = self._random.choice((0.0, 0.05, 0.5)) * self._random.random()
        self.crash(machine, down=down, why=why, is_silent=self._random.random() < 0.5)


def _span(number: int, step: Step) -> FaultSpan:
    family = FAMILY_OF.get(step.kind, "")
    return FaultSpan(number, step.kind, family, step.at, step.at + step.seconds)


TRACE_CHUNK = 32
"""The number of turns that are encoded and hashed together."""


class Trace:
    """Computes a digest of all events of a run, in chunks."""

    def __init__(self) -> None:
        self._hash = hashlib.blake2b(digest_size=16)
        self._encode = msgspec.msgpack.Encoder().encode
        self._waiting: list[tuple[object, ...]] = []

    def add(self, event: tuple[object, ...]) -> None:
        """Add an event, which must not be changed afterwards."""
        waiting = self._waiting
        waiting.append(event)
        if len(waiting) >= TRACE_CHUNK:
            self._hash.update(self._encode(waiting))
            waiting.clear()

    def digest(self) -> str:
        """Return the digest of all added events."""
        self._hash.update(self._encode(self._waiting))
        self._waiting.clear()
        return self._hash.hexdigest()


class MembershipTracker:
    """Records membership changes. `committed` is the latest committed configuration."""

    def __init__(self, first: Configuration, marks: Marks) -> None:
        self.committed = first
        self._index = 0
        self._joint_leader_crashed_at = 0
        self._marks = marks

    @property
    def are_settled(self) -> bool:
        """Whether no joint phase and no promotion of a learner is in progress."""
        return not (self.committed.voters_outgoing or self.committed.promotions)

    def note_crash(self, machine: Machine) -> None:
        """Record whether a node that is about to crash leads a joint phase."""
        if machine.process is None or machine.process.core.role != "leader":
            return
        configurations = machine.process.core.state.configurations
        if configurations.latest.voters_outgoing:
            self._joint_leader_crashed_at = configurations.latest_index

    def learn(self, machine: Machine, effect: ConfigurationChanged) -> bool:
        """Record a configuration that a node knows to be committed; return whether it is new."""
        if effect.index <= self._index:
            return False
        before, self.committed, self._index = self.committed, effect.configuration, effect.index
        now, marks = self.committed, self._marks
        marks["change committed"] += 1
        if set(before.learners) & set(now.voters):
            marks["learner promoted"] += 1
        assert machine.process is not None
        if machine.node_id in now.retired and machine.process.role.role == "leader":
            marks["leader removed itself"] += 1
        if self._joint_leader_crashed_at and not now.voters_outgoing:
            if before.voters_outgoing or effect.index > self._joint_leader_crashed_at:
                marks["joint phase survived its leader's crash"] += 1
            self._joint_leader_crashed_at = 0
        return True
