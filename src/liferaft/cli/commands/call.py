"""`liferaft call`: call a method of an object, with arguments in JSON."""

import asyncio
import io
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Annotated, Any, BinaryIO, cast

from cyclopts import Parameter

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.json_input import read_json, read_lines
from liferaft.cli.remote import (
    ACTOR_STORE,
    RemoteObject,
    RemoteServer,
    annotation_of,
    check_arguments,
    is_stream,
)
from liferaft.cli.values import Typed
from liferaft.errors import (
    ConfigurationError,
    InvalidArgument,
    LiferaftError,
    NoSuchObject,
    OutcomeUnknown,
    RemoteError,
)
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.context.reads import Reads
from liferaft.rpc.runtime.threads import CallThread, ThreadIterator
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.rpc.schema.members import VARIABLE_KINDS
from liferaft.rpc.schema.stream_types import StreamType
from liferaft.serialization.readable.compilers import ReadableCompiler
from liferaft.serialization.values import JsonCodec


def call(
    method: str,
    /,
    *arguments: Annotated[str, Parameter(allow_leading_hyphen=True)],
    connection: ConnectionOptions = UNSET,
    reads: Reads = "linearizable",
    typed: Typed = (),
) -> int:
    """Call a method and print its result as JSON.

    The items of a stream are printed as they arrive, one on each line. If the method raises an
    exception, it is printed to stderr, and the exit status is 1.

    For an actor, add its key: `liferaft call Cart.add --key ann milk 2`. If the server itself has
    such a method with a parameter `key`, then --key is that argument.

    If a parameter has the name of an option below, write it after `--`, as in `-- --timeout 60`.

    Parameters
    ----------
    method
        Method name: Todo.add, or only add if the server has one object.
    arguments
        Arguments as JSON, by position or by name (--priority 2). A string needs no quotes unless it
        is valid JSON itself, or looks like JSON and the parameter is not a `str`. Bytes are Base64
        in double quotes. For a stream, write - and pass its items on standard input, one JSON value
        on each line.
    reads
        How to read a replicated object.
    """
    asyncio.run(_call(RemoteServer(connection, reads), method, arguments, typed))
    return ExitStatus.OK


async def _call(
    server: RemoteServer, path: str, arguments: Sequence[str], typed: Sequence[str]
) -> None:
    async with server:
        remote, name, arguments = await _find(server, path, arguments)
        method = remote.method(name)
        positional, named = read_arguments(method, arguments, typed)
        check_arguments(method, positional, named)
        if len(method.argument_items) > 1:
            raise InvalidArgument(f"{name} takes several streams, but standard input is only one")
        try:
            # A stream may run for as long as the user wants, so it gets no deadline.
            if method.has_streams:
                await _print(remote.call(name, positional, named))
            else:
                with deadline(server.timeout):
                    await _print(remote.call(name, positional, named))
        except InvalidArgument as error:
            if not method.argument_items:
                raise
            # The method runs while its input is still being read.
            raise OutcomeUnknown(
                f"{error}. The upload was cancelled, but {name} may have used the earlier lines:"
                " check its effect before you repeat them"
            ) from error
        # `main` has an exit status for each of these. A broken pipe comes from our own output.
        except (LiferaftError, BrokenPipeError):
            raise
        except Exception as error:  # an exception that the interface declares
            raise RemoteError(type(error).__name__, str(error)) from error


async def _find(
    server: RemoteServer, path: str, arguments: Sequence[str]
) -> tuple[RemoteObject, str, Sequence[str]]:
    """Return the object or the actor, the name of the method, and the method's arguments."""
    # --key is no option of the command, because that would take it from methods like KeyValue.get.
    key, others = _split_key(arguments)
    class_name, _, name = path.rpartition(".")
    try:
        remote = await server.object(class_name, method=name)
    except NoSuchObject as error:
        if not class_name and len(names := await server.names()) > 1:
            raise NoSuchObject(
                f"{server.address} has {', '.join(names)}: name one, as in {names[0]}.{name}"
            ) from None
        if not class_name or ACTOR_STORE not in await server.names():
            raise
        if key is None:
            raise NoSuchObject(f"{error}. To call an actor, add --key KEY") from None
    else:
        # A class of actors may have the name of an object, such as the recipe Counter.
        takes_key = name in remote.methods and "key" in remote.method(name).parameters.sent
        if key is None or takes_key or ACTOR_STORE not in await server.names():
            return remote, name, arguments
    return RemoteObject.of_actor(await server.actors(class_name), key), name, others


