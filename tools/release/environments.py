"""Runs the trials of a release, each in an empty directory outside of the repository."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Final, Literal, NamedTuple, TypeAlias

from liferaft.errors import ConfigurationError
from tools.release.archives import ADDON, ROOT, UV

Versions: TypeAlias = Literal["newest", "lowest"]

NO_EXTRA: Final = "none"
WITH_ADDON: Final = "liferaft-etcd"
"""In the place of an extra: the wheel of the add-on, and the extras that it requires."""

USE_TIMEOUT: Final = 300.0
TESTS_TIMEOUT: Final = 3600.0


class Environment(NamedTuple):
    """An interpreter, one extra, and the versions of the direct dependencies."""

    python: Path
    extra: str
    versions: Versions


def find_python(name: str) -> tuple[Path, str]:
    """Return the executable and the version of an interpreter; raises `ConfigurationError`."""
    # Run it, because pyenv puts programs into PATH that only print an error.
    program = "import platform, sys; print(sys.executable); print(platform.python_version())"
    try:
        output = subprocess.check_output([name, "-c", program], text=True, stderr=subprocess.PIPE)  # noqa: S603
    except (OSError, subprocess.CalledProcessError) as error:
        raise ConfigurationError(
            f"{name} does not run: add it to PATH, or name each interpreter with --python"
        ) from error
    executable, version = output.splitlines()
    return Path(executable), version


def try_out(wheel: Path, addon_wheel: Path, environment: Environment) -> str | None:
    """Install the wheel and use it. Return the output if a step fails, otherwise None."""
    extra = environment.extra
    with tempfile.TemporaryDirectory(prefix="liferaft-release-") as name:
        directory = Path(name)
        python = directory / "venv" / "bin" / "python"
        install = [*UV, "pip", "install", "--python", str(python), "--only-binary=:all:"]
        if extra == NO_EXTRA:
            install += [str(wheel)]
            direct = []
        elif extra == WITH_ADDON:
            install += [str(wheel), str(addon_wheel)]
            direct = ["-r", str(ADDON / "pyproject.toml")]
        else:
            install += [f"{wheel}[{extra}]"]
            direct = ["--extra", extra]
        if environment.versions == "lowest":
            # uv lowers only the requirements that it gets directly, not those of the wheel.
            install += ["--resolution=lowest-direct", "-r", str(ROOT / "pyproject.toml")]
            install += direct
        shutil.copy(Path(__file__).with_name("uses.py"), directory)
        log = directory / "log"
        for command in (
            [*UV, "venv", "--python", str(environment.python), "venv"],
            install,
            [*UV[:-1], "pip", "freeze", "--python", str(python)],
            [str(python), "uses.py", extra],
        ):
            if not _succeeds(command, log, USE_TIMEOUT):
                return log.read_text(encoding="utf-8", errors="replace")
    return None


def run_tests(source: Path, python: Path) -> str | None:
    """Unpack the source distribution and run `make test`. Return the output if that fails."""
    with tempfile.TemporaryDirectory(prefix="liferaft-release-") as name:
        log = Path(name) / "log"
        project = source.name.removesuffix(".tar.gz")
        for command in (
            ["tar", "-xzf", str(source)],
            ["make", "-C", project, "test", f"PYTHON={python}", "ARGS=--fail-on-skip"],
        ):
            if not _succeeds(command, log, TESTS_TIMEOUT):
                return log.read_text(encoding="utf-8", errors="replace")
    return None


def _succeeds(command: list[str], log: Path, timeout: float) -> bool:
    """Run a command in the directory of `log`, and end all processes that it leaves behind."""
    # MAKEFLAGS would pass the variables of `make release-check`, such as VENV, to `make test`.
    variables = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("PYTHON", "LIFERAFT_", "MAKE"))
    }
    with (
        log.open("a", encoding="utf-8") as output,
        subprocess.Popen(  # noqa: S603
            command,
            cwd=log.parent,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        ) as process,
    ):
        try:
            return process.wait(timeout) == 0
        except subprocess.TimeoutExpired as error:
            print(error, file=output)
            return False
        finally:
            # For a group that is empty, macOS can report either error.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
