"""`liferaft revoke`: locks a client, or a single certificate, out of a cluster."""

import sys
from pathlib import Path

from liferaft.admin.admin import Admin
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report
from liferaft.client.settings import find_config
from liferaft.cluster.members.names import configured_name
from liferaft.errors import ConfigurationError


def revoke(
    name: str = "",
    /,
    *,
    certificate: Path | None = None,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Lock out a client for good: all nodes refuse it, and close its connections.

    Without arguments, list the revoked names. See
    docs/guides/operations/revocation-and-key-changes.md.

    Parameters
    ----------
    name
        Name in the client's certificate, or of its token. It cannot be used again.
    certificate
        Revoke only the certificate in this file, for example after `liferaft certs renew`.
    """
    if name and certificate:
        raise ConfigurationError("nothing was revoked: give a name or --certificate, not both")
    admin = Admin(connection.client())
    if certificate is not None:
        from liferaft.node.certificates import unique_name  # noqa: PLC0415 - an optional extra

        name = unique_name(certificate)
    elif not name:
        names = admin.revoked()
        report(json, {"revoked": names}, "\n".join(names) or "no name is revoked")
        return ExitStatus.OK
    else:
        _check_issued(name, connection.config)
    admin.revoke(name)
    report(json, {"revoked": [name]}, f"{name} is revoked")
    # Only warn: a token may have a name such as ci.2024 too, and revoking ci could not be undone.
    node = configured_name(name)
    if node != name and node not in admin.revoked():
        print(
            f"Warning: if {name} is the id of a node, its certificate and its token have the name"
            f" {node}, and are still valid. To lock that node out, run: liferaft revoke {node}",
            file=sys.stderr,
        )
    return ExitStatus.OK


def _check_issued(name: str, config: str) -> None:
    """Refuse a misspelled name. Only the folders of `liferaft init` know all names."""
    authority = Path(find_config(config) or "").absolute().parent.parent / "authority"
    issued = sorted(each.stem for each in authority.glob("*.crt") if each.stem != "authority")
    # Revoking a misspelled name would succeed, and the client would keep its access.
    if issued and name.partition("#")[0] not in issued:
        raise ConfigurationError(
            f"nothing was revoked: {authority} has issued no certificate to {name}, but to"
            f" {', '.join(issued)}. Check the spelling. To revoke this name anyway, copy your"
            f" folder out of {authority.parent}, and use the copy in --config"
        )
