"""The process that serves etcd's API for one node. `ops.etcd_process` starts it."""

import asyncio
import logging
import os
import socket
import sys
from dataclasses import asdict

import msgspec

from liferaft.etcd import serve
from liferaft.operating_system import new_event_loop
from liferaft.ops.child import watch_stdin
from liferaft.ops.client import Client
from liferaft.ops.etcd_process import FrontSettings
from liferaft.ops.log_format import log_to_stderr
from liferaft.transport.descriptors import raise_limit
from liferaft.transport.tls import Credentials


async def _run(settings: FrontSettings) -> None:
    credentials = None if settings.tls is None else Credentials(settings.tls, is_server=True)
    serving = asyncio.create_task(
        serve(
            socket.socket(fileno=settings.listener),
            Client(config=os.devnull, **asdict(settings.client)),
            cluster=settings.cluster,
            node=settings.node,
            tls=None if credentials is None else lambda: credentials.context,
        )
    )
    has_ended = asyncio.Event()
    watch_stdin(has_ended)
    serving.add_done_callback(lambda _: has_ended.set())
    await has_ended.wait()
    if serving.done():
        serving.result()
    # The node has ended. The port must be free at once for its next start.
    os._exit(0)


def main() -> None:
    """Serve until the standard input is closed."""
    settings = msgspec.json.decode(sys.stdin.buffer.readline(), type=FrontSettings)
    log_to_stderr(settings.log_level, settings.log_format, settings.node)
    for library in ("grpclib", "hpack", "uvicorn"):  # They would log each cancelled request.
        logging.getLogger(library).setLevel(logging.ERROR)
    raise_limit()
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(_run(settings))


if __name__ == "__main__":
    main()
