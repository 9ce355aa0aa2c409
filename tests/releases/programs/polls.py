"""Actors whose workers, timers and messages stay while the cluster is upgraded."""

import sys
from contextlib import closing
from importlib.metadata import version

import liferaft

VERSION = version("liferaft")
HOUR = 3600
FEE = 0
"""The initial value of an attribute that later releases of this program add."""


class Poll:
    def __init__(self) -> None:
        self.votes = 0
        if FEE:
            self.fee = FEE

    def vote(self, names: list[str]) -> str:
        self.votes += len(names)
        return VERSION

    def remind(self, seconds: int, votes: dict[str, int]) -> None:
        liferaft.after(seconds, self._count, votes)

    def cancel(self, votes: dict[str, int]) -> bool:
        return liferaft.cancel_timer(self._count, votes)

    def _count(self, votes: dict[str, int]) -> None:
        self.votes += sum(votes.values())

    @liferaft.query
    def price(self) -> int:
        return self.fee


class Inbox:
    def __init__(self) -> None:
        self.items: list[list[int]] = []

    def take(self, numbers: list[int]) -> None:
        self.items.append(numbers)

    def all(self) -> list[list[int]]:
        return self.items


def inbox(name):
    return type(name, (Inbox,), {})


def actors(cls, address):
    return closing(liferaft.Actors(cls, cluster=liferaft.Client(address, timeout=60)))


def worker(cls, address, fee=0):
    global FEE  # noqa: PLW0603 - it stands for an edit of the class
    FEE = fee
    return liferaft.Worker([cls], cluster=address)


def work(address, fee):
    with worker(Poll, address, fee):
        print("ready", flush=True)
        sys.stdin.read()


def open_polls(address):
    with actors(Poll, address) as polls:
        polls["idle"].vote(["ann"])
        for key in "cancelled", "moved", "twice":
            polls[key].remind(HOUR, {"b": 2, "a": 1})
        polls["twice"].remind(HOUR, {"a": 1, "b": 2})
        # For 0.1.0, the order of a dict's keys made these two timers differ.
        assert (2 if VERSION == "0.1.0" else 1) == len(polls.state("twice").timers)


def use(address, number):
    with actors(Poll, address) as polls, liferaft.deadline(60):
        versions = set()
        while len(versions) < 2:
            versions.add(polls["busy"].vote(["ann", "ann"]))
    # No worker runs these classes before the end of the upgrade.
    for name in "OldInbox", "NewInbox":
        with actors(inbox(name), address) as inboxes:
            liferaft.send(inboxes["a"].take, [number, number])


def close_polls(address):
    with actors(Poll, address) as polls:
        assert polls["cancelled"].cancel({"b": 2, "a": 1})
        assert polls["twice"].cancel({"a": 1, "b": 2})
        polls["moved"].remind(2 * HOUR, {"b": 2, "a": 1})
        keys = "cancelled", "twice", "moved"
        assert [0, 0, 1] == [len(polls.state(key).timers) for key in keys]


def start_namesake(address):
    try:
        with worker(type("Poll", (Poll,), {"__module__": "surveys"}), address, fee=5):
            pass
    except liferaft.ConfigurationError as error:
        print(error)


def show_idle_fee(address, fee):
    with worker(Poll, address, fee), actors(Poll, address) as polls:
        print(polls["idle"].price())


def read_inbox(address, name, count):
    with worker(inbox(name), address), actors(inbox(name), address) as inboxes:
        assert [[number, number] for number in range(count)] == inboxes["a"].all()
