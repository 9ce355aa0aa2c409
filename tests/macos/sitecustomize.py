"""An imitation of macOS, in each Python process that has this directory in its PYTHONPATH.

`make test-macos` uses it. The kernel, the C library and other programs remain those of Linux, and
extension modules such as uvloop bypass the imitation.
"""

import errno
import fcntl
import mmap
import os
import re
import resource
import select
import signal
import socket  # It imports `selectors`, which keeps epoll in the place of kqueue.
import stat
import sys
import time
from types import ModuleType
from typing import Any, NamedTuple

LINUX_NAMES = {
    fcntl: r"F_.ETPIPE_SZ|F_.*SEAL.*|FICLONE.*",
    mmap: r"MADV_.*(HUGEPAGE|FORK|DUMP)|MAP_POPULATE",
    os: r"fdatasync|posix_fa.*|pipe2|sched_.et(affinity|param|scheduler)|(mem|event|pid|timer)fd.*"
    r"|.*xattr|.etres.id|splice|copy_file_range|getrandom|unshare|setns|CLONE_.*"
    r"|O_(DIRECT|NOATIME|PATH|TMPFILE)",
    resource: r"prlimit|RUSAGE_THREAD",
    select: r"epoll",
    signal: r"sigtimedwait|sigwaitinfo|pidfd.*|SIG(RTMIN|RTMAX|PWR|POLL|CLD)",
    socket: r"TCP_(CORK|INFO|KEEPIDLE|QUICKACK|USER_TIMEOUT)|SO_(PEERCRED|DOMAIN|PROTOCOL)"
    r"|SOCK_(CLOEXEC|NONBLOCK)|MSG_MORE|AF_NETLINK",
    time: r"CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
}
LINUX_C_FUNCTIONS = ("malloc_trim", "prctl", "unshare")
SOCKET_PATH_BYTES_MAX = 103
UNIX_BUFFER_BYTES = 8192
F_FULLFSYNC = 51
KQUEUE_CONSTANTS = {"KQ_FILTER_READ": -1, "KQ_EV_ADD": 1, "KQ_EV_DELETE": 2, "KQ_EV_CLEAR": 32}
EPOLL: Any = getattr(select, "epoll", None)
REAL_PLATFORM = sys.platform
SEE_DARWIN = ("liferaft", "tests", "conftest", "tools", "__main__", "multiprocessing.context")
"""Other modules would load the extensions of macOS."""


class System(ModuleType):
    """The class of `sys`, whose `platform` depends on the module that reads it."""

    def __new__(cls, name: str) -> Any:
        return ModuleType(name)  # importlib creates each module with `type(sys)`.

    def __getattr__(self, name: str) -> str:
        if name != "platform":
            raise AttributeError(f"module 'sys' has no attribute {name!r}")
        reader = sys._getframe(1).f_globals.get("__name__", "")
        return "darwin" if reader.startswith(SEE_DARWIN) else REAL_PLATFORM

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if value is REAL_PLATFORM:  # `monkeypatch` restores the value that it has read.
            delattr(self, name)


class Event(NamedTuple):
    """`select.kevent`."""

    ident: int
    filter: int = KQUEUE_CONSTANTS["KQ_FILTER_READ"]
    flags: int = KQUEUE_CONSTANTS["KQ_EV_ADD"]


class Queue:
    """`select.kqueue` on top of epoll, only for reading."""

    def __init__(self) -> None:
        self._epoll = EPOLL()
        self.fileno = self._epoll.fileno
        self.close = self._epoll.close

    def control(
        self, changes: list[Event] | None, events_max: int, timeout: float | None = None, /
    ) -> list[Event]:
        for change in changes or ():
            if change.filter != KQUEUE_CONSTANTS["KQ_FILTER_READ"]:
                raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
            if change.flags & KQUEUE_CONSTANTS["KQ_EV_DELETE"]:
                self._epoll.unregister(change.ident)
            elif change.flags & KQUEUE_CONSTANTS["KQ_EV_ADD"]:
                trigger = select.EPOLLET if change.flags & KQUEUE_CONSTANTS["KQ_EV_CLEAR"] else 0
                self._epoll.register(change.ident, select.EPOLLIN | trigger)
        ready = self._epoll.poll(timeout, events_max) if events_max else []
        return [Event(descriptor) for descriptor, _ in ready]


def remove_names() -> None:
    for module, pattern in LINUX_NAMES.items():
        names = vars(module)
        for name in list(filter(re.compile(pattern).fullmatch, names)):
            del names[name]
    if sys.version_info < (3, 13):
        vars(os).pop("waitid")
    for module in (os, socket):
        vars(module)["__all__"] = [name for name in module.__all__ if hasattr(module, name)]


def check_path(path: object) -> None:
    if isinstance(path, str | bytes | os.PathLike):
        name = os.fsdecode(path)
        if f"{name}/".startswith(("/proc/", "/sys/", "/dev/shm/")):  # noqa: S108
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)


def check_address(family: int, address: Any) -> None:
    if family == socket.AF_UNIX:
        path = os.fsencode(address)
        if len(path) > SOCKET_PATH_BYTES_MAX:
            raise OSError("AF_UNIX path too long")
        if path.startswith(b"\0"):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
    elif address[0].startswith("127.") and address[0] != "127.0.0.1":
        raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


def audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in {"open", "os.listdir", "os.scandir"}:
        check_path(arguments[0])
    elif event in {"socket.bind", "socket.connect", "socket.sendto"}:
        check_address(arguments[0].family, arguments[1])
    elif event == "ctypes.dlsym" and arguments[1] in LINUX_C_FUNCTIONS:
        raise AttributeError(f"{arguments[1]}: symbol not found")


def check_paths_of(name: str) -> None:
    """Add `check_path` to a function of `os` that has no audit event."""
    real = getattr(os, name)

    def checked(path: object, **options: object) -> object:
        check_path(path)
        return real(path, **options)

    setattr(os, name, checked)
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if real in functions:
            functions.add(checked)


def control(descriptor: int, command: int, *more: object, real: Any = fcntl.fcntl) -> object:
    if command != F_FULLFSYNC:
        return real(descriptor, command, *more)
    os.fsync(descriptor)
    return 0


def status_of(descriptor: int, real: Any = os.fstat) -> object:
    """On macOS, a TCP socket has no inode number."""
    status = real(descriptor)
    if stat.S_ISSOCK(status.st_mode):
        return os.stat_result((status.st_mode, 0, 0, *status[3:]))
    return status


def init_socket(
    self: socket.socket, *arguments: object, real: Any = socket.socket.__init__, **options: object
) -> None:
    real(self, *arguments, **options)
    if self.family == socket.AF_UNIX:
        # Linux doubles the value.
        self.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, UNIX_BUFFER_BYTES // 2)


if sys.platform == "linux":
    remove_names()
    sys.addaudithook(audit)
    for function in ("stat", "lstat", "readlink"):
        check_paths_of(function)
    vars(fcntl).update(F_FULLFSYNC=F_FULLFSYNC, fcntl=control)
    vars(select).update(KQUEUE_CONSTANTS, kqueue=Queue, kevent=Event)
    vars(os).update(fstat=status_of)
    sys.__class__ = System
    del sys.platform
    socket.socket.__init__ = init_socket  # type: ignore[method-assign]  # for all its users
