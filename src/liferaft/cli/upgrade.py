"""`liferaft upgrade`: shows, holds and releases the version of the classes, and tests a new one."""

import asyncio
import sys
from functools import partial
from pathlib import Path

from liferaft.cli.connection import ConnectionOptions, ask_leader
from liferaft.cli.exits import ExitStatus
from liferaft.cluster.admin.interface import NodeAdmin, VersionStatus
from liferaft.errors import ConfigurationError
from liferaft.ops.loader import load_objects
from liferaft.ops.upgrade_check import check_upgrade


def upgrade(
    addresses: str = "",
    /,
    *,
    hold: bool = False,
    release: bool = False,
    check: list[str] | None = None,
    data: Path | None = None,
    old: Path | None = None,
    connection: ConnectionOptions | None = None,
) -> int:
    """Show, hold or release the version of the hosted classes, or test a new class.

    A new class becomes active by itself: when a majority runs it, or, if it declares
    `liferaft_behaves_like`, when every member does. With only ADDRESSES, this command shows the
    active version and the members that hold it back.

    Parameters
    ----------
    addresses
        Addresses of nodes of the cluster, separated by commas. Not used with --check.
    hold
        Keep the active version, so that each node can still go back to the old class. It has an
        effect only on a class with `liferaft_behaves_like`.
    release
        Undo --hold, so that the version can rise.
    check
        A new class as module:Class or NAME=module:Class; may be repeated. Compares its interface
        with the active one, and loads and migrates a copy of the state in --data. A class with
        `liferaft_behaves_like` must also give the same results for the commands in the log. The
        exit status is 1 if there is a problem.
    data
        For --check: the data directory of a node, which may be running.
    old
        For --check: the directory with the code that the cluster runs now, by default the current
        directory.
    """
    if check:
        if data is None or addresses or hold or release:
            raise ConfigurationError(
                "--check reads the log of one node: pass its directory with --data, and no"
                " addresses, --hold or --release"
            )
        return _check(check, data, old or Path.cwd())
    if not addresses or data or old or (hold and release):
        raise ConfigurationError(
            "pass the addresses of the cluster with at most one of --hold and --release, or pass"
            " --check module:Class with --data"
        )
    is_held = hold if hold or release else None
    status = asyncio.run(ask_leader(addresses, connection, partial(_ask, is_held=is_held)))
    for name, active in status.active.items():
        newest = status.newest.get(name, active)
        print(f"{name}: version {active}{f', upgrading to {newest}' if newest > active else ''}")
    if status.held_back_by:
        print(f"waiting for {', '.join(status.held_back_by)} to run the new class")
    if status.is_held:
        print("the version is held until `liferaft upgrade --release`")
    return ExitStatus.OK


async def _ask(admin: NodeAdmin, *, is_held: bool | None) -> VersionStatus:
    if is_held is not None:
        await admin.hold_version(is_held=is_held)
    return (await admin.status()).versions


def _check(classes: list[str], data: Path, old: Path) -> int:
    sys.path.insert(0, str(Path.cwd()))  # find classes in the current directory
    report = check_upgrade(data, load_objects(classes), old, partial(print, file=sys.stderr))
    if report.problem:
        print(report.problem)
        return ExitStatus.NEGATIVE
    if report.command_count is None:
        print(
            f"the new class loads and migrates the state after entry {report.last_index}, and"
            " serves the old clients"
        )
        return ExitStatus.OK
    if not report.command_count:
        print(
            "the new class can load the state, but the log has no commands to replay: repeat the"
            " check after clients have sent some"
        )
        return ExitStatus.UNDECIDED
    print(
        f"replayed {report.command_count} command{'s' * (report.command_count != 1)} (entries"
        f" {report.first_index} to {report.last_index}): all results and the final state are equal"
    )
    return ExitStatus.OK
