"""Starts and stops the client processes, and reads the histories that they write."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from liferaft.node.child import ChildProcess, finish_children
from liferaft.rpc.transport.leaky import Leak
from tools.chaos.client import CALL_TIMEOUT, ClientOptions
from tools.chaos.history import Call, calls_of, read_events

FINISH_TIMEOUT: Final = 6 * CALL_TIMEOUT
"""Seconds for a client to finish its last call and exit."""

HISTORIES: Final = "history-*.ndjson"

LEAK: Final = Leak(loss=0.02, delay_max=0.002, duplicate=0.02)
"""Permanent faults on the connections of every second client: lost answers and duplicated calls.
The other clients have the default network, because only that has lines."""


class ClientPool:
    """The client processes.

    A killed client is replaced by one with a new number and history file.
    """

    def __init__(self, size: int, address: str, directory: Path, *, seed: int) -> None:
        self._size = size
        self._address = address
        self._directory = directory
        self._seed = seed
        self._started = 0
        self._children: dict[int, ChildProcess] = {}

    @property
    def numbers(self) -> tuple[int, ...]:
        """The numbers of the running clients."""
        return tuple(self._children)

    async def start(self) -> None:
        """Start all clients, and wait until each has connected or failed to connect."""
        for _ in range(self._size):
            await self._start_one()
        for child in self._children.values():
            await child.read_line()

    async def _start_one(self) -> None:
        self._started += 1
        number = self._started
        options = ClientOptions(
            number=number,
            address=self._address,
            history=str(self.history_file(number)),
            seed=self._seed * 1000 + number,
            leak=LEAK if number % 2 else None,
        )
        encoded = msgspec.json.encode(options).decode()
        self._children[number] = await ChildProcess.start(
            (sys.executable, "-m", "tools.chaos.client", encoded),
            log=self._directory / f"client-{number}.log",
        )

    async def replace(self, number: int) -> None:
        """Kill a client, possibly during a call, and start another."""
        await self._children.pop(number).kill()
        await self._start_one()

    @contextmanager
    def paused(self, number: int) -> Iterator[None]:
        """Freeze a client with SIGSTOP while the block runs."""
        child = self._children[number]
        child.pause()
        try:
            yield
        finally:
            child.resume()

    async def finish(self) -> tuple[str, ...]:
        """Let all clients finish their calls and exit; return a sentence for each that failed."""
        named = {f"client {number}": child for number, child in self._children.items()}
        exits = (child.wait() for child in named.values())
        return await finish_children(named, exits, within=FINISH_TIMEOUT)

    async def stop(self) -> None:
        """Kill all clients; does nothing after `finish`."""
        for child in self._children.values():
            await child.kill()

    def history_file(self, number: int) -> Path:
        """Return the path of a client's history."""
        return self._directory / HISTORIES.replace("*", str(number))

    def calls(self) -> list[Call]:
        """Return all calls of all clients that may have been executed."""
        return [call for file in self._files() for call in calls_of(read_events(file))]

    def count_line_commands(self) -> int:
        """Return how many commands have had their replies on lines."""
        return sum(event.is_from_line for file in self._files() for event in read_events(file))

    def _files(self) -> Sequence[Path]:
        return sorted(self._directory.glob(HISTORIES))
