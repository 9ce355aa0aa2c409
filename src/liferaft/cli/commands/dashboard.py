"""`liferaft dashboard`: a cluster in the browser. `up` and `demo` can serve it too."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Annotated, Final

from cyclopts import Parameter

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.http_server import opened_privately, serving
from liferaft.cli.output import Json, report
from liferaft.client.client import local_client
from liferaft.errors import ConfigurationError
from liferaft.http.dashboard.app import Dashboard
from liferaft.rpc.runtime.stub import wait_log
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.exposure import Exposure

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

    The command prints an address with a random token. See docs/guides/operations/dashboard.md.

    Parameters
    ----------
    listen
        Address for the browser. One that other machines can reach needs --certificate and --key.
    open_browser
        Open the page in this machine's browser.
    allow_changes
        Offer to change the leader and the members, to release locks, to call methods, to delete
        actors, and to retry or drop dead letters.
    show_data
        Show values, jobs and the state of objects and actors. By default the page has only
        names and counts.
    certificate
        File with the certificate for HTTPS (PEM).
    key
        File with the key of that certificate (PEM).
    allow_host
        Further host name under which browsers reach the dashboard; may be repeated.
    """
    at = parse_address(listen)
    if bool(certificate) != bool(key):
        raise ConfigurationError("HTTPS needs both --certificate and --key")
    app = Dashboard(
        connection.client(),
        allow_changes=allow_changes,
        show_data=show_data,
        allow_host=[at.host, *allow_host],
    )

    async def serve() -> None:
        async with _serving(app, listen, certificate, key) as url:
            report(json, {"url": url}, f"The dashboard is at {url}")
            with opened_privately(url) if open_browser else contextlib.nullcontext():
                await asyncio.Event().wait()

    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(serve())
    return ExitStatus.OK


@contextlib.asynccontextmanager
async def for_local_cluster(address: str) -> AsyncIterator[str]:
    """Serve and open a dashboard that may do everything, at a free port; yield its address."""
    app = Dashboard(local_client(address), allow_changes=True, show_data=True)
    async with _serving(app, "127.0.0.1:0") as url:
        with opened_privately(url):
            yield url


@contextlib.asynccontextmanager
async def _serving(
    app: Dashboard, listen: str, certificate: str = "", key: str = ""
) -> AsyncIterator[str]:
    wait_log.disabled = True  # The page shows an outage.
    exposure = Exposure(
        name="the dashboard",
        advice="Pass --certificate and --key. Or leave out --listen, and reach it with `ssh -L`",
        lends_credentials=True,
        is_encrypted=bool(certificate),
        checks_clients=True,
    )
    async with serving(app, exposure, listen, certificate, key) as url:
        try:
            # A browser does not send the fragment, so the request for the page has no token in it.
            yield f"{url}#token={app.token}"
        finally:
            await app.aclose()  # This ends the streams, for which the server would wait.
