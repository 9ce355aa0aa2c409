"""Time in the playground: slow motion, going back, links, and the exported test."""

import base64
import importlib
import sys
import zlib
from pathlib import Path
from typing import Any

import pytest

from examples.bank.bank import Bank
from liferaft.errors import ConfigurationError
from liferaft_playground import Playground, Run
from liferaft_playground.actions import SECONDS_MAX, Automate, Call, Kill, Restart, SetLeak

BUSY = Run(
    actions=(
        (0.5, Automate("alice")),
        (0.5, SetLeak(loss=0.2, delay=0.05)),
        (1.5, Kill("n1", is_power_cut=True)),
        (2.0, Restart("n1")),
    )
)


def test_a_run_is_the_same_in_one_step_and_in_many() -> None:
    with Playground(BUSY) as whole, Playground(BUSY) as slow:
        whole.seek(3.0)
        while slow.now < 1.9:
            slow.advance(0.0137)
            slow.picture()
            slow.step()
        slow.seek(3.0)

        assert whole.picture() == slow.picture()
        assert whole.picture().writes.acknowledged > 0


def test_going_back_keeps_the_later_actions() -> None:
    with Playground(BUSY) as playground:
        playground.seek(1.0)
        early = playground.picture()
        playground.seek(3.0)
        late = playground.picture()

        playground.seek(1.0)
        assert (early, 3.0) == (playground.picture(), playground.timeline().end)
        playground.seek(3.0)
        assert late == playground.picture()


def test_an_action_in_the_past_replaces_the_later_ones() -> None:
    with Playground(BUSY) as playground:
        playground.seek(3.0)
        playground.seek(1.0)
        playground.act(Kill("n2"))
        assert 1.0 == playground.timeline().end
        playground.seek(1.7)

        assert (*BUSY.actions[:2], (1.0, Kill("n2"))) == playground.run.actions
        assert ["n2"] == [n.name for n in playground.picture().nodes if n.condition == "down"]


def test_a_link_repeats_the_run() -> None:
    with Playground(Run(seed=5, size=5)) as playground:
        playground.step("election")
        assert "candidate" in [node.role for node in playground.picture().nodes]
        playground.act(Call("bob", "add('größe')"))
        playground.advance(1.2345)

        with Playground(Run.from_link(playground.run.link())) as again:
            assert playground.picture() == again.picture()
        with Playground(Run(seed=6, size=5, time=playground.now)) as other:
            assert playground.picture().trace != other.picture().trace


def packed(data: bytes) -> str:
    return "1." + base64.urlsafe_b64encode(zlib.compress(data)).decode()


@pytest.mark.parametrize(
    "link",
    [
        "",
        "2." + BUSY.link()[2:],
        BUSY.link()[:-20],
        "1.ä",
        packed(b'{"time": 1e9}'),
        packed(b'{"size": 99}'),
        packed(b"{" + b" " * 2_000_000 + b"}"),
    ],
    ids=lambda link: link[:12],
)
def test_an_invalid_link_is_refused(link: str) -> None:
    with pytest.raises(ConfigurationError, match="this link"):
        Run.from_link(link)


def test_a_run_with_an_impossible_action_is_refused() -> None:
    with pytest.raises(ConfigurationError, match=r"cannot be repeated.*n1 is running already"):
        Playground(Run(actions=((0.5, Restart("n1")),), time=1.0))


@pytest.mark.slow
def test_time_ends_at_the_limit() -> None:
    with Playground(Run(size=1)) as playground:
        playground.act(Kill("n1"))
        playground.seek(2 * SECONDS_MAX)
        assert SECONDS_MAX == Run.from_link(playground.run.link()).time


def execute(source: str) -> None:
    names: dict[str, Any] = {}
    exec(source, names)  # noqa: S102 - the source is the result under test
    names["test_no_write_is_lost_or_executed_twice"]()


def test_the_exported_test_passes_for_a_correct_run() -> None:
    with Playground(cls=Bank) as playground:
        playground.act(Call("alice", "deposit('a', 5)"))
        playground.advance(2.0)
        source = playground.as_test()

    assert "examples.bank.bank.Bank" in source
    execute(source)


def test_the_exported_test_finds_a_module_that_is_named_like_its_variables(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "picture.py").write_text("class Tally:\n    def add(self) -> None: ...\n")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        with Playground(cls=importlib.import_module("picture").Tally) as playground:
            execute(playground.as_test())
    finally:
        del sys.modules["picture"]


def test_the_exported_test_fails_for_a_run_that_executes_a_call_twice() -> None:
    with Playground(Run(lesson=7, rule_off="sessions", step=4, time=SECONDS_MAX)) as playground:
        source = playground.as_test()

    with pytest.raises(AssertionError):
        execute(source)
