"""Addresses in text form: `127.0.0.1:7400`, `[::1]:7400`, `unix:/run/x`, `memory:name`.

Parsing does not resolve names. An unknown host is reported when a connection is made.
"""

import ipaddress
from typing import Literal

import msgspec

from liferaft.errors import AddressError, ConfigurationError

NAME_PREFIX = "name:"
"""`connect` takes "name:model" for the servers that are registered as "model"."""

_FORMS = "host:port, [ipv6]:port, unix:/path or memory:name"
_LIST_OR_IPV6 = "write a list as host:port,host:port, and an IPv6 address as [::1]:7400"
_PORT_MAX = 65535


class Address(msgspec.Struct, frozen=True):
    """An address to listen on or to connect to.

    `host` is a name or an IP address for "tcp", the path for "unix" and the name for "memory".
    `port` 0 lets the operating system choose a port. `port` is always 0 for "unix" and "memory".
    """

    kind: Literal["tcp", "unix", "memory"]
    host: str
    port: int = 0

    @property
    def is_loopback(self) -> bool:
        """Whether only this machine can reach the address.

        Host names are not resolved, so "localhost" is the only name that is treated as local.
        """
        if self.kind != "tcp":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            # "localhost." is not in the file of hosts, so a name server would choose its address.
            return self.host.lower() == "localhost"

    def __str__(self) -> str:
        if self.kind != "tcp":
            return f"{self.kind}:{self.host}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


def check_is_text(address: object) -> None:
    """Raise `ConfigurationError` unless a user's address is a string. Others pass a pair."""
    match address:
        case str():
            return
        case [str(host), int(port)] if host:
            spelling = f'"{Address("tcp", host, port)}"'
        case _:
            spelling = '"host:port", or "host:port,host:port" for several servers'
    raise ConfigurationError(f"the address {address!r} is not a string: write {spelling}")


def parse_address(text: str) -> Address:
    """Parse one address; raises `AddressError` if it is malformed."""
    check_is_text(text)
    text = text.strip()
    if not text:
        raise AddressError(f"the address is empty: use {_FORMS}")
    if not text.isprintable():
        raise AddressError(f"{text!r} contains characters that are not allowed: use {_FORMS}")
    kind, _, rest = text.partition(":")
    if kind == "unix":
        return Address(kind="unix", host=_checked_rest(text, rest, "unix:/run/liferaft.sock"))
    if kind == "memory":
        return Address(kind="memory", host=_checked_rest(text, rest, "memory:name"))
    if text.startswith(NAME_PREFIX):
        raise AddressError(f"{text!r} names registered servers, but this address must be {_FORMS}")
    if kind in ("PYRO", "PYRONAME"):
        raise AddressError(_advice_for_pyro(text))
    if rest.startswith("//"):
        raise AddressError(f"{text!r} is a URL: leave out {kind}://, and use {_FORMS}")
    if "," in text:
        raise AddressError(f"{text!r} is a list, but only one address is possible here")
    host, port = _split_host(text)
    return Address(kind="tcp", host=_checked_host(text, host), port=_checked_port(text, port))


def parse_addresses(text: str) -> tuple[Address, ...]:
    """Parse a comma-separated list of addresses and keep its order.

    Raises `AddressError` if an address is malformed or is listed twice.
    """
    check_is_text(text)
    addresses = tuple(parse_address(part) for part in text.split(","))
    for position, address in enumerate(addresses):
        if address in addresses[:position]:
            raise AddressError(f"{address} is listed twice: list each address once")
    return addresses


def _advice_for_pyro(text: str) -> str:
    kind, _, rest = text.partition(":")
    name, _, place = rest.partition("@")
    ours = f"{place!r}, name={name!r}" if kind == "PYRO" else repr(NAME_PREFIX + name)
    return (
        f"{text!r} is an address of Pyro, whose servers liferaft cannot call. Serve the object with"
        f" liferaft, and use connect(Class, {ours})"
    )


def _checked_rest(text: str, rest: str, example: str) -> str:
    if not rest:
        raise AddressError(f"{text!r} ends after the colon: use, for example, {example}")
    return rest


def _split_host(text: str) -> tuple[str, str]:
    """Return the host and the port. The brackets around an IPv6 host are removed."""
    if text.startswith("["):
        host, bracket, port = text[1:].partition("]:")
        if not bracket or ":" not in host:
            raise AddressError(f"{text!r} is not an IPv6 address with a port: {_LIST_OR_IPV6}")
        return host, port
    host, colon, port = text.rpartition(":")
    if not colon:
        raise AddressError(f"{text!r} has no port: use {_FORMS}")
    if ":" in host:
        raise AddressError(f"{text!r} has more than one colon: {_LIST_OR_IPV6}")
    return host, port


def _checked_host(text: str, host: str) -> str:
    if not host:
        raise AddressError(
            f"{text!r} has no host before the port: use, for example, 127.0.0.1{text}"
        )
    if "=" in host:
        raise AddressError(f"{text!r} starts with a node name: write {text.partition('=')[2]!r}")
    if any(character.isspace() or character in "/@[]" for character in host):
        raise AddressError(f"{text!r} is not a host with a port: use {_FORMS}")
    try:
        # Check the name now. The resolver also encodes it as IDNA, and would otherwise raise
        # UnicodeError when connecting.
        host.encode("idna")
    except UnicodeError as error:
        raise AddressError(f"{host!r} is not a valid host name: {error}") from error
    return host


def _checked_port(text: str, port: str) -> int:
    if not (port.isascii() and port.isdigit()):
        raise AddressError(f"{text!r} has no port number after the last colon: use {_FORMS}")
    # Check the length first: int() raises ValueError for more than 4,300 digits.
    if len(port) > len(str(_PORT_MAX)) or int(port) > _PORT_MAX:
        raise AddressError(f"the port in {text!r} is not between 0 and {_PORT_MAX}")
    return int(port)
