"""The classes of `traffic`. As a program, it runs actors and jobs until its input ends."""

import sys
import threading
from contextlib import closing
from dataclasses import dataclass
from importlib.metadata import version

import liferaft
from liferaft import recipes


class Journal:
    def __init__(self) -> None:
        self.entries: dict[str, list[int]] = {}

    def append(self, name: str, number: int) -> int:
        self.entries.setdefault(name, []).append(number)
        return len(self.entries[name])

    @liferaft.query
    def numbers(self, name: str) -> list[int]:
        return self.entries[name]


@dataclass
class Cover:
    """A stored record, so that workers try to note its defaults on nodes of each release."""

    color: str = "red"


class Diary:
    def __init__(self) -> None:
        self.cover = Cover()
        self.entries: liferaft.History[int] = liferaft.History()

    def append(self, number: int) -> None:
        self.entries.append(number)

    def append_twice(self, number: int) -> str:
        self.append(number)
        liferaft.after(0.2, self.append, number)
        return VERSION

    @liferaft.query
    def numbers(self, count: int) -> list[int]:
        if len(self.entries) < count:
            raise liferaft.NotYet
        return list(self.entries)


def work(address):
    client = liferaft.Client(address, timeout=60)
    with (
        liferaft.Worker([Diary], cluster=client),
        closing(recipes.Store(client)) as store,
        closing(recipes.Jobs("keys", str, cluster=client)) as jobs,
    ):

        def stop_at_the_end_of_the_input():
            sys.stdin.read()
            jobs.stop()

        threading.Thread(target=stop_at_the_end_of_the_input, daemon=True).start()
        print("ready", flush=True)
        jobs.work(lambda task: store.put(task.value, VERSION))


VERSION = version("liferaft")
