"""The memory and the file descriptors of this process, and their limits."""

import contextlib
import os
import struct
import sys
from collections.abc import Iterator
from pathlib import Path

if sys.platform == "win32":
    import ctypes

    from liferaft.system.operating_system import kernel32
else:
    import resource


def resident_bytes() -> int:
    """Return the memory that this process uses. macOS knows only the highest value so far."""
    if sys.platform == "win32":
        layout = struct.Struct("2I8N")  # PROCESS_MEMORY_COUNTERS
        counters = ctypes.create_string_buffer(layout.size)
        this_process = ctypes.c_void_p(-1)
        if not kernel32().K32GetProcessMemoryInfo(this_process, counters, layout.size):
            raise ctypes.WinError(ctypes.get_last_error())
        return int(layout.unpack(counters)[3])  # WorkingSetSize
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
    except OSError:
        unit = 1 if sys.platform == "darwin" else 1024
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit


@contextlib.contextmanager
def limit_memory(more_bytes: int) -> Iterator[None]:
    """Let allocations raise `MemoryError` when the process has grown by `more_bytes`.

    Only Linux enforces such a limit. It applies to all threads, so it is only for commands.
    """
    statm = Path("/proc/self/statm")
    is_linux = sys.platform == "linux"
    if not is_linux or not statm.exists():
        yield
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    wanted = int(statm.read_bytes().split()[0]) * resource.getpagesize() + more_bytes
    highest = sys.maxsize if soft == resource.RLIM_INFINITY else soft
    resource.setrlimit(resource.RLIMIT_AS, (min(wanted, highest), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, (soft, hard))


def open_files_max() -> int | None:
    """Return this process's limit on open files; None if it has no limit."""
    if sys.platform == "win32":
        return None
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if soft == resource.RLIM_INFINITY else soft


def raise_open_files_max(wanted: int) -> None:
    """Raise this process's limit on open files to `wanted`, or as far as the system allows."""
    limit = open_files_max()
    if limit is None:
        return
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = wanted if hard == resource.RLIM_INFINITY else min(hard, wanted)
    while limit < wanted:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        except (ValueError, OSError):
            wanted //= 2  # macOS can refuse more than kern.maxfilesperproc, below the hard limit.
        else:
            return


def close_descriptors_from(first: int) -> None:
    """Close the file descriptor `first` and all higher ones."""
    # On macOS, and in builds for Linux such as conda-forge's, `closerange` needs a system call for
    # each number. The limit on open files can be a billion, which would take minutes.
    listing = Path("/dev/fd" if sys.platform == "darwin" else "/proc/self/fd")
    if listing.exists():
        end = max(int(each.name) for each in listing.iterdir()) + 1
    else:
        end = os.sysconf("SC_OPEN_MAX")  # A chroot may lack /proc.
    os.closerange(first, end)
