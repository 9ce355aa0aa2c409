"""`LeakyProxy`: a bad network in front of any TCP server, for tests that are not `async def`."""

from contextlib import ExitStack
from typing import Any

from liferaft.ops.proxy import ByteProxy, Conditions, ProxyStatus
from liferaft.rpc.protocol.bridge import Bridge
from liferaft.transport.address import Address, parse_address

ANY_PORT = "127.0.0.1:0"


class LeakyProxy:
    """A TCP proxy that runs in the background; see `liferaft.ops.proxy`."""

    def __init__(
        self, target: str, *, listen: str = ANY_PORT, seed: int = 0, **conditions: Any
    ) -> None:
        """Start the proxy with these fields of `Conditions`; raises `AddressError`."""
        self._bridge = Bridge.acquire()
        self._proxy = ByteProxy(
            parse_address(listen),
            parse_address(target),
            conditions=Conditions(**conditions),
            seed=seed,
        )
        try:
            self._bridge.run(self._proxy.start())
        except BaseException:
            self._bridge.release()
            raise

    @property
    def address(self) -> str:
        """The address on which the proxy listens. Connect clients to it."""
        return str(self._proxy.address)

    @property
    def port(self) -> int:
        """The port of `address`."""
        address: Address = self._proxy.address
        return address.port

    def set(self, **conditions: Any) -> None:
        """Set these fields of `Conditions`, and reset all other fields to their defaults."""
        self._bridge.run(self._change(Conditions(**conditions)))

    def reset(self) -> int:
        """Break all connections and return their number."""
        return self._bridge.run(self._reset())

    def status(self) -> ProxyStatus:
        """Return the counters of the proxy."""
        return self._bridge.run(self._status())

    def close(self) -> None:
        """Stop the proxy and close all connections. Call this only once."""
        try:
            self._bridge.run(self._proxy.stop())
        finally:
            self._bridge.release()

    async def _change(self, conditions: Conditions) -> None:
        self._proxy.change(conditions)

    async def _reset(self) -> int:
        return self._proxy.reset_all()

    async def _status(self) -> ProxyStatus:
        return self._proxy.status()


class LeakyProxyFactory:
    """The fixture `leaky_proxy`: call it to start a proxy, which runs until the test ends."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack

    def __call__(
        self, target: str, *, listen: str = ANY_PORT, seed: int = 0, **conditions: Any
    ) -> LeakyProxy:
        """Start a proxy to `target`, such as "127.0.0.1:5432"; see `LeakyProxy`."""
        proxy = LeakyProxy(target, listen=listen, seed=seed, **conditions)
        self._stack.callback(proxy.close)
        return proxy
