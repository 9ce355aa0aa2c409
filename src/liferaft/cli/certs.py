"""`liferaft certs`: a certificate authority for development, its certificates, and tokens."""

from pathlib import Path

from cyclopts import App

from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report
from liferaft.rpc.server.access import new_token

certs = App(name="certs", help="Create certificates for development, and tokens.")


@certs.command
def authority(
    directory: Path,
    /,
    *,
    name: str = "liferaft development",
    force: bool = False,
    json: Json = False,
) -> int:
    """Create a certificate authority, and print the path of its certificate.

    Parameters
    ----------
    directory
        Directory for the files authority.crt and authority.key.
    name
        Name of the authority in certificates.
    force
        Replace an existing authority. Certificates from the old authority are not valid under the
        new one.
    """
    from liferaft.ops.certificates import make_authority  # noqa: PLC0415 - an optional extra

    path = str(make_authority(directory, name=name, force=force))
    report(json, {"certificate": path}, path)
    return ExitStatus.OK


@certs.command
def issue(
    directory: Path,
    name: str,
    /,
    *,
    host: tuple[str, ...] = ("localhost", "127.0.0.1", "::1"),
    days: int = 397,
    force: bool = False,
    json: Json = False,
) -> int:
    """Issue a certificate for a server or a client, and print its path.

    Parameters
    ----------
    directory
        Directory of the authority, in which NAME.crt and NAME.key are created.
    name
        Name of the server or client.
    host
        Host name or IP address of the server; repeat the option for several.
    days
        Validity in days.
    force
        Replace an existing certificate. Running servers and clients load the new one.
    """
    from liferaft.ops.certificates import issue_certificate  # noqa: PLC0415 - an optional extra

    path = str(issue_certificate(directory, name, hosts=host, days=days, force=force))
    report(json, {"certificate": path}, path)
    return ExitStatus.OK


@certs.command
def token(*, json: Json = False) -> int:
    """Print a new random token for the token file of a server."""
    secret = new_token()
    report(json, {"token": secret}, secret)
    return ExitStatus.OK
