"""Faults that consist of several events in a certain order."""

from collections.abc import Sequence
from random import Random
from typing import Final

from liferaft.sim.triggers import turns_after
from tools.core_sim.faults.injector import (
    MOMENTS,
    FaultInjector,
    IgnoredOutcome,
    Step,
    between,
    disarming,
)
from tools.core_sim.node import Machine


def change_majority(injector: FaultInjector, step: Step, random: Random) -> None:
    """Let the leader commit with one majority, restart it, and connect it to another majority.

    The two majorities have only the leader in common, so entries that it did not store are lost.
    """
    leader = injector.cluster.leader()
    if leader is None:
        return
    injector.note(step, leader.node_id)
    others = injector.others([leader])
    random.shuffle(others)
    half = len(others) // 2
    first, second = others[:half], others[half:]
    middle = step.seconds * random.uniform(0.1, 0.4)
    injector.cut_for(middle, between(first, [leader, *second]))

    def turn_over() -> None:
        if leader.process is not None:
            injector.cluster.crash(leader, down=0.0)
        injector.cut_for(step.seconds - middle, between(second, [leader, *first]))

    injector.after(middle, turn_over)


def figure_8(injector: FaultInjector, step: Step, random: Random) -> None:
    """Let each leader reach only one follower, and crash it (Figure 8 of the Raft paper).

    This leaves entries of several terms on minorities, and later leaders replicate them. Those
    leaders crash a few turns after their election, because few turns lie between the moment when a
    majority has the old entries and the moment when it has the first entry of the new term.
    """
    end = injector.scheduler.now + step.seconds

    def isolate() -> None:
        leader = injector.cluster.leader()
        if leader is None:
            again(random.uniform(0.02, 0.1))
            return
        if not injector.others([leader]):
            return
        injector.note(step, leader.node_id)
        follower = random.choice(injector.others([leader]))
        pairs = between([leader], injector.others([leader, follower]))
        seconds = random.uniform(0.005, 0.3)
        injector.cut_for(seconds, pairs)
        injector.after(seconds, lambda: strike(leader))

    def strike(leader: Machine) -> None:
        if leader.process is not None:
            injector.cluster.crash(leader, down=random.choice((0.0, 0.2, 0.6)) * random.random())
        for machine in injector.machines:
            trigger = turns_after(MOMENTS["leads"], random.choice((0, 0, 1, 2, 3, 5, 8)))
            machine.trigger = trigger
            injector.after(end - injector.scheduler.now, disarming(machine, trigger))
        again(random.uniform(0.3, 1.2))

    def again(seconds: float) -> None:
        if injector.scheduler.now + seconds < end:
            injector.after(seconds, isolate)

    isolate()


def stale_leader(injector: FaultInjector, step: Step, random: Random) -> None:
    """Slow the leader's clock and isolate it, so that it still acts as leader after an election."""
    leader = injector.cluster.leader()
    if leader is None:
        return
    injector.note(step, leader.node_id)
    leader.set_clock(rate=random.uniform(0.1, 0.4))
    injector.cut_for(step.seconds, between([leader], injector.others([leader])))
    injector.after(step.seconds, lambda: leader.set_clock(rate=1.0))


def overwritten_write(injector: FaultInjector, step: Step, random: Random) -> None:
    """Isolate the leader with one follower whose disk is stuck, and then separate these two.

    The other nodes elect a leader, which overwrites entries that the follower is still writing.
    """
    leader = injector.cluster.leader()
    if leader is None or not injector.others([leader]):
        return
    follower = random.choice(injector.others([leader]))
    injector.note(step, f"{leader.node_id} {follower.node_id}")
    apart = step.seconds * random.uniform(0.2, 0.6)
    release_at = apart + (step.seconds - apart) * random.random()
    crash_at = release_at + random.uniform(0.0, 0.2)
    injector.cut_for(apart, between([leader, follower], injector.others([leader, follower])))
    follower.disk.block()

    def part() -> None:
        injector.cut_for(crash_at - apart, between([leader], injector.others([leader])))

    def release() -> None:
        follower.disk.latency_max = 0.3  # its write of the new leader's entries must take long
        follower.disk.release()

    def crash_follower() -> None:
        """Crash the follower during its write, and isolate the leader that overwrote its log."""
        if follower.process is not None and random.random() < 0.7:
            injector.cluster.crash(follower, down=0.0)
        follower.disk.reset_latency()
        newer = injector.cluster.leader()
        if newer is not None and newer not in (leader, follower):
            injector.cut_for(1.0, between([newer], injector.others([newer])))

    injector.after(apart, part)
    injector.after(release_at, release)
    injector.after(crash_at, crash_follower)


