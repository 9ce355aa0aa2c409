"""`liferaft upgrade`: shows the version of the classes, and tests a new one."""

import sys
from functools import partial
from pathlib import Path

from liferaft.admin.admin import Admin
from liferaft.cli.commands.upgrade_check import check_upgrade
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, joined, report
from liferaft.errors import ConfigurationError
from liferaft.node.loader import load_objects
from liferaft.system.user_modules import search_directory_for


def upgrade(
    *,
    check: list[str] | None = None,
    data: Path | None = None,
    old: Path | None = None,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Show the version of the hosted classes, or test a new class.

    A new class becomes active by itself when a majority of the voters runs it. Without options,
    this command shows the active version, and the members that lack a version that is not active
    yet.

    Parameters
    ----------
    check
        A new class as module:Class or NAME=module:Class; may be repeated. Compares its interface
        with the active one, and loads and migrates a copy of the state in --data. The exit status
        is 1 if there is a problem. The output also says whether you can go back.
    data
        For --check: the data directory of a node, which may be running.
    old
        For --check: the directory with the code that the cluster runs now, by default the current
        directory.
    """
    if check:
        if data is None:
            raise ConfigurationError(
                "--check reads the state of one node: pass its directory with --data"
            )
        return _check(check, data, old or Path.cwd(), is_json=json)
    if data or old:
        raise ConfigurationError("--data and --old belong to --check: pass --check module:Class")
    status = Admin(connection.client()).versions()
    lines = []
    for name, active in status.active.items():
        newest = status.newest.get(name, active)
        lines += [f"{name}: version {active}" + f", upgrading to {newest}" * (newest > active)]
    if status.held_back_by:
        lines += [f"waiting for {', '.join(status.held_back_by)} to run the new class"]
    elif status.newest != status.active:
        lines += ["the new version is not active yet; `liferaft status` says why"]
    report(json, status, joined(lines))
    return ExitStatus.OK


def _check(classes: list[str], data: Path, old: Path, *, is_json: bool) -> int:
    search_directory_for(classes)
    found = check_upgrade(data, load_objects(classes), old, partial(print, file=sys.stderr))
    if found.problem:
        report(is_json, found, f"{found.problem}\n{found.going_back}".rstrip())
        return ExitStatus.NEGATIVE
    text = f"the new class loads and migrates the state after entry {found.last_index}"
    if found.has_migration:
        text += "\nold clients can still call it, but may misread what the migration has changed"
    else:
        text += ", and serves the old clients"
    report(is_json, found, f"{text}\n{found.going_back}")
    return ExitStatus.OK
