"""The code examples of each release's pages work with the present library."""

import atexit
import shutil
import tempfile
from pathlib import Path

import pytest

from tests.releases.examples import check_example, examples_in, listed_breaks
from tests.releases.installations import COMMITS, LATEST, ROOT, extract_release


def tree_of(version):
    tree = Path(tempfile.mkdtemp(prefix=f"liferaft-{version}-"))
    atexit.register(shutil.rmtree, tree)
    extract_release(version, tree)
    return tree


TREES = {version: tree_of(version) for version in COMMITS}
EXAMPLES = [(version, name) for version, tree in TREES.items() for name in examples_in(tree)]


def with_its_tier(version, name):
    """The first tier runs the present pages, and those of the latest release that differ."""
    present = ROOT / name
    is_same = present.exists() and present.read_bytes() == (TREES[version] / name).read_bytes()
    marks = [pytest.mark.second_tier] if is_same or version != LATEST else []
    return pytest.param(version, name, marks=marks)


@pytest.mark.processes
@pytest.mark.parametrize(("version", "name"), [with_its_tier(*each) for each in EXAMPLES])
def test_an_example_of_a_release_works(version, name, tmp_path):
    breaks = [each for each in listed_breaks() if version in each.releases]

    check_example(TREES[version], name, breaks, tmp_path)


def test_each_listed_break_names_an_example():
    listed = [(version, each.file) for each in listed_breaks() for version in each.releases]

    assert [] == [each for each in listed if each not in EXAMPLES]
