"""The system calls that differ between Linux, macOS and Windows.

Linux and macOS run everything. On Windows, a node is only for development, and a few features call
`refuse_on_windows`. Every module of liferaft can be imported on all three systems.

The tests run on Linux, and imitate the other systems by removing the names that they lack.
`make test-windows` uses Windows' Python under Wine. See docs/reference/platforms.md.
"""

import atexit
import contextlib
import errno
import faulthandler
import functools
import io
import logging
import os
import selectors
import shlex
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NoReturn

from typing_extensions import override

from liferaft.errors import ConfigurationError

# `cli.guard` starts once for each job and needs no asyncio, which is slow to import.
if TYPE_CHECKING:
    import asyncio

if sys.platform != "win32":
    import fcntl
    import resource

IS_WINDOWS: Final = sys.platform == "win32"
CAN_FORK: Final = hasattr(os, "fork")
HAS_UNIX_SOCKETS: Final = hasattr(socket, "AF_UNIX")
TCP_NOTSENT_LOWAT: Final[int | None] = getattr(
    socket, "TCP_NOTSENT_LOWAT", 25 if sys.platform == "linux" else None
)
"""The socket option that limits unsent bytes. Some builds of Python for Linux lack its name."""
OWN_PROCESS_GROUP: Final[dict[str, Any]] = (
    {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}
    if hasattr(subprocess, "CREATE_NEW_PROCESS_GROUP")
    else {"process_group": 0}
)
"""The options of `Popen` for a child that Ctrl-C in the terminal does not reach."""
WAIT_SLICE: Final = 0.1 if IS_WINDOWS else None
"""The timeout of each step of a long wait for a lock, an event, a queue or a thread.

On Windows, Ctrl-C does not interrupt such a wait, and Python handles it only afterwards.
"""
SIGNAL_WAIT_SLICE: Final = WAIT_SLICE or 1.0
"""The timeout of each step of a wait that usually only a signal ends.

The kernel may deliver a signal to any thread, for example when a suspended process continues. That
does not wake the main thread, which is the only thread on which Python runs signal handlers.
"""

_PIDFD_OPEN: Final = 434
"""The number of this system call of Linux, on x86, Arm, PowerPC, RISC-V and s390."""

_EXIT_PAUSE: Final = 0.05
"""The seconds for which an event loop pauses in each iteration while the interpreter exits."""
_EXIT_WAIT_MAX: Final = 1.0
"""The seconds that the exit waits for those pauses to begin. User code may block a loop."""

_LOCKED_BYTE: Final = 2**30
"""Windows lets no other process read a locked range, so the range lies after the file's content."""
_seeking: Final = threading.Lock()
"""Windows lacks pread and pwrite, and threads share the position in a file."""


def refuse_on_windows(subject: str, reason: str, advice: str) -> None:
    """On Windows, raise a `ConfigurationError` that says why `subject` cannot run there."""
    if IS_WINDOWS:
        raise ConfigurationError(
            f"{subject} needs Linux or macOS (or WSL), because {reason}. On Windows, {advice}"
        )


if sys.platform == "win32":
    import ctypes

    @functools.cache
    def _kernel32() -> Any:
        """Return the functions of Windows. A handle must be passed as a `c_void_p`."""
        library = ctypes.WinDLL("kernel32", use_last_error=True)
        library.CreateFileW.restype = ctypes.c_ssize_t
        return library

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


# Errors.


def error_text(error: OSError) -> str:
    """Return the system's text for an error that has a number."""
    if isinstance(error, ConnectionRefusedError):
        return "Connection refused"  # On Windows, its number is that of "invalid argument".
    assert error.errno is not None
    number = getattr(error, "winerror", None)
    # `socket.create_server` keeps only the `errno`, which for sockets is the number of Windows.
    if sys.platform == "win32" and (number or error.errno >= 10_000):
        return ctypes.FormatError(number or error.errno).rstrip(".")
    return os.strerror(error.errno)


