"""TLS 1.3 for TCP connections, with certificates from files that may change at any time.

A client always verifies the server's certificate and its name. A server with an `authority` also
requires a certificate from each client (mutual TLS). Changed files are used for new connections;
existing connections continue. `rpc.server.access` decides which calls a client may make.
"""

import asyncio
import logging
import ssl
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from liferaft.errors import ConfigurationError
from liferaft.rpc.transport.reloading import WatchedFiles

logger = logging.getLogger("liferaft.transport")


class Tls(msgspec.Struct, frozen=True):
    """Paths of certificate files in PEM format.

    `certificate` and `key` identify this process to its peers. A client needs them only if the
    server requires a client certificate. `authority` holds the CA certificates that this side
    trusts: a client uses them instead of the system's, and a server that has them requires a
    certificate from each client. `name` is the host name that the server's certificate must
    contain; "" means the host of the address.
    """

    certificate: str = ""
    key: str = ""
    authority: str = ""
    name: str = ""


ROLE_PREFIX: Final = "liferaft:"
"""A certificate grants a role by an organizational unit (OU) with this prefix. The prefix keeps the
units that other authorities write from becoming roles."""

PEER_ROLE: Final = "peer"
"""The role of a node. A node needs it to call other nodes, and clients recognize a node by it."""

_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's flag X509_V_FLAG_NO_CHECK_TIME, for which `ssl` has no name."""


class Certificate(msgspec.Struct, frozen=True):
    """The common name, the serial number and the roles in a verified certificate."""

    name: str
    serial: int
    roles: frozenset[str] = frozenset()

    @property
    def unique_name(self) -> str:
        """The name of this certificate alone. Its renewal has the same `name`."""
        return f"{self.name}#{self.serial:x}"

    @property
    def names(self) -> tuple[str, ...]:
        """The names by which the certificate can be revoked."""
        return (self.name, self.unique_name)


def certificate_of(stream: asyncio.BaseTransport) -> Certificate | None:
    """Return the certificate of the other end of a connection, None if it has shown none."""
    return _parsed(stream.get_extra_info("peercert"))


def _parsed(found: Any) -> Certificate | None:
    if not found:
        return None
    subject: list[tuple[str, str]] = [pair for part in found["subject"] for pair in part]
    units = [text for key, text in subject if key == "organizationalUnitName"]
    return Certificate(
        dict(subject).get("commonName", ""),
        int(found["serialNumber"], 16),
        frozenset(each.removeprefix(ROLE_PREFIX) for each in units if each.startswith(ROLE_PREFIX)),
    )


def tls_from(certificate: str, key: str, authority: str, name: str = "") -> Tls | None:
    """Return the TLS settings, or None if all options are empty."""
    if not (certificate or key or authority or name):
        return None
    return Tls(certificate=certificate, key=key, authority=authority, name=name)


class Credentials:
    """The certificates of a client or a server, reloaded when their files change."""

    def __init__(self, tls: Tls, *, is_server: bool) -> None:
        """Raise `ConfigurationError` if the files are not usable."""
        if bool(tls.certificate) != bool(tls.key):
            raise ConfigurationError("TLS needs both a certificate and its key: give both files")
        if is_server and not tls.certificate:
            raise ConfigurationError("a server needs a certificate and its key for TLS")
        self.tls = tls
        self._is_server = is_server
        self._context = _new_context(tls, is_server=is_server)
        warn = partial(logger.warning, "%s; the previous certificates stay in use")
        self._files = WatchedFiles((tls.certificate, tls.key, tls.authority), warn)
        self.in_use = self._load(self._context)
        """The content that the files of the certificate and the authority had at the last load."""

    @property
    def context(self) -> ssl.SSLContext:
        """The SSL context for the next handshake. Reading this property reloads changed files."""
        self.refresh()
        return self._context

    def refresh(self) -> str:
        """Load changed files. If they are not usable, keep the previous ones, and return why."""
        self._files.reload(self._reload)
        return self._files.failure

    def _reload(self) -> None:
        # Test the files on a new context first. Loading a certificate without its matching key
        # would break the context that is in use.
        self._load(_new_context(self.tls, is_server=self._is_server))
        self.in_use = self._load(self._context)
        logger.info("loaded the changed certificate %s", self.tls.certificate)

    def _load(self, context: ssl.SSLContext) -> tuple[bytes, bytes]:
        """Return the loaded certificate and authority; raises `ConfigurationError`."""
        tls = self.tls
        certificate = b""
        authority = b""
        try:
            if tls.certificate:
                # Read first, so that the result is never newer than what is in use.
                certificate = Path(tls.certificate).read_bytes()
                context.load_cert_chain(tls.certificate, tls.key)
            if tls.authority:
                authority = Path(tls.authority).read_bytes()
                context.load_verify_locations(tls.authority)
        except OSError as error:  # This includes `ssl.SSLError`.
            names = ", ".join(name for name in (tls.certificate, tls.key, tls.authority) if name)
            raise ConfigurationError(
                f"cannot use the certificates in {names}: {error.strerror or error}"
            ) from error
        return certificate, authority


def verification_error(tls: Tls, host: str) -> str | None:
    """Return why a client would refuse a server at `host` if both have these settings, or None."""
    try:
        _handshake(Credentials(tls, is_server=False).context, tls, host)
    except ssl.SSLCertVerificationError as error:
        return error.verify_message.rstrip(".")
    return None


def own_roles(tls: Tls) -> frozenset[str]:
    """Return the roles in the certificate of a server; raises `ConfigurationError`."""
    # `ssl` decodes only the certificate of the other end, and only after it has verified it. So
    # trust this very certificate, even if it has ended: it can be renewed while the server runs.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN | ssl.VerifyFlags(_NO_CHECK_TIME)
    try:
        context.load_verify_locations(tls.certificate)
        found = _parsed(_handshake(context, tls, None).getpeercert())
    except OSError as error:
        text = f"a server cannot use the certificate in {tls.certificate}: {error}"
        raise ConfigurationError(text) from error
    return frozenset() if found is None else found.roles


def _handshake(context: ssl.SSLContext, tls: Tls, host: str | None) -> ssl.SSLObject:
    """Return a client with this context that has verified a server with `tls`, in memory."""
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server, server_hostname=host)
    server = Credentials(tls, is_server=True).context.wrap_bio(
        to_server, to_client, server_side=True
    )
    # In TLS 1.3, the client has the certificate after one round trip.
    for end in (client, server, client):
        with suppress(ssl.SSLWantReadError):  # The other end must send next.
            end.do_handshake()
    return client


def _new_context(tls: Tls, *, is_server: bool) -> ssl.SSLContext:
    if is_server:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_REQUIRED if tls.authority else ssl.CERT_NONE
        # Send no session tickets. A client that resumes a session shows no certificate, so it would
        # keep its access after the certificate has expired. Also, a client that closes its socket
        # before it has read the tickets would reset the connection, and lose its last frames.
        context.num_tickets = 0
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if not tls.authority:
            context.load_default_certs()
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context
