"""`liferaft certs`: creates and changes a certificate authority, its certificates, and tokens."""

import sys
from pathlib import Path

from cyclopts import App

from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report, table
from liferaft.errors import ConfigurationError
from liferaft.rpc.server.access import add_token, drop_older_tokens, new_token

certs = App(name="certs", help="Create and change certificates and tokens.")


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
    from liferaft.node.certificates import make_authority  # noqa: PLC0415 - an optional extra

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
    role: tuple[str, ...] = (),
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
    role
        Role that the certificate grants without a token, such as peer, admin or client; may be
        repeated.
    force
        Replace an existing certificate, and keep its roles unless --role is given. Running servers
        and clients load the new one.
    """
    from liferaft.node.certificates import issue_certificate  # noqa: PLC0415 - an optional extra

    path = str(issue_certificate(directory, name, hosts=host, days=days, roles=role, force=force))
    report(json, {"certificate": path}, path)
    return ExitStatus.OK


@certs.command
def renew(
    *names: str, host: tuple[str, ...] = (), directory: Path = Path("cluster"), json: Json = False
) -> int:
    """Replace the keys and certificates in the folders that `liferaft init` has written.

    The command warns if the certificate authority expires within 90 days, and fails if the
    authority has expired.

    See docs/guides/operations/revocation-and-key-changes.md.

    Parameters
    ----------
    names
        Nodes and clients; by default all that have a folder.
    host
        Further host name or IP address for the certificate; may be repeated.
    directory
        Directory that `liferaft init` has written.
    """
    from liferaft.cli import provisioning  # noqa: PLC0415 - an optional extra

    replaced = provisioning.renew(directory, names, host)
    rows = [(f"{directory / n}", f"copy {n}.crt and {n}.key to its machine") for n in replaced]
    advice = "The old keys stay valid. When the new ones are installed, run:"
    lines = [table(rows), advice] if replaced else ["Nothing was renewed."]
    lines += [f"liferaft revoke --certificate {old}" for old in replaced.values()]
    report(json, {"replaced": {n: str(old) for n, old in replaced.items()}}, "\n".join(lines))
    if not names:
        _warn_of_absent(directory, "run `liferaft certs renew NAME`")
    if warning := provisioning.authority_warning(directory):
        print(warning, file=sys.stderr)
    return ExitStatus.OK


@certs.command
def add_authority(*, directory: Path = Path("cluster"), json: Json = False) -> int:
    """Begin to replace a cluster's certificate authority: create a new one, and trust both.

    Parameters
    ----------
    directory
        Directory that `liferaft init` has written.
    """
    from liferaft.cli import provisioning  # noqa: PLC0415 - an optional extra

    folders = provisioning.begin_authority_change(directory)
    text = f"Copy authority.crt to the machines of {', '.join(folders)}."
    report(json, {"folders": folders}, f"{text}\nThen run: liferaft certs renew")
    _warn_of_absent(directory, f"copy {directory}/authority/authority.crt to its machine too")
    return ExitStatus.OK


@certs.command
def drop_authority(*, directory: Path = Path("cluster"), json: Json = False) -> int:
    """Finish replacing a cluster's certificate authority: trust only the new one.

    Parameters
    ----------
    directory
        Directory that `liferaft init` has written.
    """
    from liferaft.cli import provisioning  # noqa: PLC0415 - an optional extra

    folders = provisioning.end_authority_change(directory)
    text = (
        f"Copy authority.crt to the machines of {', '.join(folders)}.\nA process then refuses the"
        " old authority on new connections. To close the open ones, restart the nodes one by one,"
        " and all servers and clients."
    )
    report(json, {"folders": folders}, text)
    _warn_of_absent(directory, "run `liferaft certs renew NAME`, and copy its files first")
    return ExitStatus.OK


def _warn_of_absent(directory: Path, advice: str) -> None:
    from liferaft.cli import provisioning  # noqa: PLC0415 - an optional extra

    if absent := provisioning.absent_folders(directory):
        print(
            f"Warning: these have no folder in {directory}, and were skipped: {', '.join(absent)}."
            f" For each one still in use, {advice}.",
            file=sys.stderr,
        )


@certs.command
def token(
    *, file: Path | None = None, name: str = "", role: tuple[str, ...] = (), json: Json = False
) -> int:
    """Print a new random token.

    Parameters
    ----------
    file
        Add the token's digest to this file, which servers read with --tokens.
    name
        With --file: name of the client or node that gets the token.
    role
        With --file: role of the token; may be repeated.
    """
    if (file is None) != (not name) or (role and file is None):
        raise ConfigurationError("give both --file and --name, or no options")
    secret = new_token() if file is None else add_token(file, name, role)
    report(json, {"token": secret}, secret)
    return ExitStatus.OK


@certs.command
def drop_tokens(file: Path, /, *, json: Json = False) -> int:
    """Finish replacing tokens: keep only the newest token of each name.

    Parameters
    ----------
    file
        File that `liferaft certs token --file` has written.
    """
    count = drop_older_tokens(file)
    report(json, {"dropped": count}, f"older tokens dropped: {count}")
    return ExitStatus.OK
