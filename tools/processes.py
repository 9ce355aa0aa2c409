"""The memory, CPU time, traffic, children and state of other processes, from Linux's /proc."""

import contextlib
import os
from pathlib import Path


def resident_bytes(pid: int) -> int:
    """Return the size of a process's resident memory; 0 on systems without /proc."""
    try:
        pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    except FileNotFoundError:
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE")


def loopback_bytes() -> int:
    """Return the bytes that all processes have sent on the loopback interface, with headers."""
    return int(Path("/proc/net/dev").read_text().partition(" lo:")[2].split()[0])


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and of all its descendants; 0 if it has ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return 0.0
    ticks = sum(map(int, fields[11:15]))  # utime, stime, cutime and cstime
    return ticks / os.sysconf("SC_CLK_TCK") + sum(map(cpu_seconds, children_of(pid)))


def children_of(pid: int) -> list[int]:
    """Return the living child processes of a process.

    The list is empty if the process has ended, or if the system does not list children in `/proc`.
    """
    children: list[int] = []
    # Linux lists each child under the thread that created it.
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It can end at any moment.
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                children += map(int, (thread / "children").read_text().split())
    return children


def has_ended(pid: int) -> bool:
    """Return whether a process has ended, even if its parent has not waited for it yet."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return True
    return state == "Z"
