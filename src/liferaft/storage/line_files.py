"""Small files of two lines: one line of text that people can read, and one with its checksum.

A node's `identity` is such a file, and so are the notes in its data directory. `directory` has
their names.
"""

import logging
from contextlib import closing
from typing import Final, TypeVar

import msgspec

from liferaft.storage.checksum import checksum
from liferaft.storage.disk import NEW_SUFFIX, Disk, read_file, sync, sync_directory

_OVERWRITTEN_BYTES: Final = 128
"""The length of a line that is overwritten in place. It fits into a sector, which a disk writes
completely or not at all."""

RecordT = TypeVar("RecordT")

_log: Final = logging.getLogger("liferaft.storage")


def write_line(disk: Disk, directory: str, name: str, line: bytes) -> None:
    """Replace a file of one line, atomically and durably; blocking.

    Raises `DiskFailed` if a sync fails, and `OSError`.
    """
    assert line.endswith(b"\n"), "a line ends with a newline"
    target = f"{directory}/{name}"
    file = disk.open(target + NEW_SUFFIX, create=True)
    try:
        file.truncate(0)
        file.write(0, line + _checksum_line(line))
        # Sync before the rename: otherwise a power failure can leave the new name with empty
        # content.
        sync(file, target)
    finally:
        file.close()
    disk.rename(target + NEW_SUFFIX, target)
    sync_directory(disk, directory)


def overwrite_line(disk: Disk, path: str, text: bytes) -> None:
    """Replace a file of one short line in place, with one sync instead of two; blocking.

    Raises `DiskFailed` if the sync fails, and `OSError`.
    """
    assert len(text) < _OVERWRITTEN_BYTES
    line = text.ljust(_OVERWRITTEN_BYTES - 1) + b"\n"
    with closing(disk.open(path, create=True)) as file:
        is_new = not file.size()
        file.write(0, line + _checksum_line(line))
        sync(file, path)
    if is_new:
        sync_directory(disk, path.rpartition("/")[0])


def read_record(disk: Disk, path: str, cls: type[RecordT]) -> RecordT | None:
    """Return the JSON in a file of one line that a node can do without, or None; blocking."""
    try:
        if not disk.exists(path):
            return None
        return msgspec.json.decode(read_line(disk, path) or b"", type=cls)
    except (OSError, msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        _log.warning("%s is damaged, and is not used: %s", path, error)
        return None


def read_line(disk: Disk, path: str) -> bytes | None:
    """Return the line of a file, or None if its checksum is wrong; blocking. Raises `OSError`."""
    line, _, check = read_file(disk, path).partition(b"\n")
    line += b"\n"
    return line if check == _checksum_line(line) else None


def _checksum_line(line: bytes) -> bytes:
    return b"crc32 %08x\n" % checksum(line)
