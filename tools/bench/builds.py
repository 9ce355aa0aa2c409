"""The builds of liferaft that a benchmark compares: the working tree, an earlier commit."""

import subprocess
import sys
from pathlib import Path
from typing import Final

import msgspec

from liferaft.errors import ConfigurationError

ROOT: Final = Path(__file__).parents[2]


class Build(msgspec.Struct, frozen=True):
    """A build of liferaft. `directory` contains the package."""

    name: str
    directory: Path

    @property
    def python(self) -> list[str]:
        """The command for an interpreter that imports this build."""
        return ["env", f"PYTHONPATH={self.directory}:{ROOT}", sys.executable]


WORKING_TREE: Final = Build("liferaft", ROOT / "src")


def build_of_commit(commit: str, directory: Path) -> Build:
    """Extract the source of a commit into an empty directory."""
    command = ["git", "archive", commit, "src"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)  # noqa: S603
    if archive.returncode:
        raise ConfigurationError(f"git cannot read {commit}: {archive.stderr.decode().strip()}")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)  # noqa: S607
    return Build(f"liferaft at {commit}", directory / "src")
