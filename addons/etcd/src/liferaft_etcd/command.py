"""The process that serves etcd's API for one node. `node.etcd_process` starts it."""

import asyncio
import gc
import io
import logging
import math
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterable
from dataclasses import asdict
from functools import partial
from typing import Final

import msgspec

from liferaft.client.client import Client
from liferaft.node.etcd_process import FrontSettings
from liferaft.node.log_format import log_to_stderr
from liferaft.node.tls_log import watch_handshakes
from liferaft.operating_system import new_event_loop
from liferaft.transport.descriptors import raise_limit
from liferaft.transport.tls import Credentials, certificate_of
from liferaft_etcd.server import Refusals, aserve

LOG_INTERVAL: Final = 60.0
"""Seconds between two log lines about failed handshakes with the same reason."""

GARBAGE_THRESHOLD: Final = 5000
"""New objects between two garbage collections. At Python's 700, the running calls alone cause
them, which costs a tenth of the front's time."""

_log: Final = logging.getLogger("liferaft.etcd")


def _log_refusal(logged_at: dict[str, float], connection: str, reason: str) -> None:
    # The reasons are texts of OpenSSL, so there are few of them.
    if time.monotonic() >= logged_at.get(reason, -math.inf) + LOG_INTERVAL:
        logged_at[reason] = time.monotonic()
        _log.warning("the etcd API refused %s: %s", connection, reason)


async def _run(settings: FrontSettings, lines: Iterable[bytes]) -> None:
    credentials = None if settings.tls is None else Credentials(settings.tls, is_server=True)
    loop, refusals, stop = asyncio.get_running_loop(), Refusals(), asyncio.Event()
    loop.add_signal_handler(signal.SIGTERM, stop.set)
    if credentials is not None:
        watch_handshakes(credentials.context, partial(_log_refusal, {}))

    def revoke(names: frozenset[str]) -> None:
        def is_revoked(connection: asyncio.BaseTransport) -> bool:
            found = certificate_of(connection)
            return found is not None and not names.isdisjoint(found.names)

        refusals.refuse(is_revoked)

    def follow_node() -> None:
        try:
            for line in lines:
                loop.call_soon_threadsafe(revoke, msgspec.json.decode(line, type=frozenset[str]))
        finally:
            # The node has ended. The port must be free at once for its next start.
            os._exit(0)

    # Do this before serving, so that a revoked client is never accepted after a restart.
    revoke(settings.revoked)
    threading.Thread(target=follow_node, daemon=True).start()
    await aserve(
        socket.socket(fileno=settings.listener),
        Client(config=os.devnull, **asdict(settings.client)),
        cluster=settings.cluster,
        node=settings.node,
        # A function, because reading `context` reloads a renewed certificate.
        tls=None if credentials is None else lambda: credentials.context,
        refusals=refusals,
        on_serving=lambda: print("serving", flush=True),  # The node waits for a line.
        stop=stop,
    )


def main() -> None:
    """Serve until the standard input is closed, or until SIGTERM and the end of all calls."""
    # Unbuffered, because the interpreter cannot exit while a thread holds the lock of a buffer.
    lines = io.FileIO(sys.stdin.fileno(), closefd=False)
    settings = msgspec.json.decode(lines.readline(), type=FrontSettings)
    log_to_stderr(settings.log_level, settings.log_format, settings.node)
    logging.getLogger("uvicorn").setLevel(logging.ERROR)  # It would log each invalid request.
    raise_limit()
    gc.freeze()
    gc.set_threshold(GARBAGE_THRESHOLD)
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(_run(settings, lines))


if __name__ == "__main__":
    main()