def is_broken_pipe(error: BaseException | None) -> bool:
    """Return whether a write has failed because the reader of the pipe has closed it."""
    if IS_WINDOWS and isinstance(error, OSError) and error.errno == errno.EINVAL:
        # Other errors with this number have a file's name, or a more exact number.
        return error.filename is None and getattr(error, "winerror", None) is None
    return isinstance(error, BrokenPipeError)


def drop_unwritable_output() -> None:
    """Let stdout and stderr write each line at once, and drop the lines that cannot be written.

    A node needs this for a `print` in a command. If its pipe is closed or its disk is full, the
    error would end the command halfway on this node, while the other nodes complete the command.
    """
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        # The console of Windows is not an ordinary file.
        if isinstance(stream, io.TextIOWrapper) and not (IS_WINDOWS and stream.isatty()):
            file = io.BufferedWriter(_DroppingFile(stream.fileno(), "w", closefd=False))
            lines = io.TextIOWrapper(file, stream.encoding, "backslashreplace", line_buffering=True)
            setattr(sys, name, lines)


class _DroppingFile(io.FileIO):
    @override
    def write(self, data: Any, /) -> int:
        try:
            return os.write(self.fileno(), data)
        except OSError:
            return len(data)  # There is no place left in which to report the error.


# Signals.


def existing_signals(*names: str) -> list[signal.Signals]:
    """Return those of the named signals that this system has."""
    return [getattr(signal, name) for name in names if hasattr(signal, name)]


def on_signal(number: int, callback: Callable[..., object], *arguments: object) -> None:
    """Call `callback` at each such signal, on the running event loop of the main thread."""
    import asyncio  # noqa: PLC0415 - slow to import

    loop = asyncio.get_running_loop()

    def pass_to_loop(*_: object) -> None:
        if not loop.is_closed():
            loop.call_soon_threadsafe(callback, *arguments)

    if IS_WINDOWS:
        signal.signal(number, pass_to_loop)
        # Wine can refuse the signal's byte while `pass_to_loop` writes to the same socket.
        signal.set_wakeup_fd(signal.set_wakeup_fd(-1), warn_on_full_buffer=False)
    else:
        loop.add_signal_handler(number, callback, *arguments)


def dump_stacks_at(name: str, descriptor: int, *, chain: bool = False) -> None:
    """Write the stacks of all threads at the named signal, except on Windows."""
    if sys.platform != "win32":
        faulthandler.register(signal.Signals[name], descriptor, chain=chain)


def set_cpu_timer(seconds: float) -> None:
    """Have SIGVTALRM sent after this CPU time, except on Windows. 0 stops the timer."""
    if sys.platform != "win32":
        signal.setitimer(signal.ITIMER_VIRTUAL, seconds)


# Processes and time.


def after_fork(callback: Callable[[], object]) -> None:
    """Call `callback` in each forked child of this process."""
    if CAN_FORK:
        os.register_at_fork(after_in_child=callback)


def signal_main_thread(number: int) -> None:
    """Run the handler of a signal. Except on Windows, this also ends a wait of the main thread."""
    if sys.platform == "win32":
        signal.raise_signal(number)
    else:
        thread = threading.main_thread().ident
        assert thread is not None
        signal.pthread_kill(thread, number)


def block_during_fork(number: int) -> None:
    """Delay a signal during each fork, until the earlier callbacks of `after_fork` have run."""
    saved = threading.local()

    def block() -> None:
        saved.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [number])

    def restore() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, saved.mask)

    if CAN_FORK:
        os.register_at_fork(before=block, after_in_parent=restore, after_in_child=restore)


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


def export_command(name: str, value: str) -> str:
    """Return the command that sets an environment variable in sh, or on Windows in PowerShell."""
    return f"$env:{name} = '{value}'" if IS_WINDOWS else f"export {name}={shlex.quote(value)}"


def is_root() -> bool:
    """Return whether this process runs as the superuser."""
    return hasattr(os, "geteuid") and os.geteuid() == 0


