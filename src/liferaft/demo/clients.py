"""The client processes of the demonstration, and a record of what the cluster acknowledged."""

import asyncio
import contextlib
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from liferaft.demo.client import (
    CALL_TIMEOUT,
    Added,
    AddStarted,
    ClientOptions,
    Completed,
    Failed,
    Listed,
    Report,
    decode_report,
)
from liferaft.ops.child import ChildProcess
from liferaft.ops.verification import Witness
from liferaft.transport.leaky import Leak

FINISH_TIMEOUT: Final = CALL_TIMEOUT + 5.0
"""Seconds for a client to finish its last call and exit."""


class Tally(msgspec.Struct):
    """The calls of one client so far, and the list as it last saw it."""

    added: int = 0
    completed: int = 0
    failed: int = 0
    seen_items: int = 0
    seen_done: int = 0


class Record:
    """Collects the reports of all clients. Times are in seconds on this process's clock."""

    def __init__(self, clients: Sequence[str]) -> None:
        self.tallies = {client: Tally() for client in clients}
        self.acknowledged_at: list[float] = []
        self._unanswered: dict[str, None] = {}
        self._added: dict[str, int] = {}
        self._completed: list[tuple[int, str]] = []

    def add(self, client: str, report: Report, now: float) -> None:
        """Add a report of a client."""
        tally = self.tallies[client]
        match report:
            case AddStarted(text):
                self._unanswered[text] = None
            case Added(text, item_id):
                tally.added += 1
                self._added[text] = item_id
                self._unanswered.pop(text, None)
                self.acknowledged_at.append(now)
            case Completed(item_id, done_by):
                tally.completed += 1
                self._completed.append((item_id, done_by))
                self.acknowledged_at.append(now)
            case Listed(items, done):
                tally.seen_items, tally.seen_done = items, done
            case Failed():
                tally.failed += 1

    def witness(self) -> Witness:
        """Return all acknowledged calls, and the added items whose outcome is unknown."""
        return Witness(dict(self._added), tuple(self._unanswered), tuple(self._completed))


class Clients:
    """Starts and stops the client processes, and reads their reports.

    `leak` holds the faults of the frames that each client sends. The logs are in `directory`.
    """

    def __init__(self, count: int, *, address: str, seed: int, leak: Leak, directory: Path) -> None:
        self.names: Final = tuple(f"client {n}" for n in range(1, count + 1))
        self.record: Final = Record(self.names)
        self._address = address
        self._seed = seed
        self._leak = leak
        self._directory = directory
        self._children: dict[str, ChildProcess] = {}
        self._readers: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Start all clients."""
        for number, name in enumerate(self.names, start=1):
            child = await ChildProcess.start(
                self._command(number, name), log=self._directory / f"client-{number}.log"
            )
            self._children[name] = child
            self._readers.append(asyncio.create_task(self._read(name, child)))

    async def finish(self) -> tuple[str, ...]:
        """Let all clients finish their calls and exit; return a sentence for each that failed."""
        for child in self._children.values():
            child.close_stdin()
        # A client that does not exit in time is stopped below, and its exit status shows this.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FINISH_TIMEOUT):
                await asyncio.gather(*self._readers)
        problems: list[str] = []
        for name, child in self._children.items():
            status = await child.stop()
            if status != 0:
                problems.append(f"{name} exited with status {status}: see its log")
        return tuple(problems)

    async def stop(self) -> None:
        """Kill all clients that still run."""
        for reader in self._readers:
            reader.cancel()
        await asyncio.gather(*self._readers, return_exceptions=True)
        for child in self._children.values():
            await child.kill()

    async def _read(self, name: str, child: ChildProcess) -> None:
        loop = asyncio.get_running_loop()
        async for line in child.lines():
            self.record.add(name, decode_report(line), loop.time())

    def _command(self, number: int, name: str) -> Sequence[str]:
        options = ClientOptions(name, self._address, self._seed * 1000 + number, self._leak)
        encoded = msgspec.json.encode(options).decode()
        return (sys.executable, "-m", "liferaft.demo.client", encoded)
