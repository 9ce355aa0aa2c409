"""Each constant time limit of the engine has a reason that holds on slow networks."""

import re
from pathlib import Path

import pytest

import liferaft
from tests.docs.pages import PAGES

DURATION = re.compile(r"^([A-Z]\w*)(?:: Final)? = \d+\.\d+$", re.MULTILINE)


@pytest.mark.parametrize("package", ["rpc", "raft", "storage", "cluster", "replicated"])
def test_the_page_of_time_limits_names_each_constant(package: str) -> None:
    files = (Path(liferaft.__file__).parent / package).rglob("*.py")
    names = {name for file in files for name in DURATION.findall(file.read_text(encoding="utf-8"))}
    limits = {name for name in names if not re.search("INTERVAL|AGAIN_AFTER", name)}

    assert limits
    assert limits <= set(re.findall(r"`(\w+)`", PAGES["docs/development/time-limits.md"]))
