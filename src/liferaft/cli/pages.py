"""Serves a web page from a command, and opens it: for the dashboard and the playground."""

import asyncio
import contextlib
import os
import sys
import threading
import webbrowser
from collections.abc import AsyncIterator, Iterator

import uvicorn
from msgspec.structs import replace
from starlette.types import ASGIApp
from typing_extensions import override

from liferaft.errors import ConfigurationError
from liferaft.transport.address import parse_address
from liferaft.transport.exposure import Exposure
from liferaft.transport.tcp import open_listener


def open_page(url: str) -> None:
    """Open an address in the browser of this machine, if it has one."""
    # Without a desktop, a text browser would take over the terminal.
    if sys.platform != "linux" or os.environ.keys() & {"DISPLAY", "WAYLAND_DISPLAY", "BROWSER"}:
        threading.Thread(target=webbrowser.open, args=[url], daemon=True).start()


class _Server(uvicorn.Server):
    @override
    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the command."""
        yield


@contextlib.asynccontextmanager
async def serving(
    app: ASGIApp, exposure: Exposure, listen: str, certificate: str = "", key: str = ""
) -> AsyncIterator[str]:
    """Serve an app and yield its address. Raises `AddressError` and `ConfigurationError`."""
    at = parse_address(listen)
    config = uvicorn.Config(
        app,
        log_level="warning",  # The log of requests would contain the dashboard's token.
        timeout_graceful_shutdown=5,
        ssl_certfile=certificate or None,
        ssl_keyfile=key or None,
    )
    try:
        config.load()
    except OSError as error:
        raise ConfigurationError(f"{certificate} and {key} cannot be used: {error}") from error
    with open_listener(at, exposure) as listening:
        host = "localhost" if at.host in ("0.0.0.0", "::") else at.host
        shown = replace(at, host=host, port=listening.getsockname()[1])
        server = _Server(config)
        running = asyncio.create_task(server.serve([listening]))
        try:
            yield f"{'https' if certificate else 'http'}://{shown}/"
        finally:
            server.should_exit = True
            await running
