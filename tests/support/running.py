"""Real processes that a test starts, and that never outlive it."""

import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO

RUN_TIMEOUT = 120.0

WAIT_NOTICE = re.compile(
    r"^.*waiting for .*; (check that it runs|it is connected), .*\n", re.MULTILINE
)


def without_wait_notices(output: str) -> str:
    """Remove the line that any client prints if a slow machine delays its first connection."""
    return WAIT_NOTICE.sub("", output)


def run_python(*arguments: str, typed: str = "") -> subprocess.CompletedProcess[str]:
    """Run Python with `typed` as its input until it ends; return its output and its status."""
    done = subprocess.run(
        [sys.executable, *arguments],
        input=typed,
        capture_output=True,
        text=True,
        timeout=RUN_TIMEOUT,
        check=False,
    )
    done.stderr = without_wait_notices(done.stderr)
    return done


@contextmanager
def running(
    *command: str | Path,
    stdin: int | None = None,
    stderr: int | None = None,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
) -> Iterator[subprocess.Popen[str]]:
    """Run a command whose output the test reads; it is killed when the block ends before it.

    `Popen` alone would wait for it, without end, when the test has already failed.
    """
    with subprocess.Popen(
        command, stdin=stdin, stdout=subprocess.PIPE, stderr=stderr, text=True, env=env, cwd=cwd
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def output_of(process: subprocess.Popen[str]) -> IO[str]:
    """Return what `process` writes to its standard output."""
    assert process.stdout is not None
    return process.stdout
