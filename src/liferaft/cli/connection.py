"""`Access`: the options for time limit, TLS and token of all commands that connect to a server.

A token is never a command-line option, because other users can list the arguments of processes.
"""

import os
from dataclasses import dataclass
from typing import Final

from cyclopts import Parameter

from liferaft.rpc.server.access import read_token
from liferaft.transport.tls import Tls

TOKEN_VARIABLE: Final = "LIFERAFT_TOKEN"  # noqa: S105 - a name, not a secret
"""The environment variable with the token, used without `--token-file`."""


@Parameter(name="*")
@dataclass(frozen=True)
class Access:
    """The options of all commands that connect to a server."""

    timeout: float = 10.0
    """Time limit for connecting and for each call, in seconds. Streams have no limit."""

    tls: bool = False
    """Use TLS, and trust the certificate authorities of this system."""

    tls_authority: str = ""
    """Use TLS, and trust only the certificate authority in this file (PEM)."""

    tls_certificate: str = ""
    """File with the client certificate, if the server requires one (PEM)."""

    tls_key: str = ""
    """File with the key of the client certificate (PEM)."""

    tls_name: str = ""
    """Host name in the server's certificate, if it differs from the address."""

    token_file: str = ""
    """File with the token for the server. By default the variable LIFERAFT_TOKEN is used."""

    insecure: bool = False
    """Allow sending the token without TLS to another machine."""

    def credentials(self) -> Tls | None:
        """Return the TLS settings, or None for a connection without TLS."""
        found = tls_from(self.tls_certificate, self.tls_key, self.tls_authority, self.tls_name)
        return Tls() if found is None and self.tls else found

    def token(self) -> str:
        """Return the token, or "" if there is none; raises `ConfigurationError`."""
        if self.token_file:
            return read_token(self.token_file)
        return os.environ.get(TOKEN_VARIABLE, "")


def tls_from(certificate: str, key: str, authority: str, name: str = "") -> Tls | None:
    """Return the TLS settings, or None if all options are empty."""
    if not (certificate or key or authority or name):
        return None
    return Tls(certificate=certificate, key=key, authority=authority, name=name)
