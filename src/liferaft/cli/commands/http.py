"""`liferaft http`: the objects of a server over HTTP and JSON."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import Final, TypeVar

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus, message_of
from liferaft.cli.http_server import HttpServer
from liferaft.cli.remote import ACTOR_STORE, RemoteServer
from liferaft.errors import NoSuchObject, TlsFailed
from liferaft.http.gateway import Gateway
from liferaft.rpc.client.retry_policy import RetryPolicy
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.descriptors import raise_limit
from liferaft.rpc.transport.exposure import Exposure
from liferaft.rpc.transport.tcp import open_listener

ResultT = TypeVar("ResultT")

_RETRIES: Final = RetryPolicy()


def http(
    *,
    listen: str = "127.0.0.1:8080",
    actors: tuple[str, ...] = (),
    allow_unauthenticated: bool = False,
    allow_host: tuple[str, ...] = (),
    allow_origin: tuple[str, ...] = (),
    connection: ConnectionOptions = UNSET,
) -> int:
    """Serve the objects of a server over HTTP and JSON, with an OpenAPI document at /openapi.json.

    The gateway listens once the server is up, and answers with the status 503 during an outage.

    Parameters
    ----------
    listen
        Address on which to listen for HTTP. The gateway does not authenticate clients, and calls
        the server with its own token and certificate. So only loopback addresses are allowed.
    actors
        Class of actors to serve at /CLASS/KEY/METHOD, instead of an object with that name; may be
        repeated. A worker must have run the class before.
    allow_unauthenticated
        Allow any --listen, for example behind a reverse proxy that authenticates. Each process
        that reaches the address gets the access of the gateway.
    allow_host
        Host name under which clients reach the gateway; may be repeated. IP addresses,
        localhost and the host of --listen are always allowed.
    allow_origin
        Site whose web pages may call the gateway, such as https://shop.example; may be repeated.
    """
    exposure = Exposure(
        name="the gateway",
        advice=(
            "Listen on 127.0.0.1, behind a reverse proxy that authenticates the clients. If only"
            " trusted processes can reach the address, pass --allow-unauthenticated"
        ),
        lends_credentials=True,
        allows_plaintext=allow_unauthenticated,
        allows_anyone=allow_unauthenticated,
    )
    raise_limit()
    title = f"liferaft at {connection.address}"
    at = parse_address(listen)
    gateway = Gateway(title=title, allow_host=[at.host, *allow_host], allow_origin=allow_origin)
    # Report a wrong address without a wait for the server. The listener cannot stay open meanwhile:
    # the system would queue requests, which would be executed after their clients have given up.
    open_listener(at, exposure).close()
    if not at.is_loopback:
        print(
            f"Warning: each process that reaches {at} can call {connection.address} with the"
            " token and the certificate of this gateway, and the traffic is not encrypted.",
            file=sys.stderr,
        )
    open_front = partial(
        HttpServer, gateway, exposure, listen, takes_signals=True, log_level="info"
    )
    asyncio.run(_serve(RemoteServer(connection), actors, gateway, open_front))
    return ExitStatus.OK


async def _serve(
    server: RemoteServer,
    actors: tuple[str, ...],
    gateway: Gateway,
    open_front: Callable[[], HttpServer],
) -> None:
    async with server:
        names = await _when_up(server.names)
        if not names:
            raise NoSuchObject(f"the server at {server.address} has no objects")
        for name in actors:
            gateway.host_actors(await _when_up(partial(server.actors, name)))
        for name in names:
            # The store would give access to the actors of all classes.
            if name in (ACTOR_STORE, *actors):
                continue
            remote = await _when_up(partial(server.object, name))
            gateway.host(remote.stub, remote.interface.cls, name=name)
        with closing(open_front()) as front:
            print(f"The gateway is at http://{front.address}", flush=True)
            await front.answer()


async def _when_up(ask: Callable[[], Awaitable[ResultT]]) -> ResultT:
    """Repeat a request during an outage. After a power failure, the server may start last."""
    reported = ""
    while True:
        try:
            return await ask()
        except TlsFailed:
            raise
        except _RETRIES.errors as error:
            if reported != (reported := message_of(error)):
                print(f"The gateway waits for its server: {reported}", file=sys.stderr)
            await _RETRIES.asleep(error)
