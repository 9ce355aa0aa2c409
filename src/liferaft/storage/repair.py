"""Repair of a damaged log: cuts it after the last valid record before the damage.

This is never done automatically, only by `liferaft wal repair`. The lost part may contain
acknowledged entries and a vote. The remaining part is the log as it was at an earlier moment; no
data is corrected or guessed.

Nothing is deleted: the damaged segment is copied, and later ones are moved, to the directory
`damaged-<n>`. If the repair is interrupted, the log is either still damaged, so no node starts from
it, or cut completely.
"""

from liferaft.errors import DiskFailed, InvariantViolated, StorageError
from liferaft.storage.directory import marked_segment, segment_path
from liferaft.storage.disk import Disk, File, sync, sync_directory
from liferaft.storage.inspection import Inspection, inspect

_PREFIX = "damaged-"
_COPY_BYTES = 1024 * 1024


def next_backup_directory(disk: Disk, directory: str) -> str:
    """Return the directory in which the next repair saves the data that it removes."""
    number = 1
    while disk.exists(f"{directory}/{_PREFIX}{number}"):
        number += 1
    return f"{directory}/{_PREFIX}{number}"


def repair(disk: Disk, inspection: Inspection) -> str:
    """Cut the log before the damage that an inspection has found; blocking.

    Returns the directory with the original files. The caller has held the lock of the data
    directory since before the inspection. Raises `DiskFailed`; after another inspection, the repair
    can be repeated.
    """
    assert inspection.damage is not None
    backup = next_backup_directory(disk, inspection.directory)
    try:
        _cut(disk, inspection, backup)
    except StorageError:
        raise
    except OSError as error:
        raise DiskFailed(
            f"{inspection.directory} could not be repaired: {error}. Nothing is lost: the files"
            f" moved so far are in {backup}. If the disk is full, free some space. Then repeat the"
            " repair"
        ) from error
    after = inspect(disk, inspection.directory)
    if after.damage is not None or after.last != inspection.last:
        raise InvariantViolated(
            f"after its repair, {inspection.directory} should have the entries up to"
            f" {inspection.last}, but has those up to {after.last}; the original files are in"
            f" {backup}"
        )
    return backup


def _cut(disk: Disk, inspection: Inspection, backup: str) -> None:
    """Cut the damaged segment after a copy of it is durable, then move the later ones away.

    The newest segment is moved first. As long as a later segment remains, its header says that the
    cut segment was longer, or there is a gap in the numbers. So an interrupted repair leaves a
    damaged log.
    """
    directory, end = inspection.directory, inspection.examined.position
    disk.make_directory(backup)
    if end.segment > 0:
        _shorten(disk, directory, backup, number=end.segment, size=end.offset)
    later = [segment.number for segment in inspection.segments if segment.number > end.segment]
    for number in reversed(later):
        disk.rename(segment_path(directory, number), segment_path(backup, number))
    for name in disk.names(directory):
        if marked_segment([name]) > end.segment:
            disk.rename(f"{directory}/{name}", f"{backup}/{name}")
    sync_directory(disk, backup)
    sync_directory(disk, directory)


def _shorten(disk: Disk, directory: str, backup: str, *, number: int, size: int) -> None:
    """Back up a segment and truncate it to `size` bytes, unless the rest is only zeros."""
    path = segment_path(directory, number)
    file = disk.open(path)
    try:
        rest = file.read(size, max(0, file.size() - size))
        if not rest.strip(b"\0"):
            return
        _copy(disk, file, segment_path(backup, number))
        sync_directory(disk, backup)
        file.truncate(size)
        sync(file, path)
    finally:
        file.close()


def _copy(disk: Disk, source: File, path: str) -> None:
    target = disk.open(path, create=True)
    try:
        size = source.size()
        for offset in range(0, size, _COPY_BYTES):
            target.write(offset, source.read(offset, min(_COPY_BYTES, size - offset)))
        sync(target, path)
    finally:
        target.close()
