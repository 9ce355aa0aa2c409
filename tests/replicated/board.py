"""A replicated class with waiting queries, and helpers for the tests of waiting."""

import asyncio
from collections import Counter
from collections.abc import Awaitable
from random import Random
from typing import Any

import liferaft
from liferaft.testing.simulated import SimulatedCluster


class Board:
    """Texts by key. A reader can wait until a key has a text."""

    def __init__(self) -> None:
        self.texts: dict[str, str] = {}

    def put(self, key: str, text: str) -> None:
        self.texts[key] = text
        liferaft.changed(key)

    def put_silently(self, key: str, text: str) -> None:
        self.texts[key] = text

    def put_later(self, key: str, text: str, is_silent: bool) -> None:
        liferaft.after(1.0, self.put_silently if is_silent else self.put, key, text)

    def touch(self, key: str) -> None:
        liferaft.changed(key)

    def take(self, key: str) -> str:
        self.text(key)
        return self.texts.pop(key)

    @liferaft.query
    @liferaft.raises(ValueError)
    def text(self, key: str) -> str:
        liferaft.depends_on(key)
        if key not in self.texts:
            raise liferaft.NotYet
        if self.texts[key] == "invalid":
            raise ValueError(key)
        return self.texts[key]

    @liferaft.query
    def linked(self, key: str) -> str:
        return self.text(self.text(key))

    @liferaft.query
    def repeated(self, key: str, times: int) -> bytes:
        return self.text(key).encode() * times

    @liferaft.query
    def inverse(self, key: str) -> float:
        return 1 / int(self.text(key))

    @liferaft.query
    def letters(self, key: str) -> dict[str, int]:
        return dict(Counter(self.text(key)))

    @liferaft.query
    def count(self, at_least: int) -> int:
        if len(self.texts) < at_least:
            raise liferaft.NotYet
        return len(self.texts)

    @liferaft.query
    def touch_in_query(self) -> None:
        self.touch("a")


def start(cluster: SimulatedCluster, *calls: Awaitable[Any]) -> list[asyncio.Future[Any]]:
    """Start the calls as tasks, and give them time to reach a node."""

    async def started() -> list[asyncio.Future[Any]]:
        await cluster.wait_leader()
        tasks: list[asyncio.Future[Any]] = [asyncio.ensure_future(call) for call in calls]
        await asyncio.sleep(0.8)
        return tasks

    return cluster.run(started)


def waiting_on(cluster: SimulatedCluster) -> dict[str, int]:
    """Return the number of waiting queries of each node that has any."""
    counts = {name: node.status().waiting_queries for name, node in cluster.world.nodes.items()}
    return {name: count for name, count in counts.items() if count}


async def workload(board: Any, random: Random, *, put: str = "put") -> None:
    """Write a text, or wait for a change that another client may never make."""
    key = random.choice("ab")
    if random.random() < 0.6:
        await getattr(board, put)(key, str(random.random()))
    elif random.random() < 0.5:
        await board.text(random.choice("abc"))
    else:
        watch = liferaft.watch(board.text, key)
        assert await anext(watch) != await anext(watch)


async def endless_workload(board: Any, _random: Random) -> None:
    await anext(liferaft.watch(board.text, "a"))


async def forgetful_workload(board: Any, random: Random) -> None:
    await workload(board, random, put="put_silently")
