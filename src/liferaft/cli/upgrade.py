"""`liferaft upgrade`: shows, holds and releases the version of the classes, and tests a new one."""

import sys
from functools import partial
from pathlib import Path

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report
from liferaft.cli.upgrade_check import check_upgrade
from liferaft.client.admin import Admin
from liferaft.errors import ConfigurationError
from liferaft.node.loader import load_objects


def upgrade(
    *,
    hold: bool = False,
    release: bool = False,
    check: list[str] | None = None,
    data: Path | None = None,
    old: Path | None = None,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Show, hold or release the version of the hosted classes, or test a new class.

    A new class becomes active by itself: when a majority runs it, or, if it declares
    `liferaft_behaves_like`, when every member does. Without options, this command shows the
    active version and the members that hold it back.

    Parameters
    ----------
    hold
        Keep the active version, so that each node can still go back to the old class. It has an
        effect only on a class with `liferaft_behaves_like`.
    release
        Undo --hold, so that the version can rise.
    check
        A new class as module:Class or NAME=module:Class; may be repeated. Compares its interface
        with the active one, and loads and migrates a copy of the state in --data. A class with
        `liferaft_behaves_like` must also give the same results for the commands in the log. The
        exit status is 1 if there is a problem. The output also says whether you can go back.
    data
        For --check: the data directory of a node, which may be running.
    old
        For --check: the directory with the code that the cluster runs now, by default the current
        directory.
    """
    if check:
        if data is None or hold or release:
            raise ConfigurationError(
                "--check reads the log of one node: pass its directory with --data, and no"
                " --hold or --release"
            )
        return _check(check, data, old or Path.cwd(), is_json=json)
    if data or old or (hold and release):
        raise ConfigurationError(
            "pass at most one of --hold and --release, or pass --check module:Class with --data"
        )
    is_held = hold if hold or release else None
    status = Admin(connection.client()).versions(is_held=is_held)
    lines = []
    for name, active in status.active.items():
        newest = status.newest.get(name, active)
        lines += [f"{name}: version {active}" + f", upgrading to {newest}" * (newest > active)]
    if status.held_back_by:
        lines += [f"waiting for {', '.join(status.held_back_by)} to run the new class"]
    if status.is_held:
        lines += ["the version is held until `liferaft upgrade --release`"]
    report(json, status, "\n".join(lines))
    return ExitStatus.OK


def _check(classes: list[str], data: Path, old: Path, *, is_json: bool) -> int:
    sys.path.insert(0, str(Path.cwd()))  # find classes in the current directory
    found = check_upgrade(data, load_objects(classes), old, partial(print, file=sys.stderr))
    if found.problem:
        report(is_json, found, found.problem)
        return ExitStatus.NEGATIVE
    status = ExitStatus.OK
    if found.command_count is None:
        text = (
            f"the new class loads and migrates the state after entry {found.last_index}, and"
            " serves the old clients"
        )
    elif not found.command_count:
        # No result was compared, so a deployment script must not take this for a success.
        status = ExitStatus.UNDECIDED
        text = (
            "the new class can load the state, but the log has no commands to replay: repeat the"
            " check after clients have sent some"
        )
    else:
        text = (
            f"replayed {found.command_count} command{'s' * (found.command_count != 1)} (entries"
            f" {found.first_index} to {found.last_index}): all results and the final state are"
            " equal"
        )
    report(is_json, found, f"{text}\n{found.going_back}")
    return status
