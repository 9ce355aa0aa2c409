"""Removing a guard from a copy of the source, to show that a test fails without it.

Importing pytest and its plugins takes longer than most of these tests. So one process, which runs
this module, imports them once, and forks a child for each test. Only the child imports liferaft.
"""

import gc
import importlib
import os
import shutil
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.metadata import entry_points
from pathlib import Path
from typing import NamedTuple

import pytest

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src"


class Guard(NamedTuple):
    """Code that prevents a known failure of Raft implementations, and the test that needs it.

    `trap` is the number of the failure in docs/explanation/reliability.md. `where` is the module
    below `liferaft` and the function, as "module:Class.method". `text` is in that module once;
    `without` replaces it to remove the guard. `test` is the pytest id of the test that fails then.
    If the test has parameters, it fails for at least one of them.
    """

    trap: int
    where: str
    text: str
    without: str
    test: str

    @property
    def path(self) -> Path:
        """The path of the module, relative to the source directory."""
        module, _ = self.where.split(":")
        return Path("liferaft", *module.split(".")).with_suffix(".py")


def take_out(guard: Guard, source: Path) -> None:
    """Remove a guard from the copy at `source`."""
    file = source / guard.path
    text = file.read_text(encoding="utf-8")
    assert 1 == text.count(guard.text), f"{guard.path} has it {text.count(guard.text)} times"
    file.write_text(text.replace(guard.text, guard.without), encoding="utf-8")


RunWithout = Callable[[Guard], tuple[int, str]]
"""Runs the test of a guard without the guard; returns the exit status and the output of pytest."""


@contextmanager
def guard_runner(directory: Path) -> Iterator[RunWithout]:
    """Copy the source to `directory`, and start the process that runs tests on this copy."""
    source, output = directory / "src", directory / "output"
    shutil.copytree(SOURCE, source, ignore=shutil.ignore_patterns("*.pyc.*"))
    # Python could mistake the compiled module without one guard for that without the next guard.
    environment = os.environ | {"PYTHONPATH": str(source), "PYTHONDONTWRITEBYTECODE": "1"}

    def run_without(guard: Guard) -> tuple[int, str]:
        assert process.stdout is not None
        take_out(guard, source)
        try:
            print(guard.test, file=process.stdin, flush=True)
            return int(process.stdout.readline()), output.read_text(encoding="utf-8")
        finally:
            shutil.copy2(SOURCE / guard.path, source / guard.path)

    with subprocess.Popen(
        [sys.executable, "-m", "tests.docs.guard", str(output)],
        cwd=ROOT,
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        process_group=0,
    ) as process:
        try:
            yield run_without
        finally:
            os.killpg(process.pid, signal.SIGKILL)  # also ends a child that hangs


PLUGINS = ("asyncio", "timeout", "looptime_plugin")
LIBRARIES = ("hypothesis.stateful", "msgspec", "pdb", "unittest.mock")
OPTIONS = (
    *("-q", "-x", "--tb=native", "--timeout=20", "--disable-plugin-autoload"),
    *("-p", "no:cacheprovider", "-p", "liferaft.testing"),
)


class _LoadedPlugins:
    """Gives pytest the imported `PLUGINS` under their usual names, which looptime relies on."""

    def __init__(self) -> None:
        installed = entry_points(group="pytest11")
        self._modules = {name: installed[name].load() for name in PLUGINS}

    def pytest_addhooks(self, pluginmanager: pytest.PytestPluginManager) -> None:
        for name, module in self._modules.items():
            pluginmanager.register(module, name)


def _run_tests(output: Path) -> None:
    """Run each test that the standard input names in a child, and print its exit status."""
    plugins = [_LoadedPlugins()]
    for name in LIBRARIES:
        importlib.import_module(name)
    gc.freeze()
    for line in sys.stdin:
        pid = os.fork()
        if pid == 0:
            status: int = pytest.ExitCode.INTERNAL_ERROR
            try:
                with output.open("wb") as file:
                    os.dup2(file.fileno(), 1)
                    os.dup2(file.fileno(), 2)
                status = pytest.main([*OPTIONS, line.strip()], plugins)
                sys.stdout.flush()
            except Exception:  # noqa: BLE001 - Python's own status 1 would mean that the test failed
                traceback.print_exc()
            finally:
                os._exit(status)
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)  # noqa: T201


if __name__ == "__main__":
    _run_tests(Path(sys.argv[1]))