def check_data_user(data: Path) -> None:
    """Refuse to create files as root that the node's user could not open."""
    existing = next(path for path in (data, *data.absolute().parents) if path.exists())
    if is_root() and (owner := existing.stat().st_uid) != 0:
        raise ConfigurationError(
            f"{existing} belongs to user {owner}, and a node of that user could not open files of"
            f" root. Nothing was changed. Run the command with: sudo -u '#{owner}'"
        )


def check_owner(path: Path, status: os.stat_result, option: str) -> None:
    """Raise `ConfigurationError` if a path that the user has not named belongs to another user.

    In a shared directory such as /tmp, anyone can leave a file with the expected name. As in git,
    root and the user who ran sudo are trusted. On Windows, Python reports no owners.
    """
    if not hasattr(os, "geteuid") or status.st_uid in (0, os.geteuid()):
        return
    if not (is_root() and os.environ.get("SUDO_UID") == str(status.st_uid)):
        raise ConfigurationError(
            f"{path.absolute()} belongs to another user ({status.st_uid}), so it was not used and"
            f" nothing was executed. If you trust it, name it: {option}"
        )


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


def exit_at_sigterm() -> None:
    """Exit with status 0 at SIGTERM, until the program installs another handler.

    Linux discards a signal for process 1, as in a container, unless it is handled or blocked.
    """
    signal.signal(signal.SIGTERM, lambda _number, _frame: os._exit(0))
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def hold_sigterm() -> None:
    """Keep SIGTERM pending until `exit_at_sigterm`. Unlike a handler, this lasts through `exec`."""
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def suspended_seconds() -> float:
    """Return how long this machine was suspended since it booted.

    On Linux and macOS, `time.monotonic` and the clock of event loops stop while a laptop sleeps. On
    Windows they continue, so the result is 0.
    """
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()
    seconds = 0.0
    if sys.platform == "darwin":
        seconds = time.clock_gettime(time.CLOCK_MONOTONIC) - time.monotonic()
    return seconds


def lease_clock() -> float:
    """Return the seconds of a clock that all processes share, and that counts suspended time."""
    return time.monotonic() + suspended_seconds()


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


def resident_bytes() -> int:
    """Return the memory that this process uses. macOS knows only the highest value so far."""
    if sys.platform == "win32":
        layout = struct.Struct("2I8N")  # PROCESS_MEMORY_COUNTERS
        counters = ctypes.create_string_buffer(layout.size)
        this_process = ctypes.c_void_p(-1)
        if not _kernel32().K32GetProcessMemoryInfo(this_process, counters, layout.size):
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


