"""A child process that ends when its parent does, even if the parent is killed.

- The child's standard input is a pipe from the parent. When the parent has ended, even by SIGKILL,
  the pipe is closed. The child must watch the pipe and stop when it closes: see `watch_stdin`.
- The child has its own process group, so that Ctrl-C in a terminal reaches only the parent. If the
  parent ends while the child is stopped by SIGSTOP, the system sends SIGHUP to the child, because
  its process group has become an orphan.

Threads wait for the child and read its output. asyncio's own subprocesses would not do: the
application of a `liferaft.Node` may have no event loop, and a node's loop may have no child
watcher.
"""

import asyncio
import contextlib
import os
import signal
import sys
import threading
import time
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path
from subprocess import PIPE, Popen
from typing import IO, Any, Final, Self

from liferaft.errors import UsageError
from liferaft.system.operating_system import IS_WINDOWS, refuse_on_windows
from liferaft.system.output import is_broken_pipe
from liferaft.system.processes import OWN_PROCESS_GROUP

PAUSE_TIMEOUT = 2.0
"""Seconds to wait until a paused process has stopped."""

TERMINATE_TIMEOUT = 5.0
"""Seconds that `stop` waits after SIGTERM before it sends SIGKILL."""

LINE_BYTES_MAX = 2**27
"""A log line can contain the message of any exception."""


class ChildProcess:
    """Starts a process, which `stop` or `kill` ends. `options` are those of `subprocess.Popen`."""

    def __init__(self, arguments: Sequence[str], *, stdin: int = PIPE, **options: Any) -> None:
        self._process = Popen(arguments, stdin=stdin, bufsize=0, **OWN_PROCESS_GROUP, **options)  # noqa: S603 - our own programs
        self.pid: Final = self._process.pid
        self.stdin: Final = self._process.stdin
        if self.stdin is not None:
            weakref.finalize(self, self.stdin.close)  # A child may end without a call of `wait`.
        self.ended: Final[Future[int]] = Future()
        """The exit status, negative for a signal. Blocking code waits for it with `result`."""
        self.ended.set_running_or_notify_cancel()  # A cancelled `wait` must not cancel it.
        self._stdout: asyncio.StreamReader
        self._stderr: asyncio.StreamReader
        _in_thread(lambda: self.ended.set_result(self._process.wait()))

    @classmethod
    async def start(
        cls,
        arguments: Sequence[str],
        *,
        log: Path | int | None = None,
        **options: Any,
    ) -> Self:
        """Start a process whose stdout this event loop reads.

        Its stderr is appended to the file `log`, or by default shared with the parent. With
        `subprocess.PIPE`, `error_lines` yields it.
        """
        with contextlib.ExitStack() as stack:
            stderr = stack.enter_context(log.open("ab")) if isinstance(log, Path) else log
            child = cls(arguments, stdout=PIPE, stderr=stderr, **options)
        assert child._process.stdout is not None
        child._stdout = _reader_of(child._process.stdout)
        if child._process.stderr is not None:
            child._stderr = _reader_of(child._process.stderr)
        return child

    @property
    def returncode(self) -> int | None:
        """The exit status, negative for a signal, or None while the process runs."""
        return self._process.returncode

    async def read_line(self) -> str:
        """Return the next line of the child's stdout without the newline, or "" at end of file."""
        return _text(await self._stdout.readline())

    def lines(self) -> AsyncIterator[str]:
        """Yield the lines of the child's stdout."""
        return (_text(line) async for line in self._stdout)

    def error_lines(self) -> AsyncIterator[str]:
        """Yield the lines of the child's stderr; see `start`."""
        return (_text(line) async for line in self._stderr)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal, if the process still runs."""
        self._process.send_signal(number)

    def send_kill(self) -> None:
        """Kill the process, if it still runs, without waiting for its end."""
        self._process.kill()

    def pause(self) -> None:
        """Freeze the process with SIGSTOP, and wait until all its threads have stopped.

        One thread gets the signal, and the others continue until that one has had a CPU.
        """
        _check_can_pause()
        self.send_signal(signal.SIGSTOP)
        if not hasattr(os, "waitid"):
            return  # macOS has it from Python 3.13 on.
        # The wait has a limit, because a thread does not stop inside a sync.
        until = time.monotonic() + PAUSE_TIMEOUT
        flags = os.WSTOPPED | os.WEXITED | os.WNOWAIT | os.WNOHANG
        with contextlib.suppress(ChildProcessError):  # The process has ended.
            while os.waitid(os.P_PID, self.pid, flags) is None and time.monotonic() < until:
                time.sleep(0.0005)

    def resume(self) -> None:
        """Continue a paused process."""
        _check_can_pause()
        self.send_signal(signal.SIGCONT)

    def write_line(self, line: str) -> None:
        """Write a line to the child's standard input, unless the child has closed it."""
        assert self.stdin is not None
        try:
            self.stdin.write(f"{line}\n".encode())
        except OSError as error:
            if not is_broken_pipe(error):
                raise

    def close_stdin(self) -> None:
        """Close the child's standard input, which asks the child to finish its work and exit."""
        if self.stdin is not None:
            self.stdin.close()

    async def wait(self) -> int:
        """Wait until the process has ended, and return its exit status."""
        status = await asyncio.wrap_future(self.ended)
        self.close_stdin()
        return status

    async def kill(self) -> int:
        """Kill the process with SIGKILL, and wait for its end."""
        self.send_kill()
        return await self.wait()

    async def stop(self, timeout: float = TERMINATE_TIMEOUT) -> int:  # noqa: ASYNC109 - then killed
        """End the process with SIGTERM, even if it is paused, and with SIGKILL after `timeout`."""
        if IS_WINDOWS:
            self.close_stdin()  # There, SIGTERM kills the process.
        else:
            self.send_signal(signal.SIGTERM)
            self.resume()  # A paused process handles SIGTERM only after it continues.
        try:
            async with asyncio.timeout(timeout):
                return await self.wait()
        except TimeoutError:
            return await self.kill()


