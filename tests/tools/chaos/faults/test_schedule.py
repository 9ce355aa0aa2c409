"""The selection of faults."""

import itertools
import random as random_module
from collections.abc import Iterable

import pytest
from rich.console import Console

from liferaft.cli.exits import ExitStatus
from liferaft.errors import ConfigurationError
from tools.chaos.__main__ import APP
from tools.chaos.faults import schedule
from tools.chaos.faults.disk import DAMAGED_STATUS, TRY_AGAIN_STATUS
from tools.chaos.faults.schedule import FAULTS, chosen, shuffled_rounds, skipped
from tools.chaos.requirements import Requirement


def test_all_faults_are_chosen_unless_some_are_named() -> None:
    assert tuple(FAULTS.values()) == chosen([])
    assert ("kill", "power") == tuple(fault.name for fault in chosen(["power", "kill"]))


def test_the_error_for_an_unknown_fault_lists_the_valid_ones() -> None:
    with pytest.raises(ConfigurationError, match="no fault 'flood': give any of kill, "):
        chosen(["kill", "flood"])


def test_unsupported_faults_are_skipped_with_name_and_reason(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def missing_requirements(needs: Iterable[Requirement]) -> str:
        return "needs root" if Requirement.LOOP in needs else ""

    monkeypatch.setattr(schedule, "missing_requirements", missing_requirements)

    names = ("full", "power", "power-all", "power-late")

    assert dict.fromkeys(names, "needs root") == skipped(chosen([]))


def test_the_help_lists_every_fault_with_its_requirements() -> None:
    console = Console(width=200, color_system=None)
    with console.capture() as captured:
        APP.help_print([], console=console)
    told = captured.get()

    assert [] == [name for name in FAULTS if f" {name}: " not in told]
    assert " fsync: a sync that fails with EIO (needs strace)" in told


def test_every_fault_is_scheduled_once_before_any_is_repeated() -> None:
    faults = chosen([])
    dealt = list(
        itertools.islice(shuffled_rounds(faults, random_module.Random(1)), 2 * len(faults))
    )

    assert set(faults) == set(dealt[: len(faults)]) == set(dealt[len(faults) :])
    assert dealt[: len(faults)] != dealt[len(faults) :]


def test_without_faults_the_schedule_is_empty() -> None:
    assert [] == list(shuffled_rounds([], random_module.Random(1)))


def test_a_failed_sync_must_end_a_node_with_the_exit_status_for_damage() -> None:
    assert int(ExitStatus.DAMAGED) == DAMAGED_STATUS
    assert int(ExitStatus.TRY_AGAIN) == TRY_AGAIN_STATUS
