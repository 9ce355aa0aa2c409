"""A PySyncObj cluster. It has no remote clients, so the load runs in the process of a node."""

import asyncio
import importlib
from typing import Any, Final
from unittest import mock

from typing_extensions import override

from tools.bench.builds import WORKING_TREE
from tools.bench.load import Calls, closed_loop
from tools.bench.stores.base import KEYS, Load, Store, until_success
from tools.bench.worker import Worker, worker_command

_BATCHES: Final = {
    "appendEntriesUseBatch": True,
    "appendEntriesPeriod": 0.002,
    "autoTickPeriod": 0.001,
}

_RUNNING: Final[dict[str, Any]] = {}
"""In the process of a node: the node and its replicated dictionary."""


class PySyncObj(Store):
    """Three processes with a replicated dictionary and a journal file."""

    def __init__(self) -> None:
        super().__init__("PySyncObj")

    @override
    def _command(self, node: int) -> list[str]:
        return worker_command(WORKING_TREE)

    @override
    async def start(self, node: int) -> None:
        await super().start(node)
        path = f"{self._directory}/n{node}"
        await Worker(self._processes[node]).run(_start_node, node, self._addresses, path)

    @override
    async def _leader_of(self, node: int) -> int | None:
        leader = await Worker(self._processes[node]).run(_leader_address)
        return None if leader is None else self._addresses.index(leader)

    @override
    def supports(self, load: Load, /) -> bool:
        return not load.is_read and load.connections == 1

    @override
    async def run(self, load: Load, leader: int) -> Calls:
        return await Worker(self._processes[leader]).run(_run_load, load)

    @override
    async def write_once(self, node: int) -> None:
        await Worker(self._processes[node]).run(_write_once)


async def _start_node(node: int, addresses: list[str], path: str) -> None:
    package = importlib.import_module("pysyncobj")
    values = importlib.import_module("pysyncobj.batteries").ReplDict()
    settings = package.SyncObjConf(
        journalFile=f"{path}.journal",
        fullDumpFile=f"{path}.dump",
        appendEntriesUseBatch=False,  # by default, a write waits up to 0.1 s for others
        connectionRetryTime=0.1,  # by default, a restarted node stays disconnected for 5 s
    )
    address = addresses.pop(node)
    _RUNNING.update(node=package.SyncObj(address, addresses, settings, [values]), values=values)


async def _leader_address() -> str | None:
    leader = _RUNNING["node"].getStatus()["leader"]
    return None if leader is None else str(leader.address)


async def _run_load(load: Load) -> Calls:
    values = load.values()
    settings = _RUNNING["node"].conf
    # Batches with a short period are much faster for concurrent writes. The period is short only
    # during the load, because frequent heartbeats would take CPU time from the other systems.
    with mock.patch.dict(vars(settings), _BATCHES if load.in_flight > 1 else {}):
        return await closed_loop(
            lambda number: _put(KEYS[number % len(KEYS)], values[number % len(values)]),
            load.in_flight,
            *load.limits,
        )


async def _write_once() -> None:
    await until_success(lambda: _put(KEYS[0], b""))


async def _put(key: bytes, value: bytes) -> None:
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[int] = loop.create_future()

    def end(error: int) -> None:
        if not ended.cancelled():
            ended.set_result(error)

    _RUNNING["values"].set(
        key, value, callback=lambda _, error: loop.call_soon_threadsafe(end, error)
    )
    # PySyncObj may never report the result of a write after a change of the leader.
    async with asyncio.timeout(10):
        if error := await ended:
            raise ConnectionError(f"a write to PySyncObj failed with the code {error}")