def notify_service_manager(message: str) -> None:
    """Send a line such as READY=1 to systemd, if it has started this process; see sd_notify(3)."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        # A process can inherit the variable and outlive the socket. The manual advises to go on.
        with (
            contextlib.suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender,
        ):
            sender.sendto(message.encode(), "\0" + address[1:] if address[0] == "@" else address)


def with_journal_priority(text: str, level: int) -> str:
    """Mark each line with the priority of a log level, if stderr is the journal of systemd."""
    journal = os.environ.get("JOURNAL_STREAM")
    if journal is None:
        return text
    # A process whose stderr was redirected inherits the variable too; see systemd.exec(5).
    stderr = os.fstat(2)
    if journal != f"{stderr.st_dev}:{stderr.st_ino}":
        return text
    priorities = {logging.CRITICAL: 2, logging.ERROR: 3, logging.WARNING: 4, logging.DEBUG: 7}
    priority = priorities.get(level, 6)  # 6 is "info" in syslog(3).
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))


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


# Files. All functions raise `OSError`.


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
        handle = _kernel32().CreateFileW(path, access, sharing, None, creation, 0, None)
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


def lock_file(descriptor: int, *, is_shared: bool = False) -> None:
    """Lock a file without waiting; raises `BlockingIOError` if another lock prevents that."""
    if sys.platform == "win32":
        flags = 1 if is_shared else 3  # LOCKFILE_FAIL_IMMEDIATELY, LOCKFILE_EXCLUSIVE_LOCK
        _change_lock(_kernel32().LockFileEx, descriptor, flags)
        return
    fcntl.flock(descriptor, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


def unlock_file(descriptor: int) -> None:
    """Release the lock on a file, also for the forked children that have the file open."""
    if sys.platform == "win32":
        _change_lock(_kernel32().UnlockFileEx, descriptor)
        return
    fcntl.flock(descriptor, fcntl.LOCK_UN)


# Event loops.

_uvloops: Final[dict[weakref.ref["asyncio.AbstractEventLoop"], int]] = {}
"""Each loop with the id of the process that made it. Unlike a `WeakKeyDictionary`, this dict can be
copied while another thread adds to it."""
_is_exiting: Final = threading.Event()


def new_event_loop() -> "asyncio.AbstractEventLoop":
    """Return a uvloop loop (about three times as fast) if available, otherwise an asyncio loop.

    The loop may still run on a daemon thread when the interpreter exits.
    """
    try:
        # While the import fails on another thread, `import uvloop` can return an empty module.
        from uvloop import new_event_loop as new_uvloop  # noqa: PLC0415 - not available on Windows
    except (ImportError, RuntimeError):  # The import fails once the main thread has returned.
        import asyncio  # noqa: PLC0415 - slow to import

        return asyncio.new_event_loop()
    loop = new_uvloop()
    _uvloops[weakref.ref(loop, _uvloops.pop)] = os.getpid()
    if _is_exiting.is_set():
        loop.call_soon(_pause, loop, threading.Event())
    return loop


def new_background_loop() -> "asyncio.AbstractEventLoop":
    """Return a `new_event_loop` that another thread will run."""
    if not IS_WINDOWS or threading.current_thread() is not threading.main_thread():
        return new_event_loop()
    # On Windows, a signal wakes only the last loop that the main thread has made. The loop that
    # runs on the main thread would then sleep through Ctrl-C.
    wakeup = signal.set_wakeup_fd(-1)
    try:
        return new_event_loop()
    finally:
        signal.set_wakeup_fd(wakeup)


class _ExitGuard:
    """Makes each uvloop wait in Python code, instead of in libuv, while the interpreter exits.

    Python safely stops a daemon thread that waits in Python code. A thread that waits in libuv
    calls `PyGILState_Ensure` at its next timer or packet. That is a segmentation fault between the
    end of the interpreter and the end of the process (CPython issue 124619).

    The destructor does the work, because `atexit` releases its arguments after it has called all
    functions, and before daemon threads stop. So no `atexit` function sees a slow loop.
    """

    def __del__(self) -> None:
        if threading.main_thread().is_alive():
            return  # This is no exit: `multiprocessing` clears the `atexit` functions in a child.
        _is_exiting.set()
        pauses: dict[asyncio.AbstractEventLoop, threading.Event] = {}
        for reference, pid in _uvloops.copy().items():
            # A forked child does not have the threads of its parent's loops.
            if pid == os.getpid() and (loop := reference()):
                pauses[loop] = threading.Event()
                with contextlib.suppress(RuntimeError):  # The loop is closed.
                    loop.call_soon_threadsafe(_pause, loop, pauses[loop])
        end = time.monotonic() + _EXIT_WAIT_MAX
        for loop, has_begun in pauses.items():
            while loop.is_running() and not has_begun.is_set() and time.monotonic() < end:
                has_begun.wait(0.005)  # The loop may stop without running the callback.


def _pause(loop: "asyncio.AbstractEventLoop", has_begun: threading.Event) -> None:
    # The pause is not endless, because a later destructor may still wait for the loop. With a
    # callback ready, libuv does not wait between two pauses.
    loop.call_soon(_pause, loop, has_begun)
    has_begun.set()
    threading.Event().wait(_EXIT_PAUSE)  # gevent may have replaced `time.sleep`


atexit.register(lambda _: None, _ExitGuard())
