"""TLS 1.3 for TCP connections, with certificates from files that may change at any time.

A client always verifies the server's certificate and its name. A server with an `authority` also
requires a certificate from each client (mutual TLS). Changed files are used for new connections;
existing connections continue. `rpc.server.access` decides which calls a client may make.
"""

import asyncio
import logging
import re
import shlex
import ssl
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal, NoReturn

import msgspec

from liferaft.errors import ConfigurationError
from liferaft.rpc.transport.reloading import WatchedFiles
from liferaft.system.user_paths import user_path

logger = logging.getLogger("liferaft.transport")


class Tls(msgspec.Struct, frozen=True):
    """Paths of certificate files in PEM format.

    `certificate` and `key` identify this process to its peers. A client needs them only if the
    server requires a client certificate. `authority` holds the CA certificates that this side
    trusts: a client uses them instead of the system's, and a server that has them requires a
    certificate from each client. `name` is the host name that the server's certificate must
    contain; "" means the host of the address. The key must have no passphrase.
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

_FileKind = Literal["certificate", "key", "authority"]

_DAMAGED: Final = "its PEM text is damaged, cut off, or of a kind that OpenSSL does not read"

_MISMATCHES: Final = ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED")
"""OpenSSL's reasons for a key that belongs to another certificate."""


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
        paths = [each and user_path(each) for each in (tls.certificate, tls.key, tls.authority)]
        self.tls = Tls(paths[0], paths[1], paths[2], tls.name)
        self._is_server = is_server
        warn = partial(logger.warning, "%s; the previous certificates stay in use")
        self._files = WatchedFiles(paths, warn)
        self._context, in_use = _loaded_context(self.tls, is_server=is_server)
        self.in_use = in_use
        """The content that the files of the certificate and the authority had at the last load."""

    @property
    def context(self) -> ssl.SSLContext:
        """The SSL context for the next handshake. If a file has changed, it is a new object."""
        self.refresh()
        return self._context

    def refresh(self) -> str:
        """Load changed files. If they are not usable, keep the previous ones, and return why."""
        self._files.reload(self._reload)
        return self._files.failure

    def _reload(self) -> None:
        # A context cannot forget: it keeps each authority, and one certificate for each key type.
        context, in_use = _loaded_context(self.tls, is_server=self._is_server)
        context.sslobject_class = self._context.sslobject_class  # It may log failed handshakes.
        self._context = context
        self.in_use = in_use
        logger.info("loaded the changed certificate %s", self.tls.certificate or self.tls.authority)


def _loaded_context(tls: Tls, *, is_server: bool) -> tuple[ssl.SSLContext, tuple[bytes, bytes]]:
    """Return a new context, with its certificate and authority; raises `ConfigurationError`."""
    context = _new_context(tls, is_server=is_server)
    certificate = b""
    authority = b""
    if tls.certificate:
        # Read first, so that the result is never newer than what is in use.
        certificate = _read_pem("certificate", tls.certificate)
        _load_own(context, tls)
    if tls.authority:
        authority = _read_pem("authority", tls.authority)
        _trust(context, "authority", tls.authority)
    return context, (certificate, authority)


def _load_own(context: ssl.SSLContext, tls: Tls) -> None:
    def refuse_passphrase() -> NoReturn:
        # Without this function, OpenSSL asks on the terminal, and blocks the event loop.
        raise passphrase_error(tls.key)

    try:
        context.load_cert_chain(tls.certificate, tls.key, refuse_passphrase)
    except OSError as error:  # This includes `ssl.SSLError`.
        # OpenSSL does not say which of the two files it has refused, so try each alone.
        _read_pem("key", tls.key)
        _trust(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "certificate", tls.certificate)
        reason = getattr(error, "reason", None) or ""
        if reason.endswith(("_TOO_SMALL", "_TOO_WEAK")):
            cause = f"OpenSSL finds it too weak ({reason}). Issue a new one"
            raise _unusable("certificate", tls.certificate, cause) from error
        cause = _DAMAGED
        if reason in _MISMATCHES:
            cause = f"it does not match the first certificate in {tls.certificate}"
        raise _unusable("key", tls.key, cause) from error


def _trust(context: ssl.SSLContext, kind: _FileKind, path: str) -> None:
    try:
        context.load_verify_locations(path)
    except OSError as error:
        raise _unusable(kind, path, _DAMAGED) from error


def _read_pem(kind: _FileKind, path: str) -> bytes:
    """Return the content of a file; raises `ConfigurationError` if it has no block of this kind."""
    try:
        content = Path(path).read_bytes()
    except OSError as error:
        raise _unusable(kind, path, error.strerror or str(error)) from error
    label = "PRIVATE KEY" if kind == "key" else "CERTIFICATE"
    if f"{label}-----".encode() in content:
        return content
    if not content.strip():
        cause = "it is empty"
    elif other := re.search(rb"-----BEGIN ([A-Z0-9 ]{1,40})-----", content):
        cause = f"it has no {label.lower()}, but a block {other[1].decode()}. Are files swapped?"
    else:
        cause = "it is not in PEM format. Convert DER or PKCS #12 with openssl, and UTF-16 to UTF-8"
    raise _unusable(kind, path, cause)


def _unusable(kind: _FileKind, path: str, cause: str) -> ConfigurationError:
    return ConfigurationError(f"cannot use the TLS {kind} {path}: {cause}")


def passphrase_error(path: str) -> ConfigurationError:
    """Return the error for a key that has a passphrase."""
    command = f"openssl pkey -in {shlex.quote(path)} -out NEW_FILE"
    return _unusable("key", path, f"it has a passphrase. Write a copy without one: `{command}`")


def verification_error(tls: Tls, host: str) -> str | None:
    """Return why a client would refuse a server at `host` if both have these settings, or None."""
    try:
        _handshake(
            Credentials(tls, is_server=False).context, Credentials(tls, is_server=True), host
        )
    except ssl.SSLCertVerificationError as error:
        return error.verify_message.rstrip(".")
    return None


def own_roles(tls: Tls) -> frozenset[str]:
    """Return the roles in the certificate of a server; raises `ConfigurationError`."""
    own = Credentials(tls, is_server=True)
    # `ssl` decodes only the certificate of the other end, and only after it has verified it. So
    # trust this very certificate, even if it has ended: it can be renewed while the server runs.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN | ssl.VerifyFlags(_NO_CHECK_TIME)
    try:
        context.load_verify_locations(own.tls.certificate)
        found = _parsed(_handshake(context, own, None).getpeercert())
    except OSError as error:
        text = f"a server cannot use the certificate in {tls.certificate}: {error}"
        raise ConfigurationError(text) from error
    return frozenset() if found is None else found.roles


def _handshake(context: ssl.SSLContext, own: Credentials, host: str | None) -> ssl.SSLObject:
    """Return a client with this context that has verified a server with `own`, in memory."""
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server, server_hostname=host)
    server = own.context.wrap_bio(to_server, to_client, server_side=True)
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
