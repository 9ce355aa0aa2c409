"""Connections to host names with several IP addresses.

Examples are names with A and AAAA records, and the headless services of Kubernetes. A name is
resolved again for each connection, so a client follows a server that has moved. While the name
server is slow or fails, its previous answer is used, as in RFC 8767.
"""

import asyncio
import concurrent.futures
import errno
import ipaddress
import socket
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Final

from liferaft.errors import TlsFailed, Unreachable
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import NothingListens, Transport

ATTEMPT_DELAY: Final = 0.25
"""Seconds after which the next address is tried in parallel. Source: RFC 8305, section 5."""

STALE_ANSWER_AFTER: Final = 0.25
"""Seconds to wait for a lookup, if there is a previous answer. The lookup continues."""

NAMES_MAX: Final = 256
"""Maximum number of host names for which the tried IP addresses are remembered. The limit is needed
because redirects can add names."""

_UNUSABLE: Final = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.ENETUNREACH)
"""The errors for an address that this machine cannot use at all, typically one of IPv6."""

_NO_SUCH_NAME: Final = (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME))
"""The errors by which a name server answers that a name has no address."""

Connect = Callable[[str], Coroutine[Any, Any, Transport]]
"""A function that connects to one IP address, or raises `Unreachable`."""


class HostName:
    """The last answer for a host name, and the addresses that were tried, the most recent last."""

    def __init__(self) -> None:
        self.ips: list[str] = []
        self.tried: dict[str, None] = {}

    async def resolve(self, address: Address) -> tuple[list[str], OSError | None]:
        """Return the IP addresses. If they are the previous ones, also the error of the lookup."""
        previous = self.ips
        lookup = _start_lookup(address)
        lookup.add_done_callback(self._note_answer)
        try:
            async with asyncio.timeout(STALE_ANSWER_AFTER if previous else None):
                return await asyncio.wrap_future(lookup), None
        except OSError as error:  # This includes the timeout.
            if not previous or _is_name_gone(error):
                raise
            return previous, error

    def _note_answer(self, lookup: concurrent.futures.Future[list[str]]) -> None:
        error = lookup.exception()
        if error is None:
            self.ips = lookup.result()
        elif _is_name_gone(error):
            self.ips = []


def _is_name_gone(error: BaseException) -> bool:
    """Return whether a lookup has found that the name has no address, instead of having failed.

    The previous address must not be used then: that of a deleted pod soon belongs to another one.
    """
    return isinstance(error, socket.gaierror) and error.errno in _NO_SUCH_NAME


def lookup_reason(error: socket.gaierror) -> str:
    """Return the cause of a failed lookup, for an error message."""
    return (
        "unknown host name"
        if _is_name_gone(error)
        else "unknown host name, or the name server failed"
    )


class NameConnector:
    """Connects to the first IP address of a name that accepts the connection.

    The address that was used least recently comes first. A server that hangs still accepts TCP
    connections, so a client that connects again should try a different address first.
    """

    def __init__(self) -> None:
        self._names: dict[Address, HostName] = {}

    async def connect(self, address: Address, connect: Connect) -> Transport:
        """Return a connection; raises `Unreachable` with the reason for each IP address."""
        if is_ip(address.host):
            return await connect(address.host)
        name = self._names[address] = self._names.pop(address, HostName())
        if len(self._names) > NAMES_MAX:
            del self._names[next(iter(self._names))]
        try:
            ips, lookup_error = await name.resolve(address)
        except (OSError, UnicodeError) as error:
            reason = lookup_reason(error) if isinstance(error, socket.gaierror) else error
            raise Unreachable(f"cannot connect to {address}: {reason}") from error
        tried = name.tried = dict.fromkeys(ip for ip in name.tried if ip in ips)

        async def attempt(ip: str) -> Transport:
            tried[ip] = tried.pop(ip, None)  # mark this IP address as the most recently tried
            return await connect(ip)

        try:
            return await _first_connected([*(ip for ip in ips if ip not in tried), *tried], attempt)
        except Unreachable as error:
            # The server may be running at a new address, and another one at the previous address.
            is_slow = isinstance(lookup_error, TimeoutError)
            if is_slow and isinstance(error, NothingListens):
                raise Unreachable(f"{error}; the name server is slow") from error
            if lookup_error is not None and not is_slow:
                raise Unreachable(f"{error}; the lookup of its present address failed") from error
            raise


def is_ip(host: str) -> bool:
    """Return whether `host` is an IP address instead of a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


async def resolve(address: Address) -> list[str]:
    """Return the IP addresses of a host; raises the exceptions of `socket.getaddrinfo`."""
    if is_ip(address.host):
        return [address.host]
    return await asyncio.wrap_future(_start_lookup(address))


def _start_lookup(address: Address) -> concurrent.futures.Future[list[str]]:
    future: concurrent.futures.Future[list[str]] = concurrent.futures.Future()
    future.set_running_or_notify_cancel()

    def look_up() -> None:
        try:
            found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            future.set_exception(error)
        else:
            future.set_result(list(dict.fromkeys(str(each[4][0]) for each in found)))

    # Use a separate daemon thread, because a lookup cannot be cancelled. In the loop's executor, a
    # hanging lookup would occupy a shared thread and delay the exit of the process.
    threading.Thread(target=look_up, name="liferaft-resolver", daemon=True).start()
    return future


async def _first_connected(ips: list[str], connect: Connect) -> Transport:
    """Try the IP addresses in parallel with staggered starts; return the first connection made."""
    attempts: list[asyncio.Task[Transport]] = []
    failures: list[Unreachable] = []
    try:
        while ips or attempts:
            if ips:
                attempts.append(asyncio.create_task(connect(ips.pop(0))))
            delay = ATTEMPT_DELAY if ips else None
            await asyncio.wait(attempts, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
            for attempt in [each for each in attempts if each.done()]:
                attempts.remove(attempt)
                try:
                    return attempt.result()
                except Unreachable as error:
                    failures.append(error.with_traceback(None))  # avoids a cycle with this frame
    finally:
        for attempt in attempts:
            abandon(attempt)
    # A name often has a further address, such as ::1, at which nothing listens.
    text = "; ".join(map(str, failures))
    if any(isinstance(each, TlsFailed) for each in failures):
        raise TlsFailed(text)
    usable = [each for each in failures if getattr(each.__cause__, "errno", None) not in _UNUSABLE]
    if usable and all(isinstance(each, NothingListens) for each in usable):
        raise NothingListens(text)
    raise Unreachable(text)


def abandon(attempt: asyncio.Task[Transport]) -> None:
    """Cancel an attempt to connect, or close the connection that it has made."""
    if attempt.cancel():
        attempt.add_done_callback(abandon)
    elif not attempt.cancelled() and attempt.exception() is None:
        attempt.result().abort()
