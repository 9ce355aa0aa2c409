"""Runs programs with the real code of 0.1.0, which comes from git, or with the present code."""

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

FIRST_VERSION = "0.1.0"
FIRST_COMMIT = "d8c4ff762df2c5bf58aa2d92e7a9bf71e0c46fb7"


def extract_first_release(directory, *paths):
    """Write these paths of the commit into a directory. Skip the test if git lacks the commit."""
    archive = subprocess.run(
        ["git", "archive", FIRST_COMMIT, *paths], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"needs a clone with its whole history: {archive.stderr.decode().strip()}")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)


class Installation(NamedTuple):
    """One version of liferaft. `source` is the directory that contains the package."""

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


PRESENT = Installation(Path(liferaft.__file__).parents[1])


def install_first_release(directory):
    extract_first_release(directory, "src")
    # liferaft reads its version from the metadata, which would otherwise be the present one.
    metadata = directory / "src" / f"liferaft-{FIRST_VERSION}.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text(f"Metadata-Version: 2.1\nName: liferaft\nVersion: {FIRST_VERSION}\n")
    first = Installation(directory / "src")
    imported = first.run("-c", "import liferaft; print(liferaft.__file__)")
    assert imported.startswith(str(directory)), "the tests would compare the code with itself"
    return first


def stop(process):
    """Stop a node gracefully."""
    process.terminate()
    assert 0 == process.wait(RUN_TIMEOUT)


def kill(process):
    process.kill()
    process.wait(RUN_TIMEOUT)
