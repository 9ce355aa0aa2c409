"""Membership changes and leadership transfers during other faults.

They are steps of the schedule with their own random source, so the other faults of a seed do not
depend on them. A new node is a new machine with an unused name, which waits to be added.
"""

from collections.abc import Callable
from random import Random
from typing import Final

import msgspec

from liferaft.raft.configuration import members
from liferaft.raft.effects import ChangeAccepted, ChangeRejected
from liferaft.raft.types import Configuration, NodeId, Promotion
from liferaft.sim.triggers import CHANGE_MOMENTS, turns_after
from tools.core_sim.faults.injector import FaultInjector, Kind, Step, between, disarming
from tools.core_sim.node import Machine

MEMBERS_MAX: Final = 7

FOR_EVER: Final = 1e9
"""Seconds: longer than any run."""

MakeTarget = Callable[[Configuration, Machine], Configuration | None]
"""Returns the new configuration for a leader's current one, or None to change nothing."""


def changed(now: Configuration, **differences: object) -> Configuration:
    """Return `now` with these differences, without promotions and priorities of removed nodes."""
    target = msgspec.structs.replace(now, **differences)
    voters, learners = set(target.voters), set(target.learners)
    return msgspec.structs.replace(
        target,
        voters=tuple(sorted(voters)),
        learners=tuple(sorted(learners - voters)),
        promotions=tuple(
            sorted(
                (
                    each
                    for each in target.promotions
                    if each.node in learners - voters and each.replaces in ("", *voters)
                ),
                key=lambda each: each.node,
            )
        ),
        priorities=tuple(pair for pair in target.priorities if pair[0] in voters | learners),
    )


class Request:
    """A membership change that is retried until a leader accepts it or the step ends.

    `make_target` is called for each attempt, because the members may have changed.
    """

    def __init__(
        self, injector: FaultInjector, step: Step, random: Random, make_target: MakeTarget
    ) -> None:
        self._injector = injector
        self._step = step
        self._random = random
        self._make_target = make_target
        self._end = injector.scheduler.now + max(step.seconds, 0.5)
        self.on_accepted: Callable[[Machine, Configuration], None] = lambda _leader, _target: None

    def ask(self) -> None:
        """Send the change to the leader or, occasionally, to a random node."""
        injector, random = self._injector, self._random
        machine = injector.cluster.leader()
        if machine is not None and random.random() < 0.05:
            machine = random.choice(injector.machines)
        if machine is None or machine.process is None:
            self._ask_again()
            return
        now = machine.process.core.configuration
        if now.voters_outgoing or not now.voters:
            self._ask_again()
            return
        target = self._make_target(now, machine)
        if target is not None:
            injector.note(self._step, f"{machine.node_id}: {target}")
            injector.network.call(machine.number, lambda asked: self._reach(machine, asked), target)

    def _reach(self, machine: Machine, target: Configuration) -> None:
        if machine.process is None:
            self._ask_again()
        else:
            machine.process.change(target, lambda answer: self._answered(machine, target, answer))

    def _answered(
        self, machine: Machine, target: Configuration, answer: ChangeAccepted | ChangeRejected
    ) -> None:
        if isinstance(answer, ChangeAccepted):
            self.on_accepted(machine, target)
        else:
            self._ask_again()

    def _ask_again(self) -> None:
        seconds = self._random.uniform(0.02, 0.15)
        if self._injector.scheduler.now + seconds < self._end:
            self._injector.after(seconds, self.ask)


class _NewMachines:
    """The machines that one step adds. Every attempt uses the same ones."""

    def __init__(self, injector: FaultInjector) -> None:
        self._injector = injector
        self._names: list[NodeId] = []

    def names(self, count: int) -> list[NodeId]:
        """Return the names of `count` new machines."""
        while len(self._names) < count:
            self._names.append(self._injector.cluster.add_machine().node_id)
        return self._names[:count]


# Changes without faults.


def add_node(injector: FaultInjector, step: Step, random: Random) -> None:
    """Add a node as a learner to be promoted, as a permanent learner, or directly as a voter."""
    fresh = _NewMachines(injector)
    how = random.choice(("promoted", "promoted", "learner", "voter"))

    def target(now: Configuration, _: Machine) -> Configuration | None:
        if len(members(now)) >= MEMBERS_MAX:
            return None
        (name,) = fresh.names(1)
        if name in members(now):
            return None
        if how == "voter":
            return changed(now, voters=(*now.voters, name))
        promotions = (*now.promotions, Promotion(name)) if how == "promoted" else now.promotions
        return changed(now, learners=(*now.learners, name), promotions=promotions)

    Request(injector, step, random, target).ask()


def remove_node(injector: FaultInjector, step: Step, random: Random) -> None:
    """Remove a random member or the leader."""
    voters_min = random.choice((1, 2, 2, 3, 3, 3))

    def target(now: Configuration, leader: Machine) -> Configuration | None:
        victim = leader.node_id if step.kind == "remove the leader" else ""
        if victim not in now.voters:
            victim = random.choice(members(now))
        if victim in now.voters and len(now.voters) <= voters_min:
            return None
        return changed(
            now,
            voters=tuple(voter for voter in now.voters if voter != victim),
            learners=tuple(learner for learner in now.learners if learner != victim),
        )

    Request(injector, step, random, target).ask()


