"""The example that drives three Raft cores by hand."""

import re
import runpy
import sys
from random import Random

import pytest

from examples.raft_core.three_cores import Driver
from liferaft.raft import Proposed
from tests.docs.pages import ROOT, blocks_of

EXAMPLE = ROOT / "examples" / "raft_core"


def run_example(monkeypatch: pytest.MonkeyPatch, *arguments: str) -> None:
    monkeypatch.setattr(sys, "argv", ["three_cores.py", *arguments])
    runpy.run_path(str(EXAMPLE / "three_cores.py"), run_name="__main__")


def test_the_example_prints_what_its_readme_shows(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (shown,) = blocks_of((EXAMPLE / "README.md").read_text(encoding="utf-8"))

    run_example(monkeypatch)

    assert shown.text == capsys.readouterr().out


def test_with_other_leaders_each_node_applies_both_writes_once_per_start(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    run_example(monkeypatch, "--seed", "2")
    output, _, restart = capsys.readouterr().out.partition("A restart")

    assert ["n3"] == re.findall(r"(\w+) crashes", output)
    assert ["tea", "milk"] == re.findall(r"n3 applies entry \d+: b'(\w+)'", restart)
    for name in ("n1", "n2", "n3"):
        assert ["tea", "milk"] == re.findall(rf"{name} applies entry \d+: b'(\w+)'", output)


def test_a_leader_whose_followers_have_crashed_commits_nothing() -> None:
    driver = Driver(Random(1))
    driver.run_until(3.0)
    del driver.cores["n2"], driver.cores["n3"]

    driver.deliver("n1", Proposed((b"tea",)))
    driver.run_until(10.0)

    assert 2 == driver.cores["n1"].last_index
    assert 1 == driver.cores["n1"].commit_index  # only the no-op


def test_a_write_survives_a_restart_of_all_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    driver = Driver(Random(1))
    driver.run_until(3.0)
    driver.deliver("n1", Proposed((b"tea",)))
    capsys.readouterr()

    for name in driver.disks:
        driver.start(name)
    driver.run_until(10.0)

    assert 3 == capsys.readouterr().out.count("applies entry 2: b'tea'")
