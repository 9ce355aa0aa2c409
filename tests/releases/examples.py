"""Finds and runs the code examples of a release's pages, and applies `broken_examples.toml`."""

import ast
import doctest
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.docs import test_operations
from tests.docs.pages import ROOT, blocks_of, open_shell

_BACKUP_NOTE = "test_a_deleted_actor_is_copied_back_from_a_backup"


class Break(NamedTuple):
    releases: list[str]
    file: str
    old: str
    new: str
    changelog: str


def listed_breaks():
    text = Path(__file__).with_name("broken_examples.toml").read_text(encoding="utf-8")
    return [Break(**entry) for entry in tomllib.loads(text).get("broken", [])]


def is_in_changelog(entry, changelog):
    """Return whether a section of a later version than the entry's has the quoted words."""
    later, _, _ = changelog.partition(f"\n## {entry.releases[-1]}")
    _, _, sections = later.partition("\n## ")
    words = " ".join(entry.changelog.split())
    return bool(words) and words in " ".join(sections.split())


def examples_in(tree):
    """Return the paths of the files with examples."""
    readmes = ("README.md", "addons/etcd/README.md", "examples/*/README.md")
    pages = [each for pattern in (*readmes, "docs/**/*.md") for each in tree.glob(pattern)]
    found = [each for each in pages if _has_steps(each.read_text(encoding="utf-8"))]
    # Some guides show excerpts of these tests, and the API reference shows the docstrings.
    found += tree.glob("tests/docs/examples/test_*.py")
    found += [each for each in tree.glob("src/**/*.py") if b"    >>> " in each.read_bytes()]
    return sorted(each.relative_to(tree).as_posix() for each in found)


def check_example(tree, name, breaks, directory):
    """Run an example with the present library. Only a listed one may need an edit."""
    text = (tree / name).read_text(encoding="utf-8")
    for number, entry in enumerate(each for each in breaks if each.file == name):
        assert entry.old in text, f"{name} does not contain {entry.old!r}"
        try:
            _run(tree, name, text, directory / f"before-{number}")
        except AssertionError:
            text = text.replace(entry.old, entry.new)
        else:
            pytest.fail(f"{name} works without its edit: remove it from broken_examples.toml")
    _run(tree, name, text, directory / "example")


def _has_steps(page):
    return any(
        not block.is_checked_elsewhere or block.note == _BACKUP_NOTE for block in blocks_of(page)
    )


def _run(tree, name, text, directory):
    """Raise `AssertionError` unless the example does what it shows."""
    directory.mkdir()
    if name.startswith("src/"):
        _run_docstrings(text)
    elif name.startswith("tests/"):
        (directory / "test_example.py").write_text(text, encoding="utf-8")
        command = [sys.executable, "-m", "pytest", "-q", f"--config-file={ROOT / 'pyproject.toml'}"]
        assert 0 == subprocess.run([*command, directory], cwd=directory, check=False).returncode
    elif _BACKUP_NOTE in text:
        test_operations.copy_back_a_deleted_actor(text, directory)
    else:
        _follow_page(tree, name, text, directory)


def _run_docstrings(source):
    for node in ast.parse(source).body:
        if isinstance(node, ast.ClassDef) and ">>> " in (text := ast.get_docstring(node) or ""):
            names = {"__name__": __name__}
            example = doctest.DocTestParser().get_doctest(text, names, node.name, None, 0)
            assert not doctest.DocTestRunner(verbose=False).run(example).failed


def _follow_page(tree, name, page, directory):
    if name.startswith("examples/"):
        shutil.copytree((tree / name).parent, directory, dirs_exist_ok=True)
    # `follow` replaces each port that the page names by a free one.
    page = page.replace("$ liferaft-etcd\n", "$ liferaft-etcd --listen 127.0.0.1:2379\n")
    command = "python examples/raft_core/three_cores.py\n"
    page = page.replace(f"    {command}\n```text\n", "```console\n$ python three_cores.py\n")
    with open_shell(directory) as shell:
        shell.follow(page, tree)
