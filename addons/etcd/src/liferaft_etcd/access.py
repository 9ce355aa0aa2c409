"""Which clients may connect to a front.

etcd's clients send no token, and the front passes their requests on with its own credentials. So
only the listener's address and the certificates of the clients protect the keys.
"""

import asyncio
import math
import socket
import ssl
import time
from collections.abc import Mapping
from typing import Any, Final, NoReturn

from liferaft.admin.monitor import AsyncMonitor
from liferaft.client.client import Client, details_of
from liferaft.errors import ConfigurationError, LiferaftError, Unreachable
from liferaft.node.tls_log import watch_handshakes
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.exposure import Exposure
from liferaft.rpc.transport.tcp import open_listener
from liferaft.rpc.transport.tls import certificate_of
from liferaft_etcd.errors import log
from liferaft_etcd.server import Refusals

REVOKED_INTERVAL: Final = 1.0
"""Seconds between two requests to the nodes for the revoked names."""

LOG_INTERVAL: Final = 60.0
"""Seconds between two log lines about failed handshakes with the same reason."""


def listen(address: Address, client: Client, settings: Mapping[str, Any]) -> socket.socket:
    """Open the port, unless it would give access to clients that the nodes would refuse.

    `settings` are those of a node that the configuration has. Raises `ConfigurationError` and
    `AddressError`.
    """
    details = details_of(client)
    tls = details.tls
    has_tokens = bool(details.token or settings.get("tokens"))
    checks_clients = bool(tls and tls.authority)
    # Other users of this machine can reach a loopback address too.
    if has_tokens and not (details.insecure or checks_clients):
        raise ConfigurationError(
            "etcd's clients send no token, so the etcd API would bypass the cluster's tokens:"
            " require client certificates with the setting tls_authority. On 127.0.0.1, the setting"
            " insecure also allows it, but every user of this machine can then read and change the"
            " keys"
        )
    # A node without tls_authority admits each client, so its certificate grants nothing. The
    # certificate in a client's configuration may well do so.
    has_client_certificate = bool(tls and tls.certificate) and "data" not in settings
    exposure = Exposure(
        name="the etcd API",
        advice="Use TLS with client certificates (see `liferaft init`), or listen on 127.0.0.1",
        lends_credentials=has_tokens or has_client_certificate,
        is_encrypted=tls is not None,
        checks_clients=checks_clients,
        allows_plaintext=details.insecure,
    )
    return open_listener(address, exposure)


def log_failed_handshakes(context: ssl.SSLContext) -> None:
    """Log why handshakes fail, because etcd's clients show only a timeout."""
    # The reasons are texts of OpenSSL, so there are few of them.
    logged_at: dict[str, float] = {}

    def log_refusal(connection: str, reason: str) -> None:
        if time.monotonic() >= logged_at.get(reason, -math.inf) + LOG_INTERVAL:
            logged_at[reason] = time.monotonic()
            log.warning("the etcd API refused %s: %s", connection, reason)

    watch_handshakes(context, log_refusal)


class Revocations:
    """Makes `refusals` refuse the certificates that the cluster has revoked.

    Until a node has reported them, it refuses all clients. Otherwise a restart of the front would
    let a revoked client in. With `needs_role`, it also refuses a certificate without a role, for
    which the nodes would require a token.
    """

    def __init__(self, refusals: Refusals, *, needs_role: bool = False) -> None:
        self._needs_role = needs_role
        self._refusals = refusals
        # A revocation is final, so a node that is behind cannot take a name off this list.
        self._names: set[str] = set()
        # After a restart of all nodes, they report recent revocations only as presumed.
        self._presumed_by_node: dict[str, tuple[str, ...]] = {}
        self._logged: set[str] = set()
        refusals.refuse(lambda _: True)

    async def follow(self, monitor: AsyncMonitor) -> NoReturn:
        """Ask the nodes again and again, until this is cancelled."""
        has_warned = False
        while True:
            try:
                await self._learn(monitor)
            except LiferaftError as error:
                if not has_warned:
                    log.warning("the etcd API cannot learn which clients are revoked: %s", error)
                has_warned = True
            else:
                has_warned = False
            await asyncio.sleep(REVOKED_INTERVAL)

    async def _learn(self, monitor: AsyncMonitor) -> None:
        nodes = (await monitor.status()).nodes
        if not nodes:
            raise Unreachable("no node answers. `liferaft status` shows the reasons")
        for node_id, node in nodes.items():
            self._names.update(node.revoked)
            self._presumed_by_node[node_id] = node.presumed_revoked
        self._refusals.refuse(self._is_refused)

    def _is_refused(self, connection: asyncio.BaseTransport) -> bool:
        found = certificate_of(connection)
        if self._needs_role and found is not None and not found.roles:
            if found.unique_name not in self._logged:
                self._logged.add(found.unique_name)
                log.warning(
                    "the etcd API refuses the client %a: the cluster has tokens, so its certificate"
                    " needs a role, such as OU=liferaft:client",
                    found.name,
                )
            return True
        refused = self._names.union(*self._presumed_by_node.values())
        names = refused.intersection(found.names if found else ())
        for name in names - self._logged:  # etcd's clients show only a timeout.
            log.warning("the etcd API refuses the client %s, whose access was revoked", name)
        self._logged |= names
        return bool(names)
