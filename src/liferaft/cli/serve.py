"""`liferaft serve`: one object of a class, in this process."""

import logging
import shlex
import sys
from contextlib import redirect_stdout, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final, Literal, NoReturn

import msgspec
from cyclopts import Parameter
from cyclopts.validators import Number

from liferaft import api
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report
from liferaft.client.termination import catching_sigterm
from liferaft.errors import AddressError, ConfigurationError
from liferaft.node.loader import find_named
from liferaft.node.log_format import log_to_stderr
from liferaft.rpc.context.django import set_up_django
from liferaft.rpc.server.access import Tokens
from liferaft.settings import find_config, read_client_settings, read_sources
from liferaft.transport.address import NAME_PREFIX

_log: Final = logging.getLogger("liferaft.rpc")


def serve(
    served: Annotated[str, Parameter(name="CLASS")],
    /,
    *,
    listen: str = "",
    register: str = "",
    advertise: str = "",
    concurrent: bool = False,
    drain: Annotated[float, Parameter(validator=Number(gte=0))] = 25.0,
    tokens: str = "",
    log_level: Literal["debug", "info", "warning", "error"] = "warning",
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Serve one object until SIGTERM or Ctrl-C: `liferaft serve shop:Cart`.

    Its state is lost when the process ends. After a signal, the server answers the running calls,
    and its clients move to other servers; a second signal interrupts that. The server uses the TLS
    settings of the connection options. See
    docs/guides/remote-objects/servers-clients-and-failover.md.

    Parameters
    ----------
    served
        The class, as module:Class, or an object that the module has made, as module:name. Modules
        are also found in the current directory.
    listen
        Address to listen on. By default it is the first configured address, 127.0.0.1:7401, where
        clients need no address. With --register it is a free port of 127.0.0.1.
    register
        Enter the server into the registry of the cluster at --address, so that clients reach it as
        name:NAME. Several servers can have one name. On a secured cluster, this needs the role
        worker or admin.
    advertise
        HOST or HOST:PORT that --register enters in place of --listen, such as the address of a
        container's host.
    concurrent
        Execute several calls at a time, `def` methods in 8 threads. The class must allow that.
    drain
        Seconds for which running calls may continue after a signal. Then their clients get an
        error, and the process ends when its `def` methods have returned.
    tokens
        File with the digests of the accepted tokens, from `liferaft certs token --file`; by
        default the setting tokens.
    log_level
        Lowest level of log messages on stderr.
    """
    if advertise and not (register and listen):
        raise ConfigurationError("--advertise needs --register, and --listen such as 0.0.0.0:7600")
    file = find_config(connection.config)
    tokens = read_sources(file, {"tokens": tokens or None}, {"tokens": str}).get("tokens", "")
    sys.path.insert(0, str(Path.cwd()))  # find classes in the current directory
    with redirect_stdout(sys.stderr):  # The first line of stdout says that the server is ready.
        set_up_django()
        implementation = _make(served)
    # This comes after the import, so that a module's own configuration of the log has priority.
    log_to_stderr(log_level.upper(), "text", "")
    default = "127.0.0.1:0" if register else connection.address.partition(",")[0]

    with catching_sigterm(_interrupt):
        try:
            server = api.serve(
                implementation,
                listen or default,
                register=register,
                advertise=advertise,
                cluster=connection.client() if register else "",
                is_serial=not concurrent,
                tls=connection.credentials(),
                tokens=Tokens.from_file(tokens) if tokens else None,
                is_insecure=connection.insecure,
            )
        except AddressError as error:
            raise AddressError(f"{str(error).rstrip('.')}. --listen sets the address") from error
        with server:
            name = type(implementation).__name__
            with suppress(KeyboardInterrupt):
                text = _announcement(name, server.address, register, connection, concurrent)
                report(json, {"address": server.address, "object": name}, text)
                server.wait()
            _log.info("stopping after the running calls; a second signal interrupts them")
            server.stop(drain=drain)
    return ExitStatus.OK


def _make(path: str) -> object:
    found = find_named(path)
    if not isinstance(found, type):
        return found
    try:
        return found()
    except Exception as error:
        raise ConfigurationError(
            f"{found.__name__}() raised {type(error).__name__}: {error}. If the class needs"
            " arguments, make the object in its module, and serve it as module:name"
        ) from error


def _announcement(
    name: str, listening: str, register: str, connection: ConnectionOptions, is_concurrent: bool
) -> str:
    """Return the text for the terminal, whose examples repeat the given connection options."""
    configured = ConnectionOptions(**read_client_settings(find_config(connection.config)))
    given = {
        key: value for key, value in asdict(connection).items() if value != getattr(configured, key)
    }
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
    calls = "several calls" if is_concurrent else "one call"
    return (
        f"{name} is ready at {listening}\n"
        f"It executes {calls} at a time, and Ctrl-C stops it. In another terminal, try:\n"
        f"  {variable}{shlex.join(command + options)}\n"
        f"  liferaft.connect({', '.join(arguments)})  # in Python"
    )


def _literal(value: object) -> str:
    return msgspec.json.encode(value).decode() if isinstance(value, str) else repr(value)


def _interrupt(_count: int) -> NoReturn:
    raise KeyboardInterrupt
