"""Builds the source distribution and the wheel, and compares their contents with the repository."""

import shutil
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
ADDON: Final = ROOT / "addons" / "etcd"
# Behind a proxy, uv needs the system's certificates, which pip uses by default.
UV: Final = (sys.executable, "-m", "uv", "--quiet", "--system-certs")


def build(project: Path, directory: Path) -> tuple[Path, Path]:
    """Replace `directory` by one with the source distribution and the wheel, and return both.

    Raises `CalledProcessError` if the build fails, or if PyPI would refuse the metadata.
    """
    if directory.exists():
        shutil.rmtree(directory)
    # Without --wheel, uv builds the wheel from the source distribution, which tests that too.
    subprocess.run([*UV, "build", "--out-dir", directory, project], check=True)  # noqa: S603
    (source,), (wheel,) = directory.glob("*.tar.gz"), directory.glob("*.whl")
    twine = [sys.executable, "-m", "twine", "--no-color", "check", "--strict"]
    subprocess.run([*twine, str(source), str(wheel)], check=True)  # noqa: S603
    return source, wheel


def problems_of_source(source: Path, repository: Path) -> Iterator[str]:
    """Yield the differences between the files of a source distribution and those in git."""
    listing = subprocess.check_output(["git", "ls-files", "-z"], cwd=repository, text=True)  # noqa: S607
    expected = {*filter(None, listing.split("\0")), "PKG-INFO"}
    with tarfile.open(source) as archive:
        found = {each.name.partition("/")[2] for each in archive if not each.isdir()}
    stray = found - expected - {".gitignore"}  # Hatch copies it from the root into an add-on.
    yield from (f"{source.name} has {name}, which is not in git" for name in sorted(stray))
    yield from (f"{source.name} lacks {name}" for name in sorted(expected - found))


def problems_of_wheel(wheel: Path, package: Path) -> Iterator[str]:
    """Yield the differences between a wheel and all files in the directory of its package."""
    expected = {
        file.relative_to(package.parent).as_posix(): file
        for file in package.rglob("*")
        if not file.is_dir() and "__pycache__" not in file.parts
    }
    with zipfile.ZipFile(wheel) as archive:
        found = {name for name in archive.namelist() if ".dist-info/" not in name}
        for name in sorted(found | expected.keys()):
            if name not in found:
                yield f"{wheel.name} lacks {name}"
            elif name not in expected:
                yield f"{wheel.name} has {name}, which is not in {package}"
            elif archive.read(name) != expected[name].read_bytes():
                yield f"{wheel.name} has other contents in {name}"
