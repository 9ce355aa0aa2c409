"""Memory use of other processes."""

import os
from pathlib import Path


def resident_bytes(pid: int) -> int:
    """Return the size of a process's resident memory; 0 on systems without /proc."""
    try:
        pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    except FileNotFoundError:
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE")