READ_INTERVAL: Final = 0.004
"""Seconds between two reads at a leader whose lease expires."""

QUIET: Final = 0.3
"""Seconds in which operations in progress usually end."""


def end_of_a_lease(injector: FaultInjector, step: Step, random: Random) -> None:
    """Isolate a leader from all followers but one, and then from that one as well.

    The leader's clock is as slow, and the other clocks are as fast, as the settings allow, and
    clients read from the leader continuously. Its lease must expire before the other nodes can
    elect a new leader. The last follower then does one of three things: it restarts and forgets its
    contact with the leader, it receives a leadership transfer, or it simply loses its connection.
    In half of the cases no client writes meanwhile, so that all logs are equal and any other node
    can win.
    """
    leader = injector.cluster.leader()
    others = [] if leader is None else injector.others([leader])
    if leader is None or leader.process is None or len(others) < 2:
        return
    random.shuffle(others)
    injector.note(step, f"{leader.node_id} {others[0].node_id}")
    timeout = leader.process.core.state.config.election_timeout
    if random.random() < 0.5:
        injector.cluster.pause_clients(QUIET + 6 * timeout)
    scenario = _EndOfLease(injector, leader, others, timeout, random)
    injector.after(QUIET, scenario.begin)


class _EndOfLease:
    """Runs `end_of_a_lease` after a quiet period. `timeout` is the election timeout in seconds."""

    def __init__(
        self,
        injector: FaultInjector,
        leader: Machine,
        others: Sequence[Machine],
        timeout: float,
        random: Random,
    ) -> None:
        self._injector = injector
        self._leader = leader
        self._follower, *self._others = others
        self._timeout = timeout
        self._random = random
        self._end = 0.0

    def begin(self) -> None:
        """Isolate the leader with one follower, let clients read, and separate the two later."""
        injector, timeout = self._injector, self._timeout
        self._end = injector.scheduler.now + 6 * timeout
        for machine in (self._follower, *self._others):
            machine.set_clock(rate=1.5)
        self._leader.set_clock(rate=0.5)
        injector.cut_for(6 * timeout, between([self._leader], self._others))
        injector.after(6 * timeout, self._set_clocks_right)
        injector.after(timeout * self._random.uniform(1.0, 2.5), self._part)
        self._read()

    def _set_clocks_right(self) -> None:
        for machine in self._injector.machines:
            machine.set_clock(rate=1.0)

    def _part(self) -> None:
        injector, leader, follower = self._injector, self._leader, self._follower
        how = self._random.choice(("forget", "hand over", "fall silent"))
        pairs = between([leader], [follower])
        if how == "hand over":
            # The follower receives the request, but its messages do not reach the leader.
            pairs = [(follower.number, leader.number)]
            injector.network.call(leader.number, lambda _: self._hand_over(), None)
        elif how == "forget" and follower.process is not None:
            injector.cluster.crash(follower, down=0.0)
        injector.cut_for(3 * self._timeout, pairs)

    def _hand_over(self) -> None:
        if self._leader.process is not None:
            self._leader.process.transfer(self._follower.node_id)

    def _read(self) -> None:
        injector, leader = self._injector, self._leader

        def reach(_: None) -> None:
            if leader.process is not None:
                leader.process.read(IgnoredOutcome())

        injector.network.call(leader.number, reach, None)
        if injector.scheduler.now + READ_INTERVAL < self._end:
            injector.after(READ_INTERVAL, self._read)
