"""An example of a release may fail only if the list of breaks and the changelog name it."""

import pytest

from tests.docs.pages import ROOT
from tests.releases.examples import (
    Break,
    check_example,
    examples_in,
    is_in_changelog,
    listed_breaks,
)

EXAMPLES = {
    "docs/page.md": "```python\nprint(CALL)\n```\n```text\n2\n```\n",
    "src/liferaft/module.py": 'class Public:\n    """\n    >>> CALL\n    2\n    """\n',
    "tests/docs/examples/test_guide.py": "def test_guide():\n    assert 2 == CALL\n",
}


@pytest.fixture(params=EXAMPLES)
def check(request, tmp_path):
    """Check an example of each kind that makes a call, with a list of edits."""
    name = request.param

    def run(call, *edits):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(EXAMPLES[name].replace("CALL", call))
        assert [name] == examples_in(tmp_path)
        check_example(tmp_path, name, [Break([], name, *each, "") for each in edits], tmp_path)

    return run


@pytest.mark.slow
def test_an_example_that_is_not_listed_must_work(check):
    with pytest.raises(AssertionError):
        check("size('ab')")


@pytest.mark.slow
def test_a_listed_example_works_after_its_edit(check):
    check("size('ab')", ("size", "len"))


@pytest.mark.slow
def test_an_edit_excuses_no_other_failure(check):
    with pytest.raises(AssertionError):
        check("size('abc')", ("size", "len"))


@pytest.mark.slow
def test_an_example_that_works_must_not_be_listed(check):
    with pytest.raises(pytest.fail.Exception, match="works without its edit"):
        check("len('ab')", ("ab", "cd"))


def test_each_listed_break_has_its_entry_in_the_changelog():
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")

    assert [] == [each for each in listed_breaks() if not is_in_changelog(each, changelog)]


@pytest.mark.parametrize(
    ("quoted", "is_found"),
    [("Pass `data`", True), ("first release", False), ("Changelog", False), ("", False)],
)
def test_only_the_entry_of_a_later_version_counts(quoted, is_found):
    changelog = "# Changelog\n\n## 0.2.0\n\n- Pass\n  `data`.\n\n## 0.1.0\n\nThe first release.\n"

    assert is_found == is_in_changelog(Break(["0.1.0"], "README.md", "a", "b", quoted), changelog)
