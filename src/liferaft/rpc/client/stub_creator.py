"""`CallerStubCreator`: makes connected stubs from an interface and the options of a client."""

import functools
import random as random_module
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar, get_args

from typing_extensions import TypeForm

from liferaft.errors import ConfigurationError
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.client.router import Balance, Router
from liferaft.rpc.context.reads import Reads, read_mode_metadata, read_mode_suffix
from liferaft.rpc.runtime.connection import Connection
from liferaft.rpc.runtime.interception import InterceptedConnection, Interceptor
from liferaft.rpc.runtime.stub import StubCore, new_stub
from liferaft.rpc.schema.interface import Interface
from liferaft.transport.address import parse_addresses
from liferaft.transport.base import Network
from liferaft.transport.system import choose_network
from liferaft.transport.tls import Tls

InterfaceT = TypeVar("InterfaceT")


class CallerStubCreator(Generic[InterfaceT]):
    """Makes stubs for one interface by reflection. Each stub has its own connection and session.

    `liferaft.connect(Todo, address)` is short for `CallerStubCreator(Todo).connect(address)`, and
    describes the options. Raises `InterfaceError` if the class cannot be an interface, and
    `ConfigurationError` for an invalid option.
    """

    def __init__(
        self,
        interface: TypeForm[InterfaceT],
        *,
        name: str = "",
        timeout: float | None = 10.0,
        balance: Balance = "failover",
        reads: Reads = "linearizable",
        interceptors: Sequence[Interceptor] = (),
        callback_interceptors: Sequence[Interceptor] = (),
        tls: Tls | None = None,
        token: str = "",
        is_insecure: bool = False,
        network: Network | None = None,
    ) -> None:
        if balance not in get_args(Balance):
            known = ", ".join(map(repr, get_args(Balance)))
            raise ConfigurationError(f"balance is {balance!r}: it must be one of {known}")
        self._interface = Interface.of(interface)
        self._balance: Balance = balance
        self._interceptors = interceptors
        self._is_token_exposed = bool(token) and tls is None and not is_insecure
        self._make = functools.partial(
            ClientConnection,
            interface=self._interface,
            network=choose_network(network, tls, is_insecure=is_insecure),
            random=random_module.SystemRandom(),
            object=name + read_mode_suffix(reads),
            timeout=timeout,
            is_balanced=balance != "failover",
            token=token,
            metadata=read_mode_metadata(reads),
            interceptors=interceptors,
            callback_interceptors=callback_interceptors,
        )

    def connect(self, address: str) -> InterfaceT:
        """Return a connected blocking stub; raises the exceptions of `liferaft.connect`."""
        stub: InterfaceT = new_stub(StubCore.connect(self._connector(address)), is_async=False)
        return stub

    async def aconnect(self, address: str) -> InterfaceT:
        """Return a connected stub for the running event loop, as `liferaft.aconnect` does."""
        stub: InterfaceT = new_stub(
            await StubCore.aconnect(self._connector(address)), is_async=True
        )
        return stub

    def connect_in_background(self, address: str) -> InterfaceT:
        """Return a blocking stub at once; its calls wait until it is connected."""
        return self._in_background(address, is_async=False)

    async def aconnect_in_background(self, address: str) -> InterfaceT:
        """Return a stub for the running event loop at once; see `connect_in_background`."""
        return self._in_background(address, is_async=True)

    def _in_background(self, address: str, *, is_async: bool) -> InterfaceT:
        core = StubCore.connect_in_background(self._connector(address), is_async=is_async)
        stub: InterfaceT = new_stub(core, is_async=is_async)
        return stub

    def _connector(self, address: str) -> Callable[[], Connection]:
        """Check the address, and return a function that makes a connection to it."""
        addresses = parse_addresses(address)
        if self._is_token_exposed and not all(each.is_loopback for each in addresses):
            raise ConfigurationError(
                f"the token would be sent to {address} without encryption: use tls=, or pass"
                " is_insecure=True to allow this"
            )

        def new_connection() -> Connection:
            connection = Router(addresses, self._make, self._balance)
            if self._interceptors:
                return InterceptedConnection(connection, self._interceptors)
            return connection

        return new_connection
