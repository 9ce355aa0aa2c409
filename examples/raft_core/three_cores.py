"""Drives three Raft cores by hand: an election, a write, a crash of the leader, and its restart."""

import argparse
from collections import deque
from random import Random

from liferaft.raft import (
    Apply,
    Configuration,
    Entry,
    EntryKind,
    Event,
    HardState,
    LogSummary,
    Persist,
    Proposed,
    RaftConfig,
    RaftCore,
    Received,
    RoleChanged,
    Send,
    Stored,
    TimePassed,
)

MEMBERS = Configuration(voters=("n1", "n2", "n3"))


class Disk:
    """The part of a node that survives a crash."""

    def __init__(self) -> None:
        self.hard_state = HardState()
        self.entries: list[Entry] = []

    def write(self, effect: Persist) -> None:
        """Store the term, the vote and the entries. A real driver also syncs its file here."""
        if effect.hard_state is not None:
            self.hard_state = effect.hard_state
        if effect.entries:
            # The new entries replace the log from the index of the first one. Indexes begin at 1.
            self.entries[effect.entries[0].index - 1 :] = effect.entries


class Driver:
    """The clock, the network and the disks of three cores."""

    def __init__(self, random: Random) -> None:
        self.now = 0.0
        self.random = random
        self.disks = {name: Disk() for name in MEMBERS.voters}
        self.cores: dict[str, RaftCore] = {}
        for name in MEMBERS.voters:
            self.start(name)

    def start(self, name: str) -> None:
        """Create a core from the contents of its disk, which is empty at the first start."""
        disk = self.disks[name]
        log = LogSummary.of(disk.entries)
        self.cores[name] = RaftCore(
            name, RaftConfig(), MEMBERS, disk.hard_state, log, now=self.now, random=self.random
        )

    def deliver(self, name: str, event: Event) -> None:
        """Pass an event to a core, and then all events that result from it."""
        events = deque([(name, event)])
        while events:
            name, event = events.popleft()
            if name not in self.cores:
                continue  # A message to a crashed node is lost.
            self.cores[name].step(event, self.now)
            for effect in self.cores[name].take_effects():
                match effect:
                    case Persist(mark, hard_state):
                        self.disks[name].write(effect)
                        events.append((name, Stored(mark)))
                        if hard_state and hard_state.voted_for:
                            self.report(name, f"votes for {hard_state.voted_for}")
                    case Send(message):
                        # `Send.after` needs no check, because each write above ends at once.
                        events.append((message.target, Received(message)))
                    case Apply(entries):
                        for entry in entries:
                            what = "a no-op" if entry.kind == EntryKind.NOOP else repr(entry.data)
                            self.report(name, f"applies entry {entry.index}: {what}")
                    case RoleChanged(role) if role != "follower":
                        self.report(name, f"becomes {role}")

    def run_until(self, end: float) -> None:
        """Move the clock from one deadline to the next: a heartbeat or an election timeout."""
        while True:
            name = min(self.cores, key=lambda each: self.cores[each].deadline)
            self.now = min(self.cores[name].deadline, end)
            if self.now == end:
                return
            self.deliver(name, TimePassed())

    def report(self, name: str, text: str) -> None:
        """Print what a node does, with its term."""
        print(f"term {self.cores[name].current_term}  {name} {text}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=3, help="seed of the election timeouts")
    driver = Driver(Random(parser.parse_args().seed))

    print("An election")
    driver.run_until(3.0)
    (leader,) = (name for name, core in driver.cores.items() if core.role == "leader")

    print("\nA write")
    driver.deliver(leader, Proposed((b"tea",)))
    driver.run_until(4.0)

    print("\nA write, and a crash of the leader before its next heartbeat")
    driver.deliver(leader, Proposed((b"milk",)))
    driver.report(leader, "crashes")
    del driver.cores[leader]
    driver.run_until(7.0)

    print("\nA restart")
    driver.start(leader)
    driver.report(leader, "starts again")
    driver.run_until(10.0)
