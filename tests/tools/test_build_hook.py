"""The compiled build is optional, and behaves like the pure one."""

import importlib
import os
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import msgspec
import pytest

from liferaft.cli.main import run
from liferaft.replicated.sessions import Session
from liferaft.storage.wal.records import RecordHeader
from tests.compiled import IS_COMPILED, is_compiled
from tools.bench.builds import PURE, ROOT
from tools.build_hook import hide_classes

SOURCE = """\
import msgspec
class Point(msgspec.Struct, array_like=True):
    x: int
class Named(Point):
    def name(self) -> str:
        return NAME
class Plain:
    pass
NAME = "a"
"""


def test_structs_are_hidden_from_the_compiler_and_still_work() -> None:
    source, stub = hide_classes("shapes", SOURCE)
    names: dict[str, Any] = {}
    exec(source, names)  # noqa: S102

    classes = {n: line for n, line in enumerate(source.split("\n"), 1) if line.startswith("class")}
    assert {7: "class Plain:"} == classes
    assert "class Named(Point):" in stub
    assert b"[1]" == msgspec.json.encode(names["Named"](1))
    assert "a" == names["Named"](1).name()


def test_structs_of_compiled_modules_keep_their_options_and_types() -> None:
    assert RecordHeader.__struct_config__.frozen
    with pytest.raises(msgspec.ValidationError, match="Expected `bytes`"):
        msgspec.convert({"last_active": 0.0, "replies": {1: 2}}, Session)


def test_the_version_names_the_build_of_all_modules(capsys: pytest.CaptureFixture[str]) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    names = project["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["custom"]["modules"]

    assert 0 == run(["--version"])

    assert capsys.readouterr().out.endswith("(compiled)\n" if IS_COMPILED else "(pure Python)\n")
    assert {IS_COMPILED} == {is_compiled(importlib.import_module(f"liferaft.{n}")) for n in names}


@pytest.mark.slow
@pytest.mark.processes
def test_the_source_distribution_is_built_and_used_without_a_compiler(tmp_path: Path) -> None:
    build = [sys.executable, "-m", "hatchling", "build", "-d", str(tmp_path), "-t"]
    no_compiler = os.environ | {"PATH": "", "CC": "missing"}
    subprocess.run([*build, "sdist"], cwd=ROOT, env=no_compiler, check=True)
    (archive,) = tmp_path.glob("*.tar.gz")
    subprocess.run(["tar", "-xf", archive, "--strip-components=1"], cwd=tmp_path, check=True)

    subprocess.run([*build, "wheel"], cwd=tmp_path, env=no_compiler, check=True)

    assert list(tmp_path.glob("liferaft-*-py3-none-any.whl"))


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.skipif(not IS_COMPILED, reason="needs the compiled build: make test-compiled")
def test_both_builds_have_the_same_history_in_the_simulator() -> None:
    simulate = ["-m", "liferaft", "sim", "--seeds", "4", "--json"]

    pure = subprocess.check_output([*PURE.python, *simulate])

    assert b'"digest"' in pure
    assert pure == subprocess.check_output([sys.executable, *simulate])
