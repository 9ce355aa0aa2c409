"""Counts the live memory blocks of a process when it gets a signal.

Resident memory cannot show a slow leak, because Python's free lists and its table of interned
strings grow for a long time. A full collection empties the free lists, and the table is one block.

The processes of an age run import a copy of this module as `sitecustomize`.
"""

import gc
import os
import signal
import sys

DIRECTORY_VARIABLE = "LIFERAFT_AGE_COUNTS"
"""Names the directory in which a process writes its counts, to a file named after its id."""
SIGNAL = signal.SIGWINCH
"""liferaft does not use this signal, and a process that has no handler yet ignores it."""
COUNT_TIMEOUT = 30

_children: list[int] = []


def install() -> None:
    signal.signal(SIGNAL, _count_in_child)


def _count_in_child(*_: object) -> None:
    """Count in a forked copy, so that the process keeps the garbage that it would have anyway."""
    _children[:] = [pid for pid in _children if os.waitpid(pid, os.WNOHANG)[0] == 0]
    path = f"{os.environ[DIRECTORY_VARIABLE]}/{os.getpid()}"
    if child := os.fork():
        _children.append(child)
        return
    try:
        _write_counts(path)
    finally:
        os._exit(0)


def _write_counts(path: str) -> None:
    # A finalizer may wait for a lock of a thread that the copy does not have.
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(COUNT_TIMEOUT)
    # Finalizers must not write to the connections and files of the process.
    signal.set_wakeup_fd(-1)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    gc.unfreeze()
    garbage = gc.collect()
    blocks = sys.getallocatedblocks()
    with open(path, "w") as file:  # noqa: PTH123  # pathlib would slow down each start.
        file.write(f"{blocks} {garbage}\n")


if __name__ == "sitecustomize":
    install()
