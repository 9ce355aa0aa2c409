"""Faults that concern snapshots: nodes that need one, receive it late, or crash meanwhile."""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import msgspec

from liferaft.raft.effects import Effect
from liferaft.raft.events import Event
from liferaft.raft.types import COMMAND, Entry, NodeId
from liferaft.sim.triggers import CHANGE_MOMENTS
from tools.core_sim.faults.injector import (
    FaultInjector,
    IgnoredOutcome,
    Kind,
    Step,
    between,
    disarming,
)
from tools.core_sim.node import Machine, Process

COPIES: Final = 8
COPIES_BYTES: Final = 100_000
"""The maximum size of the commands that an isolated leader appends again every 50 ms."""


def crash_at_a_change(injector: FaultInjector, step: Step, random: Random) -> None:
    """Crash one node, or each node, when a random snapshot or membership event happens to it."""
    name = random.choice(tuple(CHANGE_MOMENTS))
    happens = CHANGE_MOMENTS[name]
    victims = list(injector.machines) if random.random() < 0.3 else [injector.leader_or_any(random)]
    for machine in victims:
        injector.note(step, f"{machine.node_id}: {name}")
        machine.trigger = happens
        injector.after(max(step.seconds, 1.0), disarming(machine, happens))


def failing_snapshot(injector: FaultInjector, step: Step, random: Random) -> None:
    """Make the snapshot writes of some nodes fail."""
    for machine in random.sample(injector.machines, random.randint(1, len(injector.machines))):
        injector.note(step, machine.node_id)
        machine.disk.snapshots.is_failing = True
        injector.after(step.seconds, machine.disk.snapshots.heal)


def lag_behind(injector: FaultInjector, step: Step, random: Random) -> None:
    """Isolate a node until it needs a snapshot, and then interrupt its fetch several times."""
    machine = random.choice(injector.machines)
    injector.note(step, machine.node_id)

    def let_some_through() -> None:
        at = 0.0
        for _ in range(random.choice((0, 3, 8))):
            at += random.uniform(0.01, 0.06)
            injector.after(at, cut)

    def cut() -> None:
        injector.cut_for(random.uniform(0.01, 0.06), between([machine], injector.others([machine])))

    _cut_until_behind(injector, machine, let_some_through)


def _cut_until_behind(
    injector: FaultInjector, machine: Machine, then: Callable[[], None], tries: int = 60
) -> None:
    """Isolate a node until the leader has compacted entries that it needs, or for some seconds."""
    pause = 0.05
    if not tries or _needs_snapshot(injector.cluster.leader(), machine):
        then()
        return
    injector.cut_for(pause, between([machine], injector.others([machine])))
    injector.after(pause, lambda: _cut_until_behind(injector, machine, then, tries - 1))


def _needs_snapshot(leader: Machine | None, machine: Machine) -> bool:
    """Return whether the leader's log starts after the node's commit index."""
    if leader is None or leader.process is None or machine.process is None:
        return False
    return leader.process.core.state.log.base_index > machine.process.core.commit_index


def go_far_ahead(injector: FaultInjector, step: Step, random: Random) -> None:
    """Let an isolated leader append uncommitted entries beyond the other nodes' snapshot.

    Its last uncommitted entry may be a membership change. When it is reconnected, the new leader
    offers it the snapshot. It crashes while it installs the snapshot, or some time later.
    """
    leader = injector.cluster.leader()
    if leader is not None:
        injector.note(step, leader.node_id)
        leader.set_clock(rate=random.uniform(0.01, 0.1))
        isolated = _IsolatedLeader(injector, leader, random)
        _cut_until_behind(injector, leader, isolated.end, tries=40)
        injector.after(0.1, isolated.repeat_commands)


