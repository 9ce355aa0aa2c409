"""`liferaft serve`: one object of a class, in this process."""

import asyncio
import inspect
import shlex
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import wait
from contextlib import contextmanager, redirect_stdout, suppress
from dataclasses import asdict, replace
from typing import Annotated, Any, Final, Literal, NoReturn

import msgspec
from cyclopts import Parameter
from cyclopts.validators import Number

from liferaft import api
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report
from liferaft.cli.supervisor import StopRequest, Supervisor, supervised_command
from liferaft.client.client import details_of
from liferaft.client.settings import ADDRESS_DEFAULT, find_config, read_sources
from liferaft.client.termination import catching_sigterm
from liferaft.errors import AddressError, ConfigurationError, RemoteError
from liferaft.node.loader import find_named
from liferaft.node.log_format import log_to_stderr
from liferaft.rpc.context.django import as_request, set_up_django
from liferaft.rpc.context.user_code import failed_to_load
from liferaft.rpc.runtime.bridge import Bridge
from liferaft.rpc.runtime.object_lock import is_concurrent
from liferaft.rpc.runtime.threads import CallThread, ThreadPool
from liferaft.rpc.runtime.workers import runs_on_loop
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.server.access import Tokens
from liferaft.rpc.server.callee_stub import CalleeStub, WithThreads, running_methods
from liferaft.rpc.transport.address import NAME_PREFIX
from liferaft.rpc.transport.descriptors import raise_limit
from liferaft.system.operating_system import IS_WINDOWS, export_command
from liferaft.system.signals import SIGNAL_WAIT_SLICE
from liferaft.system.user_modules import search_directory_for

CANCEL_TIMEOUT: Final = 2.0
"""Seconds for the `finally` blocks of interrupted tasks. User code may block the loop for ever."""


