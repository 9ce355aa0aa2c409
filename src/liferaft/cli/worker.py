"""`liferaft worker`: runs the methods of actors, in this process or in supervised ones.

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
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final, Literal

from cyclopts import Parameter
from cyclopts.validators import Number

from liferaft.actors.worker.worker import CONCURRENCY, Worker
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.reloading import changed_files
from liferaft.errors import ConfigurationError
from liferaft.node.child import ChildProcess
from liferaft.node.loader import find_named
from liferaft.node.log_format import log_to_stderr
from liferaft.operating_system import exit_with_descendants, on_signal
from liferaft.recipes.helpers.worker import TERMINATED
from liferaft.rpc.context.django import set_up_django

RESTART_PAUSE: Final = 0.5
"""Seconds before the next start, so that a process that fails at once does not occupy a core."""

_log: Final = logging.getLogger("liferaft.actors")


def worker(
    *classes: str,
    concurrency: int = CONCURRENCY,
    time_limit: float | None = None,
    processes: Annotated[int | None, Parameter(validator=Number(gte=1, lte=256))] = None,
    reload: bool = False,
    log_level: Literal["debug", "info", "warning", "error"] = "info",
    connection: ConnectionOptions = UNSET,
    supervised: Annotated[bool, Parameter(show=False)] = False,
) -> int:
    """Run the methods of actors until SIGTERM or Ctrl-C: `liferaft worker shop:Cart shop:Mailer`.

    The worker waits for the cluster, and survives its outages. After a signal, it finishes and
    commits the running methods; a second signal interrupts them. See
    docs/guides/actors/workers-and-class-changes.md.

    Parameters
    ----------
    classes
        The classes, as module:Class. Modules are also found in the current directory.
    concurrency
        Number of actors that run a command at a time, in each process.
    time_limit
        Seconds after which a method has failed. If a def method continues, its process exits with
        status 1.
    processes
        Run this number of worker processes, and start one again if it ends. They end at once at a
        second signal, or if this process is killed.
    reload
        For development: when a Python file below the current directory changes, finish the running
        methods and start again.
    log_level
        Lowest level of log messages on stderr.
    """
    if not classes:
        raise ConfigurationError("name a class, as in `liferaft worker shop:Cart`")
    if processes or reload:
        log_to_stderr(log_level.upper(), "text", "")
        options = {"concurrency": concurrency, "time_limit": time_limit, "log_level": log_level}
        command = _command(classes, options | asdict(connection), reload=reload)
        return asyncio.run(_Supervisor(command, processes or 1, reload=reload).run())
    stop = _follow_supervisor() if supervised else Future[None]()
    sys.path.insert(0, str(Path.cwd()))  # find classes in the current directory
    set_up_django()
    found = [_find_class(each) for each in classes]
    # This comes after the imports, so that a module's own configuration of the log has priority.
    log_to_stderr(log_level.upper(), "text", "")
    running = Worker(
        found, cluster=connection.client(), concurrency=concurrency, time_limit=time_limit
    )
    stop.add_done_callback(lambda _: running.stop())
    running.run()
    return ExitStatus.OK


def _find_class(path: str) -> type:
    found = find_named(path)
    if not isinstance(found, type):
        raise ConfigurationError(f"{path} is not a class: name one, as in shop:Cart")
    return found


def _command(classes: Sequence[str], options: dict[str, object], *, reload: bool) -> list[str]:
    """Return the command line of a supervised process."""
    # Cached bytecode would hide a second edit within one second that keeps the file's size.
    python = [sys.executable, "-P", *(["-B"] if reload else [])]
    given = {name: value for name, value in options.items() if value not in (None, "")}
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in given.items()]
    return [*python, "-m", "liferaft", "worker", *classes, "--supervised", *flags]


def _follow_supervisor() -> Future[None]:
    """Return the supervisor's request to stop, and end this process when the pipe is closed."""
    stop, pipe = Future[None](), os.dup(0)
    # A program that a method starts inherits standard input, and must not take the request.
    with Path(os.devnull).open("rb") as empty:
        os.dup2(empty.fileno(), 0)

    def read() -> None:
        while os.read(pipe, 4096):
            if not stop.done():
                stop.set_result(None)
        exit_with_descendants(TERMINATED)

    threading.Thread(target=read, name="liferaft-supervisor", daemon=True).start()
    return stop


class _Supervisor:
    """Keeps `count` processes running. It never imports the user's classes."""

    def __init__(self, command: Sequence[str], count: int, *, reload: bool) -> None:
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
            self._children.remove(child)
            is_misconfigured = status in (ExitStatus.USAGE, ExitStatus.REFUSED)
            if self._is_draining.is_set():
                if self._is_stopping.is_set():
                    self._status = self._status or (status if status >= 0 else 128 - status)
            elif is_misconfigured and self._reloads:
                _log.error("the worker cannot start; waiting for a change of a file")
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
            self._status = ExitStatus.INTERRUPTED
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
