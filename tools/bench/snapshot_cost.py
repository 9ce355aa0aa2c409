"""The section that measures the CPU time of a snapshot and a digest of many small rows."""

import asyncio
import os
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

from liferaft.actors.store import ActorStore
from liferaft.actors.store.rows import Row
from liferaft.raft.types import Configuration
from liferaft.recipes import table
from liferaft.recipes.kv import Entry, KeyValue
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state.parts import state_attributes
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.file import SnapshotHead, write_snapshot
from tools.bench.samples import Options, Sample

VALUE_BYTES: Final = 100


def _key(number: int) -> Entry:
    return Entry(b"k%015d" % number, os.urandom(VALUE_BYTES), number, number, 1, 0)


def _actor(number: int) -> Row:
    return Row(f"Counter/k{number:015d}", os.urandom(VALUE_BYTES), number, 1)


async def measure(options: Options) -> AsyncIterator[Sample]:
    """Measure a `KeyValue` and an `ActorStore`."""
    count = options.writes
    keys = await asyncio.to_thread(_figures, KeyValue(), "_entries", _key, count)
    yield Sample(f"{count:,} keys", "liferaft", keys)
    actors = await asyncio.to_thread(_figures, ActorStore(), "_rows._table", _actor, count)
    yield Sample(f"{count:,} actors", "liferaft", actors)


def _figures(
    store: object, attribute: str, make_row: Callable[[int], Any], count: int
) -> dict[str, float]:
    checked = ReplicatedMachine({"store": store})
    machine = ReplicatedMachine({"store": store}, checks_recipes=False)
    # Fill the table directly, because a million commands would take minutes.
    rows = state_attributes(store)[attribute]
    for number in range(count):
        table.store(rows, make_row(number), near=len(rows) - 1)
    return {
        "snapshot": _cpu_seconds(lambda: _write(machine)),
        "checked": _cpu_seconds(lambda: _write(checked)),
        "digest": _cpu_seconds(machine.digest),
    }


def _write(machine: ReplicatedMachine) -> None:
    head = SnapshotHead("bench", 1, 1, Configuration(voters=("n1",)))
    with tempfile.NamedTemporaryFile(prefix="liferaft-bench-") as file:
        write_snapshot(SystemDisk(), file.name, head, machine.snapshot(), machine.live_blobs())


def _cpu_seconds(work: Callable[[], object]) -> float:
    began = time.thread_time()
    work()
    return time.thread_time() - began
