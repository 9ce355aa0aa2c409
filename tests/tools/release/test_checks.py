"""The release check finds missing, stray and changed files, and has a use for each extra."""

import platform
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from tools.command_line import run_app
from tools.release.__main__ import APP, EXTRAS
from tools.release.archives import problems_of_source, problems_of_wheel
from tools.release.uses import USES


def test_each_extra_has_a_use() -> None:
    assert set(EXTRAS) == set(USES)


def test_a_missing_interpreter_fails_the_check(capsys: pytest.CaptureFixture[str]) -> None:
    assert 2 == run_app(APP, ["--python", "python3.0"])
    assert "python3.0 does not run" in capsys.readouterr().err


@pytest.mark.slow  # It needs tar.
@pytest.mark.processes
@pytest.mark.parametrize("status", [0, 1])
def test_make_test_runs_in_the_source_distribution_and_decides_the_result(
    status: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    seen = tmp_path / "seen"
    makefile = tmp_path / "Makefile"
    makefile.write_text(f"VENV := own\ntest:\n\techo $(PYTHON) $(VENV) >{seen}; exit {status}\n")
    source = tmp_path / "shop-1.tar.gz"
    with tarfile.open(source, "w:gz") as archive:
        archive.add(makefile, "shop-1/Makefile")
    monkeypatch.setattr("tools.release.__main__.build", lambda *_: (source, tmp_path / "no.whl"))
    monkeypatch.setattr("tools.release.__main__.problems_of_source", lambda *_: [])
    monkeypatch.setattr("tools.release.__main__.problems_of_wheel", lambda *_: [])
    monkeypatch.setenv("MAKEFLAGS", "-- VENV=outer")

    assert status == run_app(APP, ["--part", "tests", "--python", sys.executable])
    assert f"{sys.executable} own\n" == seen.read_text()
    assert f"Python {platform.python_version()}, make test" in capsys.readouterr().out


def test_the_wheel_is_compared_with_the_package(tmp_path: Path) -> None:
    package, wheel = tmp_path / "shop", tmp_path / "shop.whl"
    (package / "__pycache__").mkdir(parents=True)
    for name in ("same.py", "page.html", "guide.md", "__pycache__/same.pyc"):
        (package / name).write_text("text")
    with zipfile.ZipFile(wheel, "w") as archive:
        for name in ("shop/same.py", "shop/notes.txt", "shop-1.dist-info/METADATA"):
            archive.writestr(name, "text")
        archive.writestr("shop/guide.md", "the target of a link")

    assert [
        "shop.whl has other contents in shop/guide.md",
        f"shop.whl has shop/notes.txt, which is not in {package}",
        "shop.whl lacks shop/page.html",
    ] == list(problems_of_wheel(wheel, package))


@pytest.mark.slow  # It needs git.
def test_the_source_distribution_is_compared_with_git(tmp_path: Path) -> None:
    source = tmp_path / "shop.tar.gz"
    for name in ("same.py", "LICENSE", "PKG-INFO", "secret.key"):
        (tmp_path / name).touch()
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    subprocess.run(["git", "add", "same.py", "LICENSE"], cwd=tmp_path, check=True)
    with tarfile.open(source, "w:gz") as archive:
        for name in ("same.py", "PKG-INFO", "secret.key"):
            archive.add(tmp_path / name, f"shop-1/{name}")

    assert ["shop.tar.gz has secret.key, which is not in git", "shop.tar.gz lacks LICENSE"] == list(
        problems_of_source(source, tmp_path)
    )
