"""The process that serves etcd's API for one node. `node.etcd_process` starts it."""

import asyncio
import io
import logging
import os
import socket
import sys
import threading
from collections.abc import Iterable
from dataclasses import asdict

import msgspec

from liferaft.client.client import Client
from liferaft.etcd import Refusals, aserve
from liferaft.node.etcd_process import FrontSettings
from liferaft.node.log_format import log_to_stderr
from liferaft.operating_system import new_event_loop
from liferaft.transport.descriptors import raise_limit
from liferaft.transport.tls import Credentials, certificate_of


async def _run(settings: FrontSettings, lines: Iterable[bytes]) -> None:
    credentials = None if settings.tls is None else Credentials(settings.tls, is_server=True)
    loop, refusals = asyncio.get_running_loop(), Refusals()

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
    )


def main() -> None:
    """Serve until the standard input is closed."""
    # Unbuffered, because the interpreter cannot exit while a thread holds the lock of a buffer.
    lines = io.FileIO(sys.stdin.fileno(), closefd=False)
    settings = msgspec.json.decode(lines.readline(), type=FrontSettings)
    log_to_stderr(settings.log_level, settings.log_format, settings.node)
    for library in ("grpclib", "hpack", "uvicorn"):  # They would log each cancelled request.
        logging.getLogger(library).setLevel(logging.ERROR)
    raise_limit()
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(_run(settings, lines))


if __name__ == "__main__":
    main()
