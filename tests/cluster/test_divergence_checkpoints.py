"""All replicas compare their digests at the same entries (checkpoints), also after a restore."""

from dataclasses import dataclass

import pytest

from liferaft.cluster.divergence import ENTRIES, SESSIONS_PART, Checkpoints
from liferaft.cluster.upgrades.active_code import ActiveCode
from liferaft.replicated.machine import TIMERS_PART, ReplicatedMachine
from tests.replicated.commands import ALICE, Log


class Book:
    def __init__(self) -> None:
        self._lines: list[str] = []

    def write(self, line: str) -> int:
        self._lines.append(line)
        return len(self._lines)


LONG_AGO = ActiveCode(since=-1000.0)


def _watched(
    index: int = 0, log_time: float = 0.0, code: ActiveCode = LONG_AGO
) -> tuple[Checkpoints, list[int]]:
    checkpoints, reported = Checkpoints(), list[int]()
    checkpoints.begin(index, log_time, code)
    checkpoints.watch(60.0, reported.append)
    return checkpoints, reported


def test_the_first_command_of_each_interval_is_a_checkpoint() -> None:
    checkpoints, reported = _watched()

    for index, log_time in enumerate((0.0, 1.0, 59.9, 60.0, 119.0, 500.0, 501.0), 1):
        checkpoints.passed(index, log_time)

    assert [4, 6] == reported


def test_new_code_is_compared_within_seconds() -> None:
    checkpoints, reported = _watched(0, 100.0, ActiveCode(since=100.0))

    for second in range(101, 200):
        checkpoints.passed(second, second)

    assert [102, 108, 120, 132, 180] == reported


def test_without_log_time_checkpoints_depend_on_the_number_of_entries() -> None:
    checkpoints, reported = _watched()

    for index in (1, ENTRIES - 1, ENTRIES, ENTRIES + 1, 3 * ENTRIES + 5):
        checkpoints.passed(index, 5.0)

    assert [ENTRIES, 3 * ENTRIES + 5] == reported


@pytest.mark.parametrize("begins_at", range(1, 300, 17))
def test_a_replica_that_starts_with_a_snapshot_finds_the_same_checkpoints(begins_at: int) -> None:
    commands, code = [(index, index * 0.7) for index in range(1, 400)], ActiveCode()
    first, all_reported = _watched(code=code)
    second, reported = _watched(begins_at, commands[begins_at - 1][1], code)

    for index, log_time in commands:
        first.passed(index, log_time)
        if index > begins_at:
            second.passed(index, log_time)

    assert reported
    assert [each for each in all_reported if each > begins_at] == reported


# The checkpoints of a whole machine.


def _machine_at(log: Log, count: int) -> ReplicatedMachine:
    machine = ReplicatedMachine({"Book": Book()})
    machine.apply(log.opening(ALICE, clock=1000.0))
    for number in range(1, count + 1):
        machine.apply(log.call(ALICE, number, "write", "x", clock=1000.0 + number))
    return machine


def _digests(machine: ReplicatedMachine) -> list[tuple[int, list[tuple[str, bytes]]]]:
    """Return the digests at the following checkpoints."""
    seen: list[tuple[int, list[tuple[str, bytes]]]] = []
    machine.checkpoints.begin(machine.applied_index, machine.log_time.seconds, ActiveCode())
    machine.checkpoints.watch(
        60.0, lambda index: seen.append((index, list(machine.digest_pieces())))
    )
    return seen


def test_a_restored_machine_reaches_the_same_checkpoints_as_the_original() -> None:
    log = Log()
    machine = _machine_at(log, 30)
    restored = ReplicatedMachine({"Book": Book()})
    restored.prepare(list(machine.snapshot())).install()
    digests = [_digests(machine), _digests(restored)]

    for number in range(31, 300):
        entry = log.call(ALICE, number, "write", "x", clock=1000.0 + number, acked_below=number)
        machine.apply(entry)
        restored.apply(entry)

    assert digests[0] == digests[1]
    assert 2 < len(digests[0])


def test_installing_a_snapshot_advances_the_checkpoints() -> None:
    log = Log()
    machine = _machine_at(log, 30)
    behind = ReplicatedMachine({"Book": Book()})
    reported: list[int] = []
    behind.checkpoints.watch(60.0, reported.append)

    behind.prepare(list(machine.snapshot())).install()
    behind.apply(log.call(ALICE, 31, "write", "x", clock=1030.5))
    behind.apply(log.call(ALICE, 32, "write", "x", clock=1081.0))

    assert [33] == reported


def test_only_common_attributes_of_two_versions_of_a_class_are_compared() -> None:
    """Each attribute is a separate part, and so is an attribute whose records have a new field."""

    def version(number: int) -> object:
        @dataclass
        class Page:
            text: str

        if number == 2:

            @dataclass
            class Page:  # type: ignore[no-redef]
                text: str
                size: int = 0

        class Book:
            def __init__(self) -> None:
                self.pages: dict[int, Page] = {}
                self.title = "none"
                if number == 2:
                    self.is_closed = False

            def close(self) -> None: ...

        Book.__annotations__ = {"pages": dict[int, Page]}
        return Book()

    parts = [
        {part for part, _ in ReplicatedMachine({"Book": version(number)}).digest_pieces()}
        for number in (1, 1, 2)
    ]

    assert parts[0] == parts[1]
    assert {SESSIONS_PART, TIMERS_PART, "Book.title"} == {
        each.partition("#")[0] for each in parts[0] & parts[2]
    }
