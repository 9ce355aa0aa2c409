"""`CheckedNetwork`: refuses servers whose certificates are revoked."""

from collections.abc import Callable
from typing import Final

from liferaft.errors import TlsFailed
from liferaft.transport.address import Address
from liferaft.transport.base import Listener, Network, Transport
from liferaft.transport.tls import Certificate


class CheckedNetwork:
    """A `Network` that keeps no connection to a server whose certificate is revoked.

    Otherwise a leader would send new entries to a removed host that answers at a member's address,
    and a stub would send its calls to a registered server that is no longer trusted.
    """

    def __init__(self, network: Network) -> None:
        self.certificates: Final[dict[Address, Certificate]] = {}
        """The certificate that the server at each address has presented last."""
        self.inner: Final = network
        self._revoked = frozenset[str]()
        self._open: list[Transport] = []

    def revoke(self, names: frozenset[str]) -> None:
        """Refuse the certificates with these names, and abort their connections."""
        self._revoked = names
        for transport in filter(self._is_revoked, self._open):
            transport.abort()

    async def connect(self, address: Address) -> Transport:
        """See `Network`."""
        transport = await self.inner.connect(address)
        if self._is_revoked(transport):
            transport.abort()
            raise TlsFailed(
                f"the certificate of the server at {address} was revoked: it needs a new one"
            )
        if transport.certificate is not None:
            self.certificates[address] = transport.certificate
            self._open = [each for each in (*self._open, transport) if not each.is_closed]
        return transport

    async def listen(self, address: Address, accept: Callable[[Transport], None]) -> Listener:
        """See `Network`."""
        return await self.inner.listen(address, accept)

    def _is_revoked(self, transport: Transport) -> bool:
        found = transport.certificate
        return found is not None and not self._revoked.isdisjoint(found.names)
