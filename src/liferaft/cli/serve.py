"""`liferaft serve`: one object of a class, in this process."""

import logging
import sys
from contextlib import redirect_stdout, suppress
from pathlib import Path
from typing import Annotated, Final, Literal, NoReturn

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
        name:NAME. Several servers can have one name.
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
                cluster=connection.client() if register else "",
                is_serial=not concurrent,
                tls=connection.credentials(),
                tokens=Tokens.from_file(tokens) if tokens else None,
                is_insecure=connection.insecure,
            )
        except AddressError as error:
            raise AddressError(f"{str(error).rstrip('.')}. --listen sets the address") from error
        with server:
            address = NAME_PREFIX + register if register else server.address
            is_found = address in read_client_settings(file)["address"].split(",")
            name = type(implementation).__name__
            with suppress(KeyboardInterrupt):
                text = _announcement(name, server.address, "" if is_found else address, concurrent)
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


def _announcement(name: str, listening: str, address: str, is_concurrent: bool) -> str:
    """Return the text for the terminal. `address` is empty if clients need none."""
    calls = "several calls" if is_concurrent else "one call"
    arguments = f'{name}, "{address}"' if address else name
    if address.startswith(NAME_PREFIX):
        arguments += ', balance="least-pending"'
    return (
        f"{name} is ready at {listening}\n"
        f"It executes {calls} at a time, and Ctrl-C stops it. In another terminal, try:\n"
        f"  {f'liferaft describe {address}'.rstrip()}\n"
        f"  liferaft.connect({arguments})  # in Python"
    )


def _interrupt(_count: int) -> NoReturn:
    raise KeyboardInterrupt
