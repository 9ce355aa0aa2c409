"""Injects the faults of a schedule into the network, processes, disks and clocks."""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Final, Protocol

import msgspec

from liferaft.raft.effects import Accepted, Apply, Persist, RoleChanged
from liferaft.raft.events import Stored
from liferaft.raft.types import NodeId
from liferaft.sim.triggers import Moment
from tools.core_sim.network import CoreNetwork, MessageFaults
from tools.core_sim.node import Machine
from tools.core_sim.scheduler import NO_HOST, Scheduler

MOMENTS: Final[dict[str, Moment]] = {
    "votes": lambda _, effects: any(
        isinstance(effect, Persist)
        and effect.hard_state is not None
        and effect.hard_state.voted_for
        for effect in effects
    ),
    "has stored": lambda events, _: any(isinstance(event, Stored) for event in events),
    "appends": lambda _, effects: any(
        isinstance(effect, Persist) and effect.entries for effect in effects
    ),
    "applies": lambda _, effects: any(isinstance(effect, Apply) for effect in effects),
    "accepts": lambda _, effects: any(isinstance(effect, Accepted) for effect in effects),
    "leads": lambda _, effects: any(
        isinstance(effect, RoleChanged) and effect.role == "leader" for effect in effects
    ),
}


Pairs = list[tuple[int, int]]


class Step(msgspec.Struct, frozen=True):
    """A fault from `at` on, for `seconds`; `seed` determines its targets and details."""

    at: float
    kind: str
    seconds: float
    seed: int


class Cluster(Protocol):
    """The cluster that the faults are injected into."""

    @property
    def scheduler(self) -> Scheduler:
        """The virtual time."""

    @property
    def network(self) -> CoreNetwork:
        """The network between the machines."""

    @property
    def machines(self) -> list[Machine]:
        """All machines except those of removed nodes, the oldest first."""

    def leader(self) -> Machine | None:
        """Return the leader with the highest term, or None if there is no leader."""

    def crash(self, machine: Machine, *, down: float, is_silent: bool = False) -> None:
        """Crash the node on a machine, and restart it after `down` seconds."""

    def pause_clients(self, seconds: float) -> None:
        """Keep the clients from beginning new operations for `seconds`."""

    def add_machine(self) -> Machine:
        """Start a node on a new machine. It is not a member until it is added."""

    def note(self, step: Step, text: str, shown: Sequence[str]) -> None:
        """Count an injected fault, add it to the trace, and add `shown` to the fault's notes."""


class IgnoredOutcome:
    """Receives the outcome of a command or a read, and ignores it."""

    def applied(self, outcome: bytes) -> None:
        """Ignore the state machine's answer."""

    def lost(self, leader: NodeId | None) -> None:
        """Ignore that the outcome of the command is unknown."""

    def ready(self) -> None:
        """Ignore that the read may be answered."""

    def rejected(self, leader: NodeId | None, *, is_overloaded: bool = False) -> None:
        """Ignore the rejection."""


