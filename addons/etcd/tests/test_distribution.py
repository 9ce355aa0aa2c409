"""The files beside the package: its metadata, README, unit and examples."""

import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest

from addons.etcd.tests.harness import ADDON, needs
from tests.docs.pages import BLOCK, ROOT, open_shell

README = (ADDON / "README.md").read_text(encoding="utf-8")
UNIT = ADDON / "liferaft-etcd.service"


def project_in(folder: Path) -> Any:
    return tomllib.loads((folder / "pyproject.toml").read_text(encoding="utf-8"))["project"]


def test_it_has_the_version_of_liferaft_and_requires_exactly_that() -> None:
    addon = project_in(ADDON)
    library = project_in(ROOT)

    assert library["version"] == addon["version"]
    assert f"liferaft[cli,http]=={library['version']}" in addon["dependencies"]
    assert library["requires-python"] == addon["requires-python"]


def test_it_has_the_license_of_liferaft() -> None:
    assert (ROOT / "LICENSE").read_bytes() == (ADDON / "LICENSE").read_bytes()


@pytest.mark.processes
@needs("etcdctl", "apt install etcd-client")
def test_the_code_of_the_readme_prints_what_the_readme_shows(tmp_path: Path) -> None:
    # `follow` replaces each port that the page names by a free one.
    page = README.replace("$ liferaft-etcd\n", "$ liferaft-etcd --listen 127.0.0.1:2379\n")

    with open_shell(tmp_path) as shell:
        shell.follow(page)
    assert not re.search(r"\n\n {4}|```", BLOCK.sub("", README)), "it has an indented block"


@pytest.mark.processes
def test_the_readme_has_each_option_and_the_unit_has_no_other() -> None:
    def options_in(text: str) -> set[str]:
        return set(re.findall(r"--[a-z-]+", text))

    program = Path(sys.executable).with_name("liferaft-etcd")
    real = options_in(subprocess.check_output([program, "--help"], text=True)) - {"--help"}

    assert real == set(re.findall(r"^\| `(--[a-z-]+)", README, re.MULTILINE))
    assert options_in(UNIT.read_text()) <= real


@needs("systemd-analyze", "apt install systemd")
def test_systemd_accepts_the_unit_without_a_warning(tmp_path: Path) -> None:
    command = ["systemd-analyze", "verify", shutil.copy(UNIT, tmp_path)]
    verified = subprocess.run(command, capture_output=True, text=True, check=False)

    assert 0 == verified.returncode
    assert UNIT.name not in verified.stderr


@pytest.mark.processes
@pytest.mark.parametrize("name", ["kubernetes", "patroni"])
def test_an_example_explains_its_options(name: str) -> None:
    command = [sys.executable, str(ADDON / "examples" / name / "start.py"), "--help"]

    assert "--endpoints" in subprocess.check_output(command, text=True)