class _IsolatedLeader:
    """A leader that is isolated from all other nodes and does not step down."""

    def __init__(self, injector: FaultInjector, machine: Machine, random: Random) -> None:
        self._injector = injector
        self._machine = machine
        self._random = random
        self._is_over = False

    def repeat_commands(self) -> None:
        """Append copies of the leader's last commands repeatedly.

        The state machine ignores repeated commands, so the copies have no effect if they are
        executed.
        """
        process = self._machine.process
        if self._is_over or process is None:
            return
        log = process.core.state.log
        first = max(log.first_held, log.last_index - COPIES)
        piece = log.piece(first, log.last_index, COPIES_BYTES) if first <= log.last_index else None
        entries = () if piece is None else piece.entries
        self._ask(lambda asked: _propose_again(asked, entries))
        self._injector.after(0.05, self.repeat_commands)

    def end(self) -> None:
        """Reconnect the leader; in half of the cases, request a membership change from it first."""
        injector, machine, random = self._injector, self._machine, self._random
        self._is_over = True
        if random.random() < 0.5:
            left_out = random.choice([other.node_id for other in injector.others([machine])])
            self._ask(lambda asked: _leave_out(asked, left_out))
        machine.set_clock(rate=1.0)
        if random.random() < 0.5:
            installs = CHANGE_MOMENTS["installs a snapshot"]
            machine.trigger = installs
            injector.after(2.0, disarming(machine, installs))
        injector.after(random.choice((0.05, 0.3, 1.0)) * random.random(), self._crash)

    def _ask(self, order: Callable[[Process], None]) -> None:
        def reach(_: None) -> None:
            if self._machine.process is not None:
                order(self._machine.process)

        self._injector.network.call(self._machine.number, reach, None)

    def _crash(self) -> None:
        if self._machine.process is not None:
            self._injector.cluster.crash(self._machine, down=self._random.choice((0.0, 0.2)))


def _propose_again(process: Process, entries: Sequence[Entry]) -> None:
    for entry in entries:
        if entry.kind == COMMAND:
            process.propose(entry.data, IgnoredOutcome())


def _leave_out(process: Process, name: NodeId) -> None:
    now = process.core.configuration
    voters = tuple(voter for voter in now.voters if voter != name)
    process.change(msgspec.structs.replace(now, voters=voters), _ignore)


def lose_leader_at_fetch(injector: FaultInjector, step: Step, random: Random) -> None:
    """Let a node fall behind, and crash the leader soon after the node begins to fetch a snapshot.

    Storing the snapshot may take so long that a new leader with a longer log sends entries first.
    """
    lag_behind(injector, step, random)

    def strike() -> None:
        leader = injector.cluster.leader()
        if leader is not None and leader.process is not None:
            injector.note(step, leader.node_id)
            injector.cluster.crash(leader, down=random.choice((0.0, 0.5, 1.0)))

    def begin(machine: Machine) -> None:
        machine.disk.snapshots.delay = random.choice((0.0, 1.2))
        injector.after(2.0, machine.disk.snapshots.heal)
        injector.after(random.uniform(0.0, 0.05), strike)

    for machine in injector.machines:
        _at_fetch(injector, machine, partial(begin, machine))


def be_late_with_snapshot(injector: FaultInjector, step: Step, random: Random) -> None:
    """Let a node receive the entries that a snapshot covers before it has stored the snapshot.

    The node falls behind and begins to fetch a snapshot. Then the nodes that know the commit index
    crash. The new leader still has all entries, but it has restarted and does not know the commit
    index. It learns the index late, because the disk of the node that fell behind is slow.
    """
    leader = injector.cluster.leader()
    others = [] if leader is None else injector.others([leader])
    if len(others) < 2:
        return
    random.shuffle(others)
    late, ahead, *others = others
    others = others[: len(others) // 2]  # without these nodes there is still a majority
    injector.note(step, f"{late.node_id} {ahead.node_id}")
    ahead.disk.snapshots.is_failing = True

    def begin() -> None:
        late.disk.snapshots.delay = random.uniform(0.8, 2.0)
        injector.after(random.uniform(0.01, 0.06), strike)  # all chunks have arrived by then

    def strike() -> None:
        late.disk.latency_max = 0.3
        for machine in (leader, ahead, *others):
            if machine is not None and machine.process is not None:
                injector.cluster.crash(machine, down=0.0 if machine is ahead else 1.5)

    def heal() -> None:
        ahead.disk.snapshots.heal()
        late.disk.snapshots.heal()
        late.disk.reset_latency()

    _at_fetch(injector, late, begin)
    _cut_until_behind(injector, late, lambda: injector.after(2.0, heal))


def _at_fetch(injector: FaultInjector, machine: Machine, strike: Callable[[], None]) -> None:
    """Call `strike` once, when the node on a machine begins to fetch a snapshot."""

    def watch(events: Sequence[Event], effects: Sequence[Effect]) -> bool:
        if CHANGE_MOMENTS["fetches a snapshot"](events, effects):
            machine.trigger = None
            strike()
        return False

    machine.trigger = watch
    injector.after(2.5, disarming(machine, watch))


def _ignore(_: object) -> None:
    """Ignore the answer; the isolated leader cannot commit the change."""


SNAPSHOTS: Final[dict[str, Kind]] = {
    "crash at a change": crash_at_a_change,
    "failing snapshot": failing_snapshot,
    "lag behind": lag_behind,
    "go far ahead": go_far_ahead,
    "lose the leader at a fetch": lose_leader_at_fetch,
    "late snapshot": be_late_with_snapshot,
}
