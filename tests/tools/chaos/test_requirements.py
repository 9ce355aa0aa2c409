"""Messages about missing requirements."""

import os
import shutil
from collections.abc import Iterator

import pytest

from tools.chaos import requirements
from tools.chaos.requirements import Requirement, missing_requirements


@pytest.fixture(autouse=True)
def _clear_probe_cache() -> Iterator[None]:
    """Clear the cached probe results before and after each test."""
    requirements._probe.cache_clear()
    yield
    requirements._probe.cache_clear()


def test_an_empty_list_of_requirements_is_met() -> None:
    assert "" == missing_requirements([])


def test_file_systems_need_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)

    assert "mounting file systems needs root" == missing_requirements([Requirement.LOOP])


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="looks further only for root")
def test_a_tool_that_is_missing_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "which", lambda name, path=None: None)

    assert "mkfs.ext4 is not installed" == missing_requirements([Requirement.LOOP])


def test_missing_strace_is_reported_with_advice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "which", lambda name, path=None: None)

    assert "strace is not installed: apt install strace" == missing_requirements(
        [Requirement.STRACE]
    )


def test_all_missing_requirements_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(shutil, "which", lambda name, path=None: None)

    assert 2 == len(missing_requirements([Requirement.STRACE, Requirement.LOOP]).split("; "))
