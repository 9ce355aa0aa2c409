"""The HTTP server of the commands: for the gateway, the dashboard and the playground.

It uses `http.listener`, which limits unfinished requests. `node.endpoints` shares only
`open_listener`: it must answer while the event loop is blocked, and without the extra `http`.
"""

import asyncio
import contextlib
import html
import logging
import math
import os
import sys
import tempfile
import threading
import time
import webbrowser
from collections.abc import AsyncIterator, Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import uvicorn
from msgspec.structs import replace
from starlette.types import ASGIApp
from typing_extensions import override

from liferaft.http.listener import Listener
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.exposure import Exposure
from liferaft.rpc.transport.tcp import open_listener
from liferaft.rpc.transport.tls import Credentials, Tls

LOG_INTERVAL: Final = 60.0
"""Seconds between two of uvicorn's log lines about the same kind of failure."""

SNAPS: Final = Path("/snap")
REDIRECT_SECONDS: Final = 120.0
"""Time for the browser to start, after which the file that leads it to the page is deleted."""


def open_page(url: str) -> None:
    """Open an address in the browser of this machine, if it has one."""
    # Without a desktop, a text browser would take over the terminal.
    if sys.platform != "linux" or os.environ.keys() & {"DISPLAY", "WAYLAND_DISPLAY", "BROWSER"}:
        # `open` can wait until the browser exits, and the page must be served meanwhile.
        threading.Thread(target=webbrowser.open, args=[url], daemon=True).start()


@contextlib.contextmanager
def opened_privately(url: str) -> Iterator[None]:
    """Open an address that contains a secret, through a file that only this user can read.

    Each user of the machine can read the arguments of a browser. A code that is valid only once
    would not help, because another user could be faster than the browser.
    """
    # A browser from a snap, as on Ubuntu, can read neither /tmp nor hidden folders.
    home = os.path.expanduser("~")  # noqa: PTH111 - `Path.home` raises if the user has none
    parent = home if SNAPS.is_dir() and os.access(home, os.W_OK) else None
    folder = tempfile.TemporaryDirectory(prefix="liferaft-open-", dir=parent)
    with folder:
        page = Path(folder.name, "open.html")
        page.touch(0o600)
        redirect = f'<meta http-equiv="refresh" content="0; url={html.escape(url)}">'
        page.write_text(f'<!doctype html><meta charset="utf-8">{redirect}', encoding="utf-8")
        open_page(page.as_uri())
        # A command that is killed later should leave nothing in the home folder.
        asyncio.get_running_loop().call_later(REDIRECT_SECONDS, folder.cleanup)
        yield


class _Repetitions(logging.Filter):
    """Passes each kind of failure once in `LOG_INTERVAL`, because any client can cause many."""

    def __init__(self) -> None:
        super().__init__()
        self._logged_at: dict[object, float] = {}

    @override
    def filter(self, record: logging.LogRecord) -> bool:
        kind: object
        match record.name, record.args:
            case "uvicorn.access", (*_, int(status)) if status >= HTTPStatus.MULTIPLE_CHOICES:
                kind = status
            case _ if record.levelno >= logging.WARNING:
                kind = record.pathname, record.lineno, record.exc_info and record.exc_info[0]
            case _:
                return True
        if time.monotonic() < self._logged_at.get(kind, -math.inf) + LOG_INTERVAL:
            return False
        self._logged_at[kind] = time.monotonic()
        return True


class HttpServer(uvicorn.Server):
    """Listens from now until `close`. Raises `AddressError` and `ConfigurationError`.

    With `takes_signals`, SIGINT and SIGTERM end `answer` after the open requests. Otherwise the
    signals stay with the command. `options` are those of `uvicorn.Config`.
    """

    def __init__(
        self,
        app: ASGIApp,
        exposure: Exposure,
        listen: str,
        *,
        takes_signals: bool,
        tls: Tls | None = None,
        **options: Any,
    ) -> None:
        at = parse_address(listen)
        self._credentials = None if tls is None else Credentials(tls, is_server=True)
        # The command's output escapes control characters, and so it would those of colors.
        super().__init__(uvicorn.Config(app, use_colors=False, **options))
        self._takes_signals = takes_signals
        self._listener = open_listener(at, exposure)
        # With port 0, the system has chosen the port.
        self.address: Final = replace(at, port=self._listener.getsockname()[1])

    def close(self) -> None:
        """Stop listening."""
        self._listener.close()

    async def answer(self) -> None:
        """Answer requests until `should_exit` is set."""
        with contextlib.ExitStack() as stack:
            for logger in map(logging.getLogger, ("uvicorn.error", "uvicorn.access")):
                repetitions = _Repetitions()
                logger.addFilter(repetitions)
                stack.callback(logger.removeFilter, repetitions)
            await self.serve(sockets=[])

    @override
    async def main_loop(self) -> None:
        credentials = self._credentials
        # A function, because reading `context` reloads a renewed certificate.
        tls = None if credentials is None else lambda: credentials.context
        with contextlib.closing(Listener(self, self._listener, tls=tls)):
            await super().main_loop()

    @override
    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        with super().capture_signals() if self._takes_signals else contextlib.nullcontext():
            yield


@contextlib.asynccontextmanager
async def serving(
    app: ASGIApp, exposure: Exposure, listen: str, certificate: str = "", key: str = ""
) -> AsyncIterator[str]:
    """Serve a page while the block runs, and yield its URL. Raises as `HttpServer` does."""
    server = HttpServer(
        app,
        exposure,
        listen,
        takes_signals=False,
        log_level="warning",
        timeout_graceful_shutdown=5,
        tls=Tls(certificate, key) if certificate else None,
    )
    at = server.address
    # A wildcard address is for listening, and not every browser can open it.
    shown = replace(at, host="localhost") if at.host in ("0.0.0.0", "::") else at
    with contextlib.closing(server):
        running = asyncio.create_task(server.answer())
        try:
            yield f"{'https' if certificate else 'http'}://{shown}/"
        finally:
            server.should_exit = True
            await running
