"""Accepts connections on Windows, in place of `asyncio.Server`.

There, asyncio closes the listening socket after any error of `accept` (Python issue 93821). One
client that resets its connection early would end the server.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Final

from liferaft.system.tasks import log_failure

RETRY_PAUSE: Final = 0.01
"""Seconds after an error, so that one that persists does not occupy a core."""

_log: Final = logging.getLogger("liferaft.transport")


class AcceptLoop:
    """Gives each connection of a listening socket to a new protocol, until `close`."""

    def __init__(
        self, listening: socket.socket, make_protocol: Callable[[], asyncio.Protocol]
    ) -> None:
        listening.setblocking(False)
        self.sockets = [listening]
        self._task = asyncio.create_task(_accept_all(listening, make_protocol))
        log_failure(self._task, _log, "the server accepts no more connections")

    def close(self) -> None:
        """Close the listening socket."""
        self._task.cancel()
        while self.sockets:
            self.sockets.pop().close()


async def _accept_all(
    listening: socket.socket, make_protocol: Callable[[], asyncio.Protocol]
) -> None:
    loop = asyncio.get_running_loop()
    while True:
        try:
            accepted, _ = await loop.sock_accept(listening)
            await loop.connect_accepted_socket(make_protocol, accepted)
        except OSError as error:
            _log.info("a connection could not be accepted: %s", error)
            await asyncio.sleep(RETRY_PAUSE)
