"""Checks whether this machine fulfils the requirements of a fault. It installs nothing.

Each requirement is tried once, because a container can have a program without the permission to use
it.
"""

import functools
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from enum import StrEnum
from pathlib import Path
from typing import Final

from tools.chaos.loop_disk import SIZE_BYTES_MIN, LoopDisk, ToolFailed


class Requirement(StrEnum):
    """A requirement of some faults that not every machine fulfils."""

    LOOP = "loop"
    """Root, loop devices and ext4, to mount a file system for each node."""
    STRACE = "strace"
    """strace, and the permission to attach it to a process that is not its child."""


def missing_requirements(needs: Iterable[Requirement]) -> str:
    """Return a sentence about the missing requirements, or an empty string if there are none."""
    return "; ".join(filter(None, map(_probe, sorted(needs))))


@functools.cache
def _probe(requirement: Requirement) -> str:
    return _CHECKS[requirement]()


def _probe_loop_devices() -> str:
    if os.geteuid() != 0:
        return "mounting file systems needs root"
    with tempfile.TemporaryDirectory(prefix="liferaft-") as name:
        disk = LoopDisk(Path(name) / "mounted", size_bytes=SIZE_BYTES_MIN)
        try:
            disk.make()
        except ToolFailed as error:
            return str(error)
        finally:
            disk.close()
    return ""


def _probe_strace() -> str:
    if shutil.which("strace") is None:
        return "strace is not installed: apt install strace"
    program = (sys.executable, "-c", "import sys; sys.stdin.read()")
    with (
        subprocess.Popen(program, stdin=subprocess.PIPE) as victim,  # noqa: S603 - our own
        _trace(victim) as tracer,
    ):
        assert tracer.stderr is not None
        answer = tracer.stderr.readline().strip()
        assert victim.stdin is not None
        victim.stdin.close()  # the process exits, and strace with it
    if answer.endswith("attached"):
        return ""
    return f"strace may not attach to other processes; run as root: {answer}"


def _trace(victim: subprocess.Popen[bytes]) -> subprocess.Popen[str]:
    return subprocess.Popen(  # noqa: S603 - a number is all that is added
        ("strace", "-p", str(victim.pid), "-e", "trace=none"),  # noqa: S607 - it was looked for
        stderr=subprocess.PIPE,
        text=True,
    )


_CHECKS: Final[dict[Requirement, Callable[[], str]]] = {
    Requirement.LOOP: _probe_loop_devices,
    Requirement.STRACE: _probe_strace,
}
