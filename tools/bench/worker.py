"""Runs functions in another process, which can use another build of liferaft.

Requests and results are lines of JSON. The process ends when its standard input is closed.
"""

import asyncio
import logging
import pkgutil
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, Final, TypeVar, TypeVarTuple, get_type_hints

import msgspec
from uvloop import new_event_loop

from liferaft.errors import LiferaftError
from tools.bench.builds import Build

LINE_BYTES_MAX: Final = 2**30
"""A result can contain the times of millions of calls."""

Arguments = TypeVarTuple("Arguments")
Result = TypeVar("Result")


class Worker:
    """A process that runs one function at a time."""

    def __init__(self, process: Process) -> None:
        self.process: Final = process

    async def run(
        self, function: Callable[[*Arguments], Awaitable[Result]], *arguments: *Arguments
    ) -> Result:
        """Call a module's async function, whose parameters and result are annotated."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        name = f"{function.__module__}:{function.__name__}"
        self.process.stdin.write(msgspec.json.encode([name, arguments]) + b"\n")
        line = await self.process.stdout.readline()
        if not line:
            raise LiferaftError(f"the process that ran {name} has ended: see its error above")
        result: Result = msgspec.json.decode(line, type=get_type_hints(function)["return"])
        return result


def worker_command(build: Build) -> list[str]:
    """Return the command that starts the process of a `Worker`."""
    return [*build.python, "-m", "tools.bench.worker"]


@asynccontextmanager
async def running(command: list[str], *, stderr: int | None = None) -> AsyncIterator[Process]:
    """Run a process with pipes for its input and output, and kill it at the end."""
    process = await asyncio.create_subprocess_exec(
        *command, stdin=PIPE, stdout=PIPE, stderr=stderr, limit=LINE_BYTES_MAX
    )
    assert process.stdin is not None
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        process.stdin.close()
        await process.communicate()


def main() -> None:
    """Execute requests until the input ends."""
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        for line in sys.stdin:
            name, arguments = msgspec.json.decode(line, type=tuple[str, list[Any]])
            function = pkgutil.resolve_name(name)
            typed = map(msgspec.convert, arguments, get_type_hints(function).values())
            print(msgspec.json.encode(runner.run(function(*typed))).decode(), flush=True)


if __name__ == "__main__":
    # Clients connect under load, and would warn that they wait.
    logging.getLogger("liferaft.rpc.waiting").disabled = True
    main()
