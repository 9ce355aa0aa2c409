"""Installs the wheel into an empty environment outside of the repository, and runs `uses` there."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Final, Literal, NamedTuple, TypeAlias

from liferaft.errors import ConfigurationError
from tools.release.archives import ROOT, UV

Versions: TypeAlias = Literal["newest", "lowest"]

NO_EXTRA: Final = "none"
USE_TIMEOUT: Final = 300.0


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


def try_out(wheel: Path, environment: Environment) -> str | None:
    """Install the wheel and use it. Return the output if a step fails, otherwise None."""
    extra = environment.extra
    with tempfile.TemporaryDirectory(prefix="liferaft-release-") as name:
        directory = Path(name)
        python = directory / "venv" / "bin" / "python"
        install = [*UV, "pip", "install", "--python", str(python), "--only-binary=:all:"]
        install += [str(wheel) if extra == NO_EXTRA else f"{wheel}[{extra}]"]
        if environment.versions == "lowest":
            # uv lowers only the requirements that it gets directly, not those of the wheel.
            install += ["--resolution=lowest-direct", "-r", str(ROOT / "pyproject.toml")]
            install += [] if extra == NO_EXTRA else ["--extra", extra]
        shutil.copy(Path(__file__).with_name("uses.py"), directory)
        log = directory / "log"
        for command in (
            [*UV, "venv", "--python", str(environment.python), "venv"],
            install,
            [*UV[:-1], "pip", "freeze", "--python", str(python)],
            [str(python), "uses.py", extra],
        ):
            if not _succeeds(command, log):
                return log.read_text(encoding="utf-8", errors="replace")
    return None


def _succeeds(command: list[str], log: Path) -> bool:
    """Run a command in the directory of `log`, and end all processes that it leaves behind."""
    variables = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("PYTHON", "LIFERAFT_"))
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
            return process.wait(USE_TIMEOUT) == 0
        except subprocess.TimeoutExpired as error:
            print(error, file=output)
            return False
        finally:
            # For a group that is empty, macOS can report either error.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
