"""Breadth-first search through all states of a small cluster.

States are identified by 16 bytes of BLAKE2b. Among 100 million states, the probability of a
collision is below 10^-22.

With several processes, each owns the states whose digest is assigned to it. It sends states that
it finds, but that another process owns, to that process. So the result does not depend on the
number of processes.
"""

import gc
import multiprocessing
import pickle
import time
from collections.abc import Callable
from multiprocessing.connection import Connection, wait
from typing import Any, Final

import msgspec

from liferaft.errors import InvariantViolated
from tools.exhaustive.world import Bounds, Space, World

BATCH_STATES: Final = 5_000
"""Number of states in one message to another process."""
LOOK_INTERVAL: Final = 1_000
"""Number of states that are expanded between two checks of the time limit."""


class Exploration(msgspec.Struct, frozen=True):
    """Progress of the search. `depth` is the number of events of the longest history."""

    states: int
    transitions: int
    depth: int
    is_complete: bool


def explore(
    bounds: Bounds,
    *,
    seconds: float | None = None,
    levels: int | None = None,
    jobs: int = 1,
    on_level: Callable[[Exploration], None] = lambda _: None,
) -> Exploration:
    """Visit every state within the bounds, using `jobs` processes.

    Stops after `seconds` and at histories of `levels` events, if these are given. `on_level` is
    called each time the histories grow by one event. Raises `InvariantViolated` when a state breaks
    a safety property.
    """
    end = None if seconds is None else time.monotonic() + seconds
    workers: _SingleProcess | _ProcessPool = (
        _SingleProcess(bounds) if jobs == 1 else _ProcessPool(bounds, jobs)
    )
    try:
        so_far = Exploration(1, 0, 0, is_complete=False)
        while so_far.depth != levels:
            transitions, is_whole = workers.expand(end)
            states, level = workers.next_level()
            so_far = Exploration(
                states,
                so_far.transitions + transitions,
                so_far.depth + bool(is_whole and level),
                is_complete=is_whole and not level,
            )
            if not is_whole:
                break
            on_level(so_far)
            if not level:
                break
        return so_far
    finally:
        workers.close()


class _Shard:
    """The states that one process owns, and its part of the current level."""

    def __init__(self, bounds: Bounds, number: int, jobs: int) -> None:
        self._space = Space(bounds)
        self._number = number
        self._jobs = jobs
        self._seen: set[bytes] = set()
        self._level: list[World] = []
        self._following: list[World] = []
        # States sent to other processes in this level; the servers that each other process already
        # knows; and the servers received from each of them.
        self._given: set[bytes] = set()
        self._told: list[set[int]] = [set() for _ in range(jobs)]
        self._remote_servers: list[dict[int, Any]] = [{} for _ in range(jobs)]
        first = self._space.first
        digest = self._space.digest(first)
        if self._owner(digest) == number:
            self._seen.add(digest)
            self._level.append(first)

    def expand(self, end: float | None, give: Callable[[int, bytes], None]) -> tuple[int, bool]:
        """Try every event of each state in the level, and send new states to their owners.

        Returns the number of events, and whether the time was sufficient for all of them.
        """
        space, seen, following, given = self._space, self._seen, self._following, self._given
        batches: list[list[Any]] = [[] for _ in range(self._jobs)]
        transitions = 0
        is_whole = True
        for count, world in enumerate(self._level):
            for after in space.successors(world):
                transitions += 1
                digest = space.digest(after)
                owner = self._owner(digest)
                if owner == self._number:
                    if digest not in seen:
                        seen.add(digest)
                        following.append(after)
                elif digest not in given:
                    given.add(digest)
                    batch = batches[owner]
                    batch.append((digest, space.packed(after, self._told[owner])))
                    if len(batch) >= BATCH_STATES:
                        give(owner, pickle.dumps(batch, pickle.HIGHEST_PROTOCOL))
                        batch.clear()
            if end is not None and count % LOOK_INTERVAL == 0 and time.monotonic() > end:
                is_whole = False
                break
        for owner, batch in enumerate(batches):
            if batch:
                give(owner, pickle.dumps(batch, pickle.HIGHEST_PROTOCOL))
        return transitions, is_whole

    def take(self, giver: int, batch: bytes) -> None:
        """Receive states that this process owns from the process that found them."""
        remote_servers = self._remote_servers[giver]
        for digest, packed in pickle.loads(batch):  # noqa: S301 - from a process of this search
            world = self._space.unpacked(packed, remote_servers)
            if digest not in self._seen:
                self._seen.add(digest)
                self._following.append(world)

    def next_level(self) -> tuple[int, int]:
        """Start the next level; return the number of known states and the size of the new level."""
        self._level, self._following = self._following, []
        self._given.clear()
        return len(self._seen), len(self._level)

    def _owner(self, digest: bytes) -> int:
        return digest[0] % self._jobs