def replace_node(injector: FaultInjector, step: Step, random: Random) -> None:
    """Replace a voter by a new node. The voter may have crashed for good."""
    fresh = _NewMachines(injector)
    victims: list[NodeId] = []

    def target(now: Configuration, _: Machine) -> Configuration | None:
        if not victims:
            victims.append(random.choice(now.voters))
            if step.kind == "replace a dead node":
                kill(victims[0])
        (name,) = fresh.names(1)
        if name in members(now) or victims[0] not in now.voters:
            return None
        return changed(
            now,
            learners=(*now.learners, name),
            promotions=(*now.promotions, Promotion(name, victims[0])),
        )

    def kill(name: NodeId) -> None:
        for machine in injector.machines:
            if machine.node_id == name and machine.process is not None:
                injector.cluster.crash(machine, down=FOR_EVER)

    Request(injector, step, random, target).ask()


def exchange_many(injector: FaultInjector, step: Step, random: Random) -> None:
    """Replace all voters except one or two."""
    _exchange(injector, step, random).ask()


def _exchange(injector: FaultInjector, step: Step, random: Random) -> Request:
    fresh = _NewMachines(injector)

    def target(now: Configuration, _: Machine) -> Configuration | None:
        kept = random.sample(now.voters, min(len(now.voters), random.choice((1, 1, 2))))
        names = fresh.names(max(1, min(len(now.voters), 3) - len(kept) + 1))
        if set(names) & set(members(now)):
            return None
        return changed(now, voters=(*kept, *names))

    return Request(injector, step, random, target)


def split_joint_phase(injector: FaultInjector, step: Step, random: Random) -> None:
    """Replace most voters, and then leave the leader connected to the new voters only."""

    def split(leader: Machine, target: Configuration) -> None:
        ours = [m for m in injector.machines if m is leader or m.node_id in target.voters]
        theirs = [m for m in injector.machines if m not in ours]
        injector.cut_for(max(step.seconds, 0.3), between(ours, theirs))

    request = _exchange(injector, step, random)
    request.on_accepted = split
    request.ask()


def crash_in_joint_phase(injector: FaultInjector, step: Step, random: Random) -> None:
    """Replace most voters, and crash the leader soon after it begins the change."""
    for machine in injector.machines:
        moment = CHANGE_MOMENTS["begins a change"]
        trigger = turns_after(moment, random.choice((0, 0, 1, 2, 3, 5)))
        machine.trigger = trigger
        injector.after(max(step.seconds, 0.5), disarming(machine, trigger))
    exchange_many(injector, step, random)


def swap_roles(injector: FaultInjector, step: Step, random: Random) -> None:
    """Promote a learner, demote a voter, or both."""

    def target(now: Configuration, _: Machine) -> Configuration | None:
        up = random.sample(now.learners, min(len(now.learners), 1))
        down = random.sample(now.voters, 1) if len(now.voters) > 2 else []
        if up and random.random() < 0.5:
            down = []
        if not up and not down:
            return None
        return changed(
            now,
            voters=(*(set(now.voters) - set(down)), *up),
            learners=(*(set(now.learners) - set(up)), *down),
        )

    Request(injector, step, random, target).ask()


def prioritize(injector: FaultInjector, step: Step, random: Random) -> None:
    """Assign new leader priorities to some voters."""

    def target(now: Configuration, _: Machine) -> Configuration:
        chosen = [name for name in now.voters if random.random() < 0.6]
        return changed(now, priorities=tuple((name, random.randint(1, 3)) for name in chosen))

    Request(injector, step, random, target).ask()


def transfer(injector: FaultInjector, step: Step, random: Random) -> None:
    """Ask the leader to transfer leadership to a random node or to the best candidate."""
    machine = injector.cluster.leader() or random.choice(injector.machines)
    if random.random() < 0.1:
        machine = random.choice(injector.machines)
    targets = [None, *(each.node_id for each in injector.machines)]
    target = random.choice(targets)
    injector.note(step, f"{machine.node_id}: {target}")

    def reach(asked: NodeId | None) -> None:
        if machine.process is not None:
            machine.process.transfer(asked)

    injector.network.call(machine.number, reach, target)


PLAIN_CHANGES: Final[dict[str, Kind]] = {
    "add a node": add_node,
    "remove a node": remove_node,
    "remove the leader": remove_node,
    "replace a node": replace_node,
    "exchange many": exchange_many,
    "swap roles": swap_roles,
    "prioritize": prioritize,
    "transfer": transfer,
}
"""Changes that inject no fault."""

CHANGES_WITH_FAULTS: Final[dict[str, Kind]] = {
    "replace a dead node": replace_node,
    "split joint phase": split_joint_phase,
    "crash in a joint phase": crash_in_joint_phase,
}
