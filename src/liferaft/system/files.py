"""Opens, writes, syncs and locks files on each system. All functions raise `OSError`."""

import errno
import os
import sys
import threading
from pathlib import Path
from typing import BinaryIO, Final

from liferaft.system.operating_system import IS_WINDOWS

if sys.platform == "win32":
    import ctypes
    import struct
    from collections.abc import Callable

    from liferaft.system.operating_system import kernel32
else:
    import fcntl


_LOCKED_BYTE: Final = 2**30
"""Windows lets no other process read a locked range, so the range lies after the file's content."""
_seeking: Final = threading.Lock()
"""Windows lacks pread and pwrite, and threads share the position in a file."""


def check_plain_file(path: Path, *, may_be_link: bool = False) -> None:
    """Raise `OSError` if `path` is "-", or exists and is no plain file.

    A rename replaces a pipe, a device or a link such as /dev/stdout, and does not write to it.
    """
    is_link = path.is_symlink() and not may_be_link
    if is_link or str(path) == "-" or (path.exists() and not path.is_file()):
        kind = "a symbolic link" if is_link else "a pipe, a terminal, a device or a directory"
        advice = "Nothing was done: give the path of a plain file"
        raise OSError(errno.EINVAL, f"{path} is {kind}. {advice}")


def create_private(path: Path) -> BinaryIO:
    """Open an empty file for writing. From its creation on, only its owner can read it.

    On Windows, the file gets the rights of its directory.
    """
    path.unlink(missing_ok=True)
    return open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o600))


def open_file(path: str, flags: int) -> int:
    """Open a binary file, which can be renamed and removed while it is open.

    `flags` are `O_RDONLY` or `O_RDWR`, and optionally `O_CREAT`.
    """
    if sys.platform == "win32":
        import msvcrt  # noqa: PLC0415 - only Windows has it

        access = 0xC000_0000 if flags & os.O_RDWR else 0x8000_0000  # GENERIC_READ, GENERIC_WRITE
        sharing = 7  # FILE_SHARE_READ, _WRITE and _DELETE; `os.open` leaves out the last
        creation = 4 if flags & os.O_CREAT else 3  # OPEN_ALWAYS, OPEN_EXISTING
        handle = kernel32().CreateFileW(path, access, sharing, None, creation, 0, None)
        if handle == -1:
            error = ctypes.WinError(ctypes.get_last_error())
            error.filename = path
            raise error
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
    return os.open(path, flags, 0o600)


def read_at(descriptor: int, length: int, offset: int) -> bytes:
    """Read as pread(2) does."""
    if sys.platform == "win32":
        with _seeking:
            os.lseek(descriptor, offset, os.SEEK_SET)
            return os.read(descriptor, length)
    return os.pread(descriptor, length, offset)


def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    """Write as pwrite(2) does."""
    if sys.platform == "win32":
        with _seeking:
            os.lseek(descriptor, offset, os.SEEK_SET)
            return os.write(descriptor, data)
    return os.pwrite(descriptor, data, offset)


def replace_path(source: Path, target: Path) -> None:
    """Rename as rename(2) does: a file replaces a file, and a directory an empty directory."""
    if IS_WINDOWS and source.is_dir() and target.is_dir():
        target.rmdir()
    source.replace(target)


def sync_names(directory: str) -> None:
    """Return when the names in a directory are on stable storage. Windows cannot do this."""
    if sys.platform != "win32":
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            sync_all(descriptor)
        finally:
            os.close(descriptor)


def sync_data(descriptor: int) -> None:
    """Return when the contents and the length of a file are on stable storage."""
    if hasattr(os, "fdatasync") and sys.platform != "darwin":
        os.fdatasync(descriptor)
    else:
        sync_all(descriptor)


def sync_all(descriptor: int) -> None:
    """Return when a file or a directory is on stable storage, with all its metadata."""
    if sys.platform == "darwin":
        # On macOS, fsync leaves the data in the cache of the drive: see its fsync(2).
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Network file systems lack the operation. After any other error, data may be lost, and
            # a second sync could hide that.
            if error.errno != errno.ENOTSUP:
                raise
        else:
            return
    os.fsync(descriptor)


def allocate(descriptor: int, size_bytes: int) -> None:
    """Extend a shorter file to `size_bytes` with zeros, and reserve the space if the system can.

    macOS reserves nothing. Its file system writes each change to new blocks, so a write can find
    the disk full even in reserved space.
    """
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(descriptor, 0, size_bytes)
        except OSError as error:
            # Unlike glibc, musl does not emulate the call for a file system that lacks it.
            if error.errno != errno.EOPNOTSUPP:
                raise
    if os.fstat(descriptor).st_size < size_bytes:
        os.ftruncate(descriptor, size_bytes)


if sys.platform == "win32":

    def _change_lock(function: Callable[..., int], descriptor: int, *flags: int) -> None:
        """Call LockFileEx or UnlockFileEx. `msvcrt.locking` has no shared locks."""
        import msvcrt  # noqa: PLC0415 - only Windows has it

        handle = ctypes.c_void_p(msvcrt.get_osfhandle(descriptor))
        overlapped = ctypes.create_string_buffer(struct.pack("2P2IP", 0, 0, _LOCKED_BYTE, 0, 0))
        if not function(handle, *flags, 0, 1, 0, overlapped):
            number = ctypes.get_last_error()
            if number == 33:  # ERROR_LOCK_VIOLATION
                raise BlockingIOError(errno.EAGAIN, "the file is locked")
            raise ctypes.WinError(number)


def lock_file(descriptor: int, *, is_shared: bool = False) -> None:
    """Lock a file without waiting; raises `BlockingIOError` if another lock prevents that."""
    if sys.platform == "win32":
        flags = 1 if is_shared else 3  # LOCKFILE_FAIL_IMMEDIATELY, LOCKFILE_EXCLUSIVE_LOCK
        _change_lock(kernel32().LockFileEx, descriptor, flags)
        return
    fcntl.flock(descriptor, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


def unlock_file(descriptor: int) -> None:
    """Release the lock on a file, also for the forked children that have the file open."""
    if sys.platform == "win32":
        _change_lock(kernel32().UnlockFileEx, descriptor)
        return
    fcntl.flock(descriptor, fcntl.LOCK_UN)
