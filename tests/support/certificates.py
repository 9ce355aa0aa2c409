"""Certificate files for tests with TLS."""

from pathlib import Path

from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.rpc.transport.tls import Tls

LOCAL = ("localhost", "127.0.0.1")


class Files:
    """The directory of a certificate authority, with certificates for a server and a client."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        make_authority(directory, name="ours")
        for name in ("host", "caller"):
            self.issue(name)

    @property
    def authority(self) -> str:
        return str(self.directory / "authority.crt")

    def issue(self, name: str, *, hosts: tuple[str, ...] = LOCAL, force: bool = False) -> None:
        issue_certificate(self.directory, name, hosts=hosts, days=30, force=force)

    def host(self, name: str = "host", *, is_mutual: bool = False) -> Tls:
        certificate = str(self.directory / f"{name}.crt")
        key = str(self.directory / f"{name}.key")
        authority = self.authority if is_mutual else ""
        return Tls(certificate=certificate, key=key, authority=authority)

    def both(self) -> Tls:
        """Return settings for mutual TLS that serve as a server's and as a client's."""
        return self.host(is_mutual=True)

    def caller(self, name: str = "", *, host_name: str = "") -> Tls:
        if not name:
            return Tls(authority=self.authority, name=host_name)
        certificate = str(self.directory / f"{name}.crt")
        key = str(self.directory / f"{name}.key")
        return Tls(certificate=certificate, key=key, authority=self.authority)