def serve(
    served: Annotated[str, Parameter(name="CLASS")],
    /,
    *,
    listen: str = "",
    register: str = "",
    advertise: str = "",
    reload: bool = False,
    drain: Annotated[float, Parameter(validator=Number(gte=0))] = 25.0,
    tokens: str = "",
    log_level: Literal["debug", "info", "warning", "error"] | None = None,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
    supervised: Annotated[bool, Parameter(show=False)] = False,
) -> int:
    """Serve one object until SIGTERM or Ctrl-C: `liferaft serve shop:Cart`.

    It executes one call at a time, except where a method or its class has `@liferaft.concurrent`.
    Its state is lost when the process ends. After a signal, the server answers the running calls,
    and its clients move to other servers; a second signal interrupts this graceful shutdown. The
    server uses the TLS settings of the connection options. See
    docs/guides/remote-objects/served-objects.md.

    Parameters
    ----------
    served
        The class, as module:Class. You can also pass module:name to name an existing object, or a
        function that returns the object. Modules are also found in the current directory.
    listen
        Address to listen on; by default the setting `listen`, unless the settings have `peers`.
        Otherwise it is the first configured address, or else 127.0.0.1:7401, so that clients find
        the server without being given an address. With --register, or if that address belongs to a
        node, the server takes a free port of 127.0.0.1 instead.
    register
        Register the server under this name in the cluster at --address, so that clients reach it at
        the address name:NAME. Several servers can share a name. On a secured cluster, this needs
        the role worker or admin.
    advertise
        With --register: the HOST or HOST:PORT that clients connect to, if it differs from --listen.
        An example is the address of a container's host.
    reload
        For development: when a Python file below the current directory changes, answer the running
        calls and start again, with a new object.
    drain
        Seconds for which running calls may continue after a signal. Then their clients get an
        error, and the process ends when its `def` methods have returned.
    tokens
        File with the digests of the accepted tokens, from `liferaft certs token --file`; by
        default the value of the setting `tokens`.
    log_level
        Lowest level of log messages on stderr. It overrides the level that your own code
        configures. If neither sets a level, it is warning.
    """
    file = find_config(connection.config)
    given = {"tokens": tokens or None}
    settings = read_sources(file, given, dict.fromkeys(("tokens", "listen", "peers", "id"), str))
    # Settings with peers are those of a node, which listens at that address itself.
    if not listen and "peers" not in settings:
        listen = settings.get("listen", "")
        if listen and "id" in settings:
            raise ConfigurationError(
                f"the settings have a node's `id`, so `listen` ({listen}) may be that node's"
                " address. Nothing was started. Give this server its address with --listen"
            )
    if advertise and not (register and listen):
        raise ConfigurationError("--advertise needs --register, and --listen such as 0.0.0.0:7600")
    if reload:
        log_to_stderr("INFO", "text", "")
        options = asdict(connection) | {
            "listen": listen,
            "register": register,
            "advertise": advertise,
            "drain": drain,
            "tokens": tokens,
            "log_level": log_level,
            "json": json,
        }
        command = supervised_command(["serve", served], options, reload=True)
        supervisor = Supervisor(command, 1, reload=True, status_after_ctrl_c=ExitStatus.OK)
        return asyncio.run(supervisor.run())
    request = StopRequest(is_supervised=supervised)
    raise_limit()
    tokens = settings.get("tokens", "")
    # The user's code may change the current directory.
    configured = connection.configured()
    pinned = connection.pinned()
    # If the server listens at --address, that is not the address of a cluster.
    cluster = connection if register or listen else replace(connection, address=configured.address)
    # A server without an address or a file has no cluster. Its modules may still name one, as
    # dotenv does.
    if register or file or cluster.address != ADDRESS_DEFAULT:
        cluster.make_default()
    search_directory_for([served])
    with redirect_stdout(sys.stderr):  # The first line of stdout says that the server is ready.
        set_up_django()
        found = find_named(served)
    # Clients accept only nodes at the addresses of the setting `peers`.
    takes_free_port = register or details_of(pinned.client()).has_only_nodes
    default = "127.0.0.1:0" if takes_free_port else connection.address.partition(",")[0]

    async def start() -> tuple[CalleeStub, object]:
        # The server enlarges the pool if the object turns out to be concurrent.
        pool = ThreadPool(1, "liferaft-worker")
        implementation = await _make(found, pool)
        # This comes after the user's code, which may configure the log.
        level = (log_level or "warning").upper()
        log_to_stderr(level, "text", "", overrides=log_level is not None)
        try:
            server = await api.aserve(
                WithThreads(implementation, pool),
                listen or default,
                register=register,
                advertise=advertise,
                cluster=pinned.client() if register else "",
                tls=pinned.credentials(),
                tokens=Tokens.from_file(tokens) if tokens else None,
                insecure=connection.insecure,
            )
        except AddressError as error:
            raise AddressError(f"{str(error).rstrip('.')}. --listen sets the address") from error
        return server, implementation

    with catching_sigterm(_interrupt), _own_loop() as loop:
        server, implementation = loop.run(start())
        name = type(implementation).__name__
        stop = request.accept()
        with suppress(KeyboardInterrupt):
            text = _announcement(implementation, server.address, register, connection, configured)
            report(json, {"address": server.address, "object": name}, text)
            while not stop.done():
                wait([stop], SIGNAL_WAIT_SLICE)
        _say_what_runs(server, drain)
        loop.run(server.astop(drain=drain))
    return ExitStatus.OK


@contextmanager
def _own_loop() -> Iterator[Bridge]:
    """Yield a new loop. On the shared one, a constructor could not use a blocking stub."""
    loop = Bridge()
    try:
        yield loop
    except BaseException:
        loop.end(CANCEL_TIMEOUT)
        raise
    loop.end()


