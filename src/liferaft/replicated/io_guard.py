"""Refuses files, the network, programs and threads in the methods of a replicated class.

Python reports these operations to an audit hook (PEP 578) before it performs them, whichever
library asks for them. The hook stops the method with an exception, and leaves the error for the
caller in `running.refusal`. So the caller gets that error even if the method catches the exception.

A command must be refused on all nodes or on none, although a cache can save one node the operation.
For this reason:

- Queries are covered too, because they would fill a cache on one node only.
- Operations that a process needs only once or now and then, such as imports, are always allowed.
- A migration, a hook or a command under older rules may still perform an operation, and may keep
  its result in a cache. A node that restarts from a snapshot lacks that value, and would refuse a
  command that has been acknowledged. So the class's caches are emptied before the next method runs,
  as a restart would do (`WatchedVariables.reset`).

Python reports no `os.stat`, no I/O of a C library, and no use of a file or a socket that is open
already, except by the standard library's clients for HTTP, mail and FTP.
"""

import functools
import os
import site
import sys
import sysconfig
import threading
import zoneinfo
from collections.abc import Iterable, Iterator
from concurrent import futures
from itertools import takewhile
from pathlib import Path
from types import FrameType, ModuleType, SimpleNamespace
from typing import Any, Final, NoReturn

from liferaft.errors import UsageError
from liferaft.replicated.object_api import has_strict_rules, running
from liferaft.system.interrupts import raise_if_interrupt

_EVENTS: Final = {
    "use files": "open os.listdir os.scandir os.mkdir os.remove os.rename os.rmdir os.link"
    " os.symlink os.truncate os.chmod os.chown os.utime os.chdir shutil.copyfile"
    " shutil.copytree shutil.move shutil.rmtree tempfile.mkstemp tempfile.mkdtemp sqlite3.connect",
    "use the network": "socket.connect socket.bind socket.sendto socket.sendmsg socket.getaddrinfo"
    " socket.gethostbyname socket.gethostbyaddr socket.getnameinfo http.client.send smtplib.send"
    " imaplib.send poplib.putline ftplib.sendcmd",
    "start programs": "subprocess.Popen os.system os.exec os.fork os.forkpty os.spawn"
    " os.posix_spawn os.startfile _posixsubprocess.fork_exec"
    " _winapi.CreateProcess",
    # The hook could not tell that another thread works for the method.
    "use threads": "_thread.start_new_thread _thread.start_joinable_thread",
}
_ACTIONS: Final = {event: action for action, events in _EVENTS.items() for event in events.split()}

_EXEMPT_MODULES: Final = (
    *("importlib.", "zoneinfo.", "mimetypes."),  # They load a file once.
    *("logging.", "loguru._handler.", "warnings.", "_py_warnings.", "linecache."),
    *("bdb.", "pdb.", "coverage.", "_pydevd_bundle."),
    "weakref.",  # The garbage collector runs the finalizers of other code at any time.
)

_WRITING: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC

allowed: Final = SimpleNamespace(count=0)
"""Counts the operations of replicated classes in the places where the guard refuses none."""


class OperationRefused(BaseException):
    """Stops a method. As an `Exception`, it could make a loop that retries the operation endless.

    The method could store its text. So that names neither the line nor the operation, which can
    differ between the nodes. The caller's error has both, because no digest covers a reply.
    """


@functools.cache
def install_io_guard() -> None:
    """Add the audit hook to this process. Python cannot remove it again."""
    sys.addaudithook(_audit)
    # A pool starts a thread only if it has no idle one, which differs between the nodes. Its class
    # is loaded only here, because a client whose main thread has returned could not import it.
    _guard_as_thread(futures.ThreadPoolExecutor, "submit")
    if sys.version_info < (3, 12):  # It does not report a new thread.
        _guard_as_thread(threading, "_start_new_thread")


def _guard_as_thread(owner: object, name: str) -> None:
    function = getattr(owner, name)

    @functools.wraps(function)
    def guarded(*args: Any, **kwargs: Any) -> Any:
        if running.context is not None:
            _judge("_thread.start_new_thread", (), sys._getframe().f_back)  # noqa: SLF001
        return function(*args, **kwargs)

    setattr(owner, name, guarded)


