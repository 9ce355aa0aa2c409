"""`Process`: the clocks, tasks and signals of the process in which a helper runs."""

import asyncio
import contextlib
import contextvars
import os
import secrets
import socket
import time
import traceback
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager
from itertools import dropwhile
from pathlib import Path
from typing import Any, Final, NoReturn, TypeVar

from liferaft.client.termination import catching_sigterm
from liferaft.rpc.context import deadline
from liferaft.system.clocks import lease_clock
from liferaft.system.processes import exit_with_descendants

ResultT = TypeVar("ResultT")

_OWN_CODE: Final = (f"{Path(__file__).parents[1]}{os.sep}", contextlib.__file__)


class Process:
    """The process in which a helper runs: its clocks, names, tasks, signals and exit.

    A helper takes it from `Client.process`, and does not ask the operating system itself. The
    simulator and `LocalActors` have subclasses, so the same helper runs in virtual time.
    """

    def monotonic(self) -> float:
        """Return the seconds of a clock for leases, which also counts suspended time."""
        return lease_clock()

    def now(self) -> float:
        """Return the wall time in seconds since 1970."""
        return time.time()

    def sleep(self, seconds: float) -> Awaitable[None]:
        """Return an awaitable that ends when the clocks have advanced by `seconds`."""
        return asyncio.sleep(seconds)

    def delay(self, seconds: float) -> Awaitable[None]:
        """Do the same as `sleep` while a caller waits. `LocalActors` moves its clock at once."""
        return self.sleep(seconds)

    def lease_seconds(self, seconds: float) -> float:
        """Return the duration to request for a lease of `seconds` that this process renews."""
        return seconds

    def run_ready_jobs(self) -> None:
        """Run jobs after a blocking `put`. Only `LocalActors` does: a cluster has workers."""

    def new_name(self) -> str:
        """Return a unique name that shows the host and the process, such as web-1:4711:9f3a1c07."""
        # Containers can have equal host names and process ids, so the name has a random part.
        return f"{socket.gethostname()[:200]}:{os.getpid()}:{secrets.token_hex(4)}"

    def start(self, work: Coroutine[Any, Any, ResultT]) -> asyncio.Task[ResultT]:
        """Start a task to which the caller's `liferaft.deadline` does not apply."""
        # A renewal must continue after the deadline of the call that took the lease.
        context = contextvars.copy_context()
        context.run(deadline.clear)
        return asyncio.create_task(work, context=context)

    def format_traceback(self, error: BaseException) -> str:
        """Return the traceback of an exception, without the frames that called the user's code."""
        part: traceback.TracebackException | None
        whole = part = traceback.TracebackException.from_exception(error)
        while part is not None:
            part.stack[:] = dropwhile(
                lambda frame: frame.filename.startswith(_OWN_CODE), part.stack
            )
            part = part.__cause__ or part.__context__
        # A message can contain surrogates, for example from a file name. UTF-8 cannot encode them.
        return "".join(whole.format()).encode(errors="replace").decode()

    def catching_sigterm(self, callback: Callable[[int], object]) -> AbstractContextManager[None]:
        """Call `callback(1)` for the first SIGTERM during a block, `callback(2)` for the second.

        The third ends the process, and a forked child has the default handler. The callback runs in
        a signal handler. It is never called if the program has its own handler for SIGTERM, or if
        the main thread is not in such a block.
        """
        return catching_sigterm(callback)

    def id(self) -> int:
        """Return the id of the process that `exit` ends."""
        return os.getpid()

    def exit(self, status: int) -> NoReturn:
        """End this process and its descendants at once, without `finally` blocks or `atexit`."""
        exit_with_descendants(status)