def _split_key(arguments: Sequence[str]) -> tuple[str | None, Sequence[str]]:
    """Return the value of the first --key, and the other arguments."""
    for place, text in enumerate(arguments):
        before, after = arguments[:place], arguments[place + 1 :]
        if text.startswith("--key="):
            return text.removeprefix("--key="), [*before, *after]
        if text == "--key" and after:
            return after[0], [*before, *after[1:]]
    return None, arguments


async def _print(results: AsyncIterator[Any]) -> None:
    encode = JsonCodec(Any, compiler=ReadableCompiler).encode
    async for result in results:
        print(encode(result).decode(), flush=True)


def read_arguments(
    method: MethodSignature, arguments: Sequence[str], typed: Sequence[str]
) -> tuple[list[Any], dict[str, Any]]:
    """Return the positional and the named arguments of a command line.

    `typed` is the whole command line, from which the parser has taken its options.

    Raises `InvalidArgument` with the name of the parameter, and `ConfigurationError` for an option
    without a value.
    """
    positional: list[Any] = []
    named: dict[str, Any] = {}
    rest = list(arguments)
    while rest:
        text = rest.pop(0)
        if not text.startswith("--"):
            position = len(positional)
            where = f"{method.name}, argument {position + 1}"
            positional.append(_read(text, annotation_of(method, position), where))
            continue
        name, has_value, value = text[2:].partition("=")
        name = name.replace("-", "_")
        hint = annotation_of(method, name)
        if not has_value:
            if not rest:
                raise ConfigurationError(f"{text} needs a value: {text} VALUE")
            value = rest.pop(0)
        if name in named:
            raise InvalidArgument(f"{method.name}: {name} is given twice")
        named[name] = _read(value, hint, f"{method.name}({name})")
    unset = [
        each.name
        for place, each in enumerate(method.parameters.declared.parameters.values())
        if each.name not in named
        and each.kind not in VARIABLE_KINDS
        and (place >= len(positional) or each.kind is each.KEYWORD_ONLY)
    ]
    _refuse_taken_options(method.name, unset, typed)
    return positional, named


def _refuse_taken_options(method: str, unset: Sequence[str], typed: Sequence[str]) -> None:
    """Refuse an option of liferaft that may be meant for one of the `unset` parameters."""
    options = {word.partition("=")[0].replace("_", "-") for word in typed}
    for name in unset:
        option = f"--{name.replace('_', '-')}"
        if option in options and option != "--key":  # --key always selects the actor.
            raise InvalidArgument(
                f"{option} is an option of liferaft, and also a parameter of {method}. Nothing was"
                f" called. Give the parameter a value at the end, as in `-- {option} VALUE`"
            )


def _read(text: str, hint: Any, where: str) -> Any:
    if not is_stream(hint):
        return read_json(text, hint, where)
    if text != "-":
        raise InvalidArgument(f"{where} is a stream: write - and pass its items on standard input")
    stream = StreamType.of(hint)
    assert stream is not None
    # While the input waits, the loop must keep the connection alive and print the results.
    return ThreadIterator(_items(stream.item, where), CallThread.new("liferaft-input"))


def _items(hint: Any, where: str) -> Iterator[Any]:
    # Python aborts if it closes `sys.stdin` at the exit while a thread still waits for a line.
    yield from read_lines(cast("io.TextIOWrapper[BinaryIO]", sys.stdin).detach(), hint, where)
