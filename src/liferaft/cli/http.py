"""`liferaft http`: the objects of a server over HTTP and JSON."""

import asyncio

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.remote import RemoteServer
from liferaft.errors import NoSuchObject
from liferaft.http.gateway import Gateway


def http(
    *,
    host: str = "127.0.0.1",
    port: int = 8080,
    connection: ConnectionOptions = UNSET,
) -> int:
    """Serve the objects of a server over HTTP and JSON, with an OpenAPI document at /openapi.json.

    Parameters
    ----------
    host
        Address on which to listen for HTTP. The gateway does not authenticate clients: use a
        reverse proxy for that.
    port
        Port for HTTP.
    """
    asyncio.run(_serve(RemoteServer(connection), host, port))
    return ExitStatus.OK


async def _serve(server: RemoteServer, host: str, port: int) -> None:
    import uvicorn  # noqa: PLC0415 - an optional extra

    async with server:
        names = await server.names()
        if not names:
            raise NoSuchObject(f"the server at {server.address} has no objects")
        gateway = Gateway(title=f"liferaft at {server.address}")
        for name in names:
            remote = await server.object(name)
            gateway.host(remote.stub, remote.interface.cls, name=name)
        await uvicorn.Server(
            uvicorn.Config(gateway, host=host, port=port, log_level="info")
        ).serve()
