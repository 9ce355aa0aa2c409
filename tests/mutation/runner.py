"""Runs pytest in another process while a mutant is applied.

Importing pytest and liferaft takes longer than most tests. So one process, which runs this module,
imports them once and forks a child for each run.
"""

import gc
import importlib
import io
import json
import os
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stdout
from importlib.metadata import entry_points
from pathlib import Path

import pytest

from tests.mutation.mutant import ROOT, SOURCE, Edit, Mutant, applied, files_by_name, find

RunTests = Callable[[Sequence[Edit], Sequence[str]], tuple[int, str]]
"""Runs the named tests with the edits; returns the exit status and the output of pytest."""

TESTS = ROOT / "tests"
PLUGINS = ("asyncio", "timeout", "looptime_plugin", "liferaft")
PRELOADED = (
    "cyclopts",
    "hypothesis",
    "liferaft.api",
    "liferaft.testing.simulated",
    "pdb",
    "tools.sim.run",
    "unittest.mock",
)
OPTIONS = (
    *("-q", "-x", "--tb=native", "--timeout=60", "--disable-plugin-autoload"),
    *("-p", "no:cacheprovider"),
)


def pytest_id(test: str, folder: Path = TESTS) -> str:
    file, name = find(test, folder)
    return f"{file.relative_to(ROOT)}::{name}"


@contextmanager
def runner(output: Path, source: Path = SOURCE, folder: Path = TESTS) -> Iterator[RunTests]:
    """Start the process that runs the tests. It writes the output of each run to `output`.

    `source` is the package to edit, and `folder` has its tests.
    """

    def run_tests(edits: Sequence[Edit], tests: Sequence[str]) -> tuple[int, str]:
        assert process.stdout is not None
        request = json.dumps([edits, [pytest_id(test, folder) for test in tests]])
        print(request, file=process.stdin, flush=True)
        return int(process.stdout.readline()), output.read_text(encoding="utf-8")

    with subprocess.Popen(
        [sys.executable, "-m", "tests.mutation.runner", str(output), str(source)],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        process_group=0,
    ) as process:
        try:
            yield run_tests
        finally:
            os.killpg(process.pid, signal.SIGKILL)  # also ends a child that hangs


class _LoadedPlugins:
    """Gives pytest the imported `PLUGINS` under their usual names, which looptime relies on."""

    def __init__(self) -> None:
        installed = entry_points(group="pytest11")
        self._modules = {name: installed[name].load() for name in PLUGINS}

    def pytest_addhooks(self, pluginmanager: pytest.PytestPluginManager) -> None:
        for name, module in self._modules.items():
            pluginmanager.register(module, name)


def _serve(output: Path, source: Path) -> None:
    """Execute each request on the standard input in a child, and print its exit status."""
    plugins = [_LoadedPlugins()]
    for name in PRELOADED:
        importlib.import_module(name)
    with redirect_stdout(io.StringIO()):
        pytest.main([*OPTIONS, "--markers"], plugins)  # pytest loads much only in its first run
    files_by_name(source)  # fill the cache for all children
    gc.freeze()
    for line in sys.stdin:
        edits, tests = json.loads(line)
        if (pid := os.fork()) == 0:
            status: int = pytest.ExitCode.INTERNAL_ERROR
            try:
                with output.open("wb") as file:
                    os.dup2(file.fileno(), 1)
                    os.dup2(file.fileno(), 2)
                with applied(Mutant("the mutant", *map(Edit._make, edits)), source):
                    result = pytest.main([*OPTIONS, *tests], plugins)
                status = result
                sys.stdout.flush()
            except Exception:  # noqa: BLE001 - Python's own status 1 would mean that the test failed
                traceback.print_exc()
            finally:
                os._exit(status)
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)  # noqa: T201


if __name__ == "__main__":
    _serve(Path(sys.argv[1]), Path(sys.argv[2]))
