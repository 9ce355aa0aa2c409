"""`liferaft describe`: the interface of an object as Python source."""

import asyncio

import msgspec

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.remote import RemoteServer
from liferaft.errors import NoSuchObject
from liferaft.rpc.schema.description import Description
from liferaft.rpc.schema.generation import module_source


def describe(
    object: str = "",  # noqa: A002 - shown as OBJECT in the help
    /,
    *,
    connection: ConnectionOptions = UNSET,
    json: bool = False,
) -> int:
    """Print the interface of an object as Python source, with its docstrings.

    Parameters
    ----------
    object
        Name of the object; by default all objects are printed.
    json
        Print each description as one line of JSON.
    """
    described = asyncio.run(_describe(RemoteServer(connection), object))
    if json:
        for each in described:
            print(msgspec.json.encode(each).decode())
        return ExitStatus.OK
    print(module_source(described), end="")
    return ExitStatus.OK


async def _describe(server: RemoteServer, name: str) -> list[Description]:
    async with server:
        if name:
            return [(await server.object(name)).description]
        names = await server.names()
        if not names:
            raise NoSuchObject(f"the server at {server.address} has no objects")
        return [await server.describe(each) for each in names]
