"""`liferaft kv`: read, write and watch the key-value store."""

import asyncio
import base64
import os

from cyclopts import App

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, print_data, printable, report
from liferaft.cli.values import Typed, Value, read_value
from liferaft.client.client import Client
from liferaft.recipes.helpers.store import AsyncStore, Store
from liferaft.recipes.kv import Entry, KeyValue
from liferaft.rpc.schema.interface import narrowed

kv = App(name="kv", help="Read, write and watch the key-value store of a cluster.")


@kv.command
def get(
    key: str, /, *, revision: int = 0, connection: ConnectionOptions = UNSET, json: Json = False
) -> int:
    """Print the value of a key. The exit status is 1 if the key does not exist.

    Parameters
    ----------
    key
        The key.
    revision
        Read the key as it was at this revision.
    """
    # `fsencode` restores the bytes of the argument, even if they are not UTF-8.
    entry = asyncio.run(_read(connection.client(), os.fsencode(key), revision))
    if entry is None:
        report(json, None, "")
        return ExitStatus.NEGATIVE
    if json:
        numbers = ("create_revision", "mod_revision", "version", "lease")
        found = _pair(entry.key, entry.value) | {name: getattr(entry, name) for name in numbers}
        report(json, found, "")
    else:
        print_data(entry.value)
    return ExitStatus.OK


@kv.command
def put(
    key: str,
    value: Value = None,
    /,
    *,
    ttl: float | None = None,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
    typed: Typed = (),
) -> int:
    """Set a key, and print the new revision.

    Parameters
    ----------
    key
        The key.
    value
        The value; by default it is read from standard input.
    ttl
        Delete the key after this many seconds.
    """
    data = read_value(value, typed)
    with Store(connection.client()) as store:
        revision = store.put(os.fsencode(key), data, ttl=ttl)
    report(json, {"revision": revision}, f"revision {revision}")
    return ExitStatus.OK


@kv.command
def delete(
    key: str, /, *, prefix: bool = False, connection: ConnectionOptions = UNSET, json: Json = False
) -> int:
    """Delete a key. The exit status is 1 if it did not exist.

    Parameters
    ----------
    key
        The key.
    prefix
        Delete all keys that begin with KEY. More than 1,000 are deleted in several steps, so other
        clients can see a part of the deletion.
    """
    with Store(connection.client()) as store:
        count = int((store.delete_prefix if prefix else store.delete)(os.fsencode(key)))
    report(json, {"deleted": count}, f"deleted {count} key{'s' * (count != 1)}")
    return ExitStatus.OK if count else ExitStatus.NEGATIVE


@kv.command(name="list")
def show(prefix: str = "", /, *, connection: ConnectionOptions = UNSET, json: Json = False) -> int:
    """Print keys and their values, in order.

    Parameters
    ----------
    prefix
        Print only the keys that begin with this.
    """
    with Store(connection.client()) as store:
        for key, value in store.items(os.fsencode(prefix)):
            report(json, _pair(key, value), f"{_shown(key)} = {_shown(value)}")
    return ExitStatus.OK


@kv.command
def watch(
    prefix: str = "",
    /,
    *,
    revision: int = 0,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Print the present keys, and then each change with its revision, until Ctrl-C.

    Parameters
    ----------
    prefix
        Print only the keys that begin with this.
    revision
        Print the changes from this revision on, instead of the present keys.
    """
    with Store(connection.client()) as store:
        for change in store.watch(os.fsencode(prefix), revision=revision):
            effect = "deleted" if change.value is None else f"= {_shown(change.value)}"
            found = _pair(change.key, change.value) | {"revision": change.revision}
            report(json, found, f"{change.revision}: {_shown(change.key)} {effect}")
    return ExitStatus.OK


class _Reader(AsyncStore):
    """A store that can only read entries, and so reflects one method of `KeyValue`, not all."""

    def __init__(self, client: Client) -> None:
        super().__init__(client)
        self._interface = narrowed(KeyValue, "KeyValue", ["range"])


async def _read(client: Client, key: bytes, revision: int) -> Entry | None:
    # The blocking `Store` would also import uvloop and start a thread, for one call.
    async with _Reader(client) as store:
        return await store.entry(key, revision=revision)


def _shown(data: bytes) -> str:
    return printable(data.decode(errors="backslashreplace"))


def _pair(key: bytes, value: bytes | None) -> dict[str, object]:
    """Return the fields for JSON. Data that is not UTF-8 goes to `key_base64` or `value_base64`."""
    fields: dict[str, object] = {}
    for name, data in (("key", key), ("value", value)):
        try:
            fields[name] = None if data is None else data.decode()
        except UnicodeDecodeError:
            fields[f"{name}_base64"] = base64.b64encode(data or b"").decode()
    return fields
