"""Uses strace to make system calls of a running process fail, wait or kill the process.

strace counts the calls of each thread separately, starting when it attaches.
"""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Self

import msgspec

from liferaft.node.child import ChildProcess
from tools.chaos.loop_disk import ToolFailed

_TO_STDOUT: Final = 'exec "$@" 2>&1'
"""Redirects stderr, where strace reports that it is attached, to stdout, which the parent reads."""


class Injection(msgspec.Struct, frozen=True):
    """A fault at some system calls: `effect` has strace's syntax, such as "error=EIO".

    `at` is the number of the affected call in each thread, counted from 1; 0 affects every call.
    Without an effect, the calls are only recorded.
    """

    calls: tuple[str, ...]
    effect: str = ""
    at: int = 0

    def arguments(self) -> tuple[str, ...]:
        """Return the options for strace."""
        # The question mark makes strace ignore calls that this machine's kernel does not have.
        names = ",".join(f"?{call}" for call in self.calls)
        if not self.effect:
            return ("-e", f"trace={names}")
        when = f":when={self.at}" if self.at else ""
        return ("-e", f"trace={names}", "-e", f"inject={names}:{self.effect}{when}")


class Trace:
    """A running strace. `attach` starts it; it ends with `detach` or with the traced process."""

    def __init__(self, child: ChildProcess, output: Path) -> None:
        self._child = child
        self._output = output

    @classmethod
    async def attach(
        cls, pid: int, injection: Injection, output: Path, *, has_threads: bool = True
    ) -> Self:
        """Attach to a process and all its threads or, without `has_threads`, to the thread `pid`.

        The calls are recorded in `output`. Raises `ToolFailed`.
        """
        threads = ("-f",) if has_threads else ()
        strace = ("strace", *threads, "-p", str(pid), "-o", str(output), *injection.arguments())
        child = await ChildProcess.start(("/bin/sh", "-c", _TO_STDOUT, "sh", *strace))
        answer = await child.read_line()
        if "attached" not in answer:
            await child.stop()
            raise ToolFailed(f"strace could not attach: {answer or 'no output'}")
        return cls(child, output)

    async def detach(self) -> None:
        """Detach from the process, which continues normally.

        Does nothing if the process has ended.
        """
        await self._child.stop()

    async def wait_ended(self) -> None:
        """Wait until the traced process or thread has ended."""
        await self._child.wait()

    def counts(self) -> Counter[str]:
        """Return the number of calls by name so far."""
        return count_calls(self._lines())

    def has_injected(self) -> bool:
        """Return whether strace has injected an error or a delay."""
        return any("(INJECTED)" in line or "(DELAYED)" in line for line in self._lines())

    def _lines(self) -> Sequence[str]:
        return self._output.read_text(errors="replace").splitlines()


def count_calls(lines: Sequence[str]) -> Counter[str]:
    """Return the number of calls by name in a trace that was made without `-f`."""
    return Counter(name for line in lines if (name := line.partition("(")[0]).isidentifier())
