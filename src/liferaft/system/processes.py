"""Starts, watches and ends processes and their descendants."""

import contextlib
import os
import selectors
import signal
import subprocess
import sys
import threading
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

from liferaft.system.operating_system import CAN_FORK, IS_WINDOWS

OWN_PROCESS_GROUP: Final[dict[str, Any]] = (
    {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}
    if hasattr(subprocess, "CREATE_NEW_PROCESS_GROUP")
    else {"process_group": 0}
)
"""The options of `Popen` for a child that Ctrl-C in the terminal does not reach."""

_PIDFD_OPEN: Final = 434
"""The number of this system call of Linux, on x86, Arm, PowerPC, RISC-V and s390."""


def after_fork(callback: Callable[[], object]) -> None:
    """Call `callback` in each forked child of this process."""
    if CAN_FORK:
        os.register_at_fork(after_in_child=callback)


def has_ended(pid: int) -> bool:
    """Return whether a process has certainly ended. On Windows, the result is always False."""
    if IS_WINDOWS:
        return False  # There, signal 0 is Ctrl-C.
    try:
        os.kill(pid, 0)
    except (OSError, OverflowError) as error:
        return isinstance(error, ProcessLookupError)
    return False


def may_be_killed(status: int) -> bool:
    """Return whether a killed process can have this exit status.

    On Windows, the killer chooses it: 1 for taskkill and the Task Manager, the signal's number for
    `os.kill`, and 2**32 - 1 for Stop-Process. A crash gives a status from 2**31 on.
    """
    return status < 0 or (IS_WINDOWS and (status in (1, 9, 15) or status >= 2**31))


@contextlib.contextmanager
def without_fork_warning() -> Iterator[None]:
    """Hide Python's warning of a fork in a process with threads, whose locks the child avoids.

    Where warnings are errors, Python 3.15 raises it in the parent after the child has started.
    """
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", r".*use of fork\(\)", DeprecationWarning)
        yield


def end_descriptor(pid: int) -> int | None:
    """Return a descriptor that becomes readable when a process ends; None where there is none."""
    if sys.platform == "linux":
        import ctypes  # noqa: PLC0415 - few programs need it

        # Builds of Python for old systems, such as those of conda-forge, lack `os.pidfd_open`.
        descriptor: int = ctypes.CDLL(None).syscall(*map(ctypes.c_long, (_PIDFD_OPEN, pid, 0)))
        if descriptor >= 0:  # otherwise the process has ended, or Linux is older than 5.3
            return descriptor
    return None


def wait_readable(descriptors: Iterable[int], timeout: float) -> set[int]:
    """Wait until some descriptors are readable, and return them; or none after `timeout` seconds.

    Unlike `select.select`, this accepts descriptors above 1023.
    """
    with selectors.DefaultSelector() as selector:
        for descriptor in descriptors:
            selector.register(descriptor, selectors.EVENT_READ)
        return {key.fd for key, _ in selector.select(timeout)}


def replace_process(command: list[str], environment: dict[str, str]) -> NoReturn:
    """Run `command` instead of this program; its exit status becomes that of this process."""
    if sys.platform == "win32":
        # There, `execve` starts a second process and ends this one with status 0.
        raise SystemExit(subprocess.call(command, env=environment))  # noqa: S603
    os.execve(command[0], command, environment)  # noqa: S606


def adopt_orphans() -> None:
    """On Linux, become the parent of descendants whose parent ends, so that they can be found."""
    _prctl(36, 1)  # PR_SET_CHILD_SUBREAPER


def die_with_parent() -> None:
    """On Linux, have the system kill this process when its parent ends."""
    _prctl(1, 9)  # PR_SET_PDEATHSIG, SIGKILL


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        import ctypes  # noqa: PLC0415 - few programs need it

        ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value), 0, 0, 0)


def living_processes() -> list[tuple[int, int]]:
    """Return the id and the parent's id of each process that has not ended."""
    rows: list[list[str]] = []
    if Path("/proc/self/stat").exists():
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # the process has just ended
                state, parent = (entry / "stat").read_bytes().rpartition(b")")[2].split()[:2]
                rows.append([entry.name, parent.decode(), state.decode()])
    else:
        command = ["/bin/ps", "-A", "-o", "pid=,ppid=,state="]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as lister:  # noqa: S603
            rows = [line.split() for line in lister.communicate()[0].splitlines()]
        rows = [row for row in rows if int(row[0]) != lister.pid]
    return [(int(pid), int(parent)) for pid, parent, state in rows if state[0] not in "ZX"]


def descendants() -> list[int]:
    """Return the ids of the living descendants of this process."""
    children: dict[int, list[int]] = {}
    for pid, parent in living_processes():
        children.setdefault(parent, []).append(pid)
    found = list(children.get(os.getpid(), []))
    # The list grows during the loop, which therefore reaches every generation.
    for pid in found:
        found += children.get(pid, [])
    return found


def signal_all(pids: Sequence[int], *numbers: int) -> None:
    """Send signals to the processes that still exist and that this user may signal."""
    for pid in pids:
        for number in numbers:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, number)


def exit_with_descendants(status: int) -> NoReturn:
    """End this process at once, with all its threads. On Windows, its descendants continue."""
    with contextlib.ExitStack() as stack:
        stack.callback(os._exit, status)
        if sys.platform != "win32":
            stack.callback(_kill_descendants)
        # Another thread may hold the lock of the stream for ever.
        flushing = threading.Thread(target=sys.stdout.flush, daemon=True)
        flushing.start()
        flushing.join(0.5)
    raise AssertionError("the process has ended")


def may_have_open(pid: int, path: str) -> bool:
    """Return whether a process has a file open. Only Linux can tell; elsewhere each process may."""
    if sys.platform == "linux":
        for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
            with contextlib.suppress(FileNotFoundError, PermissionError):  # closed, or not ours
                if descriptor.samefile(path):
                    return True
    return sys.platform != "linux" and pid > 0


def kill_process(pid: int) -> None:
    """End a process at once, so that it cannot clean up."""
    if sys.platform == "win32":
        os.kill(pid, signal.SIGTERM)  # This calls TerminateProcess.
    else:
        os.kill(pid, signal.SIGKILL)


def kill_process_group(group: int) -> None:
    """End the remaining processes of a group at once. On Windows, they continue."""
    if sys.platform != "win32":
        # The group is empty, or has only processes of other users, or on macOS only zombies.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(group, signal.SIGKILL)


def _kill_descendants() -> None:
    # Pause them first. Otherwise the end of one lets its parent continue, and start another.
    paused: list[int] = []
    for _ in range(10):  # A process of another user cannot be paused, and may never stop forking.
        if not (found := [pid for pid in descendants() if pid not in paused]):
            break
        signal_all(found, signal.SIGSTOP)
        paused += found
    signal_all(paused, signal.SIGKILL)
