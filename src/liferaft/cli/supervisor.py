"""Runs a command in child processes, for `liferaft worker --processes` and for `--reload`.

The supervisor stops a process by a line on its standard input, and not by a signal. systemd sends
SIGTERM to all processes of a service, and a forwarded one would be the second, which interrupts.
"""

import asyncio
import logging
import os
import signal
import sys
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final

from liferaft.cli.exits import ExitStatus
from liferaft.cli.reloading import changed_files
from liferaft.node.child import ChildProcess, take_stdin
from liferaft.recipes.helpers.worker import TERMINATED
from liferaft.system.processes import exit_with_descendants, kill_process_group
from liferaft.system.signals import on_signal

RESTART_PAUSE: Final = 0.5
"""Seconds before the next start, so that a process that fails at once does not occupy a core."""

_log: Final = logging.getLogger("liferaft.supervisor")


def supervised_command(
    words: Sequence[str], options: dict[str, object], *, reload: bool
) -> list[str]:
    """Return the command line of a supervised process."""
    # Cached bytecode would hide a second edit within one second that keeps the file's size.
    python = [sys.executable, "-P", *(["-B"] if reload else [])]
    given = {name: value for name, value in options.items() if value not in (None, "")}
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in given.items()]
    return [*python, "-m", "liferaft", *words, "--supervised", *flags]


class StopRequest:
    """The supervisor's request that this process stops. Without a supervisor, it never comes.

    Until `accept` is called, it ends the process at once: no method runs yet, and an import or a
    constructor may never return. The process also ends when the supervisor closes the pipe.
    """

    def __init__(self, *, is_supervised: bool) -> None:
        self._future: Future[None] | None = None
        if is_supervised:
            read = partial(self._read, take_stdin())
            threading.Thread(target=read, name="liferaft-supervisor", daemon=True).start()

    def accept(self) -> Future[None]:
        """Return a future that the request completes. The caller must then stop the process."""
        self._future = Future()
        return self._future

    def _read(self, pipe: int) -> None:
        while os.read(pipe, 4096):
            if self._future is None:
                exit_with_descendants(ExitStatus.OK)
            if not self._future.done():
                self._future.set_result(None)
        exit_with_descendants(TERMINATED)


class Supervisor:
    """Keeps `count` processes running. It never imports the user's classes."""

    def __init__(
        self, command: Sequence[str], count: int, *, reload: bool, status_after_ctrl_c: int
    ) -> None:
        self._status_after_ctrl_c = status_after_ctrl_c
        self._command, self._count, self._reloads = command, count, reload
        self._children: list[ChildProcess] = []
        # The present processes must end, for a reload or for good.
        self._is_draining = asyncio.Event()
        self._is_stopping = asyncio.Event()
        self._status: int = ExitStatus.OK

    async def run(self) -> int:
        """Run until a signal arrives or the processes cannot start; return the exit status."""
        for number in (signal.SIGINT, signal.SIGTERM):
            on_signal(number, self._handle_signal, number)
        watching = asyncio.create_task(self._watch() if self._reloads else self._is_stopping.wait())
        watching.add_done_callback(lambda _: self._stop())
        while not self._is_stopping.is_set():
            self._is_draining.clear()
            await asyncio.gather(*(self._keep_running() for _ in range(self._count)))
        await watching
        return self._status

    async def _keep_running(self) -> None:
        is_first = True
        while not self._is_draining.is_set():
            child = ChildProcess(self._command)
            self._children.append(child)
            status = await child.wait()
            # A program that a method has started must not overlap with the method's repetition.
            kill_process_group(child.pid)
            self._children.remove(child)
            is_misconfigured = status in (ExitStatus.USAGE, ExitStatus.REFUSED)
            if self._is_draining.is_set():
                if self._is_stopping.is_set():
                    self._status = self._status or (status if status >= 0 else 128 - status)
            elif is_misconfigured and self._reloads:
                _log.error("the process cannot start; waiting for a change of a file")
                await self._is_draining.wait()
            # Later, a broken file on the disk must not stop the processes that still work.
            elif is_misconfigured and is_first:
                self._status = status
                self._stop()
            else:
                _log.warning("process %d ended with status %d; starting another", child.pid, status)
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._is_draining.wait(), RESTART_PAUSE)
            is_first = False

    async def _watch(self) -> None:
        async for name in changed_files(self._is_stopping):
            _log.info("%s has changed; reloading after the running methods", name)
            self._drain()

    def _handle_signal(self, number: int) -> None:
        if number == signal.SIGINT:
            self._status = self._status_after_ctrl_c
        if self._is_stopping.is_set():
            for child in self._children:
                child.close_stdin()
        else:
            _log.info("stopping after the running methods; a second signal interrupts them")
            self._stop()

    def _stop(self) -> None:
        self._is_stopping.set()
        self._drain()

    def _drain(self) -> None:
        if not self._is_draining.is_set():
            self._is_draining.set()
            for child in self._children:
                child.write_line("stop")
