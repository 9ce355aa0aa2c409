"""Checks which user owns a file, before liferaft trusts it or creates others beside it."""

import os
from pathlib import Path

from liferaft.errors import ConfigurationError


def is_root() -> bool:
    """Return whether this process runs as the superuser."""
    return hasattr(os, "geteuid") and os.geteuid() == 0


def check_data_user(data: Path) -> None:
    """Refuse to create files as root that the node's user could not open."""
    existing = next(path for path in (data, *data.absolute().parents) if path.exists())
    if is_root() and (owner := existing.stat().st_uid) != 0:
        raise ConfigurationError(
            f"{existing} belongs to user {owner}, and a node of that user could not open files of"
            f" root. Nothing was changed. Run the command with: sudo -u '#{owner}'"
        )


def check_owner(path: Path, status: os.stat_result, option: str) -> None:
    """Raise `ConfigurationError` if a path that the user has not named belongs to another user.

    In a shared directory such as /tmp, anyone can leave a file with the expected name. As in git,
    root and the user who ran sudo are trusted. On Windows, Python reports no owners.
    """
    if not hasattr(os, "geteuid") or status.st_uid in (0, os.geteuid()):
        return
    if not (is_root() and os.environ.get("SUDO_UID") == str(status.st_uid)):
        raise ConfigurationError(
            f"{path.absolute()} belongs to another user ({status.st_uid}), so it was not used and"
            f" nothing was executed. If you trust it, name it: {option}"
        )
