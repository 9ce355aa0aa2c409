"""Each code block of the README and the documentation works as shown; `pages` has the rules."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from liferaft.rpc.wire.codec import decode_frame
from tests.docs.pages import (
    BLOCK,
    EXCERPT,
    PAGES,
    ROOT,
    blocks_of,
    is_excerpt,
    open_shell,
    wait_until,
)
from tools.chaos.__main__ import APP as CHAOS

TUTORIAL = "docs/tutorial/cluster.md"
SAMPLES = ("docs/guides/remote-objects/shared-to-do-list.md",)
EXECUTABLE = [
    pytest.param(name, marks=[pytest.mark.sample] if name in SAMPLES else [])
    for name, page in PAGES.items()
    if any(not block.is_checked_elsewhere for block in blocks_of(page)) and name != TUTORIAL
]


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("name", EXECUTABLE)
def test_the_code_of_a_page_prints_what_the_page_shows(name: str, tmp_path: Path) -> None:
    with open_shell(tmp_path) as shell:
        shell.follow(PAGES[name])


@pytest.mark.slow
@pytest.mark.processes
def test_the_readme_works_after_its_installation_command(tmp_path: Path) -> None:
    """The other tests use an environment with all optional packages, and with the tools."""
    programs = tmp_path / "venv" / "bin"
    as_make_demo = [f"VENV={programs.parent}", f"PYTHON={sys.executable}", programs.parent / ".cli"]
    subprocess.run(["make", *as_make_demo], cwd=ROOT, check=True)
    (command,) = re.findall("`(pip install .*?)`", PAGES["README.md"])
    install = [*shlex.split(command), "-q", "-c", "constraints.txt"]
    (tutorial,) = re.findall(r"\$ (liferaft up.*)", PAGES["docs/tutorial/actors.md"])
    (tmp_path / "deploy.sh").write_text("#!/bin/sh\necho deployed\n")
    (tmp_path / "deploy.sh").chmod(0o755)

    with open_shell(tmp_path, programs) as shell:
        shell.follow(PAGES["README.md"])
        subprocess.run([programs / "python", "-m", *install], cwd=ROOT, check=True)
        shell.check("export BROWSER=true", "")
        shell.check("liferaft lock deploy -- ./deploy.sh", "deployed")
        shell.check("liferaft dashboard --listen 127.0.0.1:0 &", "The dashboard is at")
        shell.check("liferaft init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3", "... Check it with: ...")
        shell.check(
            "liferaft up # exit status 2", "liferaft: a cluster already runs ... Ctrl-C ..."
        )
        shell.check(tutorial, "The cluster is ready", "own terminal, after Ctrl-C")


def test_the_home_page_has_the_code_of_the_readme() -> None:
    readme, home = PAGES["README.md"], PAGES["docs/README.md"]

    for block in blocks_of(home):
        assert set(block.text.splitlines()) <= set(readme.splitlines())


@pytest.mark.slow
@pytest.mark.processes
def test_the_client_of_the_tutorial_gets_each_ticket_once_when_the_leader_is_killed(
    tmp_path: Path,
) -> None:
    with open_shell(tmp_path) as shell:
        shell.follow(PAGES[TUTORIAL])
        output = shell.outputs["python buyer.py"]
        count = output.read_text().count("\n") + 1

        assert wait_until(lambda: output.read_text().count("\n") >= count)
    lines = output.read_text().splitlines()[:count]

    assert [f"bought ticket {number + 1}" for number in range(count)] == lines


@pytest.mark.parametrize(
    "page",
    [
        "```console\n$ echo 5\n10\n```",
        "```console\n$ false\n```",
        "```sh\ntrue\n```",
        "```python\n# unused.py\n```",
        "```python\nprint(5)\n```",
        "```text\n5\n```",
        "```python\na = 0\n```\n<!-- test: continues -->\n```python\n1 / a\n```",
    ],
)
def test_a_wrong_or_untested_block_is_detected(page: str, tmp_path: Path) -> None:
    with open_shell(tmp_path) as shell, pytest.raises(AssertionError):
        shell.follow(page)


def test_each_excerpt_is_part_of_a_tested_file() -> None:
    for name, page in PAGES.items():
        for block in blocks_of(page):
            if block.note.startswith(EXCERPT):
                path = block.note.removeprefix(EXCERPT)
                source = (ROOT / path).read_text(encoding="utf-8")

                assert path.startswith(("tests/docs/examples/test_", "examples/", "deploy/")), name
                assert is_excerpt(block.text, source), f"{name} differs from {path}:\n{block.text}"


@pytest.mark.parametrize(
    ("shown", "is_found"),
    [
        ("b()\nc()\n", True),
        ("if a:\n    ...\n    c()\n", True),
        ("if a:\n    c()\n", False),
        ("if a:\nb()\n", False),
        ("c()\n...\nb()\n", False),
    ],
)
def test_an_excerpt_may_be_indented_less_and_have_gaps(shown: str, *, is_found: bool) -> None:
    assert is_found == is_excerpt(shown, "if a:\n    b()\n    c()\n")


def test_no_block_escapes_the_tests() -> None:
    sources = [ROOT / "Makefile", *ROOT.glob("tests/docs/test_*.py")]
    text = "".join(source.read_text(encoding="utf-8") for source in sources)
    checks = re.findall(r"def (test_\w+)", text)
    checks += [f"make {target}" for target in re.findall(r"\n([\w-]+):", text)]
    for name, page in PAGES.items():
        notes = {block.note for block in blocks_of(page) if block.is_checked_elsewhere}

        assert all(note in checks or note.startswith(EXCERPT) for note in notes), name
        assert not re.search(r"\n\n {4}|```", BLOCK.sub("", page)), f"{name} has an indented block"


def test_the_frames_of_the_wire_example_are_valid() -> None:
    (block,) = blocks_of(PAGES["docs/reference/wire.md"])
    for line in block.text.splitlines():
        _, length, frame, kind, *_ = line.split()
        data = bytes.fromhex(frame)

        assert (int(length, 16), kind) == (len(data), type(decode_frame(data)).__name__)


def test_the_commands_of_the_chaos_tool_are_valid() -> None:
    """They run for up to an hour, and some need root. tests/tools/chaos runs shorter ones."""
    (block,) = blocks_of(PAGES["docs/development/chaos.md"])
    for line in block.text.splitlines():
        words = shlex.split(line.removeprefix("$ python -m tools.chaos"), comments=True)
        CHAOS.parse_args(words, exit_on_error=False)


def test_the_steps_for_kubernetes_are_valid_and_name_what_exists() -> None:
    """Running them needs a Kubernetes cluster. docs/reference/platforms.md says what ran."""
    blocks = blocks_of(PAGES["docs/guides/operations/docker-and-kubernetes.md"])
    steps = "".join(block.text for block in blocks if block.language == "sh")
    manifests = "".join(each.read_text() for each in ROOT.glob("deploy/kubernetes/*.yaml"))

    subprocess.run(["bash", "-n"], input=steps, text=True, check=True)
    # For kubectl, deploy/NAME is a Deployment.
    for name in re.findall(r" deploy/(\S+)", steps):
        assert (ROOT / "deploy" / name).exists() or f"\n  name: {name}\n" in manifests
