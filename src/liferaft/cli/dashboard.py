"""`liferaft dashboard`: a cluster in the browser. `up` and `demo` can serve it too."""

import asyncio
import contextlib
import os
import socket
import sys
import threading
import webbrowser
from collections.abc import AsyncIterator, Iterator
from typing import Annotated, Final

import uvicorn
from cyclopts import Parameter
from msgspec.structs import replace
from typing_extensions import override

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report
from liferaft.dashboard import Dashboard
from liferaft.errors import AddressError, ConfigurationError
from liferaft.ops.client import local_client
from liferaft.transport.address import parse_address
from liferaft.transport.tcp import reason_of

LISTEN: Final = "127.0.0.1:7480"


def dashboard(
    *,
    listen: str = LISTEN,
    open_browser: Annotated[bool, Parameter(name="--open")] = False,
    allow_changes: bool = False,
    show_data: bool = False,
    certificate: str = "",
    key: str = "",
    allow_host: tuple[str, ...] = (),
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Show a cluster in the browser until Ctrl-C: health, nodes, charts, events, locks and keys.

    The command prints an address with a random token. See docs/guides/dashboard.md.

    Parameters
    ----------
    listen
        Address for the browser. One that other machines can reach needs --certificate and --key.
    open_browser
        Open the page in this machine's browser.
    allow_changes
        Offer to change the leader and the members, to release locks, and to call methods.
    show_data
        Show values, jobs and the state of the objects. By default the page has only names and
        counts.
    certificate
        File with the certificate for HTTPS (PEM).
    key
        File with the key of that certificate (PEM).
    allow_host
        Further host name under which browsers reach the dashboard; may be repeated.
    """
    at = parse_address(listen)
    if bool(certificate) != bool(key) or not (at.is_loopback or certificate):
        raise ConfigurationError(
            f"the dashboard at {listen} needs both --certificate and --key, so that other machines"
            " cannot read its token. Or leave out --listen, and reach it with `ssh -L`"
        )
    app = Dashboard(
        connection.client(),
        allow_changes=allow_changes,
        show_data=show_data,
        hosts=[at.host, *allow_host],
    )

    async def serve() -> None:
        async with _serving(app, listen, certificate, key) as url:
            report(json, {"url": url}, f"The dashboard is at {url}")
            if open_browser:
                _open(url)
            await asyncio.Event().wait()

    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(serve())
    return ExitStatus.OK


@contextlib.asynccontextmanager
async def for_local_cluster(address: str) -> AsyncIterator[str]:
    """Serve and open a dashboard that may do everything, at a free port; yield its address."""
    app = Dashboard(local_client(address), allow_changes=True, show_data=True)
    async with _serving(app, "127.0.0.1:0") as url:
        _open(url)
        yield url


def _open(url: str) -> None:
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
async def _serving(
    app: Dashboard, listen: str, certificate: str = "", key: str = ""
) -> AsyncIterator[str]:
    at = parse_address(listen)
    config = uvicorn.Config(
        app,
        log_level="warning",  # The log of requests would contain the token.
        timeout_graceful_shutdown=5,
        ssl_certfile=certificate or None,
        ssl_keyfile=key or None,
    )
    try:
        config.load()
    except OSError as error:
        raise ConfigurationError(f"{certificate} and {key} cannot be used: {error}") from error
    try:
        family = socket.AF_INET6 if ":" in at.host else socket.AF_INET
        listening = socket.create_server((at.host, at.port), family=family)
    except OSError as error:
        reason = f"the dashboard cannot listen on {listen}: {reason_of(error)}"
        raise AddressError(f"{reason}. Choose another --listen") from error
    with listening:
        host = "localhost" if at.host in ("0.0.0.0", "::") else at.host
        shown = replace(at, host=host, port=listening.getsockname()[1])
        server = _Server(config)
        running = asyncio.create_task(server.serve([listening]))
        try:
            yield f"{'https' if certificate else 'http'}://{shown}/#token={app.token}"
        finally:
            await app.close()  # This ends the streams, for which the server would wait.
            server.should_exit = True
            await running
