"""The code examples of 0.1.0's pages work with the present library.

`make release-check` runs this file. Its name keeps it out of the other targets, which already run
the examples of the present pages.
"""

import atexit
import shutil
import tempfile
from pathlib import Path

import pytest

from tests.releases.examples import check_example, examples_in, listed_breaks
from tests.releases.installations import extract_first_release

TREE = Path(tempfile.mkdtemp(prefix="liferaft-0.1.0-"))
atexit.register(shutil.rmtree, TREE)
extract_first_release(TREE)
EXAMPLES = examples_in(TREE)


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_of_the_first_release_works(name, tmp_path):
    check_example(TREE, name, listed_breaks(), tmp_path)


def test_each_listed_break_names_an_example():
    assert [] == [each.file for each in listed_breaks() if each.file not in EXAMPLES]
