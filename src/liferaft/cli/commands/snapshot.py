"""`liferaft snapshot`: saves a backup of a running cluster, and verifies it.

The subcommands that print and restore a backup are in `snapshot_dump` and `snapshot_restore`.
"""

import asyncio
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Final

import msgspec
from cyclopts import App, Parameter

from liferaft.admin.admin import AsyncAdmin
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, joined, printable, progress_line, report
from liferaft.errors import ConfigurationError, DamagedSnapshot
from liferaft.replicated.dump import lost_keys
from liferaft.replicated.snapshot import check_sections
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.backup_file import Backup, BackupSummary, open_backup
from liferaft.system.files import check_plain_file
from liferaft.system.resources import limit_memory
from liferaft.system.sizes import size_text

LOST_SHOWN_MAX: Final = 20

MEMORY_DEFAULT: Final = "256MiB"
MEMORY_FACTOR: Final = 100
"""For each byte of the compressed state, decoding may take this many bytes besides `Memory`."""

_UNITS: Final = {"": 1, "K": 10**3, "M": 10**6, "G": 10**9, "T": 10**12} | {
    f"{letter}I": 1 << 10 * power for power, letter in enumerate("KMGT", 1)
}

Memory = Annotated[
    str,
    Parameter(
        help="Memory that decoding the state may use, in addition to 100 times the state's"
        " compressed size."
    ),
]

snapshot = App(name="snapshot", help="Save, verify, print and restore backups of a cluster.")


@snapshot.command
def save(file: Path, /, *, connection: ConnectionOptions = UNSET, json: Json = False) -> int:
    """Save a backup of a running cluster, with all commands acknowledged until now.

    FILE is created or replaced when the backup is complete and verified. A large state may take
    minutes: --timeout limits only the time in which the leader does not answer.

    Nodes store the large values of actors separately, on disk. If such a value is missing on all
    reachable nodes, the backup is saved as FILE.incomplete, and the exit status is 6.

    Parameters
    ----------
    file
        The path of the backup. An existing file is replaced. A pipe, a device and a symbolic link
        are refused.
    """
    with progress_line() as show:
        asyncio.run(AsyncAdmin(connection.client()).save_backup(file, show))
    with open_checked(file) as backup:
        summary = backup.summary()
    report(json, summary, printable(f"{file}: {_description(summary)}"))
    return ExitStatus.OK


@snapshot.command
def status(file: Path, /, *, memory: Memory = MEMORY_DEFAULT, json: Json = False) -> int:
    """Verify a backup, or a snapshot in a node's data directory, and describe its content.

    Exits with status 0 if it is intact, and 6 if it is damaged or lacks large values of actors.

    Parameters
    ----------
    file
        The path of the backup.
    """
    with open_checked(file) as backup, progress_line() as show:
        backup.verify(show)
        with limited_decoding(backup, memory):
            lost = lost_keys(backup)
    summary = backup.summary()
    lines = [f"{file}: {_description(summary)}"]
    lines += [f"  {node} at {address}" for node, address in summary.head.configuration.addresses]
    if summary.lost_values:
        lines.append(f"It lacks {summary.lost_values} of its large values, which belong to:")
        lines += [f"  {printable(key)}" for key in lost[:LOST_SHOWN_MAX]]
        if len(lost) > LOST_SHOWN_MAX:
            lines.append(f"  and {len(lost) - LOST_SHOWN_MAX} more, which --json lists")
        lines.append("It can be restored. Only these actors then fail, until you delete them.")
    report(json, msgspec.structs.asdict(summary) | {"lost_keys": lost}, joined(lines))
    return ExitStatus.DAMAGED if summary.lost_values else ExitStatus.OK


# Names instead of functions, because these two import much of a node, and the others need not wait.
snapshot.command("liferaft.cli.commands.snapshot_dump:dump", name="dump")
snapshot.command("liferaft.cli.commands.snapshot_restore:restore", name="restore")


@contextmanager
def open_checked(file: Path) -> Iterator[Backup]:
    """Open a backup, and check the sections of its state without decoding them."""
    # A backup is read more than once, and opening a pipe could wait for ever.
    check_plain_file(file, may_be_link=True)
    with open_backup(SystemDisk(is_read_only=True), str(file)) as backup:
        try:
            check_sections(backup.state())
        except DamagedSnapshot as error:
            raise DamagedSnapshot(f"the state in {file} cannot be used: {error}") from error
        yield backup


@contextmanager
def limited_decoding(backup: Backup, memory: str) -> Iterator[None]:
    """Limit the memory. No size in the file can: one decoded byte may take hundreds of bytes."""
    limit_bytes = parse_memory(memory) + MEMORY_FACTOR * backup.content.size_bytes
    try:
        with limit_memory(limit_bytes):
            yield
    except MemoryError:
        raise ConfigurationError(
            f"decoding the state needs more than {size_text(limit_bytes)} of memory. If you trust"
            " the backup, allow more with --memory. `liferaft snapshot restore` has no such limit"
        ) from None


def warn_of_lost_values(summary: BackupSummary) -> None:
    """Print a warning if a backup lacks large values."""
    if summary.lost_values:
        print(
            f"Warning: the backup lacks {summary.lost_values} of its large values. `liferaft"
            " snapshot status` names their actors, which fail until you delete them.",
            file=sys.stderr,
        )


def _description(summary: BackupSummary) -> str:
    head = summary.head
    voters = ", ".join(head.configuration.voters)
    values = f", {summary.values} large values of {size_text(summary.value_bytes)} uncompressed"
    return (
        f"{'incomplete' if summary.lost_values else 'intact'}: the state of cluster"
        f" {head.cluster_name} up to entry {head.index} of term {head.term}, {summary.size_bytes}"
        f" bytes, checksum {summary.checksum:08x}{values if summary.values else ''}; its voters"
        f" were {voters}"
    )


def parse_memory(text: str) -> int:
    """Return the bytes of an option --memory."""
    match = re.fullmatch(r"([0-9]{1,12}(?:\.[0-9]{1,9})?) ?([KMGT]I?)?B?", text.strip().upper())
    size = int(float(match[1]) * _UNITS[match[2] or ""]) if match else 0
    if size < 1:
        raise ConfigurationError(f"--memory is {text}: use a size such as 500MB or 2GiB")
    return size
