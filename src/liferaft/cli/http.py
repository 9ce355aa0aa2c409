"""`liferaft http`: the objects of a server over HTTP and JSON."""

import asyncio

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.remote import RemoteServer
from liferaft.errors import AddressError, NoSuchObject
from liferaft.http.gateway import Gateway
from liferaft.transport.address import Address, parse_address


def http(
    *,
    listen: str = "127.0.0.1:8080",
    allow_host: tuple[str, ...] = (),
    allow_origin: tuple[str, ...] = (),
    connection: ConnectionOptions = UNSET,
) -> int:
    """Serve the objects of a server over HTTP and JSON, with an OpenAPI document at /openapi.json.

    Parameters
    ----------
    listen
        Address on which to listen for HTTP. The gateway does not authenticate clients: use a
        reverse proxy for that.
    allow_host
        Host name under which clients reach the gateway; may be repeated. IP addresses and
        localhost are always allowed.
    allow_origin
        Site whose web pages may call the gateway, such as https://shop.example; may be repeated.
    """
    at = parse_address(listen)
    if at.kind != "tcp":
        raise AddressError(f"--listen is {listen}: use a host and a port, such as 127.0.0.1:8080")
    title = f"liferaft at {connection.address}"
    gateway = Gateway(title=title, hosts=allow_host, origins=allow_origin)
    asyncio.run(_serve(RemoteServer(connection), gateway, at))
    return ExitStatus.OK


async def _serve(server: RemoteServer, gateway: Gateway, at: Address) -> None:
    import uvicorn  # noqa: PLC0415 - an optional extra

    async with server:
        names = await server.names()
        if not names:
            raise NoSuchObject(f"the server at {server.address} has no objects")
        for name in names:
            remote = await server.object(name)
            gateway.host(remote.stub, remote.interface.cls, name=name)
        config = uvicorn.Config(gateway, host=at.host, port=at.port, log_level="info")
        try:
            await uvicorn.Server(config).serve()
        except SystemExit as error:  # uvicorn has logged the reason, and has its own exit statuses.
            raise AddressError(
                f"the gateway cannot listen on {at}. Choose another --listen"
            ) from error
