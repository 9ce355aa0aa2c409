"""examples/llm_agent: the commands of its README, which kill a worker during an answer."""

import shutil
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, open_shell

EXAMPLE = ROOT / "examples" / "llm_agent"


@pytest.mark.slow
@pytest.mark.processes
def test_the_next_worker_answers_without_repeating_a_tool(tmp_path: Path) -> None:
    shutil.copy(EXAMPLE / "agent.py", tmp_path)

    with open_shell(tmp_path) as shell:
        shell.follow((EXAMPLE / "README.md").read_text(encoding="utf-8"))

    assert 2 == len((tmp_path / "tools.log").read_text().splitlines())