class _SingleProcess:
    """A search in this process only."""

    def __init__(self, bounds: Bounds) -> None:
        self._shard = _Shard(bounds, 0, 1)
        # Almost all objects live until the end, so garbage collection would take most of the time.
        self._was_collecting = gc.isenabled()
        gc.disable()

    def expand(self, end: float | None) -> tuple[int, bool]:
        """See `_Shard.expand`."""
        return self._shard.expand(end, _give_nothing)

    def next_level(self) -> tuple[int, int]:
        """See `_Shard.next_level`."""
        return self._shard.next_level()

    def close(self) -> None:
        """Restore garbage collection."""
        if self._was_collecting:
            gc.enable()


class _ProcessPool:
    """A search in several processes.

    This process forwards the states that they send to each other.
    """

    def __init__(self, bounds: Bounds, jobs: int) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipes: list[Connection] = []
        self._processes = []
        for number in range(jobs):
            ours, theirs = context.Pipe()
            process = context.Process(target=_work, args=(theirs, bounds, number, jobs))
            process.daemon = True
            process.start()
            theirs.close()
            self._pipes.append(ours)
            self._processes.append(process)

    def expand(self, end: float | None) -> tuple[int, bool]:
        """Expand the level in all processes, and then forward the states that they found."""
        left = None if end is None else end - time.monotonic()
        for pipe in self._pipes:
            pipe.send(("expand", left))
        batches: list[list[tuple[int, bytes]]] = [[] for _ in self._pipes]
        results: list[tuple[int, bool]] = []
        givers: dict[Any, int] = {pipe: giver for giver, pipe in enumerate(self._pipes)}
        while len(results) < len(self._pipes):
            for ready in wait(list(givers)):
                kind, what = _received(ready)
                if kind == "expanded":
                    results.append(what)
                else:
                    owner, batch = what
                    batches[owner].append((givers[ready], batch))
        for pipe, of_one in zip(self._pipes, batches, strict=True):
            for giver, batch in of_one:
                pipe.send(("take", (giver, batch)))
        return sum(count for count, _ in results), all(is_whole for _, is_whole in results)

    def next_level(self) -> tuple[int, int]:
        """Start the next level in all processes."""
        for pipe in self._pipes:
            pipe.send(("turn over", None))
        found = [_received(pipe)[1] for pipe in self._pipes]
        return sum(states for states, _ in found), sum(level for _, level in found)

    def close(self) -> None:
        """Terminate the processes."""
        for process in self._processes:
            process.terminate()
        for process, pipe in zip(self._processes, self._pipes, strict=True):
            process.join()
            pipe.close()


def _received(pipe: Any) -> tuple[str, Any]:
    kind, what = pipe.recv()
    if kind == "violated":
        raise InvariantViolated(what)
    return kind, what


def _work(pipe: Connection, bounds: Bounds, number: int, jobs: int) -> None:
    """Run one process's share of the search, as commanded through the pipe."""
    gc.disable()
    shard = _Shard(bounds, number, jobs)

    def give(owner: int, batch: bytes) -> None:
        pipe.send(("give", (owner, batch)))

    try:
        while True:
            order, what = pipe.recv()
            if order == "expand":
                end = None if what is None else time.monotonic() + what
                pipe.send(("expanded", shard.expand(end, give)))
            elif order == "take":
                shard.take(*what)
            else:
                pipe.send(("turned over", shard.next_level()))
    except InvariantViolated as violation:
        pipe.send(("violated", str(violation)))
    except (EOFError, KeyboardInterrupt):
        return


def _give_nothing(owner: int, batch: bytes) -> None:
    raise AssertionError(f"there is no other process to send {len(batch)} bytes to: {owner}")
