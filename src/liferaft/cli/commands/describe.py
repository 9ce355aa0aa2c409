"""`liferaft describe`: the methods and types of an object."""

import asyncio
from collections.abc import Iterator

import msgspec

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.remote import RemoteServer
from liferaft.errors import NoSuchObject
from liferaft.rpc.schema.description import Description, InterfaceDescription, MethodDescription
from liferaft.rpc.schema.signatures import class_text, method_text, type_text


def describe(
    object: str = "",  # noqa: A002 - shown as OBJECT in the help
    /,
    *,
    connection: ConnectionOptions = UNSET,
    json: bool = False,
) -> int:
    """Print the methods and types of an object, with their docstrings.

    Parameters
    ----------
    object
        Name of the object; by default all objects are printed.
    json
        Print each description as one line of JSON.
    """
    for each in asyncio.run(_describe(RemoteServer(connection), object)):
        print(msgspec.json.encode(each).decode() if json else "\n".join(_lines(each)))
    return ExitStatus.OK


def _lines(described: Description) -> Iterator[str]:
    # The first two words are a syntax error, so a server's texts cannot be imported as a module.
    yield f"The object {described.object} ({described.interface})"
    yield from _interface_lines(described)
    for key, cls in described.classes.items():
        if isinstance(cls, InterfaceDescription):
            yield f"Ref[{key}]"
            yield from _interface_lines(cls)
        else:
            yield f"{key} = {class_text(cls)}"
            yield from _indented(cls.doc, 1)
            yield ""


def _interface_lines(interface: Description | InterfaceDescription) -> Iterator[str]:
    yield from _indented(interface.doc, 1)
    yield ""
    for method in interface.methods:
        yield from _method_lines(method)
        yield ""
    if interface.left_out:
        names = ", ".join(f"{name} ({kind})" for name, kind in interface.left_out.items())
        yield f"    Not served: {names}."
        yield ""


def _method_lines(method: MethodDescription) -> Iterator[str]:
    flags = {
        "async": method.is_async,
        "property": method.is_property,
        "query": method.is_query,
        "idempotent": method.is_idempotent,
    }
    marks = ", ".join(name for name, is_set in flags.items() if is_set)
    yield f"    {method_text(method)}" + (f"  [{marks}]" if marks else "")
    yield from _indented(method.doc, 2)
    for error in method.raises:
        fields = ", ".join(f"{name}: {type_text(kind)}" for name, kind in error.fields.items())
        yield f"        Raises {error.name}" + (f" {{{fields}}}" if fields else "")
        yield from _indented(error.doc, 3)


def _indented(text: str, levels: int) -> Iterator[str]:
    return (f"{'    ' * levels}{line}".rstrip() for line in text.splitlines())


async def _describe(server: RemoteServer, name: str) -> list[Description]:
    async with server:
        if name:
            return [(await server.object(name)).description]
        names = await server.names()
        if not names:
            raise NoSuchObject(f"the server at {server.address} has no objects")
        return [await server.describe(each) for each in names]
