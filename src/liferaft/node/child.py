"""A child process that ends when its parent does, even if the parent is killed.

- The child's standard input is a pipe from the parent. When the parent has ended, even by SIGKILL,
  the pipe is closed. The child must watch the pipe and stop when it closes: see `watch_stdin`.
- The child has its own process group, so that Ctrl-C in a terminal reaches only the parent. If the
  parent ends while the child is stopped by SIGSTOP, the system sends SIGHUP to the child, because
  its process group has become an orphan.

This module sends signals only to processes that it has started, and waits for each to exit.
"""

import asyncio
import contextlib
import os
import signal
import sys
import threading
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Self

TERMINATE_TIMEOUT = 5.0
"""Seconds that `stop` waits after SIGTERM before it sends SIGKILL."""

LINE_BYTES_MAX = 2**27
"""A log line can contain the message of any exception."""


class ChildProcess:
    """A child process, started by `start` and ended by `stop` or `kill`."""

    def __init__(self, process: Process) -> None:
        assert process.stdout is not None
        assert process.stdin is not None
        self._process = process
        self._stdout = process.stdout
        self._stdin = process.stdin

    @classmethod
    async def start(
        cls,
        arguments: Sequence[str],
        *,
        log: Path | None = None,
        env: Mapping[str, str] | None = None,
        merges_output: bool = False,
    ) -> Self:
        """Start a process. Its stderr is appended to the file `log`, or shared with the parent.

        With `merges_output`, `lines` yields the lines of stderr too.
        """
        with contextlib.ExitStack() as stack:
            stderr = None if log is None else stack.enter_context(log.open("ab"))
            return cls(
                await asyncio.create_subprocess_exec(
                    *arguments,
                    stdin=PIPE,
                    stdout=PIPE,
                    stderr=STDOUT if merges_output else stderr,
                    limit=LINE_BYTES_MAX,
                    env=env,
                    preexec_fn=os.setpgrp,  # uvloop does not support `process_group=0`
                )
            )

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    @property
    def returncode(self) -> int | None:
        """The exit status, negative for a signal, or None while the process runs."""
        return self._process.returncode

    async def read_line(self) -> str:
        """Return the next line of the child's stdout without the newline, or "" at end of file."""
        return (await self._stdout.readline()).decode(errors="replace").rstrip("\n")

    async def lines(self) -> AsyncIterator[str]:
        """Yield the lines of the child's stdout."""
        async for line in self._stdout:
            yield line.decode(errors="replace").rstrip("\n")

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal, if the process still runs."""
        if self._process.returncode is not None:
            return
        # Do not use Process.send_signal. It polls the child first, and if the child has just
        # exited, the poll consumes the exit status, so asyncio reports 255. os.kill is safe: the
        # process id is not reused until asyncio reaps the child in a later loop iteration.
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, number)

    async def write_line(self, line: str) -> None:
        """Write a line to the child's standard input, if the child still runs."""
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            self._stdin.write(f"{line}\n".encode())
            await self._stdin.drain()

    def close_stdin(self) -> None:
        """Close the child's standard input, which asks the child to finish its work and exit."""
        self._stdin.close()

    async def wait(self) -> int:
        """Wait until the process has ended, and return its exit status."""
        status = await self._process.wait()
        self._stdin.close()
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            await self._stdin.wait_closed()
        return status

    async def kill(self) -> int:
        """Kill the process with SIGKILL, and wait for its end."""
        self.send_signal(signal.SIGKILL)
        return await self.wait()

    async def stop(self, timeout: float = TERMINATE_TIMEOUT) -> int:  # noqa: ASYNC109 - then killed
        """End the process with SIGTERM, even if it is paused, and with SIGKILL after `timeout`."""
        self.send_signal(signal.SIGTERM)
        self.send_signal(signal.SIGCONT)
        try:
            async with asyncio.timeout(timeout):
                return await self.wait()
        except TimeoutError:
            return await self.kill()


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
    loop, stdin = asyncio.get_running_loop(), sys.stdin.fileno()

    def read() -> None:
        if not os.read(stdin, 4096):
            loop.remove_reader(stdin)
            closed.set()

    loop.add_reader(stdin, read)


def watch_stdin_in_thread(closed: threading.Event) -> None:
    """In a child without an event loop, set `closed` when standard input ends."""

    def read() -> None:
        sys.stdin.read()
        closed.set()

    threading.Thread(target=read, daemon=True).start()