async def _make(found: object, pool: ThreadPool) -> object:
    """Make the object where its methods run: on this loop if one is async, else on the pool."""
    if isinstance(found, type):
        methods = Interface.of(found).methods.values()
        is_async = any(runs_on_loop(e.function, is_declared_async=e.is_async) for e in methods)
    elif inspect.isfunction(found):
        inner = inspect.unwrap(found)
        if inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
            raise ConfigurationError(
                f"{found.__name__}() yields, but must return the object. To clean up after the"
                " server has stopped, call `liferaft.serve` in your own program"
            )
        is_async = inspect.iscoroutinefunction(found)
    else:
        return found
    try:
        with redirect_stdout(sys.stderr):
            if not is_async:
                return await CallThread(pool.submit).run(as_request(found))
            return found() if isinstance(found, type) else await found()
    except (Exception, SystemExit) as error:
        text = f"{found.__name__}() raised {type(error).__name__}: {error}"
        if isinstance(error, TypeError) and not isinstance(error, RemoteError):
            text += (
                ". If it needs arguments, write a function that returns the object, and serve it as"
                " module:name"
            )
        elif any(words in str(error) for words in ("main thread", "event loop")):
            text += (
                f". It ran on the {'event loop' if is_async else 'thread'} of the methods. To"
                " choose the place, serve module:name with the name of an object (main thread), of"
                " a `def` that returns it (thread), or of an `async def` (event loop)"
            )
        raise failed_to_load(text, error) from error


def _say_what_runs(server: CalleeStub, drain: float) -> None:
    if counts := Counter(running_methods(server)):
        calls = (name if n == 1 else f"{name} ({n} calls)" for name, n in counts.items())
        limit = f"The limit is {drain:g} s (--drain), and a second Ctrl-C stops at once."
        print(f"Waiting for {', '.join(calls)}. {limit}", file=sys.stderr)


def _announcement(
    implementation: object,
    listening: str,
    register: str,
    connection: ConnectionOptions,
    configured: ConnectionOptions,
) -> str:
    """Return the text for the terminal, whose examples show how a client connects."""
    name = type(implementation).__name__
    given = _client_options(connection, configured)
    cluster = given.pop("address", None)
    options = [
        f"--{key.replace('_', '-')}{'' if value is True else f'={value}'}"
        for key, value in given.items()
    ]
    variable = ""
    command = ["liferaft", "describe"]
    arguments = [name]
    if register:
        command.append(NAME_PREFIX + register)
        arguments += [_literal(NAME_PREFIX + register), 'balance="least-pending"']
        if cluster is not None:
            variable = f"LIFERAFT_ADDRESS={shlex.quote(cluster)} "
            if IS_WINDOWS:  # Its shells cannot set a variable for one command.
                variable = f"{export_command('LIFERAFT_ADDRESS', cluster)}; "
            given["address"] = cluster
    elif listening not in configured.address.split(","):
        command.append(listening)
        if given or connection.credentials():
            given["address"] = listening  # With a plain address, `connect` reads no settings.
        else:
            arguments.append(_literal(listening))
    if given:
        settings = ", ".join(f"{key}={_literal(value)}" for key, value in given.items())
        arguments.append(f"cluster=liferaft.Client({settings})")
    calls = "several calls" if is_concurrent(implementation) else "one call"
    return (
        f"{name} is ready at {listening}\n"
        f"It executes {calls} at a time, and Ctrl-C stops it. In another terminal, try:\n"
        f"  {variable}{shlex.join(command + options)}\n"
        f"  liferaft.connect({', '.join(arguments)})  # in Python"
    )


def _client_options(connection: ConnectionOptions, configured: ConnectionOptions) -> dict[str, Any]:
    """Return the given connection options, with placeholders for the server's own credentials.

    Users pass the examples on. A client with these files could pose as the server.
    """
    given = connection.differences(configured)
    placeholders = {
        "tls_certificate": "CLIENT.crt",
        "tls_key": "CLIENT.key",
        "token_file": "CLIENT.token",
    }
    if configured.tls_key or configured.token_file:
        placeholders["config"] = "CLIENT/liferaft.toml"
    given |= {name: text for name, text in placeholders.items() if given.get(name)}
    if connection.tls_certificate and not connection.tls_authority:
        # The server asks for no certificate, but the client must verify that of the server.
        given.pop("tls_certificate", None)
        given.pop("tls_key", None)
        if not connection.tls:
            given["tls_authority"] = "AUTHORITY.crt"
    return given


def _literal(value: object) -> str:
    return msgspec.json.encode(value).decode() if isinstance(value, str) else repr(value)


def _interrupt(_count: int) -> NoReturn:
    raise KeyboardInterrupt