def _check_can_pause() -> None:
    refuse_on_windows("pausing a node", "Windows has no SIGSTOP", "use `cut` or `kill`")


def _in_thread(work: Callable[[], object]) -> None:
    threading.Thread(target=work, name="liferaft-child", daemon=True).start()


def _reader_of(pipe: IO[bytes]) -> asyncio.StreamReader:
    """Return a reader of the pipe for the running event loop. The pipe is closed at its end."""
    loop, reader = asyncio.get_running_loop(), asyncio.StreamReader(LINE_BYTES_MAX)

    def copy() -> None:
        with pipe, contextlib.suppress(RuntimeError):  # The loop is closed, and reads no more.
            while data := pipe.read(65536):
                loop.call_soon_threadsafe(reader.feed_data, data)
            loop.call_soon_threadsafe(reader.feed_eof)

    _in_thread(copy)
    return reader


def _text(line: bytes) -> str:
    return line.decode(errors="replace").rstrip("\r\n")


async def finish_children(
    children: Mapping[str, ChildProcess], ends: Iterable[Awaitable[object]], *, within: float
) -> tuple[str, ...]:
    """Ask the named children to exit, and return an error message for each that failed.

    The children are stopped when all awaitables in `ends` are done, or after `within` seconds.
    """
    for child in children.values():
        child.close_stdin()
    # A child that does not exit in time is stopped below, and its exit status shows this.
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(within):
            await asyncio.gather(*ends)
    problems: list[str] = []
    for name, child in children.items():
        status = await child.stop()
        if status != 0:
            problems.append(f"{name} exited with status {status}: see its log")
    return tuple(problems)


def watch_stdin(closed: asyncio.Event) -> None:
    """In a child with a running event loop, set `closed` when standard input ends."""
    loop = asyncio.get_running_loop()

    def report() -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(closed.set)

    _after_stdin(report)


def watch_stdin_in_thread(closed: threading.Event) -> None:
    """In a child without an event loop, set `closed` when standard input ends."""
    _after_stdin(closed.set)


def take_stdin() -> int:
    """Return a descriptor of the pipe from the parent, and make standard input empty.

    A program that the child starts inherits standard input, and must not take the parent's lines.
    On Windows, a thread that waits for standard input would also block the loading of libraries.
    """
    pipe = os.dup(0)
    with Path(os.devnull).open("rb") as empty:
        os.dup2(empty.fileno(), 0)
    refuse_breakpoints()
    return pipe


def refuse_breakpoints() -> None:
    """Explain why `breakpoint()` fails without standard input, unless another debugger is set."""

    def refuse(*_: object, **__: object) -> None:
        raise UsageError(
            "breakpoint() has no terminal in this process. Start a server or worker without"
            " --reload and --processes, and debug a replicated class in a test"
        )

    if sys.breakpointhook is sys.__breakpointhook__ and not os.environ.get("PYTHONBREAKPOINT"):
        sys.breakpointhook = refuse


def _after_stdin(callback: Callable[[], None]) -> None:
    pipe = take_stdin()

    def read() -> None:
        while os.read(pipe, 4096):
            pass
        callback()

    _in_thread(read)
