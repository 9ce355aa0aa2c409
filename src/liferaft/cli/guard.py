"""The parent process of a command that must not outlive its lock, leadership or job.

`liferaft lock` cannot stop its command if it is killed or paused itself. So it starts this program,
which starts the command, and sends it lines through a pipe:

    until T     the grant is valid until the time T of `lease_clock`
    signal N    pass a signal on to the command

The guard stops the command if the pipe closes, or if the grant is about to end. It sends SIGTERM to
the command and all its descendants, and SIGKILL after the grace period. It does the same with the
processes that a command leaves behind, unless the command has succeeded and `may_leave` them.

The command of `lock` or `elect` stays in the process group of the terminal, so that it can read
from it, and Ctrl-C and Ctrl-Z work. So the descendants are found by their parents, not by a group.
"""

import math
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Final

from liferaft.system.clocks import lease_clock
from liferaft.system.processes import (
    adopt_orphans,
    descendants,
    die_with_parent,
    signal_all,
    wait_readable,
)

STOP_SIGNALS: Final = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM")
FORWARDED_SIGNALS: Final = (*STOP_SIGNALS, "SIGUSR1", "SIGUSR2")

LOST: Final = 76
"""The exit status after the guard has stopped the command; `ExitStatus` is slow to import."""
# A shell uses the same two statuses.
CANNOT_EXECUTE: Final = 126
NOT_FOUND: Final = 127

POLL_INTERVAL: Final = 0.02


def stop_descendants(grace: float) -> None:
    """End all descendants of this process: with SIGTERM, and after `grace` seconds with SIGKILL."""
    deadline = lease_clock() + grace
    # A stopped process handles SIGTERM only after SIGCONT.
    signal_all(descendants(), signal.SIGTERM, signal.SIGCONT)
    # Look again each time, because the processes may still start others. A process of another user,
    # such as one below sudo, cannot be stopped: wait for it.
    while remaining := descendants():
        if lease_clock() >= deadline:
            signal_all(remaining, signal.SIGKILL)
        time.sleep(POLL_INTERVAL)


class _Guard:
    def __init__(self, pipe: int, grace: float, *, may_leave: bool) -> None:
        self._may_leave = may_leave
        self._pipe = pipe
        self._grace = grace
        self._until = math.inf
        self._unread = b""
        self._is_closed = False
        self._stop_signal = 0

    def run(self, command: Sequence[str]) -> int:
        """Run the command, and return its exit status as a shell reports it."""
        # Otherwise a process whose parent ends would no longer be found as a descendant.
        adopt_orphans()
        os.set_inheritable(self._pipe, False)
        wakeup, wakeup_writer = os.pipe()
        os.set_blocking(wakeup_writer, False)
        signal.set_wakeup_fd(wakeup_writer)
        # Only a signal with a handler writes to `wakeup`, and so ends the `select` below.
        signal.signal(signal.SIGCHLD, lambda *_: None)
        for name in FORWARDED_SIGNALS:
            if signal.getsignal(signal.Signals[name]) != signal.SIG_IGN:  # as under nohup
                signal.signal(signal.Signals[name], lambda number, _: self._note(number))
        # The grant may have been lost, or a signal may have come, while this process started.
        self._read()
        if self._stop_signal:
            return 128 + self._stop_signal
        if self._is_ending():
            return LOST
        try:
            child = subprocess.Popen(  # noqa: S603 - the user's own command
                command,
                close_fds=False,  # as in `cat <(echo hello)`
                preexec_fn=die_with_parent,  # noqa: PLW1509
            )
        except OSError as error:
            print(f"liferaft: cannot run {command[0]}: {error.strerror}", file=sys.stderr)
            return NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_EXECUTE
        while (status := _reap(child)) is None:
            # Wake up often, because a timeout does not count suspended time.
            pause = max(0.0, min(1.0, self._until - self._grace - lease_clock()))
            readable = wait_readable([self._pipe, wakeup], pause)
            if wakeup in readable:
                os.read(wakeup, 4096)
            for number in self._read() if self._pipe in readable else ():
                os.kill(child.pid, number)
            if self._is_ending():
                self._stop()
                if not self._is_closed:
                    print("liferaft: no renewal in time; the command was stopped", file=sys.stderr)
                return LOST
        # A deployment under `liferaft lock` may start a server on purpose. The children of a script
        # that has failed or was interrupted must not continue without the grant.
        has_succeeded = status == 0 and not self._stop_signal
        if not (has_succeeded and self._may_leave):
            self._stop()
        return status if status >= 0 else 128 - status

    def _is_ending(self) -> bool:
        return self._is_closed or lease_clock() >= self._until - self._grace

    def _stop(self) -> None:
        # The grace period must not extend beyond the grant.
        stop_descendants(min(self._grace, self._until - lease_clock()))

    def _note(self, number: int) -> None:
        if signal.Signals(number).name in STOP_SIGNALS:
            self._stop_signal = number

    def _read(self) -> list[int]:
        """Read from the pipe, and return the signals to pass on."""
        data = os.read(self._pipe, 65536)
        self._is_closed = not data
        # A read can end in the middle of a line.
        *lines, self._unread = (self._unread + data).split(b"\n")
        numbers = []
        for word, value in map(bytes.split, lines):
            if word == b"until":
                self._until = float(value)
            else:
                numbers.append(int(value))
                self._note(int(value))
        return numbers


def _reap(child: subprocess.Popen[bytes]) -> int | None:
    """Collect the adopted orphans that have ended, and return the command's status if it has."""
    while child.returncode is None:
        # This can collect the command too. `child.poll` would then find no status, so set it here.
        pid, status = os.waitpid(-1, os.WNOHANG)
        if not pid:
            break
        if pid == child.pid:
            child.returncode = os.waitstatus_to_exitcode(status)
    return child.returncode


if __name__ == "__main__":
    _guard = _Guard(int(sys.argv[1]), float(sys.argv[2]), may_leave=sys.argv[3] == "may-leave")
    sys.exit(_guard.run(sys.argv[4:]))
