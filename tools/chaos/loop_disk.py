"""An ext4 file system in a file, which can be filled and can lose its power. Needs root.

A power cut is a shutdown of ext4 without writing its journal. After the next mount, everything that
was not synced is lost, including the names of files. Until then every write fails. `close` always
removes the mount, the loop device and the file. All functions block for some tens of milliseconds.
They are synchronous on purpose: a cancelled task could leave a half-finished mount.
"""

import asyncio
import contextlib
import ctypes
import errno
import fcntl
import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path
from typing import Final

from liferaft.errors import LiferaftError

SIZE_BYTES_MIN: Final = 4 * 1024 * 1024
"""Below this, ext4 has no room for a journal."""

SIZE_BYTES: Final = 64 * 1024 * 1024
"""The file is sparse, so it takes no space until it is written. The disk can be filled quickly."""

_SHUTDOWN: Final = 0x8004587D
"""EXT4_IOC_SHUTDOWN, from the kernel's fs/ext4/ext4.h."""

_WITHOUT_FLUSH: Final = 2
"""EXT4_GOING_FLAGS_NOLOGFLUSH: the journal stays as it is on the disk."""

_COMMIT_SECONDS: Final = 60
"""The interval at which ext4 writes metadata.

The default of 5 s would leave less to lose in a cut.
"""

CHILD_ENDS_WITHIN: Final = 5.0
"""Seconds in which a forked child of a node notices that the node has ended, and exits."""

_POLL_INTERVAL: Final = 0.05

_FILLER: Final = "filler"
_PROBE: Final = "probe"

_SYSTEM_PATH: Final = "/usr/sbin:/sbin"
"""The directories of the system tools, for a root user whose PATH lacks them."""


_NEW_MOUNTS: Final = 0x00020000
"""CLONE_NEWNS."""

_PRIVATE: Final = 0x4000 | 0x40000
"""MS_REC | MS_PRIVATE."""


class ToolFailed(LiferaftError):
    """A system tool is missing or failed; the message has its last output."""


class LoopDisk:
    """An ext4 file system at `mount_point`, which is created.

    Its image file is next to `mount_point`.
    """

    def __init__(self, mount_point: Path, *, size_bytes: int = SIZE_BYTES) -> None:
        assert size_bytes >= SIZE_BYTES_MIN
        self.mount_point: Final = mount_point
        self._image = mount_point.with_name(f"{mount_point.name}.ext4")
        self._size_bytes = size_bytes
        self._is_mounted = False
        self._has_power = False

    def make(self) -> None:
        """Create an empty file system and mount it; raises `ToolFailed`."""
        self.mount_point.mkdir(parents=True, exist_ok=True)
        with self._image.open("wb") as image:
            image.truncate(self._size_bytes)
        # `-m 0` reserves no blocks for root. So a full disk is full for root, too.
        _run("mkfs.ext4", "-q", "-F", "-m", "0", str(self._image))
        self.mount()

    def mount(self) -> None:
        """Mount the file system. After a power cut, this replays the journal.

        Raises `ToolFailed` if mounting fails, or if another mount namespace still holds the file
        system after a power cut.
        """
        options = f"loop,noatime,commit={_COMMIT_SECONDS}"
        _run("mount", "-o", options, str(self._image), str(self.mount_point))
        self._is_mounted = True
        probe = self.mount_point / _PROBE
        try:
            probe.touch()
            probe.unlink()
        except OSError as error:
            raise ToolFailed(
                f"{self.mount_point} is mounted and fails: {error}. Is it mounted in another mount "
                "namespace, too?"
            ) from error
        self._has_power = True

    def unmount(self) -> None:
        """Unmount the file system; no process may have a file open there."""
        _run("umount", str(self.mount_point))
        self._is_mounted = False

    async def unmount_when_unused(self) -> None:
        """Unmount the file system after its node has ended.

        A forked process that writes a snapshot may end later than the node. Raises `ToolFailed` if
        a process still has a file open there after `CHILD_ENDS_WITHIN`.
        """
        for _ in range(round(CHILD_ENDS_WITHIN / _POLL_INTERVAL)):
            with contextlib.suppress(ToolFailed):
                self.unmount()
                return
            await asyncio.sleep(_POLL_INTERVAL)
        self.unmount()

    def cut_power(self) -> None:
        """Lose all data that is not on the disk yet.

        Unmount and mount the disk before the next use.
        """
        descriptor = os.open(self.mount_point, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _WITHOUT_FLUSH))
            self._has_power = False
        finally:
            os.close(descriptor)

    def fill(self) -> None:
        """Fill the remaining space."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        descriptor = os.open(self.mount_point / _FILLER, flags, 0o600)
        block = b"\xff" * (256 * 1024)
        try:
            # Most of a large disk is only reserved, which takes no time and no space in the image.
            if (reserved := shutil.disk_usage(self.mount_point).free - SIZE_BYTES) > 0:
                os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, reserved)
            while block:
                try:
                    os.write(descriptor, block)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    block = block[: len(block) // 2]
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def free(self) -> None:
        """Free the space that `fill` took, and sync, so that a power cut does not undo this."""
        (self.mount_point / _FILLER).unlink(missing_ok=True)
        descriptor = os.open(self.mount_point, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def save(self, directory: Path) -> None:
        """Copy the current contents to a new directory; raises `ToolFailed`."""
        if not self._has_power:
            if self._is_mounted:
                self.unmount()
            self.mount()
        try:
            shutil.copytree(self.mount_point, directory)
        except (OSError, shutil.Error) as error:
            raise ToolFailed(f"{self.mount_point} could not be copied: {error}") from error

    def close(self) -> None:
        """Remove the mount and the image file. Can be called at any time, and repeatedly."""
        if self._is_mounted:
            try:
                self.unmount()
            except ToolFailed:
                # A process still has a file open. The lazy unmount completes when it closes the
                # file.
                _run("umount", "--lazy", str(self.mount_point))
                self._is_mounted = False
        self._image.unlink(missing_ok=True)


def enter_private_mounts() -> None:
    """Make new mounts visible to this process and its children only, if it runs as root.

    The kernel then removes the mounts when the last of these processes ends, and no other process
    can hold them. This applies to the calling thread and to threads that are started later.
    """
    if sys.platform == "linux" and os.geteuid() == 0:
        libc = ctypes.CDLL(None)
        if libc.unshare(_NEW_MOUNTS) == 0:
            libc.mount(b"none", b"/", None, _PRIVATE, None)


def _run(tool: str, *arguments: str) -> None:
    path = os.pathsep.join((os.environ.get("PATH", ""), _SYSTEM_PATH))
    found = shutil.which(tool, path=path)
    if found is None:
        raise ToolFailed(f"{tool} is not installed")
    result = subprocess.run(  # noqa: S603 - with arguments of our own
        (found, *arguments), stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if result.returncode != 0:
        words = " ".join((result.stderr or result.stdout).split()) or "no output"
        raise ToolFailed(f"{tool} ended with status {result.returncode}: {words}")
