"""The example on the page of the linearizability checker."""

import re
from pathlib import Path

import pytest

PAGE = (Path(__file__).parents[2] / "tools/check/README.md").read_text(encoding="utf-8")


def test_the_example_prints_what_the_page_shows(capsys: pytest.CaptureFixture[str]) -> None:
    program, output = re.findall(r"```\w+\n(.*?)```", PAGE, flags=re.DOTALL)
    exec(program, {})  # noqa: S102 - the page's own listing

    assert output == capsys.readouterr().out
