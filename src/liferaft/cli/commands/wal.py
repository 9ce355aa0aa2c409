"""`liferaft wal`: inspects, verifies and repairs the log in a node's data directory."""

import re
import sys
from itertools import zip_longest
from pathlib import Path

from cyclopts import App

from liferaft.cli.commands.wal_entries import describe_entry, describe_members
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, joined, printable, progress_line, report
from liferaft.errors import ConfigurationError, DamagedSnapshot, DataDirectoryError, LiferaftError
from liferaft.raft.types import HardState
from liferaft.storage.directory import (
    lock_directory,
    lock_path,
    read_identity,
    rejoin_advice,
    segment_path,
)
from liferaft.storage.disk import SystemDisk, is_locked
from liferaft.storage.inspection import (
    AfterDamage,
    Inspection,
    SegmentSummary,
    inspect_after_damage,
    inspect_running,
    read_entries,
)
from liferaft.storage.inspection import inspect as inspect_directory
from liferaft.storage.repair import next_backup_directory
from liferaft.storage.repair import repair as repair_directory
from liferaft.storage.snapshots.backup_file import count_missing_values

wal = App(name="wal", help="Inspect, verify and repair the write-ahead log of a node.")


@wal.command
def inspect(directory: Path, /, *, entries: str = "", json: Json = False) -> int:
    """Print the content of a data directory, up to the first damage, without modifying it.

    Exits with status 0 if there is no damage, 6 if there is, and 2 if DIRECTORY is not a data
    directory.

    Parameters
    ----------
    directory
        The directory that was given to `liferaft node --data`.
    entries
        Also print these entries, one line for each command: FIRST:LAST, or one index.
    """
    wanted = _range(entries) if entries else None
    disk = SystemDisk(is_read_only=True)
    inspection = _inspect(disk, directory)
    report(json, _facts(inspection), joined(_description(inspection)))
    if wanted is not None:
        _print_entries(disk, inspection, *wanted, is_json=json)
    if inspection.error is not None:
        raise inspection.error
    if not json:
        print(_intact_message(inspection))
    return ExitStatus.OK


@wal.command
def verify(directory: Path, /, *, json: Json = False) -> int:
    """Check all checksums in a data directory, without modifying it.

    Exits with status 0 if there is no damage, 6 if there is, and 2 if DIRECTORY is not a data
    directory. A final write that a crash interrupted does not count as damage, because it was never
    acknowledged. The large values are read only if the node is stopped; a running node checks them
    itself.

    Parameters
    ----------
    directory
        The directory that was given to `liferaft node --data`.
    """
    disk = SystemDisk(is_read_only=True)
    inspection = _inspect(disk, directory)
    error = inspection.error or _damage_of_values(disk, str(directory))
    facts = _facts(inspection) | {"damage": None if error is None else str(error)}
    report(json, facts, "" if error else _intact_message(inspection))
    # Raise only after the report, so that --json also describes a damaged log.
    if error is not None:
        raise error
    return ExitStatus.OK


@wal.command
def repair(directory: Path, /, *, yes: bool = False, json: Json = False) -> int:
    """Truncate a damaged log at the first damaged record. The node must not be running.

    The lost part may contain acknowledged entries and votes, so the repaired node can harm its
    cluster. If other members have the data, let the node rejoin as a new member instead. Exits with
    status 0 if the log has no damage now, 6 if it is still damaged, and 2 if the directory is in
    use. If a snapshot makes the damaged file superfluous, the command changes nothing, and tells
    you which files to move away.

    Parameters
    ----------
    directory
        The directory that was given to `liferaft node --data`.
    yes
        Truncate the log. Without this option the command only prints which entries would be lost.
    """
    disk, path = SystemDisk(), str(directory)
    # Refuse another kind of directory before the lock creates a file in it.
    read_identity(disk, path)
    unlock = lock_directory(disk, path)
    try:
        inspection = inspect_directory(disk, path)
        facts = _facts(inspection) | {"is_repaired": False}
        if inspection.damage is None:
            report(json, facts, f"There is nothing to repair. {_intact_message(inspection)}")
            return ExitStatus.OK
        if inspection.damage.is_covered and (error := inspection.error):
            report(json, facts, "")
            raise error  # A cut would lose the intact entries after the snapshot.
        lost = inspect_after_damage(disk, inspection)
        if not yes:
            warning = _warning(inspection, lost, next_backup_directory(disk, path))
            report(json, facts, "\n".join(warning))
            return ExitStatus.DAMAGED
        repaired = _repaired(inspection, lost, repair_directory(disk, inspection))
        report(json, facts | {"is_repaired": True}, "\n".join(repaired))
        return ExitStatus.OK
    finally:
        unlock()


def _inspect(disk: SystemDisk, directory: Path) -> Inspection:
    path = str(directory)
    if not is_locked(lock_path(path)):
        return inspect_directory(disk, path)
    print(
        f"A node is running on {path} and may be writing, so this output may be out of date. If it"
        " reports damage, stop the node and repeat the command.",
        file=sys.stderr,
    )
    return inspect_running(disk, path)


def _damage_of_values(disk: SystemDisk, path: str) -> DamagedSnapshot | None:
    if is_locked(lock_path(path)):
        return None  # The node could delete values during the check.
    with progress_line() as show:
        missing = count_missing_values(disk, path, show)
    if not missing:
        return None
    return DamagedSnapshot(
        f"the log in {path} is intact, but its snapshot lacks {missing} of its large values. Start"
        " the node: it copies them from the other members"
    )


def _range(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"([0-9]{1,18})(?::([0-9]{1,18}))?", text)
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
    if not 1 <= first <= last:
        raise ConfigurationError(f"--entries is {text}: give FIRST:LAST, such as 10:20")
    return first, last


# Output.


