"""The documentation names only files that exist."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGES = sorted(
    page
    for directory in (".", "docs/**", "tests/**", "tools/**")
    for page in ROOT.glob(f"{directory}/*.md")
)
PATH = re.compile(r"`((?:[\w*]+/)+[\w*]+\.(?:py|js|css|md|sh|toml))`")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_files_that_a_page_names_exist(page: Path) -> None:
    folders = (ROOT, ROOT / "src" / "liferaft", page.parent)
    missing = [
        path
        for path in PATH.findall(page.read_text())
        if not any(list(folder.glob(path)) for folder in folders)
    ]

    assert [] == missing


def test_the_pages_that_the_source_and_the_deployment_files_name_exist() -> None:
    files = [*ROOT.glob("src/**/*.py"), *ROOT.glob("deploy/**/*.y*ml")]
    named = {each for file in files for each in re.findall(r"docs/[\w/-]+\.md", file.read_text())}

    assert named
    assert [] == [each for each in named if not (ROOT / each).exists()]