class FaultInjector:
    """Carries out the steps of a schedule; `end_all` undoes all faults."""

    def __init__(self, cluster: Cluster, kinds: "Mapping[str, Kind]") -> None:
        self.cluster: Final = cluster
        self.network: Final = cluster.network
        self.scheduler: Final = cluster.scheduler
        self._kinds = kinds
        self._is_over = False

    @property
    def machines(self) -> list[Machine]:
        """All machines except those of removed nodes."""
        return self.cluster.machines

    def schedule(self, steps: Sequence[Step]) -> None:
        """Schedule these steps."""
        for step in steps:
            self.scheduler.at(step.at, NO_HOST, self._inject, step)

    def end_all(self) -> None:
        """Undo every fault, and start all nodes that are down."""
        self._is_over = True
        self.network.heal()
        for machine in self.machines:
            machine.trigger = None
            machine.slowness = 0.0
            machine.disk.heal()
            machine.resume_all()
            machine.set_clock(rate=1.0)
            if machine.process is None:
                machine.start()

    def _inject(self, step: Step) -> None:
        if not self._is_over:
            self._kinds[step.kind](self, step, Random(step.seed))

    def note(self, step: Step, text: str, *shown: str) -> None:
        """Record that a step injects a fault. Reports show `shown` or, if it is empty, `text`."""
        self.cluster.note(step, text, shown or (text,))

    def after(self, seconds: float, function: Callable[[], None]) -> None:
        """Call `function` later, unless all faults have ended by then."""
        now = self.scheduler.now
        self.scheduler.at(now + seconds, NO_HOST, self._call, function)

    def _call(self, function: Callable[[], None]) -> None:
        if not self._is_over:
            function()

    def leader_or_any(self, random: Random) -> Machine:
        """Return a random machine, and prefer the leader."""
        leader = self.cluster.leader()
        if leader is not None and random.random() < 0.4:
            return leader
        return random.choice(self.machines)

    # The network.

    def disturb_messages(self, step: Step, random: Random) -> None:
        """Lose, duplicate, delay or reorder messages on all connections."""
        faults = {
            "loss": MessageFaults(loss=random.uniform(0.02, 0.4)),
            "duplicates": MessageFaults(duplicate=random.uniform(0.05, 0.4)),
            "long delays": MessageFaults(long_delay=random.uniform(0.01, 0.2)),
            "reordering": MessageFaults(spread=random.uniform(0.005, 0.1)),
        }[step.kind]
        self.note(step, f"{faults}", *faults.describe())
        self.network.begin(faults)
        self.after(step.seconds, lambda: self.network.end(faults))

    def cut(self, step: Step, random: Random) -> None:
        """Cut the connections that this kind of partition separates."""
        pairs = self._shape(step.kind, random)
        if pairs:
            self.note(step, f"{pairs}", *self._arrows(pairs))
            self.cut_for(step.seconds, pairs)

    def flap(self, step: Step, random: Random) -> None:
        """Cut and restore the same connections repeatedly."""
        kind = random.choice(("halves", "one-way cut", "isolated node"))
        pairs = self._shape(kind, random)
        self.note(step, f"{pairs}", *self._arrows(pairs))
        end = self.scheduler.now + step.seconds

        def down() -> None:
            up_at = min(random.uniform(0.02, 0.2), max(end - self.scheduler.now, 0.0))
            self.cut_for(up_at, pairs)
            if self.scheduler.now + up_at < end:
                self.after(up_at + random.uniform(0.02, 0.2), down)

        down()

    def slow_connection(self, step: Step, random: Random) -> None:
        """Delay all messages from one node to some of the others."""
        source, seconds = self.leader_or_any(random), random.uniform(0.02, 0.3)
        others = self.others([source])
        pairs = [(source.number, m.number) for m in random.sample(others, (len(others) + 1) // 2)]
        self.note(step, f"{pairs} {seconds}", *self._arrows(pairs))
        self.network.slow(pairs, seconds)
        self.after(step.seconds, lambda: self.network.slow(pairs, -seconds))

    def _arrows(self, pairs: Pairs) -> list[str]:
        names = {machine.number: machine.node_id for machine in self.machines}
        return [f"{names[source]} → {names[target]}" for source, target in pairs]

    def cut_for(self, seconds: float, pairs: Pairs) -> None:
        """Cut these connections for `seconds`."""
        self.network.cut(pairs)
        self.after(seconds, lambda: self.network.reconnect(pairs))

    def _shape(self, kind: str, random: Random) -> Pairs:
        order = random.sample(self.machines, len(self.machines))
        if len(order) < 2:
            return []  # a single node has no connection to cut
        leader = self.cluster.leader()
        if kind == "one-way cut":
            return [(order[0].number, order[1].number)]
        if kind == "halves":
            half = random.randint(1, len(order) - 1)
            return between(order[:half], order[half:])
        if kind == "ring":
            return apart(order, lambda i, j: (i - j) % len(order) in (1, len(order) - 1))
        if kind == "bridge":
            middle = len(order) // 2
            return between(order[:middle], order[middle + 1 :])
        if kind == "isolated leader":
            return between([leader], self.others([leader])) if leader is not None else []
        if kind == "deaf node":
            return [(machine.number, order[0].number) for machine in order[1:]]
        if kind == "mute node":
            return [(order[0].number, machine.number) for machine in order[1:]]
        assert kind == "isolated node"
        return between(order[:1], order[1:])

    def others(self, but: Sequence[Machine]) -> list[Machine]:
        """Return all machines except those in `but`."""
        return [machine for machine in self.machines if machine not in but]

    # Processes.

    def crash(self, step: Step, random: Random) -> None:
        """Crash one node, or the leader, or all of them."""
        leader = self.cluster.leader()
        if step.kind == "crash of all":
            victims = list(self.machines)
        elif step.kind == "crash of the leader":
            victims = [leader] if leader is not None else []
        else:
            victims = [random.choice(self.machines)]
        for machine in victims:
            self._crash(step, machine, step.seconds * random.random())

    def _crash(self, step: Step, machine: Machine, down: float) -> None:
        if machine.process is not None:
            self.note(step, machine.node_id)
            self.cluster.crash(machine, down=down)

    def bounce(self, step: Step, random: Random) -> None:
        """Crash some nodes and restart them immediately. Their votes and entries must survive."""
        for machine in random.sample(self.machines, random.randint(1, len(self.machines))):
            self._crash(step, machine, random.choice((0.0, 0.01)))

    def crash_loop(self, step: Step, random: Random) -> None:
        """Crash one node repeatedly, soon after each start."""
        machine = self.leader_or_any(random)
        end = self.scheduler.now + step.seconds

        def again() -> None:
            self._crash(step, machine, random.uniform(0.0, 0.05))
            if self.scheduler.now < end:
                self.after(random.uniform(0.05, 0.3), again)

        again()

    def crash_at_a_moment(self, step: Step, random: Random) -> None:
        """Crash one node in the turn in which a chosen event happens, and restart it soon."""
        name = random.choice(tuple(MOMENTS))
        happens, machine = MOMENTS[name], self.leader_or_any(random)
        self.note(step, f"{machine.node_id}: {name}")
        machine.trigger = happens
        self.after(step.seconds, lambda: disarm(machine, happens))

    def pause(self, step: Step, random: Random) -> None:
        """Pause one node, the leader, or all nodes for longer than an election takes."""
        leader = self.cluster.leader()
        if step.kind == "pause of all":
            victims = list(self.machines)
        elif step.kind == "pause of the leader":
            victims = [leader] if leader is not None else []
        else:
            victims = [random.choice(self.machines)]
        for machine in victims:
            self.note(step, machine.node_id)
            life = machine.pause()
            self.after(step.seconds, lambda m=machine, n=life: m.resume(n))  # type: ignore[misc]

    def starve(self, step: Step, random: Random) -> None:
        """Limit the number of turns that one node takes per second."""
        machine = self.leader_or_any(random)
        machine.slowness = random.uniform(0.005, 0.08)
        self.note(step, f"{machine.node_id} {machine.slowness}")
        self.after(step.seconds, lambda: setattr(machine, "slowness", 0.0))

    # Disks.

    def slow_disk(self, step: Step, random: Random) -> None:
        """Slow down the writes of some nodes."""
        count = random.randint(1, len(self.machines))
        latency_max = random.choice((0.01, 0.05, 0.2))
        for machine in random.sample(self.machines, count):
            self.note(step, f"{machine.node_id} {latency_max}")
            machine.disk.latency_max = latency_max
            self.after(step.seconds, machine.disk.reset_latency)

    def stuck_disk(self, step: Step, random: Random) -> None:
        """Block all writes of one node for a while."""
        machine = self.leader_or_any(random)
        self.note(step, machine.node_id)
        machine.disk.block()
        self.after(step.seconds, machine.disk.release)

    def failing_disk(self, step: Step, random: Random) -> None:
        """Make the next sync or the next read of one node fail."""
        machine = self.leader_or_any(random)
        self.note(step, machine.node_id)
        if step.kind == "failed sync":
            machine.disk.is_sync_failing = True
        else:
            machine.disk.is_read_failing = True

    # Clocks.

    def clock(self, step: Step, random: Random) -> None:
        """Make one clock run fast or slow, or jump forward."""
        machine = self.leader_or_any(random)
        if step.kind == "clock jump":
            jump = random.choice((0.1, 0.5, 3.0)) * random.random()
            self.note(step, f"{machine.node_id} {jump}")
            machine.set_clock(rate=machine.rate, jump=jump)
        else:
            rate = random.choice((random.uniform(0.3, 1.0), random.uniform(1.0, 3.0)))
            self.note(step, f"{machine.node_id} {rate}")
            machine.set_clock(rate=rate)
            self.after(step.seconds, lambda: machine.set_clock(rate=1.0))


Kind = Callable[[FaultInjector, Step, Random], None]
"""Carries out a step."""


def between(group: Sequence[Machine], others: Sequence[Machine]) -> Pairs:
    """Return every connection between the two groups, in both directions."""
    pairs = [(one.number, other.number) for one in group for other in others]
    return pairs + [(target, source) for source, target in pairs]


def apart(order: Sequence[Machine], are_joined: Callable[[int, int], bool]) -> Pairs:
    """Return the connections to cut: all pairs of positions for which `are_joined` is False."""
    return [
        (order[i].number, order[j].number)
        for i in range(len(order))
        for j in range(len(order))
        if i != j and not are_joined(i, j)
    ]


def disarm(machine: Machine, trigger: Moment) -> None:
    """Remove a trigger that has not fired."""
    if machine.trigger is trigger:
        machine.trigger = None


def disarming(machine: Machine, trigger: Moment) -> Callable[[], None]:
    """Return a function that calls `disarm`."""
    return lambda: disarm(machine, trigger)
