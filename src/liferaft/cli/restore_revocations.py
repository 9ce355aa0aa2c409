"""The option --revoke of `liferaft snapshot restore`: names that were revoked after the backup.

All nodes must begin with the same configuration, but each is restored alone, and one old directory
may know more than another. So a restore never adds a name by itself. It demands the option, and
nodes with different options do not bootstrap a cluster (`storage.snapshots.restore`).
"""

import re
import sys
from collections.abc import Iterable
from urllib.parse import quote, unquote

from liferaft.cli.output import printable
from liferaft.cluster.members.names import configured_name
from liferaft.cluster.members.revocation import names_of, revoked_names
from liferaft.errors import ConfigurationError
from liferaft.raft.types import Configuration
from liferaft.storage.disk import SystemDisk
from liferaft.storage.inspection import inspect, read_configurations
from liferaft.storage.snapshots.restore import damaged_snapshot, has_node_data


def later_revocations(
    option: str, first: Configuration, replaced: Iterable[str], *, are_voters_chosen: bool
) -> set[str]:
    """Return the names that --revoke adds to the configuration `first`.

    Raises `ConfigurationError` if a name is invalid, or if a `replaced` directory knows more names.
    `are_voters_chosen` says that the operator has named the voters, and not the backup.
    """
    given = set(map(_checked_name, filter(None, map(str.strip, option.split(",")))))
    voters = names_of(first.voters)
    if members := given & voters:
        raise ConfigurationError(
            f"--revoke names {min(members)}, a node of the restored cluster. Nothing was changed:"
            " leave it out of --revoke, or name the other nodes with --peers"
        )
    known = {name for directory in replaced for name in _revoked_in(directory)}
    if not are_voters_chosen and (removed := known & voters):
        raise ConfigurationError(
            f"the backup has the voter {printable(min(removed))}, which was removed afterwards, and"
            " would be admitted again. Nothing was changed. Name the present voters with --peers,"
            " and pass the same list on each node"
        )
    # A removed node that the operator makes a voter again needs its name.
    missing = {name for name in known if configured_name(name) not in voters}
    if missing := missing.difference(given, first.revoked):
        raise ConfigurationError(
            "the present data lock out clients or nodes that the backup would admit again:"
            f" {printable(', '.join(sorted(missing)))}. Nothing was changed. Add the following"
            " option for every node, and repeat the restore with it on the nodes that you have"
            f" restored already: {revoke_option(given | missing)}"
        )
    return given.difference(first.revoked)


def revoke_option(names: Iterable[str]) -> str:
    """Return the option as text that a shell does not change, or "" if there are no names."""
    listed = ",".join(quote(name, safe="#@:+") for name in sorted(names))
    return listed and f"--revoke {listed}"


def _checked_name(text: str) -> str:
    name = unquote(text)
    # "a b" may mean one name or two, and a wrong guess would leave a client its access.
    if " " in text or not (re.fullmatch(r"[^/\\]{1,255}", name) and name.isprintable()):
        raise ConfigurationError(
            f"--revoke has {text[:80]!r}. Nothing was changed: give names of certificates or"
            " tokens, separated by commas. Inside a name, write a space as %20 and a comma as %2C"
        )
    return name


def _revoked_in(directory: str) -> set[str]:
    """Return the names that a data directory locks out, as far as it can be read."""
    disk = SystemDisk(is_read_only=True)
    names: set[str] = set()
    damage: object
    try:
        if not has_node_data(disk, directory):
            return names
        found = inspect(disk, directory)
        for configuration in read_configurations(disk, found):
            names |= revoked_names(configuration)
        damage = found.error or damaged_snapshot(disk, directory, found.snapshot)
    except OSError as error:
        damage = error
    # Damage is the usual reason for a restore, so it must not prevent one.
    if damage:
        print(
            f"Warning: {printable(directory)} cannot be read completely, so it may lock out names"
            " that this restore admits again. Check `liferaft revoke` when the cluster runs. The"
            f" cause: {printable(str(damage))}",
            file=sys.stderr,
        )
    return names
