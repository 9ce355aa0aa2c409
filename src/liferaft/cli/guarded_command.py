"""Runs the COMMAND of `liferaft lock`, `elect`, `cron` and `queue work` below a `guard`."""

import asyncio
import contextlib
import logging
import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from typing_extensions import override

from liferaft.cli import guard
from liferaft.cli.connection import ConnectionOptions
from liferaft.cli.exits import one_line
from liferaft.client.termination import catching_sigterm
from liferaft.errors import ConfigurationError, LiferaftError
from liferaft.recipes.helpers.grant import Grant
from liferaft.recipes.helpers.worker import TERMINATED
from liferaft.system.clocks import lease_clock
from liferaft.system.operating_system import refuse_on_windows
from liferaft.system.processes import adopt_orphans, descendants, signal_all

FENCING_VARIABLE: Final = "LIFERAFT_FENCING_TOKEN"

GRACE_PART: Final = 0.15
"""The time between SIGTERM and SIGKILL, as a part of the lease."""

GRACE_WITHOUT_LEASE: Final = 10.0


class CommandFailed(LiferaftError):
    """The command has ended with an exit status other than 0."""


class Runner:
    """Runs a command any number of times, one after the other, and passes signals on to it.

    The command gets the options of `connection` as variables, so that it uses the same cluster.
    `lease` is the duration in seconds of the grants under which the command runs. With
    `may_leave`, the processes of a command that has succeeded may continue.
    """

    def __init__(
        self,
        command: Sequence[str],
        connection: ConnectionOptions,
        lease: float | None = None,
        *,
        may_leave: bool = False,
    ) -> None:
        refuse_on_windows(
            "this command",
            "it uses signals to stop a program that has lost its lock or its job",
            "use liferaft.recipes in Python",
        )
        if not command:
            raise ConfigurationError("the command to run is missing: write it after --")
        self._command = command
        self._environment = os.environ | connection.variables()
        self._grace = GRACE_WITHOUT_LEASE if lease is None else GRACE_PART * lease
        self._may_leave = may_leave
        self._pipe: int | None = None
        self._main: asyncio.Task[int] | None = None
        self._stop_status = 0
        self._sigterms = 0
        self._is_worker = False

    def main(self, work: Callable[[], Awaitable[int]]) -> int:
        """Run `work`, and return its result as the exit status.

        SIGTERM or a similar signal cancels `work`, so that it releases what it holds. While the
        command runs, the signal goes to the command instead, and sets `is_stopping`. A second
        SIGTERM stops the command.
        """
        return self._main_with(work, guard.FORWARDED_SIGNALS)

    def main_of_worker(self, work: Callable[[], Awaitable[object]]) -> int:
        """Like `main`, for a helper's `work` or `run`, which handles SIGTERM itself.

        The first SIGTERM lets a running command finish, and the exit status is 0. The command has
        its own session. Otherwise a script with `kill 0` would stop the worker at no cost.
        """

        def count(sigterms: int) -> None:
            self._sigterms = sigterms

        async def serve() -> int:
            with catching_sigterm(count):
                await work()
            return TERMINATED if self._sigterms > 1 else 0

        self._is_worker = True
        names = [name for name in guard.FORWARDED_SIGNALS if name != "SIGTERM"]
        return self._main_with(serve, names)

    def _main_with(self, work: Callable[[], Awaitable[int]], signal_names: Sequence[str]) -> int:
        async def main() -> int:
            self._main = asyncio.current_task()
            for name in signal_names:
                number = signal.Signals[name]
                # An ignored signal, as under nohup, must stay ignored for the command too.
                if signal.getsignal(number) != signal.SIG_IGN:
                    asyncio.get_running_loop().add_signal_handler(number, self._signalled, number)
            try:
                return await work()
            except asyncio.CancelledError:
                return self._stop_status or TERMINATED

        # Fail now, and not at the first run, which may be at night or use up a job's attempt.
        if shutil.which(self._command[0]) is None:
            print(f"liferaft: cannot run {self._command[0]}: no such program", file=sys.stderr)
            return guard.NOT_FOUND
        handler = logging.StreamHandler()
        handler.setFormatter(_OneLine())
        logging.basicConfig(handlers=[handler])
        # If the guard is killed, `_wait` must still find the command's processes to stop them.
        adopt_orphans()
        return asyncio.run(main())

    @property
    def is_stopping(self) -> bool:
        """Whether a signal has asked this process to end."""
        return bool(self._stop_status)

    async def run(
        self,
        token: int,
        grant: Grant | None = None,
        variables: Mapping[str, str] | None = None,
        stdin: bytes | None = None,
    ) -> int:
        """Run the command, and return its exit status. Cancelling this stops the command.

        If the grant is about to end, the command is stopped too, and the status is `guard.LOST`.
        """
        reader, writer = os.pipe()
        # A paused guard reads nothing. Its full pipe must not block the loop that renews the grant.
        os.set_blocking(writer, False)
        self._pipe = writer
        self._send("until 0")  # If the grant is already lost, the guard starts nothing.
        self._send_deadline(grant)
        environment = self._environment | {FENCING_VARIABLE: str(token)} | dict(variables or {})
        # With -P, a file in the current directory cannot replace a module that the guard imports.
        command = [sys.executable, "-P", "-m", guard.__name__, str(reader), str(self._grace)]
        command.append("may-leave" if self._may_leave else "stop-all")
        with contextlib.ExitStack() as stack:
            stack.callback(os.close, reader)
            # A file, unlike a pipe, cannot block this process if the command does not read it.
            file = None if stdin is None else stack.enter_context(tempfile.TemporaryFile())
            if file is not None:
                file.write(stdin or b"")
                file.seek(0)
            os.set_inheritable(reader, True)
            process = subprocess.Popen(  # noqa: ASYNC220, S603 - no cancellation may come between
                [*command, *self._command],
                stdin=file,
                env=environment,
                close_fds=False,
                start_new_session=self._is_worker,
            )
        ended = asyncio.ensure_future(asyncio.to_thread(_wait, process))
        try:
            while not ended.done():
                # The guard learns of renewals only through the pipe. Without a line, it would stop
                # the command although the grant is valid.
                await asyncio.wait([ended], timeout=self._grace / 3)
                self._send_deadline(grant)
            return ended.result()
        finally:
            self._pipe = None
            # The closed pipe tells the guard to stop the command, if that still runs.
            os.close(writer)
            # The caller releases the grant next, so the command must have ended.
            while not ended.done():
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.wait([ended])

    async def run_step(
        self,
        token: int,
        grant: Grant | None,
        variables: Mapping[str, str],
        stdin: bytes | None = None,
    ) -> None:
        """Run the command as one step of an endless loop; raises `CommandFailed`.

        After Ctrl-C or a similar signal the loop is cancelled. If the command has succeeded
        nevertheless, this method returns first, so that the loop reports the success.
        """
        status = await self.run(token, grant, variables, stdin)
        # A supervisor may send its SIGTERM to the command too. The job is not at fault then.
        if self.is_stopping or (self._sigterms and status == TERMINATED):
            assert self._main is not None
            self._main.cancel()
            if status:
                # The cancellation arrives here, so a job is given back instead of failing.
                await asyncio.Future()
        if status:
            raise CommandFailed(f"exit status {status}")

    def _send_deadline(self, grant: Grant | None) -> None:
        # A lost grant cancels `run`. The last deadline then limits the grace period.
        now, left = lease_clock(), math.inf if grant is None else grant.seconds_left
        if left:
            self._send(f"until {now + left}")

    def _send(self, line: str) -> None:
        if self._pipe is not None:
            with contextlib.suppress(BrokenPipeError, BlockingIOError):  # ended, or paused
                os.write(self._pipe, f"{line}\n".encode())

    def _signalled(self, number: signal.Signals) -> None:
        is_stop = number.name in guard.STOP_SIGNALS
        if is_stop:
            self._stop_status = 128 + number
        self._sigterms += number == signal.SIGTERM
        if self._pipe is None or (number == signal.SIGTERM and self._sigterms > 1):
            if is_stop and self._main is not None:
                self._main.cancel()
        elif self._is_worker and is_stop:
            # As a terminal does, interrupt the script together with the program that it waits for.
            signal_all(descendants(), number)
        elif not (number in (signal.SIGINT, signal.SIGQUIT) and _is_in_foreground()):
            # The terminal sends Ctrl-C to the command itself.
            self._send(f"signal {int(number)}")


class _OneLine(logging.Formatter):
    """Shows an exception by its message: the traceback of a failed command says nothing."""

    @override
    def format(self, record: logging.LogRecord) -> str:
        error = f": {record.exc_info[1]}" if record.exc_info else ""
        return one_line(f"liferaft: {record.getMessage()}{error}")


def _wait(process: subprocess.Popen[bytes]) -> int:
    status = process.wait()
    if status < 0:
        guard.stop_descendants(0)  # The guard was killed, and its orphans are ours.
    # Collect the adopted processes that earlier commands have left, and that have ended since.
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    return status if status >= 0 else 128 - status


def _is_in_foreground() -> bool:
    try:
        with open("/dev/tty", "rb") as terminal:  # noqa: PTH123
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False
