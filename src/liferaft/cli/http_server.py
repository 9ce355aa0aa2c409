"""The HTTP server of the commands: for the gateway, the dashboard and the playground.

Two listeners share only `open_listener` with it. `node.endpoints` must answer while the event loop
is blocked, and without the extra `http`. `etcd.server` accepts its connections itself, because gRPC
uses the same port.
"""

import asyncio
import contextlib
import os
import sys
import threading
import webbrowser
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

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
        # `open` can wait until the browser exits, and the page must be served meanwhile.
        threading.Thread(target=webbrowser.open, args=[url], daemon=True).start()


class HttpServer(uvicorn.Server):
    """Listens from now until `close`. Raises `AddressError` and `ConfigurationError`.

    With `takes_signals`, SIGINT and SIGTERM end `answer` after the open requests. Otherwise the
    signals stay with the command. `options` are those of `uvicorn.Config`.
    """

    def __init__(
        self, app: ASGIApp, exposure: Exposure, listen: str, *, takes_signals: bool, **options: Any
    ) -> None:
        # The command's output escapes control characters, and so it would those of colors.
        at, config = parse_address(listen), uvicorn.Config(app, use_colors=False, **options)
        try:
            # uvicorn would read the certificate only in `serve`, after the address was announced.
            config.load()
        except OSError as error:
            files = f"{config.ssl_certfile} and {config.ssl_keyfile}"
            raise ConfigurationError(f"{files} cannot be used: {error}") from error
        super().__init__(config)
        self._takes_signals = takes_signals
        self._listener = open_listener(at, exposure)
        # With port 0, the system has chosen the port.
        self.address: Final = replace(at, port=self._listener.getsockname()[1])

    def close(self) -> None:
        """Stop listening."""
        self._listener.close()

    async def answer(self) -> None:
        """Answer requests until `should_exit` is set."""
        await self.serve([self._listener])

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
        log_level="warning",  # The log of requests would contain the dashboard's token.
        timeout_graceful_shutdown=5,
        ssl_certfile=certificate or None,
        ssl_keyfile=key or None,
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
