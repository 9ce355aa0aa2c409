"""The counts of the gateway return to zero after a TCP reset at each step of a connection."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from pathlib import Path

import pytest
import uvicorn

import liferaft
from liferaft.http.gateway import Gateway
from liferaft.http.listener import Listener
from liferaft.rpc.runtime.object_lock import Ticket, lock_of
from liferaft.rpc.schema.interface import Interface
from tests.cli.harness import DEADLINE
from tests.http.resets import (
    HANDSHAKE_START,
    counts_of,
    keep_alive_timers,
    post,
    resetting,
    tls_contexts,
)
from tests.support.clock import stopped_clock


class Work:
    def __init__(self) -> None:
        self._running = 0
        self._completed_streams = 0

    async def text(self, size: int) -> str:
        return "a" * size

    async def hang(self) -> None:
        self._running += 1
        try:
            await asyncio.Event().wait()
        finally:
            self._running -= 1

    async def idle(self) -> AsyncIterator[str]:
        yield ""
        await self.hang()

    async def flood(self) -> AsyncIterator[str]:
        self._running += 1
        try:
            for _ in range(2000):  # far more than the buffers of a socket take
                yield "a" * 65_536
            self._completed_streams += 1
        finally:
            self._running -= 1

    @liferaft.concurrent
    async def concurrent_flood(self) -> AsyncIterator[str]:
        return self.flood()


# The client sends each piece, and then waits until the named count is above zero.
STEPS = {
    "silent": [(b"", "open")],
    "handshake": [(HANDSHAKE_START, "begun")],
    "headers": [(post("/Work/hang")[:30], "http1")],
    "body": [(post("/Work/hang")[:-1], "requests")],
    "queued": [(post("/Work/hang"), "queued")],
    "running": [(post("/Work/hang"), "running")],
    "idle stream": [(post("/Work/idle"), "running")],
    "sending ahead": [(post("/Work/idle"), "running"), (b"POST", "waiting")],
    "unread stream": [(post("/Work/flood"), "waiting")],
    "unread concurrent stream": [(post("/Work/concurrent_flood"), "waiting")],
    "response": [(post("/Work/text", b'{"size": 16000000}'), "unread")],
    "between requests": [(post("/Work/text", b'{"size": 1}'), "answered")],
}


async def until(condition: Callable[[], object]) -> None:
    """Run the event loop until the condition holds. This needs no clock of the loop."""
    end = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < end
        await asyncio.sleep(0)


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("step", STEPS)
async def test_a_reset_leaves_nothing(step: str, tmp_path: Path, *, has_tls: bool) -> None:
    work = Work()
    lock = lock_of(work, Interface.of(Work))
    assert lock is not None
    gateway = Gateway()
    gateway.host(work, Work)
    config = uvicorn.Config(gateway, ws="none", log_config=None)
    config.load()
    server_tls, client_tls = tls_contexts(tmp_path)
    listening = socket.create_server(("127.0.0.1", 0))
    port = listening.getsockname()[1]
    tls = (lambda: server_tls) if has_tls or step == "handshake" else None
    listener = Listener(uvicorn.Server(config), listening, tls=tls)
    own_tls = client_tls if has_tls and step not in ("silent", "handshake") else None

    def counts() -> dict[str, int]:
        own = {"running": work._running, "queued": len(lock.waiting), "held": bool(lock.holder)}
        return counts_of(listener) | own

    with closing(gateway), closing(listener):
        # No time limit can end the connection in place of the reset.
        async with stopped_clock():
            holder = Ticket(lock, Interface.of(Work).methods["hang"])
            if step == "queued":
                holder.hold("another call")
            async with resetting(port, own_tls) as client:
                for piece, count in STEPS[step]:
                    client.write(piece)
                    await until(lambda: counts()[count])  # noqa: B023 - it is used at once
            await until(lambda: not lock.waiting)
            holder.release("another call")
            await until(lambda: not any(counts().values()))

            assert 0 == keep_alive_timers()
            assert 0 == work._completed_streams
