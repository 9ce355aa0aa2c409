"""`SystemNetwork`: TCP, TLS and Unix sockets behind one `Network`."""

import functools
import ssl
from collections.abc import Callable

from liferaft.errors import AddressError, ConfigurationError, ConnectionLost
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import Listener, Network, Transport
from liferaft.rpc.transport.checked import CheckedNetwork
from liferaft.rpc.transport.exposure import Exposure, check_exposure
from liferaft.rpc.transport.line_socket import can_detach_sockets
from liferaft.rpc.transport.names import NameConnector
from liferaft.rpc.transport.stream import FRAME_TIMEOUT
from liferaft.rpc.transport.tcp import connect_tcp, listen_tcp
from liferaft.rpc.transport.tls import Credentials, Tls
from liferaft.rpc.transport.unix import connect_unix, listen_unix
from liferaft.system.durations import Duration, seconds_of
from liferaft.system.operating_system import HAS_UNIX_SOCKETS


class SystemNetwork:
    """A `Network` that uses the sockets of the operating system.

    `frame_timeout` limits, in seconds, how far a frame may fall behind a rate of 1 KiB per second,
    and how long a server may accept no data. With `tls`, TCP connections are encrypted. Without
    `tls`, `listen` refuses any address that other machines can reach, unless `insecure` is true.
    A server also refuses it without tokens or certificates of clients.
    """

    def __init__(
        self,
        *,
        frame_timeout: Duration = FRAME_TIMEOUT,
        tls: Tls | None = None,
        insecure: bool = False,
    ) -> None:
        """Raise `ConfigurationError` if `frame_timeout` is out of range, or `tls` is no `Tls`."""
        if not isinstance(tls, Tls | None):
            raise ConfigurationError(
                f"tls= is a {type(tls).__name__}: write tls=liferaft.Tls(certificate=..., key=...)"
                " for a server. For a client, write tls=liferaft.Tls(), and add authority=..."
                " unless the system trusts the server's certificate"
            )
        frame_timeout = seconds_of(frame_timeout)
        if not (isinstance(frame_timeout, int | float) and 0 < frame_timeout < float("inf")):  # type: ignore[redundant-expr]
            raise ConfigurationError(
                f"frame_timeout is {frame_timeout}: it must be a number of seconds above 0"
            )
        self._frame_timeout = frame_timeout
        self._names = NameConnector()
        self.tls = tls
        self._insecure = insecure
        # Clients and servers verify certificates differently. Each set of credentials is loaded on
        # first use.
        self._client_credentials: Credentials | None = None
        self.server_credentials: Credentials | None = None

    async def connect(self, address: Address) -> Transport:
        """Connect to the listener; raises `Unreachable` if no process listens there."""
        check_kind(address)
        if address.kind == "unix":
            return await connect_unix(address, frame_timeout=self._frame_timeout)
        if self.tls is not None and self._client_credentials is None:
            self._client_credentials = Credentials(self.tls, is_server=False)
        connect = functools.partial(
            connect_tcp,
            address,
            frame_timeout=self._frame_timeout,
            credentials=self._client_credentials,
        )
        return await self._names.connect(address, connect)

    async def listen(self, address: Address, accept: Callable[[Transport], None]) -> Listener:
        """Call `accept` with each new connection until the listener is closed.

        Raises `AddressError` with advice if the process cannot listen there, and
        `ConfigurationError` if the certificates are not usable.
        """
        check_kind(address)
        if address.kind == "unix":
            return await listen_unix(
                address,
                accept,
                frame_timeout=self._frame_timeout,
            )
        check_server(self, address, has_tokens=True)  # Only the server knows that, and checks it.
        if self.tls is not None:
            self.server_credentials = Credentials(self.tls, is_server=True)
        return await listen_tcp(
            address,
            accept,
            frame_timeout=self._frame_timeout,
            credentials=self.server_credentials,
        )


def check_server(network: Network, address: Address, *, has_tokens: bool) -> None:
    """Raise `AddressError` unless a server or a node may listen at this address."""
    if isinstance(network, SystemNetwork):
        tls = network.tls
        exposure = Exposure(
            name="the server",
            advice=(
                "Give it a TLS certificate, and either tokens or an authority for the certificates"
                " of its clients (docs/guides/remote-objects/security.md). To allow every client"
                " instead, pass insecure=True (--insecure)"
            ),
            is_encrypted=tls is not None,
            checks_clients=has_tokens or bool(tls and tls.authority),
            allows_plaintext=network._insecure,  # noqa: SLF001 - `SystemNetwork` is public
        )
        check_exposure(address, exposure)


def has_lines(network: Network) -> bool:
    """Return whether calls may use lines. A custom network must see every frame, so it has none."""
    if isinstance(network, CheckedNetwork):
        network = network.inner
    return type(network) is SystemNetwork and can_detach_sockets()


def loaded_credentials(network: SystemNetwork) -> list[Credentials]:
    """Return the certificates in use: first those of the listener, then those to connect."""
    both = network.server_credentials, network._client_credentials  # noqa: SLF001 - not public
    return [each for each in both if each is not None]


def check_kind(address: Address) -> None:
    """Raise `AddressError` if this system has no sockets for such an address."""
    if address.kind == "memory":
        raise AddressError(f"{address} exists only inside one process: use host:port or unix:/path")
    if address.kind == "unix" and not HAS_UNIX_SOCKETS:
        raise AddressError(f"{address} is a Unix socket, which this system lacks: use host:port")


def is_tls_failure(loss: ConnectionLost) -> bool:
    """Return whether TLS has ended a connection, as it does when the peer sends an alert.

    In TLS 1.3, a client learns only after its handshake that the server refuses its certificate. A
    connection that just closes says nothing about that: a proxy closes it for a dead server.
    """
    return isinstance(loss.__cause__, ssl.SSLError)


def refusal_of(network: Network, loss: ConnectionLost) -> str:
    """Return the likely reason why a server closed a new connection, as the end of a sentence."""
    if isinstance(network, CheckedNetwork):
        network = network.inner
    if not isinstance(network, SystemNetwork):
        return ""
    if network.tls is None:
        return (
            ": unless it is down behind a proxy, it probably requires TLS, which this client does"
            " not use (tls= of connect, tls_authority= of a Client or Node, --tls-authority, or the"
            " configuration file in a folder of `liferaft init`)"
        )
    if not is_tls_failure(loss):
        return ""
    if not network.tls.certificate:
        return ": it probably requires a client certificate, and this client has none"
    return f": it probably does not accept the client certificate {network.tls.certificate}"


def choose_network(network: Network | None, tls: Tls | None, *, insecure: bool) -> Network:
    """Return the network for the options of a client or a server; raises `ConfigurationError`."""
    if network is None:
        return SystemNetwork(tls=tls, insecure=insecure)
    if tls is not None:
        raise ConfigurationError("network= and tls= exclude each other: give tls= to the network")
    return network
