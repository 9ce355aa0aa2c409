"""Each link between the pages of the repository leads to a file and a heading that exist."""

import re
from functools import cache
from pathlib import Path

import pytest

from tools.docs import cli_reference

ROOT = Path(__file__).parents[2]
PAGES = sorted(
    page
    for directory in (".", "docs/**", "tools/**", "examples/*", "addons/*", "addons/*/*/*")
    for page in ROOT.glob(f"{directory}/*.md")
)


@cache
def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub makes of the headings of a page, and those of the commands."""
    is_generated = page == ROOT / "docs" / cli_reference.PAGE
    text = cli_reference.page() if is_generated else page.read_text(encoding="utf-8")
    text = re.sub(r"```.*?```", "", text, flags=re.DOTALL)
    headings = re.findall(r"^#+ (.*)$", text, flags=re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", each.lower()).replace(" ", "-") for each in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_link_of_a_page_has_a_target(page: Path) -> None:
    text = re.sub(r"```.*?```|`[^`]*`", "", page.read_text(encoding="utf-8"), flags=re.DOTALL)
    missing = []
    for link in re.findall(r"\]\(([^)\s]+)\)", text):
        file, _, anchor = link.partition("#")
        target = (page.parent / file).resolve() if file else page
        if "://" in link:
            continue
        if not target.exists() or (anchor and anchor not in anchors(target)):
            missing.append(link)

    assert [] == missing