def raise_refusal() -> NoReturn:
    """Raise `running.refusal`, and reset it. Call this after a method, however it has ended."""
    refusal, running.refusal = running.refusal, None
    assert refusal is not None
    if (raised := sys.exception()) is not None:
        raise_if_interrupt(raised)
    raise refusal


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    # This runs for each `id()` of the process, so the first test must be cheap.
    if event in _ACTIONS and (running.context is not None or event == "open"):
        _judge(event, arguments, sys._getframe().f_back)  # noqa: SLF001 - it has no public form


def _judge(event: str, arguments: tuple[Any, ...], innermost: FrameType | None) -> None:
    is_guarded = running.context is not None and not running.is_in_hook and has_strict_rules()
    # liferaft also sets a context for its own work, so only the stack shows that a method runs.
    frames = _frames_below(
        innermost, "liferaft.replicated.hosted_object." if is_guarded else "liferaft.replicated."
    )
    if _is_exempt(frames) or _is_harmless(event, arguments):
        return
    if not is_guarded:
        allowed.count += 1
        return
    stop = OperationRefused("a replicated class cannot do I/O")
    if running.refusal is None:
        own = (each for each in frames if not each.f_code.co_filename.startswith(_installed()))
        frame = next(own, frames[-1])
        running.refusal = UsageError(
            f"a replicated class cannot {_ACTIONS[event]}, as {frame.f_code.co_qualname} does in"
            f" line {frame.f_lineno} of {Path(frame.f_code.co_filename).name}: every node runs its"
            " methods, and runs its commands again after a restart. The operation was not"
            " performed, but the method's other changes stay. Do it in the client and pass the"
            " result as an argument, or run the class as an actor. Read a constant file at the top"
            " level of the module"
        )
        running.refusal.__cause__ = stop
    raise stop


def _module_of(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}."


def _frames_below(frame: FrameType | None, module: str) -> list[FrameType]:
    """Return the frames that `module` has called, innermost first; none if it is not running."""
    frames: list[FrameType] = []
    while frame is not None:
        if _module_of(frame).startswith(module):
            return frames
        frames.append(frame)
        frame = frame.f_back
    return []


def _is_exempt(frames: list[FrameType]) -> bool:
    """Return whether liferaft itself, a finalizer or an exempt module asks for the operation."""
    inner = takewhile(lambda each: not _module_of(each).startswith("liferaft."), frames)
    return all(map(_is_standard, inner)) or any(
        _module_of(each).startswith(_EXEMPT_MODULES) or each.f_code.co_name == "__del__"
        for each in frames
    )


def _is_standard(frame: FrameType) -> bool:
    # An application's module may hide one of the standard library, such as `mailbox`.
    is_installed = frame.f_code.co_filename.startswith((*_installed(), "<frozen "))
    return is_installed and _module_of(frame).partition(".")[0] in sys.stdlib_module_names


def _is_harmless(event: str, arguments: tuple[Any, ...]) -> bool:
    """Return whether an operation stays in the process, or reads data that belongs to the code."""
    if event == "sqlite3.connect":
        return bool(arguments[0] == ":memory:")
    if event not in ("open", "os.listdir", "os.scandir"):
        return False
    if isinstance(arguments[0], int) or arguments[0] == os.devnull:
        return True  # A descriptor is open already.
    if event == "open" and arguments[2] & _WRITING:
        return False
    paths = _spellings([os.fsdecode(arguments[0] or os.curdir)])
    if any(each.startswith(_installed()) for each in paths):
        return True
    # The second test is for a package inside a zip file.
    return any(
        path.startswith(folder) or (event == "open" and folder.startswith(path))
        for folder in _package_folders()
        for path in paths
    )


def _spellings(paths: Iterable[str]) -> tuple[str, ...]:
    """Return the absolute paths with and without symbolic links, each with a final separator."""
    return tuple(
        form(each) + os.sep for each in paths for form in (os.path.abspath, os.path.realpath)
    )


_folder_spellings: Final = functools.cache(_spellings)


@functools.cache
def _installed() -> tuple[str, ...]:
    libraries = (sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages())
    return _spellings((*libraries, *zoneinfo.TZPATH))


def _package_folders() -> Iterator[str]:
    for module in sys.modules.copy().values():
        if issubclass(type(module), ModuleType):
            # `getattr` would load a lazy module.
            folders = object.__getattribute__(module, "__dict__").get("__path__")
            yield from _folder_spellings(tuple(folders)) if folders else ()
