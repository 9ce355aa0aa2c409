"""The command `liferaft-etcd`: runs one front until SIGTERM or Ctrl-C."""

import argparse
import asyncio
import gc
import logging
import signal
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from liferaft.admin.monitor import AsyncMonitor
from liferaft.client.client import Client, details_of
from liferaft.client.settings import find_config, parse_peers, read_settings
from liferaft.cluster.config import CLUSTER_NAME_DEFAULT
from liferaft.errors import AddressError, ConfigurationError
from liferaft.node.log_format import log_to_stderr
from liferaft.rpc.transport.address import Address, parse_address, parse_addresses
from liferaft.rpc.transport.descriptors import raise_limit
from liferaft.rpc.transport.tls import Credentials
from liferaft.system.event_loops import new_event_loop
from liferaft.system.signals import on_signal
from liferaft_etcd.access import Revocations, listen, log_failed_handshakes
from liferaft_etcd.server import Refusals, aserve

CALL_TIMEOUT: Final = 7.0
"""Seconds after which a request fails with "request timed out", as in etcd."""

GARBAGE_THRESHOLD: Final = 5000
"""New objects between two garbage collections. At Python's 700, the running calls alone cause
them, which costs a tenth of the front's time."""

ID_DEFAULT: Final = "n1"
"""The first node of `liferaft up`."""


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "liferaft-etcd",
        description="Serve the etcd v3 API for a liferaft cluster that hosts the recipes. With"
        " `liferaft up` it needs no options. Otherwise give it the configuration file of a node.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--listen", default="127.0.0.1:2379", help="address for etcd's clients (%(default)s)")
    add("--address", default="", help="addresses of the nodes (the configured ones)")
    add("--config", help="a node's configuration file (LIFERAFT_CONFIG, or liferaft.toml)")
    add("--id", help=f"the member that this process represents (the node's id, or {ID_DEFAULT})")
    add("--urls", help="URLs for the list of members: n1=URL,n2=URL,... (only its own)")
    add("--log-level", help="debug, info, warning or error (the node's, or info)")
    add("--log-format", help="text or json (the node's, or text)")
    return parser


class Front:
    """The checked options of the command, and its open port.

    Raises `ConfigurationError` and `AddressError`.
    """

    def __init__(self, arguments: Sequence[str] | None) -> None:
        options = _parser().parse_args(arguments)
        settings = read_settings(
            find_config(options.config),
            id=options.id,
            log_level=options.log_level,
            log_format=options.log_format,
        )
        if options.urls and "id" not in settings:
            raise ConfigurationError(
                "with --urls, each front must know its member: give --id, or --config with the"
                " node's file"
            )
        self.node: Final[str] = settings.get("id", ID_DEFAULT)
        self.cluster: Final[str] = settings.get("cluster", CLUSTER_NAME_DEFAULT)
        self.log_level: Final[str] = settings.get("log_level", "info")
        self.log_format: Final[str] = settings.get("log_format", "text")

        self._has_tokens = bool(settings.get("tokens"))
        self._client = Client(options.address, config=options.config, timeout=CALL_TIMEOUT)
        parse_addresses(self._client.address)  # A later error would have another exit status.
        tls = details_of(self._client).tls
        self._credentials = None if tls is None else Credentials(tls, is_server=True)

        scheme = "http" if tls is None else "https"
        address = parse_address(options.listen)
        self.urls: Final = _parse_urls(options.urls, scheme) if options.urls else {}
        if self.node not in self.urls:
            self.urls[self.node] = f"{scheme}://{_reachable(address, self.node, settings)}"
        self.listener: Final = listen(address, self._client, settings)

    async def serve(self) -> None:
        """Serve until SIGTERM or Ctrl-C, and then until the running calls have ended."""
        stop = asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM):
            on_signal(number, stop.set)
        credentials = self._credentials
        refusals = Refusals()
        async with AsyncExitStack() as stack:
            if credentials is not None:
                log_failed_handshakes(credentials.context)
                monitor = await stack.enter_async_context(AsyncMonitor(self._client))
                revocations = Revocations(refusals, needs_role=self._has_tokens)
                # In a group, a failure of this task ends the front, which would miss revocations.
                tasks = await stack.enter_async_context(asyncio.TaskGroup())
                following = tasks.create_task(revocations.follow(monitor))
                stack.callback(following.cancel)
            await aserve(
                self.listener,
                self._client,
                cluster=self.cluster,
                node=self.node,
                urls=self.urls,
                # A function, because reading `context` reloads a renewed certificate.
                tls=None if credentials is None else lambda: credentials.context,
                refusals=refusals,
                on_serving=partial(print, "The etcd API is at", self.urls[self.node], flush=True),
                stop=stop,
            )


def _parse_urls(text: str, scheme: str) -> dict[str, str]:
    """Return the URLs of --urls by member. All fronts of a cluster have the same scheme."""
    advice = f"give NODE={scheme}://HOST:PORT once for each front"
    try:
        urls = dict(parse_peers(text))
    except ConfigurationError as error:
        raise ConfigurationError(f"--urls is {text!r}: {advice}") from error
    for url in urls.values():
        if not _is_url(url, scheme):
            raise ConfigurationError(f"--urls has {url!r}: {advice}")
    return urls


def _is_url(text: str, scheme: str) -> bool:
    given, _, rest = text.partition("://")
    try:
        address = parse_address(rest)
    except AddressError:
        return False
    return given == scheme and _has_port(address) and not _is_wildcard(address)


def _reachable(address: Address, node: str, settings: Mapping[str, Any]) -> Address:
    """Return the address at which clients reach a front that listens at `address`."""
    if not _has_port(address):
        raise AddressError(f"--listen is {address}: give host:port")
    if not _is_wildcard(address):
        return address
    peers = parse_peers(settings["peers"]) if "peers" in settings else {}
    if node in peers and (own := parse_address(peers[node])).kind == "tcp":
        return replace(address, host=own.host)
    raise ConfigurationError(
        f"clients cannot connect to {address}, and no setting has the host of {node}: add"
        f" {node} to --urls, or give --config with the node's file"
    )


def _has_port(address: Address) -> bool:
    return address.kind == "tcp" and address.port != 0


def _is_wildcard(address: Address) -> bool:
    return address.host in ("0.0.0.0", "::")


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command. As with `liferaft`, a wrong option or setting has the exit status 2."""
    try:
        front = Front(arguments)
    except (AddressError, ConfigurationError) as error:
        _parser().exit(2, f"liferaft-etcd: {error}\n")
    log_to_stderr(front.log_level.upper(), front.log_format, front.node)
    logging.getLogger("uvicorn").setLevel(logging.ERROR)  # It would log each invalid request.
    raise_limit()
    gc.freeze()
    gc.set_threshold(GARBAGE_THRESHOLD)
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(front.serve())
