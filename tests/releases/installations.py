"""Runs programs with the real code of a release, which comes from git, or with the present code."""

import importlib.metadata
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

import liferaft
from tests.support.running import output_of, running

ROOT = Path(__file__).parents[2]
PROGRAMS = Path(__file__).with_name("programs")

RUN_TIMEOUT = 280.0

COMMITS = {
    "0.1.0": "d8c4ff762df2c5bf58aa2d92e7a9bf71e0c46fb7",
    "0.2.0": "ede20e3312e75ea67b43a4a5c571e45b34cd0324",
}
"""The commit of each release, the oldest first."""
*EARLIER, LATEST = COMMITS


def extract_release(version, directory, *paths):
    """Write these paths of a release into a directory. Skip the test if git lacks the commit."""
    commit = COMMITS.get(version, version)  # A commit of `main` counts as released too.
    archive = subprocess.run(
        ["git", "archive", commit, *paths], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"needs a clone with its whole history: {archive.stderr.decode().strip()}")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)


class Installation(NamedTuple):
    """One version of liferaft. `source` is the directory that contains the package."""

    version: str
    source: Path

    @contextmanager
    def start(self, *arguments):
        """Run Python, which can import the modules in `programs`, until the block ends."""
        with running(
            sys.executable, *arguments, stdin=subprocess.PIPE, env=self._environment(), cwd=PROGRAMS
        ) as process:
            yield process

    @contextmanager
    def node(self, *options):
        with self.start("-m", "liferaft", "node", *options) as process:
            assert "listens on" in output_of(process).readline()
            yield process

    def run(self, *arguments):
        """Run Python until it ends, and return its output. It must succeed."""
        with self.start(*arguments) as process:
            output, _ = process.communicate(timeout=RUN_TIMEOUT)
        assert 0 == process.returncode, f"{arguments} failed with the code in {self.source}"
        return output

    def _environment(self):
        return os.environ | {"PYTHONPATH": str(self.source)}


PRESENT = Installation(importlib.metadata.version("liferaft"), Path(liferaft.__file__).parents[1])


def install_release(version, directory):
    extract_release(version, directory, "src")
    # liferaft reads its version from the metadata, which would otherwise be the present one.
    metadata = directory / "src" / f"liferaft-{version}.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text(f"Metadata-Version: 2.1\nName: liferaft\nVersion: {version}\n")
    release = Installation(version, directory / "src")
    imported = release.run("-c", "import liferaft; print(liferaft.__file__)")
    assert imported.startswith(str(directory)), "the tests would compare the code with itself"
    return release


def stop(process):
    """Stop a node gracefully."""
    process.terminate()
    assert 0 == process.wait(RUN_TIMEOUT)


def kill(process):
    process.kill()
    process.wait(RUN_TIMEOUT)