def _facts(inspection: Inspection) -> dict[str, object]:
    return {
        "first_index": inspection.first,
        "last_index": inspection.last,
        "snapshot_index": inspection.snapshot and inspection.snapshot.index,
        "current_term": inspection.hard_state.current_term,
        "voted_for": inspection.hard_state.voted_for,
        "damage": None if inspection.error is None else str(inspection.error),
    }


def _description(inspection: Inspection) -> list[str]:
    lines = [*_owner(inspection), *_log(inspection)]
    lines.append(f"segments: {len(inspection.segments)}")
    return lines + [f"  {_segment(segment, inspection)}" for segment in inspection.segments]


def _owner(inspection: Inspection) -> list[str]:
    owner = inspection.owner
    if isinstance(owner, DataDirectoryError):
        return [f"owner: unknown. {owner}"]
    identity = owner.identity
    return [
        f"owner: node {identity.node_id} of cluster {identity.cluster_name}",
        f"first configuration: {describe_members(owner.configuration)}",
    ]


def _log(inspection: Inspection) -> list[str]:
    lines = [f"hard state: {_hard_state(inspection.hard_state)}"]
    if inspection.snapshot is not None:
        snapshot = inspection.snapshot
        size = f"{snapshot.size_bytes} bytes"
        lines.append(f"snapshot: up to entry {snapshot.index} of term {snapshot.term}, {size}")
    lines.append(f"log: {_entries(inspection.first, inspection.last)}")
    for run, following in zip_longest(inspection.runs, inspection.runs[1:]):
        last = inspection.last if following is None else following.first - 1
        lines.append(f"  term {run.term}: {_entries(run.first, last)}")
    return lines


def _hard_state(hard_state: HardState) -> str:
    vote = "no vote" if hard_state.voted_for is None else f"vote for {hard_state.voted_for}"
    return f"term {hard_state.current_term}, {printable(vote)}"


def _entries(first: int, last: int) -> str:
    if last < first:
        return "no entries"
    return f"entry {first}" if first == last else f"entries {first} to {last}"


def _segment(segment: SegmentSummary, inspection: Inspection) -> str:
    damage, position = inspection.damage, inspection.examined.position
    parts = [
        Path(segment_path(inspection.directory, segment.number)).name,
        f"{segment.size_bytes} bytes, {segment.end} of them used",
        f"{segment.records} records, {segment.seals} of them seals",
        _entries(segment.first, segment.last) if segment.first else "no entries",
    ]
    if damage is not None and segment.number == damage.segment:
        parts.append(f"damaged at offset {damage.offset}: {damage.what}")
    elif damage is not None and segment.number > position.segment:
        parts.append("after the damage, not read")
    return "; ".join(parts)


def _print_entries(
    disk: SystemDisk, inspection: Inspection, first: int, last: int, *, is_json: bool
) -> None:
    count = 0
    try:
        for entry in read_entries(disk, inspection, first, last):
            for line in describe_entry(entry):
                report(is_json, line, str(line))
            count += 1
    except FileNotFoundError as error:
        raise LiferaftError(
            f"the node has replaced old entries by a snapshot while {count} were printed: run the"
            " command again to see those that are left"
        ) from error
    if count < last - first + 1 and not is_json:
        held = _entries(inspection.first, inspection.last)
        print(f"The log has {held}: {count} of the {last - first + 1} requested.")


def _intact_message(inspection: Inspection) -> str:
    held = _entries(inspection.first, inspection.last)
    state = _hard_state(inspection.hard_state)
    sentence = f"The log in {inspection.directory} is intact: {held}, {state}."
    torn = inspection.torn
    if torn is None:
        return sentence
    return (
        f"{sentence} Its last write was interrupted: the {torn.length} bytes from offset"
        f" {torn.offset} of {torn.path} were never reported as stored, and the next start of the"
        " node cuts them off."
    )


def _alternatives(directory: str) -> str:
    return f"A repair is the last resort. {rejoin_advice(directory)}."


def _warning(inspection: Inspection, lost: AfterDamage, backup: str) -> list[str]:
    return [
        _damage(inspection),
        f"A repair would cut the log there. {_loss(inspection, lost)}",
        f"The original files would be kept in {backup}. Nothing was changed.",
        _alternatives(inspection.directory),
        "Give --yes only if the node cannot rejoin, and no backup has more of the data.",
    ]


def _repaired(inspection: Inspection, lost: AfterDamage, backup: str) -> list[str]:
    held = _entries(inspection.first, inspection.last)
    return [
        _damage(inspection),
        f"The log was cut there and is intact again: it has {held}.",
        f"The original files are in {backup}.",
        _loss(inspection, lost),
        _alternatives(inspection.directory),
    ]


def _damage(inspection: Inspection) -> str:
    damage = inspection.damage
    assert damage is not None
    path = segment_path(inspection.directory, damage.segment)
    return (
        f"{path} is damaged at offset {damage.offset}: {damage.what}. The log is intact up to index"
        f" {inspection.last}."
    )


def _loss(inspection: Inspection, lost: AfterDamage) -> str:
    """Describe what the node has lost, and the harm that it can do to its cluster."""
    covered = inspection.snapshot.index if inspection.snapshot else 0
    first = max(inspection.last, covered) + 1
    if lost.last >= first:
        entries = f"{_entries(first, lost.last).capitalize()}, and perhaps more, are lost"
    else:
        entries = f"Entries from {first} on may be lost"
    votes = "the node may have voted in terms that it does not remember"
    if lost.hard_state is not None:
        votes += f" (the last one found: {_hard_state(lost.hard_state)})"
    return (
        f"{entries} and may have been acknowledged, and {votes}. A node that continues without them"
        " can vote twice in a term, and help to elect a leader that lacks acknowledged entries."
    )
