"""The memory, CPU time, traffic, children and state of other processes, from Linux's /proc."""

import contextlib
import os
import re
from pathlib import Path


def resident_bytes(pid: int) -> int:
    """Return the size of a process's resident memory; 0 on systems without /proc."""
    try:
        pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    except FileNotFoundError:
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE")


def highest_memory_bytes(pid: int) -> int:
    """Return the resident memory of a process with its children, or its own peak if that is more.

    The pages that a forked child shares with the process count once.
    """
    now = _counter(pid, "status", "VmRSS")
    now += sum(_counter(child, "smaps_rollup", "Private_Dirty") for child in children_of(pid))
    return 1024 * max(now, _counter(pid, "status", "VmHWM"))


def written_bytes(pid: int) -> int:
    """Return the bytes that a process and its ended children have written to files and sockets."""
    # `write_bytes` counts a whole folio of the page cache, up to 2 MiB, for each small write.
    return _counter(pid, "io", "wchar")


def loopback_bytes() -> int:
    """Return the bytes that all processes have sent on the loopback interface, with headers."""
    return int(Path("/proc/net/dev").read_text().partition(" lo:")[2].split()[0])


def _counter(pid: int, file: str, name: str) -> int:
    """Return a number in a file of a process; 0 if the process has ended."""
    try:
        text = Path(f"/proc/{pid}/{file}").read_text()
    except OSError:
        return 0
    found = re.search(rf"^{name}:\s+(\d+)", text, re.MULTILINE)
    return int(found[1]) if found else 0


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
