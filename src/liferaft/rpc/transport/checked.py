"""`CheckedNetwork`: refuses revoked servers, false nodes, and connections that expose a token."""

from collections.abc import Callable
from typing import Final

from liferaft.errors import TlsFailed, Unreachable
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import Listener, Network, Transport
from liferaft.rpc.transport.tls import PEER_ROLE, Certificate, Tls, own_roles

ENCRYPTION_ADVICE: Final = (
    "Use TLS, or pass insecure=True to connect, Client or Node (--insecure) to allow this. Anyone"
    " who reads the traffic can then use the token"
)


class NotANode(TlsFailed):
    """The server must be a node of a cluster, but its certificate lacks the role `peer`."""


class TokenExposed(Unreachable):
    """The client has not connected to another machine, because its token would not be encrypted."""


class CheckedNetwork:
    """A `Network` that keeps no connection to a server whose certificate is revoked.

    Otherwise a leader would send new entries to a removed host that answers at a member's address,
    and a stub would send its calls to a registered server that is no longer trusted.

    With `is_cluster`, it also refuses a certificate that has roles, but not `peer`. A worker on the
    host of a node has a certificate for that host, and can take the port while the node is stopped.
    With `needs_role`, it refuses a certificate without roles too.

    With `is_token_exposed`, the client has a token, but neither TLS nor `insecure`. The network
    then connects only to this machine, also if a redirect or a list of members names another one.
    """

    def __init__(
        self,
        network: Network,
        *,
        is_cluster: bool = False,
        needs_role: bool = False,
        is_token_exposed: bool = False,
    ) -> None:
        self.certificates: Final[dict[Address, Certificate]] = {}
        """The certificate that the server at each address has presented last."""
        self.inner: Final = network
        self.is_cluster = is_cluster
        self._needs_role = needs_role
        self._is_token_exposed = is_token_exposed
        self._revoked = frozenset[str]()
        self._open: list[Transport] = []

    @staticmethod
    def of_node(network: Network, tls: Tls | None, *, is_token_exposed: bool) -> "CheckedNetwork":
        """Return the network on which a node with these certificates reaches other nodes."""
        is_peer = tls is not None and bool(tls.certificate) and PEER_ROLE in own_roles(tls)
        return CheckedNetwork(
            network, is_cluster=True, needs_role=is_peer, is_token_exposed=is_token_exposed
        )

    def note_cluster(self, transport: Transport) -> None:
        """Accept only nodes from now on, because this server says that it is one.

        Raises `NotANode` instead if it lacks the role. Otherwise one false claim would keep a stub
        from all other servers of a served object.
        """
        self._check_node(transport)
        if not self.is_cluster:
            self.is_cluster = True
            for other in filter(self._lacks_role, self._open):
                other.abort()

    def revoke(self, names: frozenset[str]) -> None:
        """Refuse the certificates with these names, and abort their connections."""
        self._revoked = names
        for transport in filter(self._is_revoked, self._open):
            transport.abort()

    async def connect(self, address: Address) -> Transport:
        """See `Network`."""
        if self._is_token_exposed and not address.is_loopback:
            # The client tries its other addresses, because one may be a tunnel to this server.
            raise TokenExposed(f"the token would be sent to {address} without encryption")
        transport = await self.inner.connect(address)
        if self._is_revoked(transport):
            transport.abort()
            raise TlsFailed(
                f"the certificate of the server at {address} was revoked: it needs a new one"
            )
        if self.is_cluster:
            self._check_node(transport)
        if transport.certificate is not None:
            self.certificates[address] = transport.certificate
            self._open = [each for each in (*self._open, transport) if not each.is_closed]
        return transport

    async def listen(self, address: Address, accept: Callable[[Transport], None]) -> Listener:
        """See `Network`."""
        return await self.inner.listen(address, accept)

    def _check_node(self, transport: Transport) -> None:
        if (found := transport.certificate) is not None and self._lacks_role(transport):
            transport.abort()
            raise NotANode(
                f"the server at {transport.peer} is refused as a node: its certificate"
                f" {found.name!a} lacks the role {PEER_ROLE}"
            )

    def _lacks_role(self, transport: Transport) -> bool:
        found = transport.certificate
        if found is None or PEER_ROLE in found.roles:
            return False
        return self._needs_role or bool(found.roles)

    def _is_revoked(self, transport: Transport) -> bool:
        found = transport.certificate
        return found is not None and not self._revoked.isdisjoint(found.names)
